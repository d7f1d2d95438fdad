# shellcheck shell=bash
# Kafka for the development network, and its part of the demo. Part of devnet.sh.
#
# `embedded` is `ciro-coordinator dev-broker`, a mock that keeps at most 5 MiB per partition and nothing after its end.
# `apache` is a real broker, run by scripts/kafka.sh. Both have their files in the run directory and end with the
# network.

KAFKA_JOBS=20         # of the demo's files, so many go through Kafka as well
KAFKA_SECS=60         # until their results must have arrived

kafka_kind() { cat "$RUN/kafka.kind" 2>/dev/null || printf none; }
kafka_bootstrap() { cat "$RUN/kafka.bootstrap" 2>/dev/null; }

# start_kafka KIND: starts before the nodes, which need its address.
start_kafka() {
  local dir=$RUN/kafka bootstrap
  printf '%s\n' "$1" >"$RUN/kafka.kind"
  case "$1" in
    none) return 0 ;;
    embedded)
      mkdir -p "$dir" && rm -f "$dir/address"
      launch "$dir" "$(bin ciro-coordinator)" dev-broker --address-file "$dir/address"
      wait_until "$READY_SECS" "$dir" -- test -s "$dir/address"
      bootstrap=$(cat "$dir/address")
      ;;
    apache)
      bootstrap=$("$ROOT/scripts/kafka.sh" start --dir "$dir" 9>&-) || die 'Apache Kafka did not start, see above'
      ;;
  esac
  printf '%s\n' "$bootstrap" >"$RUN/kafka.bootstrap"
  say "kafka: $1 at $bootstrap"
}

stop_kafka() {
  case "$(kafka_kind)" in
    apache) "$ROOT/scripts/kafka.sh" stop --dir "$RUN/kafka" 9>&- >/dev/null ;;
    embedded) stop_process "$RUN/kafka/pid" 10 ;;
  esac
}

# The nodes' settings, one variable per line.
kafka_settings() {
  local delivery=at_least_once mode=embedded
  case "$(kafka_kind)" in
    none) printf 'CIRO__KAFKA__ENABLED=false\n'; return 0 ;;
    apache) delivery=exactly_once mode=external ;;
  esac
  printf 'CIRO__KAFKA__%s\n' ENABLED=true BOOTSTRAP_SERVERS="$(kafka_bootstrap)" MODE="$mode" DELIVERY="$delivery" CREATE_TOPICS=true
}

# Starts a killed broker again. An embedded one can not return: it would have another address and another cluster id.
restart_kafka() {
  running "$RUN/kafka" && die "the broker is already running"
  [ "$(kafka_kind)" = apache ] || die "the embedded broker stores nothing, so it cannot be restarted alone. Restart the network: down, then resume"
  "$ROOT/scripts/kafka.sh" start --dir "$RUN/kafka" 9>&-
}

# Starts or resumes the broker before the nodes, which get its address when they start.
resume_kafka() {
  [ "$(kafka_kind)" = none ] || wakes "$RUN/kafka" && return
  if [ "$(kafka_kind)" = embedded ] && anything_running; then
    warn "the embedded broker restarts on another port, which running nodes do not know. To use it, restart the network: down, then resume"
  else
    start_kafka "$(kafka_kind)"
  fi
}

# A restarted embedded broker has a new cluster id. Nodes do not use it until that is accepted.
accept_kafka() {
  local api known found
  local -a token=()
  [ "$(kafka_kind)" = embedded ] && running "$RUN/kafka" || return 0
  api=$(api_of "$(members node | head -n 1)")
  wait_until "$READY_SECS" -- kafka_connected "$api"
  read -r known found < <(curl -sf --max-time 5 "$api/kafka/status" | jq -r '"\(.recorded_cluster_id) \(.cluster_id)"')
  ! secured || token=(--token-file "$RUN/admin.token")
  [ "$known" = null ] || [ "$known" = "$found" ] || "$(bin ciro-coordinator)" --node "$api" "${token[@]}" kafka reset "$found" >/dev/null \
    || die "the nodes do not accept the new broker, see above"
}

kafka_connected() { curl -sf --max-time 5 "$1/kafka/status" | jq -e '.state == "connected" and .cluster_id != null' >/dev/null; }

kafka_json() {
  jq -nc --arg kind "$(kafka_kind)" --arg bootstrap "$(kafka_bootstrap)" --arg state "$(state_of "$RUN/kafka")" \
    --argjson pid "$(pid_of "$RUN/kafka/pid" || printf null)" \
    'if $kind == "none" then null else {kind: $kind, bootstrap: $bootstrap, state: $state, pid: $pid} end'
}

# ---------------------------------------------------------------------- demo

# Sends some of the files through Kafka with the command line, and waits for their results on ciro.results.
demo_kafka() {
  [ "$(kafka_kind)" != none ] || return 0
  running "$RUN/kafka" || { warn "the Kafka broker is not running: the demo continues without it"; return 0; }
  local i started deadline count=0
  local -a chosen=()
  for ((i = 0; i < ${#FILES[@]} && count < KAFKA_JOBS; i += (${#FILES[@]} + KAFKA_JOBS - 1) / KAFKA_JOBS)); do
    chosen+=("$i")
    count=$((count + 1))
  done
  step "demo: $count of them once more, through Kafka ($(kafka_kind), $(kafka_bootstrap))"
  for i in "${chosen[@]}"; do
    printf '{"type":"sha256","tags":["%s-kafka","file-%s"],"payload":"%s"}\n' "$TAG" "$i" "$(base64 -w0 "${FILES[i]}")"
  done >"$WORK/kafka.jobs"
  started=$(now_ms)
  deadline=$((started + KAFKA_SECS * 1000))
  "$(bin ciro-coordinator)" kafka produce --bootstrap "$(kafka_bootstrap)" --lines "$WORK/kafka.jobs" >"$WORK/kafka.sent" \
    || die "kafka produce failed, see above"
  until [ "$(kafka_results)" = "$count" ]; do
    [ "$(now_ms)" -lt "$deadline" ] \
      || die "only $(wc -l <"$WORK/kafka.results") of $count jobs sent through Kafka had a result within $KAFKA_SECS s: compare $WORK/kafka.jobs and kafka.results"
  done
  kafka_table "${chosen[@]}" || die "the demo failed: see the table above, and $WORK"
  say "all $count results arrived on ciro.results and match the local sha256sum; $(($(now_ms) - started)) ms in total"
}

# Reads ciro.results from its beginning, keeps one copy of each result of the demo, and prints their number.
kafka_results() {
  "$(bin ciro-coordinator)" --json kafka tail --bootstrap "$(kafka_bootstrap)" --from beginning --timeout 3 2>>"$WORK/kafka.log" |
    jq -c --arg tag "$TAG-kafka" 'select(.value.tags[0]? == $tag)' |
    jq -sc 'unique_by(.headers.ce_id) | .[]' >"$WORK/kafka.results"
  wc -l <"$WORK/kafka.results"
}

# kafka_table NUMBER...: prints one row per file. Fails if a digest differs, or if a result came twice.
kafka_table() {
  local i ours theirs where job verdict wrong=0 shown=0
  printf '%s%-40s %-36s %-26s %s%s\n' "$BOLD" file job 'arrived at' digest "$PLAIN"
  for i in "$@"; do
    ours=$(sha256sum <"${FILES[i]}")
    IFS=$'\t' read -r job where theirs < <(jq -r --arg tag "file-$i" 'select(.value.tags[1] == $tag)
      | [.value.job_id, "\(.topic)/\(.partition)@\(.offset)", (.value.outcome.output // "" | @base64d | .[:64])] | @tsv' "$WORK/kafka.results")
    verdict=ok
    [ "$theirs" = "${ours%% *}" ] || { verdict=WRONG; wrong=1; }
    [ $((shown += 1)) -le "$ROWS" ] || [ "$verdict" = WRONG ] || continue
    printf '%-40s %-36s %-26s %s %s\n' "${FILES[i]#"$ROOT"/}" "$job" "$where" "${theirs:0:16}" "$verdict"
  done
  return "$wrong"
}
