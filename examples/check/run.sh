#!/usr/bin/env bash
# From nothing to a table of who was caught: a numeric batch on one trusted worker and four strangers, of which two cheat.
# Honest results differ in their last digits, so a judge with a tolerance checks them.
#
#   examples/check/run.sh [DIRECTORY]     by default ./check; jq and both programs must be on the PATH
# shellcheck disable=SC2154 # start_node sets data
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../cluster.sh"
mkdir -p "${1:-check}" && cd "${1:-check}"

# add_worker NAME PRICE STEPS SHARE
add_worker() {
  sed "s/=STEPS/=$3/; s/=SHARE/=$4/" "$here/worker.toml" >"$1.toml"
  ciro-worker --config "$1.toml" --price "$2" --data-dir "$data/$1" --coordinator "$(address /ip4/)" 2>"$1.log" &
  until [ -s "$data/$1/worker.json" ]; do
    kill -0 $! 2>/dev/null || { cat "$1.log" >&2; exit 1; }
    sleep 0.2
  done
}

id_of() { jq -r .worker_id "$data/$1/worker.json"; }

# row NAME: the worker's accepted results, rejected results, checks and pay.
row() {
  jq -r --arg name "$1" --arg id "$(id_of "$1")" '.jobs | map(select(.worker_id == $id)) as $own | [
    $name,
    ($own | map(select(.check)) | length),
    (map(select(.check.rejected_workers | index($id))) | length),
    ($own | map(select(.check_of)) | length),
    ($own | map(.price | tonumber) | add // 0)
  ] | @tsv' jobs.json
}

start_node
add_worker trusted 10 1 1
add_worker honest-a 5 2 1
add_worker honest-b 5 7 1
add_worker junk 1 1 0
add_worker lazy 1 1 0.99
ciro worker trust "$(id_of trusted)"

mkdir -p inputs
for n in $(seq 500001 500300); do echo "$n" >"inputs/$n"; done
ciro job submit --type harmonic inputs --check-with harmonic_judge --check-budget 1 --wait >submitted.txt

ciro --json job list --state completed --all >jobs.json
{
  printf 'WORKER\tACCEPTED\tREJECTED\tCHECKS\tPAID\n'
  for name in trusted honest-a honest-b junk lazy; do row "$name"; done
} | expand -t 10 | tee table

# Both cheats were caught and earned nothing, and no honest result was rejected.
awk '/^(junk|lazy)/ && ($3 == 0 || $5 > 0) || /^honest/ && ($2 == 0 || $3 > 0) { exit 1 }' table
