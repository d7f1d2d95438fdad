# shellcheck shell=bash
# A Starknet node for the development network, and its part of the demo. Part of devnet.sh.
#
# scripts/starknet.sh runs the node, a starknet-devnet. Its chain is saved in the run directory, so it can be killed and
# started again. A new account, which the node funds and whose key is in a keystore, deploys a token, the Job
# Manager and a vault. A second account, for a client, gets some of both tokens. The node ends with the network.

CHAIN_SECS=120                            # until all jobs of the demo must be settled
WORKER_PRICE=1000000000000000000          # asked by worker 1; each further one asks a tenth more
DEFAULT_MAX_PRICE=5000000000000000000     # goes into escrow for a job that does not say
CHAIN_FEE_BPS=250                         # of what is paid out, in hundredths of a percent
CHAIN_FUNDS=1000000000000000000000        # 1 000 STRK, for the account to pay fees with

has_chain() { [ -e "$RUN/chain.json" ]; }
chain_part() { jq -r ".$1 // empty" "$RUN/chain.json"; }

chain_rpc() { # METHOD PARAMS: the result, as JSON
  command curl -sf --max-time 20 -H 'content-type: application/json' \
    -d "{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"$1\",\"params\":$2}" "$CHAIN_URL" | jq -ec '.result'
}

# Starts before the nodes, which need its address.
start_chain() {
  step "a Starknet node, with our contract on it"
  CHAIN_URL=$("$ROOT/scripts/starknet.sh" start --dir "$RUN/chain" --dump --lite-mode 9>&-) || die 'starknet-devnet did not start, see above'
  local account client
  (umask 077 && od -An -tx1 -N24 /dev/urandom | tr -d ' \n' >"$RUN/chain.password") || die "cannot write to $RUN"
  account=$(chain_account chain) && client=$(chain_account client) || exit 1
  "$(bin ciro-coordinator)" --json blockchain deploy --rpc-url "$CHAIN_URL" --account "$account" \
    --keystore "$RUN/chain.keystore" --password-file "$RUN/chain.password" --min-payment "$WORKER_PRICE" \
    --fee-bps "$CHAIN_FEE_BPS" --share-with "$client" --vault >"$RUN/chain.deployed" 2>>"$RUN/setup.log" \
    || { tail_of_log "$RUN/setup.log"; die 'the contract could not be deployed, see above'; }
  jq -c --arg url "$CHAIN_URL" '{rpc_url: $url, chain_id, contract: .job_manager_address, token: .token_address,
    vault: .vault_address, account: .account_address, block: .follow_from_block}' "$RUN/chain.deployed" >"$RUN/chain.json" \
    || die "the output of the deployment is not valid: see $RUN/chain.deployed"
  say "chain: $(chain_part chain_id) at $CHAIN_URL, Job Manager $(chain_part contract), vault $(chain_part vault), token $(chain_part token)"
}

# Creates a key in NAME.keystore, funds its account, and prints the address. Its first use deploys the account.
chain_account() { # NAME
  local account
  account=$("$(bin ciro-coordinator)" --json blockchain account new --keystore "$RUN/$1.keystore" --password-file "$RUN/chain.password" \
    2>>"$RUN/setup.log" | jq -er .account_address) || { tail_of_log "$RUN/setup.log"; die 'the account could not be created, see above'; }
  chain_rpc devnet_mint "{\"address\":\"$account\",\"amount\":$CHAIN_FUNDS,\"unit\":\"FRI\"}" >/dev/null || die "$CHAIN_URL refused to fund $account"
  printf '%s' "$account"
}

stop_chain() { [ ! -e "$RUN/chain/pid" ] || "$ROOT/scripts/starknet.sh" stop --dir "$RUN/chain" 9>&- >/dev/null; }

# The nodes' settings, one variable per line.
chain_settings() {
  has_chain || { printf 'CIRO__BLOCKCHAIN__ENABLED=false\n'; return 0; }
  printf 'CIRO__BLOCKCHAIN__%s\n' ENABLED=true RPC_URL="$(chain_part rpc_url)" CHAIN_ID="$(chain_part chain_id)" \
    JOB_MANAGER_ADDRESS="$(chain_part contract)" ACCOUNT_ADDRESS="$(chain_part account)" FOLLOW_FROM_BLOCK="$(chain_part block)" \
    KEYSTORE="$RUN/chain.keystore" KEYSTORE_PASSWORD_FILE="$RUN/chain.password" \
    DEFAULT_MAX_PRICE="$DEFAULT_MAX_PRICE" SETTLEMENT=settle_later IDLE_POLL_SECS=1 \
    VAULT_ADDRESS="$(chain_part vault)" PAYOUT_INTERVAL_SECS=2 MAX_BLOCK_AGE_SECS=0 ACCEPT_CONTRACT_JOBS=true
}

# The settings of worker N: price and payout address. The address has no key, because receiving tokens needs none.
chain_worker_settings() { # N
  has_chain || return 0
  printf 'CIRO_WORKER__WORKER__PAYOUT_ADDRESS=0x7061796f7574%046x\n' "$1"
  printf 'CIRO_WORKER__PRICE__DEFAULT=%s\n' $((WORKER_PRICE + ($1 - 1) * WORKER_PRICE / 10))
}

# Starts a killed Starknet node again, with the same chain and address.
restart_chain() {
  has_chain || die "the network has no chain. Start a new network: down, then up --chain"
  running "$RUN/chain" && die "the chain is already running"
  "$ROOT/scripts/starknet.sh" start --dir "$RUN/chain" 9>&-
}

chain_json() {
  has_chain || { printf null; return; }
  jq -c --arg state "$(state_of "$RUN/chain")" --argjson pid "$(pid_of "$RUN/chain/pid" || printf null)" \
    '{rpc_url, contract, vault, token, chain_id, account, state: $state, pid: $pid}' "$RUN/chain.json"
}

what_next_chain() { # COMMAND LINE
  has_chain || return 0
  say "  settlement of a job         $1 blockchain job ID"
  say "  connection, account, fees   $1 blockchain status"
}

# ---------------------------------------------------------------------- demo

# Waits until every job is settled, reads all of them back from the chain with starknet.py, and checks them.
demo_chain() {
  has_chain || return 0
  running "$RUN/chain" || { warn 'the Starknet node is not running: the demo continues without it'; return 0; }
  local started i deadline
  started=$(now_ms)
  deadline=$((started + CHAIN_SECS * 1000))
  step "demo: ${#FILES[@]} jobs on chain"
  for i in "${!FILES[@]}"; do field id "$WORK/$i.ack" && echo; done | jq -R . | jq -s . >"$WORK/chain.ids"
  until settled_on "${APIS[0]}"; do
    [ "$(now_ms)" -lt "$deadline" ] || die "not all jobs were settled within $CHAIN_SECS s: see $(bin ciro-coordinator) --node ${APIS[0]} blockchain status"
    sleep 0.3
  done
  say "settled $(($(now_ms) - started)) ms after the last result; reading it back from $(chain_part rpc_url)"
  "$ROOT/contracts/python.sh" "$ROOT/contracts/tests/read_jobs.py" "$(chain_part rpc_url)" "$(chain_part contract)" "$WORK/chain.ids" \
    >"$WORK/chain.read" || die 'the chain could not be read, see above'
  chain_rows >"$WORK/chain.rows" || die "the data from the chain is not valid: see $WORK/chain.read"
  chain_table || die "the demo failed: see the table above, $WORK/chain.rows and chain.read"
}

# settled_on API: checks that every job of the demo is settled.
settled_on() {
  local cursor='' page
  while :; do
    page=$(curl -sf --max-time 10 "$1/jobs?state=all&tag=$TAG&limit=1000${cursor:+&cursor=$cursor}") || return 1
    jq -e '[.jobs[] | select(.settlement.state != "settled")] | length == 0' <<<"$page" >/dev/null || return 1
    jq -c '.jobs[] | {key: .id, value: (.price // "0")}' <<<"$page"
    cursor=$(jq -r '.next_cursor // empty' <<<"$page")
    [ -n "$cursor" ] || break
  done >"$WORK/chain.prices"
}

# The rows of the table: verdict, job, transactions, payment. `ok`: each step happened once, and the agreed price was
# paid.
chain_rows() {
  jq -r --slurpfile prices "$WORK/chain.prices" '
    ($prices | from_entries) as $price | .jobs | to_entries[] | .key as $id | .value as $job |
    def of($name): [$job.events[] | select(.name == $name)];
    (of("JobSubmitted") | length) as $registered | (of("JobCompleted") | length) as $completed |
    (if $registered == 1 and $completed == 1 and (of("JobAssigned") | length) > 0 and (of("PaymentReleased") | length) == 1
        and $job.details.state == "Completed" and $job.paid == $price[$id] then "ok" else "WRONG" end) as $verdict |
    [$verdict, $id, (of("JobSubmitted")[0].transaction // "none"), (of("JobAssigned")[-1].transaction // "none"),
     (of("JobCompleted")[0].transaction // "none"), ($job.paid // "nothing")] | @tsv' "$WORK/chain.read"
}

chain_table() {
  awk -F '\t' -v rows="$ROWS" -v good="$GREEN" -v bad="$RED" -v plain="$PLAIN" -v bold="$BOLD" '
    function short(hash) { return length(hash) > 14 ? substr(hash, 1, 14) ".." : hash }
    BEGIN { line = "%-36s %-17s %-17s %-17s %s\n"; printf bold line plain, "job", "registered tx", "assigned tx", "completed tx", "paid" }
    $1 != "ok" { wrong++ }
    $1 != "ok" || ++shown <= rows { printf line, $2, short($3), short($4), short($5), $6 " " ($1 == "ok" ? good : bad) $1 plain }
    { for (i = 3; i <= 5; i++) if (!($i in seen)) { seen[$i]; transactions++ } }
    END {
      if (shown > rows) printf "and %d more\n", shown - rows
      printf "%d of %d jobs were registered, assigned, completed and paid correctly, once each, in %d transactions\n", NR - wrong, NR, transactions
      exit wrong > 0 || NR == 0
    }' "$WORK/chain.rows"
}
