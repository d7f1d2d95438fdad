# shellcheck shell=bash
# For bench.sh: the parts `tokens` and `other`, which compare two networks.
#
# The speed of a machine varies by more than such networks differ, even from second to second. So both are loaded
# together, and each has the machine for 50 ms at a time. Equal networks differ too, so each round starts new ones.
#
# A side is a function that runs a command with the variables of its network.

SECOND_DIR=$ROOT/run/bench-devnet-second
OTHER_ROUNDS=8 OTHER_FAILOVERS=6

plain() { "$@"; }
second() { CIRO_DEVNET_DIR=$SECOND_DIR "$@"; }
with_token() { CIRO_TOKEN_FILE=$SECOND_DIR/admin.token second "$@"; }
other_build() { ROOT=$OTHER CIRO_BIN_DIR=$OTHER/target/release second "$@"; }

# start_side SIDE OPTION...: of devnet.sh up
start_side() { { "$1" devnet down && "$1" devnet up 3 --kafka none "${@:2}"; } >/dev/null || die "no cluster to measure"; }

network_pids() { devnet status --json | jq -r '[.nodes[].pid, .workers[].pid] | join(" ")'; }

# load ARGUMENT...: replaces its shell, so that the bench can be paused.
load() {
  cd "$ROOT" || exit # the fail-over bench calls scripts/devnet.sh from there
  exec "$(bin ciro-coordinator)" --node "$(apis | paste -sd ,)" --json bench --disk-dir "$CIRO_DEVNET_DIR" "$@" 2>>"$OUT/turns.log"
}

# rates_in_turns SIDE SIDE ARGUMENT...: prints the rates of this bench on both sides.
rates_in_turns() (
  local turn=0
  local -a loads pids=("$("$1" network_pids)" "$("$2" network_pids)")
  "$1" load "${@:3}" >"$OUT/turn_0.raw" &
  loads[0]=$!
  "$2" load "${@:3}" >"$OUT/turn_1.raw" &
  loads[1]=$!
  # shellcheck disable=SC2064 # the processes of this round
  trap "kill -CONT ${pids[*]} ${loads[*]} 2>/dev/null" EXIT
  # The turns continue when one load has ended, because the other would then seem faster.
  # shellcheck disable=SC2086 # lists of numbers
  while kill -0 "${loads[0]}" || kill -0 "${loads[1]}"; do
    kill -STOP ${pids[turn]} "${loads[turn]}"
    turn=$((1 - turn))
    kill -CONT ${pids[turn]} "${loads[turn]}"
    sleep 0.05
  done 2>/dev/null
  wait "${loads[0]}" && wait "${loads[1]}" && jq -ser 'map(.results.jobs_per_sec) | @tsv' "$OUT"/turn_{0,1}.raw
)

# compare NAME SIDE SIDE ARGUMENT...: adds a round to NAME.tsv.
compare() { rates_in_turns "${@:2}" | tee -a "$OUT/$1.tsv" || die "a round of $1 failed, see $OUT/turns.log"; }

tokens() {
  local round
  rm -f "$OUT"/tokens*
  for ((round = 1; round <= TOKENS_ROUNDS; round++)); do
    step "tokens: round $round of $TOKENS_ROUNDS"
    start_side plain --workers 0
    start_side second --workers 0 --secure
    compare tokens with_token plain submit --clients 256 --duration-secs "$TOKENS_SECS"
  done
  second devnet down >/dev/null
  bench tokens ratio "$OUT/tokens.tsv"
}

# Prints the median time from the leader's death to the next write.
failover_us() {
  (load failover --rounds "$OTHER_FAILOVERS") | jq -e .results.first_write_accepted_latency.p50_us
}

# Submits come last, because their jobs stay. A fail-over waits for timers, so its sides are not paused.
other_round() {
  local ours theirs
  start_side plain --workers 3
  start_side other_build --workers 3
  ours=$(failover_us) && theirs=$(other_build failover_us) || die "a fail-over failed, see $OUT/turns.log"
  say "$ours $theirs" | tee -a "$OUT/other_failover.tsv"
  compare other_noop plain other_build e2e --jobs 15000
  compare other_command plain other_build e2e --type sha256 --jobs 2000
  compare other_submit plain other_build submit --clients 256 --duration-secs 6
}

other() {
  local round measure
  rm -f "$OUT"/other*
  [ -n "$OTHER" ] || return 0
  "$OTHER/target/release/ciro-coordinator" -V >"$OUT/other.version" || die "--other must name a checkout with a release build"
  for ((round = 1; round <= OTHER_ROUNDS; round++)); do
    step "the other build: round $round of $OTHER_ROUNDS"
    CIRO_DEVNET_WORKER_FLAGS=--noop other_round
  done
  second devnet down >/dev/null
  for measure in submit noop command failover; do bench "other_$measure" ratio "$OUT/other_$measure.tsv"; done
}
