# shellcheck shell=bash
# For bench.sh: the part `tokens`.

secure_devnet() { CIRO_DEVNET_DIR=$SECURE_DIR devnet "$@"; }

# The speed of a machine varies by more than tokens cost, even from second to second. So two networks are loaded together,
# and take turns. Equal networks differ too, so each round starts new ones.
tokens() {
  local round
  rm -f "$OUT"/tokens*
  for ((round = 1; round <= TOKENS_ROUNDS; round++)); do
    step "tokens: round $round of $TOKENS_ROUNDS"
    { devnet down && devnet up 3 --workers 0 --kafka none && secure_devnet up 3 --workers 0 --kafka none --secure; } >/dev/null ||
      die "no cluster to measure"
    (tokens_round) >>"$OUT/tokens.tsv" && secure_devnet down >/dev/null || die "round $round with tokens failed, see $OUT/tokens.log"
  done
  bench tokens ratio "$OUT/tokens.tsv"
}

# Prints the rates with and without tokens. Each network and its load have the machine for 50 ms at a time.
tokens_round() {
  local off on side=0
  local -a nodes=("$(node_pids)" "$(CIRO_DEVNET_DIR=$SECURE_DIR node_pids)") pids
  submit_load >"$OUT/tokens_off.raw" &
  off=$!
  CIRO_DEVNET_DIR=$SECURE_DIR CIRO_TOKEN_FILE=$SECURE_DIR/admin.token submit_load >"$OUT/tokens_on.raw" &
  on=$!
  pids=("${nodes[0]} $off" "${nodes[1]} $on")
  # shellcheck disable=SC2064 # the processes of this round
  trap "kill -CONT ${pids[*]} 2>/dev/null" EXIT
  # shellcheck disable=SC2086 # lists of numbers
  while kill -0 "$off" && kill -0 "$on"; do
    kill -STOP ${pids[side]}
    kill -CONT ${pids[side = 1 - side]}
    sleep 0.05
  done 2>/dev/null
  # shellcheck disable=SC2086
  kill -CONT ${pids[0]} ${pids[1]} 2>/dev/null
  wait "$off" && wait "$on" && jq -ser 'map(.results.jobs_per_sec) | @tsv' "$OUT"/tokens_{on,off}.raw
}

node_pids() { devnet status --json | jq -r '[.nodes[].pid] | join(" ")'; }

# Replaces its shell, so that the bench can be paused.
submit_load() {
  exec "$(bin ciro-coordinator)" --node "$(apis | paste -sd ,)" --json bench --disk-dir "$CIRO_DEVNET_DIR" \
    submit --clients 256 --duration-secs "$TOKENS_SECS" 2>>"$OUT/tokens.log"
}
