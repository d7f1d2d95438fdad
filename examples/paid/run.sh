#!/usr/bin/env bash
# From nothing to paid workers, on a Starknet node of its own: an operator deploys a vault, a client deposits STRK, a
# checked batch runs on a trusted worker and a stranger, both are paid, and the client gets the rest back.
#
#   examples/paid/run.sh [DIRECTORY]     by default ./paid; curl, jq and both programs must be on the PATH
# shellcheck disable=SC2154 # start_node sets data
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-paid}" && cd "${1:-paid}"
rm -f ./*.keystore

STRK=0x04718f5a0fc34cc1af16a1cdee98ffb20c31f5cd61d6ab07201858f4287c938d
CIRO_RPC_URL=$("$here/../../scripts/starknet.sh" start --dir "$(mktemp -d)/chain" --for $$ --lite-mode)
CIRO_KEYSTORE_PASSWORD=$(od -An -tx1 -N16 /dev/urandom | tr -d ' \n')
export CIRO_RPC_URL CIRO_KEYSTORE_PASSWORD

# devnet METHOD PARAMETERS: what only a development node can do.
devnet() {
  curl -sf -o /dev/null "$CIRO_RPC_URL" -H 'content-type: application/json' \
    -d "{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"devnet_$1\",\"params\":$2}"
}

new_account() { ciro-coordinator --json blockchain account new --keystore "$1.keystore" | jq -r .account_address; }
give_strk() { devnet mint "{\"address\":\"$1\",\"amount\":${2}000000000000000000,\"unit\":\"FRI\"}"; }
strk_of() { ciro-coordinator --json blockchain account show --keystore "$1.keystore" | jq '.balance | tonumber / 1e18'; }
id_of() { jq -r .worker_id "$data/$1/worker.json"; }

# add_worker NAME PRICE: its owner has an account of the same name.
add_worker() {
  ciro-worker --config "$here/worker.toml" --price "$2" --payout-address "$(new_account "$1")" \
    --data-dir "$data/$1" --coordinator "$(address /ip4/)" 2>"$1.log" &
  until [ -s "$data/$1/worker.json" ]; do
    kill -0 $! 2>/dev/null || { cat "$1.log" >&2; exit 1; }
    sleep 0.2
  done
}

# until_vault CONDITION: waits until the vault's status meets a condition of jq.
until_vault() {
  for _ in $(seq 120); do
    ciro --json blockchain status | jq -e ".vault | $1" >/dev/null && return
    sleep 1
  done
  ciro blockchain status >&2
  return 1
}

echo '== The operator deploys the contracts, and starts a node'
operator=$(new_account operator)
give_strk "$operator" 1000
ciro-coordinator blockchain deploy --vault --token $STRK --keystore operator.keystore --account "$operator" >node.toml
cat >>node.toml <<TEXT
enabled = true
rpc_url = "$CIRO_RPC_URL"
keystore = "$PWD/operator.keystore"
idle_poll_secs = 1
max_block_age_secs = 0 # this chain makes blocks only for transactions
TEXT
CIRO_CONFIG=node.toml start_node
add_worker trusted 20000000000000000 # 0.02 STRK for a job
add_worker stranger 10000000000000000
ciro worker trust "$(id_of trusted)"
(umask 077 && rm -f lab.token && ciro token create --name lab --can submit --prepaid >lab.token)
until_vault .read_at

echo '== The client deposits, and runs a checked batch'
client() { ciro-coordinator --node "$(address http://)" --token-file lab.token "$@"; }
give_strk "$(new_account client)" 20
client balance deposit 10STRK --keystore client.keystore
mkdir -p inputs
for n in $(seq 200); do echo "$n" >"inputs/$n"; done
client job submit --type sha256 inputs --max-price 0.05STRK --check --check-budget 1 --wait >submitted.txt
spent=$(client --json balance show | jq '.spent | tonumber / 1e18')

echo '== The workers are paid: here at once, and not only when they are owed 5 STRK'
ciro blockchain pay-now >/dev/null
until_vault '.owed == "0"'
ciro-worker status --data-dir "$data/stranger" | grep -A1 '^Earnings'

echo '== The client gives notice, and withdraws three days later'
client balance withdraw --keystore client.keystore
devnet increaseTime '{"time":259200}'
returned=$(client --json balance withdraw --keystore client.keystore | jq '.amount | tonumber / 1e18')

trusted=$(strk_of trusted)
stranger=$(strk_of stranger)
echo "Of 10 STRK, $spent were spent and $returned returned. The trusted worker has $trusted, the stranger $stranger."
jq -en "$stranger > 0 and ($trusted + $stranger - $spent | fabs) < 1e-9 and ($spent + $returned - 10 | fabs) < 1e-9" >/dev/null
