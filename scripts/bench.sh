#!/usr/bin/env bash
# Measures a fresh cluster (release build, durable writes) and writes the tables into
# docs/internals/benchmarks.md, between its bench markers. Nothing there is written by hand.
#
#   scripts/bench.sh [--rounds N] [--seconds S] [--jobs N] [--crowd N] [--kills N] [--no-market] [--other DIR] [--no-page]
#   scripts/bench.sh --only PART[,PART...] [--seconds S] [--crowd N] [--kills N] [--other DIR] [--no-page]
#   scripts/bench.sh --soak [--jobs N] [--no-page]
#
# --only measures single parts again. The rows of the other parts keep their last figures. The parts:
#
#   peers      submits beside etcd, short jobs beside a work queue on NATS and beside xargs; needs Go
#   slots      lone jobs, jobs of 20 ms, a far worker, and the cost of a cluster without load
#   scale      CPU time for a job behind long queues
#   tokens     submits on networks that require tokens, compared with others
#   other      submits, short jobs and fail-overs in turns with the release build of the checkout in --other
#   clearing   cost of the assignments against the optimum; needs no cluster
#   market     100 and N simulated workers (--crowd, 1000): announcement to award, gossip, memory, explanations
#   notice     kills workers (--kills, 30), some together with the leader
#   hostile    20 dishonest workers among 100
#   reads      linearizable reads on the leader and a follower, stale reads on all nodes
#   life       leadership transfers, a rolling restart, changes of the members and fail-overs under load
#   backup     writes during a backup
#   kafka      one Apache Kafka broker
#   chain      one starknet-devnet
#   million    fills the nodes with a million finished jobs, and restarts them
#   proof      every fault against a recorded history, at least 200 000 served requests, and a thousand simulated seeds
#
# --no-market leaves out scale, market, notice and hostile.
#
# --soak runs a million jobs (N) on one cluster that keeps the last 150 000 finished ones (or a fifth of N, if that is
# less), and samples the nodes' memory and disk. It fails if either grows by more than 20 % from the second fifth of the
# jobs to the last, not counting the keys of removed jobs, of which two million are kept. It takes long, so a whole run
# leaves it out and shows the figures of the last one.
#
# --no-page only prints the tables. The raw results are in run/bench/*.json, the samples in run/bench/soak.tsv.
set -uo pipefail
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/bench/peers.sh"
. "$(dirname "$0")/bench/turns.sh"
. "$(dirname "$0")/bench/page.sh"

ROUNDS=30 SECS=20 JOBS='' WRITE=yes SOAK=no CROWDS=yes CROWD=1000 KILLS=30 OTHER=''
PAGE=docs/internals/benchmarks.md
PARTS=(peers slots scale tokens other clearing market notice hostile reads life backup kafka chain million proof) ONLY=()
TOKENS_ROUNDS=20  # of submits with and without a token, ...
TOKENS_SECS=10    # ... each so long
WAITING=170000    # jobs that wait while nodes explain why, beside the crowd; one client may have nine tenths of 200 000
KAFKA_JOBS=50000  # through Kafka, each way
LIFE_ROUNDS=100   # of fail-overs and of hand-overs under load
MEMBERS_TURNS=5   # two nodes join and go, under load
CHAIN_JOBS=3000   # settled on chain, of each load
CHAIN_ROUNDS=6    # of loads that are compared, each some seconds
PROOF_MINUTES=2   # of faults, at least, ...
PROOF_REQUESTS=200000 # ... and so many served requests
PROOF_SEEDS=1000
PORTIONS=20       # of a soak: each is submitted when the one before has ended
SAMPLE_SECS=10    # between two samples of a soak; one more follows each portion
GROWTH_MAX=20     # percent, from the second fifth of a soak to the last
KEPT=150000       # finished jobs that it keeps at most
STOLEN_MAX=10     # percent of a bench's CPU time that the host may take without a warning
while [ $# -gt 0 ]; do
  case "$1" in
    --rounds) ROUNDS=$2; shift 2 ;;
    --seconds) SECS=$2; shift 2 ;;
    --jobs) JOBS=$2; shift 2 ;;
    --crowd) CROWD=$2; shift 2 ;;
    --kills) KILLS=$2; shift 2 ;;
    --other) OTHER=$(realpath -m "$2"); shift 2 ;;
    --no-page) WRITE=no; shift ;;
    --only) IFS=, read -ra ONLY <<<"$2"; shift 2 ;;
    --no-market) CROWDS=no; shift ;;
    --soak) SOAK=yes; shift ;;
    -h | --help | help) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"; exit 0 ;;
    *) die "unknown option '$1'; bench.sh has --rounds N, --seconds S, --jobs N, --crowd N, --kills N, --other DIR, --no-page, --only PART, --no-market and --soak" ;;
  esac
done
case "$SOAK" in yes) JOBS=${JOBS:-1000000} ;; *) JOBS=${JOBS:-100000} ;; esac
[[ "$JOBS" =~ ^[1-9][0-9]*$ ]] && [ "$JOBS" -ge "$PORTIONS" ] || die "--jobs must be a number of at least $PORTIONS, not '$JOBS'"

for part in "${ONLY[@]}"; do
  case " ${PARTS[*]} " in *" $part "*) ;; *) die "unknown part '$part'; the parts are: ${PARTS[*]}" ;; esac
done

[[ "$CROWD" =~ ^[1-9][0-9]*$ ]] || die "--crowd must be a number of workers, not '$CROWD'"
[[ "$KILLS" =~ ^[1-9][0-9]?$ ]] || die "--kills must be a number from 1 to 99, not '$KILLS'"

# Determined first: commits made during the run are not measured.
COMMIT=$(git -C "$ROOT" describe --always --dirty --exclude '*' 2>/dev/null || printf unknown)

OUT=$ROOT/run/bench
export CIRO_DEVNET_DIR=$ROOT/run/bench-devnet RUST_LOG=${RUST_LOG:-warn} NO_COLOR=1

devnet() { "$ROOT/scripts/devnet.sh" "$@"; }
apis() { devnet status --json | jq -r '.nodes[].api'; }

# Prints two counts in hundredths of a second: the CPU time that the host took from this virtual machine, and all CPU time.
cpu_ticks() { awk '$1 == "cpu" { printf "%.0f %.0f\n", $9, $2 + $3 + $4 + $5 + $6 + $7 + $8 + $9 }' /proc/stat; }

# warn_of_steal NAME STOLEN ALL: with the counts from the start of this bench. Less than a second says nothing.
warn_of_steal() {
  local stolen all
  read -r stolen all < <(cpu_ticks)
  stolen=$((stolen - $2)) all=$((all - $3))
  ((all < 100 || stolen * 100 <= all * STOLEN_MAX)) ||
    warn "the host took $((stolen * 100 / all)) % of the CPU time during bench $1 (steal time): measure it again"
}

# bench NAME ARGUMENTS...: runs one bench and saves its JSON.
bench() {
  local name=$1 stolen all
  local -a nodes=()
  shift
  while read -r api; do nodes+=(--node "$api"); done < <(apis)
  step "bench $*"
  read -r stolen all < <(cpu_ticks)
  "$(bin ciro-coordinator)" "${nodes[@]}" --json bench --disk-dir "$CIRO_DEVNET_DIR" "$@" >"$OUT/$name.raw" || die "bench $name failed, see above"
  warn_of_steal "$name" "$stolen" "$all"
  jq --arg commit "$COMMIT" '. + {commit: $commit}' "$OUT/$name.raw" >"$OUT/$name.json"
  rm -f "$OUT/$name.raw"
  jq -c . "$OUT/$name.json"
}

# worker_command NAME FLAGS...: prints the command of a process of many workers, for this network.
worker_command() {
  local name=$1 address
  shift
  printf '%q ' "$(bin ciro-worker)" --config "$CIRO_DEVNET_DIR/worker.toml" --network ciro-devnet --data-dir "$CIRO_DEVNET_DIR/$name"
  while read -r address; do printf '%q ' --coordinator "$address"; done < <(tr ',' '\n' <"$CIRO_DEVNET_DIR/members"; echo)
  printf '%q ' "$@"
}

# crowd N: N simulated workers in one process. The bench waits until they have joined.
crowd() {
  mkdir -p "$CIRO_DEVNET_DIR/crowd"
  setsid sh -c "exec $(worker_command crowd --simulate "$1" --simulate-price-spread 1000)" \
    >>"$CIRO_DEVNET_DIR/crowd/log" 2>&1 </dev/null &
  remember_process $! "$CIRO_DEVNET_DIR/crowd/pid"
}

disperse() { [ ! -e "$CIRO_DEVNET_DIR/crowd/pid" ] || stop_process "$CIRO_DEVNET_DIR/crowd/pid" 40; }

# Like `bench`, but a failure does not end the run: the figures are shown as not measured.
UNMEASURED=0
try_bench() {
  rm -f "$OUT/$1.json"
  (bench "$@") || { rm -f "$OUT/$1.json"; UNMEASURED=$((UNMEASURED + 1)); say "bench $1 failed, continuing without it"; }
}

# value BENCH EXPRESSION: a figure of a bench, or "not measured".
value() { jq -r "($2) // \"not measured\" | if type == \"number\" then round else . end" "$OUT/$1.json" 2>/dev/null; }
# Like `value`, with one decimal.
tenths() { jq -r "($2) // \"not measured\" | if type == \"number\" then . * 10 | round / 10 else . end" "$OUT/$1.json" 2>/dev/null; }
# Like `value`, with three significant digits: the machine varies by more than further ones would show.
rate() { value "$1" "($2) | numbers | $THREE_DIGITS"; }
# Like `rate`, converted from microseconds to milliseconds, with one decimal at most.
ms() { tenths "$1" "($2) | numbers | . / 1000 | $THREE_DIGITS"; }
THREE_DIGITS='if . < 100 then . else pow(10; (log10 | floor) - 2) as $unit | (. / $unit | round) * $unit end'

# The number of requests of all benches that were refused or not answered.
refused() { jq -s 'map(.results.failures // 0) | add' "$OUT"/{submit,batch,lone,reads}.json; }

# Resident memory of the largest node, in MiB.
memory_mib() {
  devnet status --json | jq -r '.nodes[].pid' | while read -r pid; do
    awk '/^VmRSS:/ { print int($2 / 1024) }' "/proc/$pid/status"
  done | sort -rn | head -n 1
}

machine() {
  local cpu memory
  cpu=$(sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | head -n 1)
  memory=$(awk '/^MemTotal:/ { print int($2 / 1048576 + 0.5) }' /proc/meminfo)
  printf '%s cores of %s, %s GiB of memory, %s on %s' "$(nproc)" "${cpu:-an unnamed CPU}" "$memory" \
    "$(uname -sr)" "$(findmnt -no FSTYPE -T "$ROOT" 2>/dev/null || printf 'an unknown file system')"
}

# Adds the elections since the last call for this cluster. The first call after `fresh` only notes the current term.
ELECTIONS=0 TERM_SEEN=''
count_elections() {
  local now
  now=$(curl -s "$(apis | head -n 1)/status" | jq '.term')
  [ -z "$TERM_SEEN" ] || ELECTIONS=$((ELECTIONS + now - TERM_SEEN))
  TERM_SEEN=$now
}

finished_jobs() { curl -s "$(apis | head -n 1)/status" | jq '[.jobs.completed, .jobs.failed, .jobs.cancelled] | map(. // 0) | add'; }

# ---------------------------------------------------------------------- soak

# peak_kib PID: the most memory that the process had since the last call. A single reading would miss most short peaks.
peak_kib() {
  awk '/^VmHWM:/ { print $2 }' "/proc/$1/status"
  echo 5 >"/proc/$1/clear_refs" # resets VmHWM, and nothing else
}

# Appends a sample: jobs submitted so far, then the memory and disk usage of each node in KiB. Fails if a node is gone.
sample() {
  local line pid data
  line=$(curl -sf --max-time 5 "$(apis | head -n 1)/status" | jq -r '.jobs_submitted_total // empty')
  [ -n "$line" ] || return 1
  while read -r pid data; do
    [ -r "/proc/$pid/status" ] || return 1
    line+=$'\t'$(peak_kib "$pid")$'\t'$(du -sk "$data" 2>/dev/null | cut -f 1)
  done < <(devnet status --json | jq -r '.nodes[] | "\(.pid) \(.data_dir)"')
  printf '%s\n' "$line" >>"$OUT/soak.tsv"
}

SAMPLER=
soak() {
  local turn
  : >"$OUT/soak.tsv"
  CIRO__JOBS__RETENTION_COUNT=$((JOBS / 5 < KEPT ? JOBS / 5 : KEPT)) fresh
  while sleep "$SAMPLE_SECS"; do sample; done &
  SAMPLER=$!
  for ((turn = 0; turn < PORTIONS; turn++)); do
    bench soak_portion e2e --jobs "$((JOBS / PORTIONS))" --timeout-secs 900
    sample || die "a node has ended or does not answer: see $CIRO_DEVNET_DIR/node-*/log"
  done
  kill "$SAMPLER"
  bench soak growth "$OUT/soak.tsv"
  # The table comes from a whole run. Without one there is nothing to add the result to.
  [ ! -s "$OUT/whole.json" ] || write_page
  jq -e "[.results.memory_growth_percent, .results.disk_growth_percent] | max <= $GROWTH_MAX" "$OUT/soak.json" >/dev/null ||
    die "memory or disk grew by more than $GROWTH_MAX % after the first fifth of $JOBS jobs, not counting the keys of removed jobs: see above"
  say "$JOBS jobs: memory and disk grew by at most $GROWTH_MAX % after the first fifth, not counting the keys of removed jobs"
}

# -------------------------------------------------------------------- market

# fresh_market WORKERS: starts a cluster with this many workers, each a process of its own.
fresh_market() {
  disperse
  devnet down >/dev/null && CIRO_DEVNET_WORKER_FLAGS='--noop --max-parallel-jobs 4' devnet up 3 --workers "$1" --kafka none || die "no cluster to measure"
}

clearing() { bench clearing clearing; }

market() {
  fresh_market 0
  crowd 100
  try_bench market100 market --workers 100 --duration-secs "$SECS"
  fresh_market 0
  crowd "$CROWD"
  try_bench market market --workers "$CROWD" --duration-secs "$SECS" --join-secs 600 --waiting "$WAITING"
  disperse
}

notice() {
  fresh_market "$KILLS"
  crowd $((100 - KILLS))
  try_bench notice notice --workers 100 --kills "$KILLS" --with-leader $(((KILLS + 2) / 3))
  disperse
}

hostile() {
  local -a liars=()
  fresh_market 0
  crowd 80
  liars+=(--start "$(worker_command liars-1 --simulate 7 --simulate-dishonest vanish)")
  liars+=(--start "$(worker_command liars-2 --simulate 6 --simulate-dishonest wrong-result)")
  liars+=(--start "$(worker_command liars-3 --simulate 6 --simulate-dishonest forge)")
  liars+=(--start "$(worker_command liars-4 --simulate 1 --simulate-dishonest flood)")
  try_bench hostile hostile --honest 80 --duration-secs "$SECS" "${liars[@]}"
  disperse
}

# --------------------------------------------------------------------- kafka

# The limit of jobs in flight is raised: no worker runs these jobs, so that only intake is measured.
kafka() {
  devnet down >/dev/null && CIRO__KAFKA__MAX_IN_FLIGHT_JOBS=$((KAFKA_JOBS * 2)) devnet up 3 --workers 0 --kafka apache || die "no cluster to measure"
  try_bench kafka kafka --jobs "$KAFKA_JOBS"
}

# --------------------------------------------------------------------- chain

# In production the Starknet node is on another machine. Here it gets only the CPU time that the cluster leaves.
chain() {
  devnet down >/dev/null && CIRO_STARKNET_NICE=19 devnet up 3 --workers 3 --kafka none --chain || die "no cluster to measure"
  try_bench chain chain --jobs "$CHAIN_JOBS" --rounds "$CHAIN_ROUNDS"
}

# ------------------------------------------------------------------- million

# Retention is off, because restarted nodes must still have all jobs.
million() {
  export CIRO__JOBS__RETENTION_COUNT=0 CIRO__JOBS__RETENTION_MB=0
  fresh
  try_bench million million
  unset CIRO__JOBS__RETENTION_COUNT CIRO__JOBS__RETENTION_MB
}

# --------------------------------------------------------------------- proof

# Both tests write what they counted to a file. One that failed for another reason, such as a lost job, writes none.
proof() {
  local failed=false
  devnet down >/dev/null
  rm -f "$OUT"/{proof,chaos,seeds}.json
  CIRO_PROOF_FILE=$OUT/chaos.json "$ROOT/scripts/chaos.sh" --minutes "$PROOF_MINUTES" --requests "$PROOF_REQUESTS" || failed=true
  step "$PROOF_SEEDS simulated seeds"
  CIRO_PROOF_FILE=$OUT/seeds.json CIRO_SIM_SEEDS=$PROOF_SEEDS \
    cargo unit ciro-leader --locked sim::tests::seeds -- --exact --nocapture || failed=true
  [ -s "$OUT/chaos.json" ] && [ -s "$OUT/seeds.json" ] || failed=true
  cat "$OUT"/{chaos,seeds}.json 2>/dev/null |
    jq -s --arg commit "$COMMIT" --argjson failed "$failed" \
      '{$commit, $failed, results: ((add // {}) + {violations: (map(.violations) | add)})}' >"$OUT/proof.json"
  jq -c . "$OUT/proof.json"
  [ "$failed" = false ] || { UNMEASURED=$((UNMEASURED + 1)); say 'the proof FAILED, see above; continuing without it'; }
}

# If something else failed, "no violation" would be misleading.
proof_told() {
  jq -r 'if .failed then "FAILED" + (.results.violations | if . > 0 then " (violations: \(.))" else "" end)
    else "\(.results.violations) (\(.results.requests) requests under faults, \(.results.seeds) seeds)" end' "$OUT/proof.json" 2>/dev/null
}

# ---------------------------------------------------------------------- life

reads() {
  fresh
  try_bench reads_sides reads --clients 16 --duration-secs 10 --consistency linearizable --compare
  try_bench reads_stale reads --clients 64 --duration-secs 10
}

# Each bench gets a cluster of its own, because a full state would slow down the next one.
life() {
  fresh
  try_bench handover handover --rounds "$LIFE_ROUNDS" --clients 8
  fresh
  try_bench rolling rolling --turns 3 --clients 8
  fresh
  try_bench members members --turns "$MEMBERS_TURNS" --clients 8
  fresh
  try_bench failover_load failover --rounds "$LIFE_ROUNDS" --load 4
}

backup() {
  fresh
  try_bench backup backup --clients 8
}

need_tools curl jq findmnt:util-linux
mkdir -p "$OUT"
trap '[ -z "$SAMPLER" ] || kill "$SAMPLER" 2>/dev/null; disperse; stop_peers; { devnet down; second devnet down; } >/dev/null 2>&1' EXIT
{ devnet down; second devnet down; } >/dev/null 2>&1
export CIRO_DEVNET_WORKER_FLAGS="--noop --max-parallel-jobs 256"
cd "$ROOT" || exit 1 # the fail-over bench calls scripts/devnet.sh from here

fresh() {
  devnet down >/dev/null && devnet up 3 --workers 3 --kafka none || die "no cluster to measure"
  TERM_SEEN=''
  count_elections
}

build_programs
CIRO_BIN_DIR=$(cd "$(dirname "$(bin ciro-coordinator)")" && pwd)
export CIRO_BIN_DIR # for the networks that are measured

if [ "$SOAK" = yes ]; then
  soak
  exit
fi

if [ ${#ONLY[@]} -gt 0 ]; then
  [ -s "$OUT/whole.json" ] || [ "$WRITE" = no ] || die "--only adds parts to a complete run, but there is none in $OUT: omit --only, or add --no-page"
  for part in "${ONLY[@]}"; do "$part"; done
  write_page
  exit $((UNMEASURED > 0))
fi

find "$OUT" -name '*.json' ! -name soak.json -delete
fresh
bench lone submit --clients 1 --duration-secs 5 --follower
bench reads reads --clients 64 --duration-secs 10 --consistency linearizable
bench e2e e2e --jobs "$JOBS" --timeout-secs 900
FINISHED=$(finished_jobs) MEMORY=$(memory_mib)
count_elections
bench failover failover --rounds "$ROUNDS"
try_bench restore restore --jobs 100000
# Each submit bench gets a cluster of its own: no worker runs the submitted jobs, so they stay pending and fill the
# backlog.
fresh
bench submit submit --clients 256 --duration-secs "$SECS"
count_elections
fresh
bench batch submit --clients 8 --batch 500 --duration-secs "$SECS"
count_elections
jq -n --arg commit "$COMMIT" --arg version "$("$(bin ciro-coordinator)" -V | cut -d ' ' -f 2)" \
  --arg date "$(date -u +%Y-%m-%d)" --arg machine "$(machine)" --argjson jobs "$JOBS" \
  --argjson rounds "$ROUNDS" --argjson elections "$ELECTIONS" --argjson refused "$(refused)" \
  --argjson finished "$FINISHED" --argjson memory_mib "$MEMORY" '$ARGS.named' >"$OUT/whole.json"
for part in "${PARTS[@]}"; do
  case "$CROWDS $part" in 'no scale' | 'no market' | 'no notice' | 'no hostile') ;; *) "$part" ;; esac
done
write_page
exit $((UNMEASURED > 0))
