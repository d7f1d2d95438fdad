# shellcheck shell=bash
# The demo of the development network, with real input. Part of devnet.sh.
#
# Submits one job per file, spread over the REST ports of all nodes. A worker runs sha256sum on the file's bytes, signs
# the output and delivers it. Every digest is compared with the one that sha256sum gives here. With --kill-leader the
# leader gets a SIGKILL in the middle, and in the end every node must have every job exactly once.

DEMO_SECS=120         # until every job must have ended, …
FILE_MS=50            # … and this much more for each of them,
FILE_SYNCS=2          # and so many syncs, which take long on a slow disk
TELL_SECS=10          # between two lines about how far it is
PAYLOAD_MAX=262144    # bytes a job may carry inline
ROWS=10               # of each table, in addition to those that are wrong; --all shows all

demo() {
  local kill=no dir=$ROOT/src
  while [ $# -gt 0 ]; do
    case "$1" in
      --kill-leader) kill=yes ;;
      --all) ROWS=1000000 ;;
      -*) die "unknown option '$1'; demo has --kill-leader, --all and a directory" ;;
      *) dir=$1 ;;
    esac
    shift
  done
  [ -d "$dir" ] || die "$dir is not a directory"
  demo_files "$dir"
  demo_nodes
  demo_workers
  [ "$kill" = no ] || can_lose_a_node
  TAG=demo-$(date +%Y%m%d-%H%M%S)-$$
  WORK=$RUN/$TAG
  mkdir -p "$WORK"
  : >"$WORK/acked"
  step "demo: ${#FILES[@]} files of $dir, one sha256 job each, over ${#APIS[@]} nodes"
  local started refused=''
  started=$(now_ms)
  DEADLINE=$((started + DEMO_SECS * 1000 + ${#FILES[@]} * (FILE_MS + FILE_SYNCS * $(sync_ms || printf 0))))
  in_lanes lane_submit
  if [ "$kill" = yes ]; then
    kill_in_mid_batch
    refused=$REFUSED_MS
  fi
  await_lanes accepted ack
  in_lanes lane_collect
  await_lanes completed result
  local took=$(($(now_ms) - started))
  demo_table || die "the demo failed: see the table above, and $WORK"
  say "all ${#FILES[@]} digests match the local sha256sum; $took ms in total"
  [ "$kill" = no ] || verdict_after_kill "$refused"
  demo_large_files
  demo_kafka
  demo_chain
  rm -rf "$WORK"
}

demo_files() { # DIR: what fits inline
  local file
  FILES=()
  while IFS= read -r -d '' file; do
    case "$file" in *[$'\t\n']*) warn "skipped because of its name: ${file@Q}" && continue ;; esac
    FILES+=("$file")
  done < <(find "$1" -type f -size -"$((PAYLOAD_MAX + 1))"c -print0 | sort -z)
  local large
  large=$(find "$1" -type f -size +"$PAYLOAD_MAX"c | wc -l)
  [ "$large" = 0 ] || warn "skipped $large files that are larger than an inline payload ($PAYLOAD_MAX bytes)"
  [ ${#FILES[@]} -gt 0 ] || die "there is no usable file in $1"
  [ ${#FILES[@]} -le 5000 ] || die "$1 has ${#FILES[@]} files, the limit of the demo is 5000"
}

# One job on a large file and one on a directory. The cluster stores their inputs and outputs.
demo_large_files() {
  local -a run
  demo_nodes
  run=("$(bin ciro-coordinator)" --node "$(IFS=, && printf '%s' "${APIS[*]}")" job run --wait-timeout "$DEMO_SECS")
  ! secured || run+=(--token-file "$RUN/admin.token")
  step 'demo: sort a file of 7 MB, and compress a directory'
  seq 1000000 >"$WORK/numbers"
  if ! "${run[@]}" --type custom "$WORK/numbers" --output "$WORK/sorted" 2>"$WORK/files.log" ||
    ! "${run[@]}" --type compress --attach "$ROOT/docs" --output-dir "$WORK/out" 2>>"$WORK/files.log"; then
    die "a job with files failed: $(cat "$WORK/files.log")"
  fi
  LC_ALL=C sort "$WORK/numbers" | cmp -s - "$WORK/sorted" || die "the sorted file is wrong: see $WORK"
  gunzip -r "$WORK/out" && diff -r "$ROOT/docs" "$WORK/out/docs" || die "the compressed directory is wrong: see $WORK"
  say 'both outputs match what sort and gunzip give here'
}

demo_nodes() {
  local dir
  APIS=()
  while read -r dir; do
    awake "$dir" && APIS+=("$(api_of "$dir")")
  done < <(members node)
  [ ${#APIS[@]} -gt 0 ] || die "no node is running. Start the network: scripts/devnet.sh up"
  wait_until "$READY_SECS" -- all_ready
}

demo_workers() {
  local tries
  for ((tries = 0; tries < 50; tries++)); do
    workers_online 1 && return 0
    sleep 0.1
  done
  die "no worker is online, so no job can run. Start one with scripts/devnet.sh start wN, or use down and up --workers M"
}

can_lose_a_node() {
  local all
  all=$(members node | wc -l)
  [ $((${#APIS[@]} - 1)) -gt $((all / 2)) ] \
    || die "only ${#APIS[@]} of $all nodes are running: without the leader they have no majority"
}

# Runs a function once per node, in parallel. Number K handles every file whose number is K modulo the number of nodes.
in_lanes() {
  local lane
  LANES=()
  for lane in "${!APIS[@]}"; do
    "$1" "$lane" &
    LANES+=($!)
  done
}

# await_lanes WORD ENDING: waits for these processes, and reports regularly how many files have a result with this
# ending.
await_lanes() {
  local waiter
  # A sleep may outlast the loop, so it must hold neither the lock nor the output.
  while sleep "$TELL_SECS" >/dev/null 2>&1 9>&-; do say "  $(find "$WORK" -name "*.$2" | wc -l) of ${#FILES[@]} $1"; done &
  waiter=$!
  wait "${LANES[@]}"
  kill "$waiter"
  wait "$waiter" 2>/dev/null
}

# The node for a try. Each further try gets the next node.
api_for() { printf '%s' "${APIS[$((($1 + $2) % ${#APIS[@]}))]}"; }

lane_submit() {
  local i
  for ((i = $1; i < ${#FILES[@]}; i += ${#APIS[@]})); do
    {
      printf '{"type":"sha256","tags":["%s"],"payload":"' "$TAG"
      base64 -w0 "${FILES[i]}"
      printf '"}'
    } >"$WORK/$i.body"
    submit_one "$1" "$i" && printf '%s\n' "$i" >>"$WORK/acked"
  done
}

# field NAME FILE: a text field of a JSON answer. jq would take a hundred times as long.
field() {
  local answer
  answer=$(<"$2") 2>/dev/null && [[ $answer =~ \"$1\":\ *\"([^\"]*)\" ]] && printf '%s' "${BASH_REMATCH[1]}"
}

# A try without an answer may have been accepted. With the same key, the repetition is the same job.
submit_one() { # LANE NUMBER
  local try code
  for ((try = 0; $(now_ms) < DEADLINE; try++)); do
    code=$(curl -s --max-time 10 -o "$WORK/$2.ack" -w '%{http_code}' -H 'content-type: application/json' \
      -H "Idempotency-Key: $TAG-$2" --data-binary @"$WORK/$2.body" "$(api_for "$1" "$try")/jobs" 2>/dev/null)
    case "$code" in
      200 | 201) return 0 ;;
      000 | 429 | 5??) sleep 0.05 ;;
      *) return 1 ;;
    esac
  done
  return 1
}

lane_collect() {
  local i id
  for ((i = $1; i < ${#FILES[@]}; i += ${#APIS[@]})); do
    id=$(field id "$WORK/$i.ack") && collect_one "$1" "$i" "$id"
  done
}

collect_one() { # LANE NUMBER ID
  local try api
  for ((try = 0; $(now_ms) < DEADLINE; try++)); do
    api=$(api_for "$1" "$try")
    if curl -sf --max-time 15 -o "$WORK/$2.job" "$api/jobs/$3?wait=terminal&timeout_secs=10" 2>/dev/null; then
      case "$(field state "$WORK/$2.job")" in
        completed) curl -sf --max-time 10 -o "$WORK/$2.result" "$api/jobs/$3/result" && return 0 ;;
        failed | cancelled) return 1 ;;
      esac
    fi
    sleep 0.05
  done
  return 1
}

# The rows of the table: verdict, file, job, worker, price, attempt, milliseconds, digest.
demo_rows() {
  local i ours theirs verdict line
  local -a facts=() digests=()
  while IFS=$'\t' read -r i line; do facts[i]=$line; done < <(
    find "$WORK" -name '*.job' -exec jq -r '
      def ms: capture("T(?<h>..):(?<m>..):(?<s>..)\\.(?<f>...)") | ((.h | tonumber) * 60 + (.m | tonumber)) * 60000 + ((.s + .f) | tonumber);
      [(input_filename | capture("(?<i>[0-9]+)\\.job$").i), .id, (.worker_id // "-"), (.price // "-"), .attempt,
       (if .finished_at then ((.finished_at | ms) - (.submitted_at | ms) + 86400000) % 86400000 else "-" end)] | @tsv' {} +
  )
  while IFS= read -r -d '' line; do digests+=("${line%% *}"); done < <(sha256sum -z -- "${FILES[@]}")
  for i in "${!FILES[@]}"; do
    theirs=$(field output "$WORK/$i.result" | base64 -d 2>/dev/null)
    theirs=${theirs%% *} ours=${digests[i]} verdict=WRONG
    [ "$theirs" = "$ours" ] && verdict=ok
    line=${facts[i]:-$(field detail "$WORK/$i.ack")$'\t-\t-\t-\t-'}
    printf '%s\t%s\t%s\t%s\n' "$verdict" "${FILES[i]#"$ROOT"/}" "$line" "$theirs"
  done
}

demo_table() {
  demo_rows |
    awk -F '\t' -v rows="$ROWS" -v good="$GREEN" -v bad="$RED" -v plain="$PLAIN" -v bold="$BOLD" '
      BEGIN {
        line = "%-40s %-36s %-10s %8s %8s %6s  %s\n"
        printf bold line plain, "file", "job", "worker", "price", "attempt", "ms", "digest"
      }
      $1 != "ok" { wrong++ }
      $1 == "ok" && ++shown > rows { next }
      {
        file = length($2) > 40 ? "..." substr($2, length($2) - 36) : $2
        worker = length($4) > 10 ? ".." substr($4, length($4) - 7) : $4
        mark = $1 == "ok" ? good : bad
        printf line, file, $3, worker, $5, $6, $7, mark ($8 == "" ? "none" : substr($8, 1, 16)) " " $1 plain
      }
      END {
        if (shown > rows) printf "and %d more like these: scripts/devnet.sh demo --all shows them\n", shown - rows
        exit wrong > 0
      }'
}

# ---------------------------------------------------------- killing the leader

# Kills the leader when a third of the jobs is accepted, then submits to other nodes until one accepts.
kill_in_mid_batch() {
  local killed_at try=0 api
  until third_acked; do
    lanes_run || third_acked || die "the submissions ended before a third was accepted: see $WORK"
    sleep 0.01
  done
  ACKED_BEFORE=$(wc -l <"$WORK/acked")
  kill_leader
  killed_at=$(now_ms)
  say "killed the leader, ${KILLED##*/}, after $ACKED_BEFORE of ${#FILES[@]} submissions were accepted"
  api=$(api_of "$KILLED")
  while :; do
    try=$((try + 1))
    [ "$(api_for 0 "$try")" = "$api" ] && continue
    probe_accepted "$(api_for 0 "$try")" && break
    [ $(($(now_ms) - killed_at)) -lt 30000 ] || stop_lanes "no write was accepted for 30 s after the leader was killed"
    sleep 0.01
  done
  REFUSED_MS=$(($(now_ms) - killed_at))
}

third_acked() { [ "$(wc -l <"$WORK/acked")" -ge $((${#FILES[@]} / 3)) ]; }

lanes_run() {
  local lane
  for lane in "${LANES[@]}"; do kill -0 "$lane" 2>/dev/null && return 0; done
  return 1
}

stop_lanes() { # MESSAGE
  kill "${LANES[@]}" 2>/dev/null
  die "$1"
}

# 200 means that an earlier try was accepted, but its answer was lost.
probe_accepted() {
  local code
  code=$(curl -s --max-time 5 -o /dev/null -w '%{http_code}' -H 'content-type: application/json' \
    -H "Idempotency-Key: $TAG-probe" -d '{"type":"sha256","payload":"cHJvYmUK","tags":["probe"]}' "$1/jobs" 2>/dev/null)
  [[ $code = 20[01] ]]
}

verdict_after_kill() { # REFUSED_MS
  local api moved
  step "starting ${KILLED##*/} again, then asking every node"
  launch_member "$KILLED"
  wait_until "$READY_SECS" "$KILLED" -- node_ready "$KILLED"
  local i
  for i in "${!FILES[@]}"; do field id "$WORK/$i.ack" && echo; done | sort >"$WORK/ids"
  [ "$(sort -u "$WORK/ids" | wc -l)" = ${#FILES[@]} ] || die "two submissions got the same job id"
  for api in "${APIS[@]}"; do
    ids_on "$api" | sort >"$WORK/ids.there"
    cmp -s "$WORK/ids" "$WORK/ids.there" || die "$api has other jobs than the accepted ones: compare $WORK/ids and ids.there"
    ended_once "$api" || die "$api shows a job that did not end exactly once"
  done
  moved=$(jq -s 'map(select(.attempt > 1)) | length' "$WORK"/*.job)
  say "writes were refused for $1 ms; each of ${#FILES[@]} jobs is on all ${#APIS[@]} nodes and ended exactly once; $moved needed a second attempt"
}

# Every job with the demo's tag, from all pages.
ids_on() {
  local cursor='' page
  while :; do
    page=$(curl -sf --max-time 10 "$1/jobs?state=all&tag=$TAG&limit=1000&consistency=linearizable${cursor:+&cursor=$cursor}") || return 1
    jq -r '.jobs[].id' <<<"$page"
    cursor=$(jq -r '.next_cursor // empty' <<<"$page")
    [ -n "$cursor" ] || return 0
  done
}

# ended_once API: checks that the history of each job has exactly one final state.
ended_once() {
  local id
  while read -r id; do
    curl -sf --max-time 10 "$1/jobs/$id/events" || return 1
  done <"$WORK/ids" |
    jq -es --slurpfile jobs <(jq -R . "$WORK/ids") '
      def ends: [.events[] | select(.state == "completed" or .state == "failed" or .state == "cancelled")] | length;
      length == ($jobs | length) and all(ends == 1)' >/dev/null
}
