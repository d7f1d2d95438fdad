# shellcheck shell=bash
# The step `brokers` of test.sh: three brokers of Apache Kafka, of which each is killed once while records arrive.
#
# The records have no key, so only the stored offsets keep a record from becoming two jobs. The producer may write a
# record twice when a broker dies, so the jobs are compared with what the topic has.

BROKERS=127.0.0.1:9091,127.0.0.1:9092,127.0.0.1:9093

step_brokers() {
  can_isolate 'THE LOSS OF A BROKER' && need_tools kcat && scripts/kafka.sh fetch && given_or_debug_programs && isolated try_brokers
}

try_brokers() {
  export CIRO_NODE=http://127.0.0.1:8080
  step 'three brokers, a node and a worker'
  start_brokers && start_kafka_node && brokers_fail_under_load && each_record_counts_once && status_was_true && return
  ciro-coordinator kafka status
  grep -E " (WARN|ERROR) " "$SITE/node.log" | tail -n 5
  say "the step has failed${UNTRUE:+, because $UNTRUE}"
  return 1
}

start_broker() { scripts/kafka.sh start --dir "$SITE/broker-$1" --port "909$1" --member "$1" --controllers 9191,9192,9193 >/dev/null; }

# No broker is ready before a second one runs.
start_brokers() {
  local number pid
  local -a starting=()
  for number in 1 2 3; do
    start_broker "$number" &
    starting+=($!)
  done
  for pid in "${starting[@]}"; do wait "$pid" || return; done
}

# With the configuration of the guide.
start_kafka_node() {
  sed -n '/^## Connect your own Kafka/,/^```$/p' docs/guides/kafka.md | sed '1,/^```toml$/d; $d' >"$SITE/node.toml"
  serve node ciro-coordinator start --config "$SITE/node.toml" --data-dir "$SITE/node" \
    --set "kafka.bootstrap_servers=$BROKERS" --set kafka.delivery=exactly_once
  serve worker ciro-worker --coordinator 127.0.0.1 --data-dir "$SITE/worker"
  within 180 'the node is connected to Kafka' kafka_is_connected
}

brokers_fail_under_load() {
  local producer status=0
  numbered_records | kcat -P -b "$BROKERS" -t ciro.jobs -E -X acks=all -X sticky.partitioning.linger.ms=0 2>"$SITE/kcat.log" &
  producer=$!
  within 180 'the first results arrive' has_results 10 && serve arrivals note_arrivals && each lose_broker 1 2 3 || status=1
  touch "$SITE/enough"
  wait "$producer" || { tail_of_log "$SITE/kcat.log"; return 1; }
  return "$status"
}

# kcat reads its input in blocks of a kilobyte, so the spaces make it send each record at once.
numbered_records() {
  local number
  for ((number = 1; ; number++)); do
    [ ! -e "$SITE/enough" ] || break
    printf '%1024s{"type": "sha256", "payload": "aGVsbG8K", "name": "%s"}\n' '' "$number" | tee -a "$SITE/sent"
    sleep 0.1
  done
}

# records_in TOPIC FORMAT: prints each committed record. The format %k is its key, and %s its value.
records_in() { timeout 20 kcat -C -b "$BROKERS" -t "$1" -X isolation.level=read_committed -f "$2\n" -e -E -q 2>/dev/null; }

has_results() { [ "$(records_in ciro.results %k | wc -l)" -ge "$1" ]; }

# lose_broker NUMBER: it returns only after records that were sent during its absence have their results.
lose_broker() {
  local sent killed=$EPOCHSECONDS election
  step "broker $1 is killed"
  signal_process KILL "$SITE/broker-$1/pid" || return
  sent=$(wc -l <"$SITE/sent")
  serve status watch_kafka_status
  within 300 'the other brokers lead all partitions' leads_nothing "$1" && election=$((EPOCHSECONDS - killed)) &&
    within 300 'results arrive from two brokers' has_results $((sent + 100)) && signal_process KILL "$SITE/status.pid" &&
    say "the brokers' election took $election s, and the longest pause of results $(longest_pause_since "$killed") s" &&
    start_broker "$1" && within 180 'all replicas have caught up' replicas_are_in_sync
}

leads_nothing() { kcat -L -J -m 2 -b "$BROKERS" 2>/dev/null | jq -e "[.topics[].partitions[].leader] | all(. > 0 and . != $1)"; }

# Prints the second in which each result becomes readable.
note_arrivals() {
  kcat -C -u -b "$BROKERS" -t ciro.results -X isolation.level=read_committed -f '\n' -E -q 2>/dev/null |
    while read -r; do say "$EPOCHSECONDS"; done
}

longest_pause_since() {
  awk -v last="$1" '$1 >= last { if ($1 - last > most) most = $1 - last; last = $1 } END { print most + 0 }' "$SITE/arrivals.log"
}

watch_kafka_status() {
  while sleep 0.5; do ciro-coordinator kafka status; done
}

replicas_are_in_sync() { kcat -L -J -b "$BROKERS" | jq -e '[.topics[].partitions[].isrs | length] | unique == [3]'; }

each_record_counts_once() {
  local count
  within 120 'the topic has all records' read_job_topic || return
  count=$(wc -l <"$SITE/records")
  step "each of $count records has one job and one result"
  within 300 'all results arrive' has_results "$count" && within 120 'the node has no alarm' kafka_is_connected &&
    ciro-coordinator --json job list --state all --all >"$SITE/jobs.json" || return
  diff "$SITE/records" <(jq -r '.jobs[] | select(.state == "completed") | .name' "$SITE/jobs.json" | sort -n) &&
    within 120 'each job has one result' results_match_jobs
}

read_job_topic() {
  records_in ciro.jobs %s | jq -r .name | sort -n >"$SITE/records" && diff <(jq -r .name "$SITE/sent") <(uniq "$SITE/records")
}

results_match_jobs() {
  records_in ciro.results %k | sort >"$SITE/results" && jq -r '.jobs[].id' "$SITE/jobs.json" | sort | diff - "$SITE/results"
}

status_was_true() {
  step 'what `kafka status` said while one broker was dead'
  grep -q . "$SITE/status.log" || return
  sed -n '/^alarms:/,/^$/p; /^state /p' "$SITE/status.log" | grep -vxE 'alarms:|' |
    sed -E 's/[0-9]+( events| ?ms| s )/N\1/g; s/ +-? *$//' | sort | uniq -c
  ! grep -q 'no broker of .* is reachable' "$SITE/status.log" || { UNTRUE='the node said that no broker is reachable, while two were'; return 1; }
}
