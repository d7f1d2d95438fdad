#!/usr/bin/env bash
# Measures the history of jobs (release build, one PostgreSQL on this machine), and prints the figures.
#
#   scripts/bench-history.sh [--jobs N] [--rows N] [--rounds N] [--seconds S] [PART...]
#
#   outage    N jobs (1 000 000) run on one node while the database is down; then the database catches up
#   submits   submits to three nodes with and without a history, in turns (5 rounds of 20 s)
#   reads     pages and statistics over a month of N rows (100 000 000), made by SQL: about 0.4 KB of disk for each
set -uo pipefail
. "$(dirname "$0")/lib.sh"

JOBS=1000000 ROWS=100000000 ROUNDS=5 SECS=20 PARTS=()
PORTIONS=10
while [ $# -gt 0 ]; do
  case "$1" in
    --jobs) JOBS=$2 && shift ;;
    --rows) ROWS=$2 && shift ;;
    --rounds) ROUNDS=$2 && shift ;;
    --seconds) SECS=$2 && shift ;;
    outage | submits | reads) PARTS+=("$1") ;;
    -h | --help | help) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0" && exit 0 ;;
    *) die "unknown argument '$1': see scripts/bench-history.sh --help" ;;
  esac
  shift
done
[ ${#PARTS[@]} -gt 0 ] || PARTS=(outage submits reads)

export CIRO_DEVNET_DIR=$ROOT/run/bench-history RUST_LOG=${RUST_LOG:-warn} NO_COLOR=1
export CIRO_DEVNET_WORKER_FLAGS='--noop --max-parallel-jobs 256'

devnet() { "$ROOT/scripts/devnet.sh" "$@"; }
postgres() { "$ROOT/scripts/postgres.sh" "$1" --dir "$CIRO_DEVNET_DIR/postgres" "${@:2}"; }
sql() { postgres psql -qAt -v ON_ERROR_STOP=1 "$@" || die 'a statement failed, see above'; }
ciro() { "$(bin ciro-coordinator)" --node "$NODES" --json "$@"; }
row() { printf '| %s | %s |\n' "$@"; }

fresh() { # ARGUMENT...: of devnet.sh up
  devnet down >/dev/null && devnet up --kafka none "$@" >/dev/null || die 'no cluster to measure'
  NODES=$(devnet status --json | jq -r '[.nodes[].api] | join(",")')
}

until_true() { until "$@" >/dev/null; do sleep 0.2; done; }
shows() { curl -sf "${NODES%%,*}$1" | jq -e "$2"; }
memory_mib() { awk '/^VmRSS:/ { print int($2 / 1024) }' "/proc/$(devnet status --json | jq '.nodes[0].pid')/status"; }

# ---------------------------------------------------------------- outage

outage() {
  local portion retries refused=0 memory='' left begun took
  CIRO__JOBS__RETENTION_COUNT=$((JOBS / PORTIONS)) fresh 1 --workers 2 --postgres
  ciro bench e2e --jobs 1 >/dev/null && until_true shows /history/status '.lag_ms == 0' && postgres stop
  for ((portion = 1; portion <= PORTIONS; portion++)); do
    retries=$(ciro bench e2e --jobs "$((JOBS / PORTIONS))" --timeout-secs 900 | jq -e .results.submit_retries) || die 'jobs failed'
    refused=$((refused + retries)) memory+=" $(memory_mib)"
    say "portion $portion of $PORTIONS; memory in MiB:$memory" >&2
  done
  postgres start >/dev/null && until_true shows /history/status '.unwritten < '"$JOBS"
  begun=$(now_ms) left=$(shows /history/status .unwritten)
  until_true shows /history/status '.lag_ms == 0'
  took=$(($(now_ms) - begun))
  row "database down for $JOBS jobs: batches refused" "$refused"
  row 'memory of the node after each tenth of them, MiB' "${memory# }"
  row "rows for $((JOBS + 1)) jobs afterwards, and jobs that differ in \`history check\`" \
    "$(sql -c 'select count(*) from ciro.jobs'), $(ciro history check | jq '.differing | length')"
  row 'rows written while the database catches up' "$((left * 1000 / took))/s"
  row 'disk for a row, with indexes' \
    "$(sql -c "select sum(pg_total_relation_size(relid))::bigint / $JOBS from pg_partition_tree('ciro.job_ends')") bytes"
}

# ---------------------------------------------------------------- submits

submit_rate() { ciro bench submit --clients 256 --duration-secs "$SECS" | jq -e '.results.jobs_per_sec | round' || die 'no submits'; }

submits() {
  local round without with rates=''
  for ((round = 1; round <= ROUNDS; round++)); do
    fresh 3 && without=$(submit_rate) && fresh 3 --postgres && with=$(submit_rate) || exit 1
    rates+="$with $without"$'\n'
    say "round $round of $ROUNDS: $without/s without, $with/s with" >&2
  done
  row "jobs accepted with a history, relative to without: mean and standard error of $ROUNDS rounds of $SECS s" \
    "$(ciro bench ratio <(printf %s "$rates") | jq -r '.results | "\(.percent | round) ± \(.standard_error | round? // "?") %"')"
}

# ---------------------------------------------------------------- reads

# fill_day DAY ID: 20 types, 100 clients and 200 workers; every 50th job has failed. Only the day's last 2 000
# rows, from which pages are read, have the record of job ID. The others have none, to halve the disk that is needed.
fill_day() {
  local table=ciro.job_ends_${1//-/} each=$((ROWS / 30))
  sql <<END
set maintenance_work_mem = '1GB';
set max_parallel_maintenance_workers = 0;
create unlogged table $table (like ciro.job_ends including defaults);
insert into $table (ended_at, job_id, log_index, state, type, client, source, priority, worker_id, attempts, price,
  error_code, submitted_at, wait_ms, run_ms, input_bytes, record)
select at, (lpad(to_hex(extract(epoch from timestamptz '$1 00:00Z')::bigint), 16, '0') || lpad(to_hex(n), 16, '0'))::uuid, n,
  case when n % 50 = 0 then 'failed' else 'completed' end, 'type_' || n % 20, 'client_' || n % 100, 'api', 5,
  'worker_' || n % 200, 1, case when n % 50 > 0 then n % 1000 end, case when n % 50 = 0 then 'timeout' end, at, n % 100, n % 5000, 0,
  case when n >= $each - 2000 then (select record from ciro.job_ends where job_id = '$2') else '' end
from (select generate_series(0, $each - 1)) as numbers (n),
  lateral (select timestamptz '$1 00:00Z' + n::bigint * 86400000 / $each * interval '1 ms') as ended (at);
alter table $table owner to ciro;
alter table ciro.job_ends attach partition $table for values from ('$1 00:00Z') to (timestamptz '$1 00:00Z' + interval '24 h');
analyze $table (ended_at, job_id, state, type, client, worker_id, replaced_at);
END
}

# timed_row LABEL PATH CONDITION: the slowest of five requests, whose answers must meet the condition.
timed_row() {
  local begun slowest=0 answer=$CIRO_DEVNET_DIR/answer.json
  for _ in {1..5}; do
    begun=$(now_ms)
    curl -sf -o "$answer" "${NODES%%,*}$2" || die "the request for $2 failed"
    slowest=$(($(now_ms) - begun > slowest ? $(now_ms) - begun : slowest))
    jq -e "$3" "$answer" >/dev/null || die "the answer to $2 does not meet $3"
  done
  row "$1" "$slowest ms"
}

reads() {
  local ago id
  CIRO__HISTORY__KEEP_GB=0 fresh 1 --workers 1 --postgres
  id=$("$(bin ciro-coordinator)" --node "$NODES" job submit --type noop --payload '') &&
    until_true shows /history/stats '.rows[0].completed == 1'
  for ago in {30..1}; do
    say "filling the day $ago days ago" >&2
    fill_day "$(date -ud "$ago days ago" +%F)" "$id"
  done
  count_all
  time_reads
}

# The page begins at a cursor, which is a time and a job id. The filter `until` would see the time in the copied record.
time_reads() {
  local cursor by
  cursor=$(printf '%016x%032x' "$(date -ud "$(date -ud '15 days ago' +%F)" +%s000)" 0)
  timed_row "a page of 1 000 old jobs among $ROWS rows" "/jobs?order=ended&limit=1000&cursor=$cursor" '.jobs | length == 1000'
  for by in type client worker; do
    timed_row "\`stats\` of that month by $by and day" "/history/stats?by=$by&step=day" \
      "[.rows[] | .completed + .failed] | add == $((ROWS / 30 * 30 + 1))"
  done
}

# The leader counts in a twentieth of its time, which would take hours. The same counts are made here at once.
count_all() {
  say 'counting' >&2
  sql <<END
set work_mem = '256MB';
set max_parallel_workers_per_gather = 0;
create temporary table fine as
select date_bin('1 hour', ended_at, 'epoch') as hour, type, client, worker_id, count(price) as completed, count(*) as jobs,
  sum(wait_ms) as wait_ms, sum(run_ms) as run_ms, max(run_ms) as longest, coalesce(sum(price), 0) as price
from ciro.job_ends where ended_at < date_trunc('day', now(), 'UTC') group by 1, 2, 3, 4;
insert into ciro.hourly
select case 0 when grouping(type) then 'type' when grouping(client) then 'client' when grouping(worker_id) then 'worker' else 'all' end,
  hour, coalesce(type, client, worker_id, ''), sum(completed), sum(jobs - completed), 0, sum(jobs), sum(wait_ms), sum(run_ms),
  max(longest), sum(price)
from fine group by hour, grouping sets ((), (type), (client), (worker_id));
analyze ciro.hourly;
END
}

need_tools curl jq
build_programs
CIRO_BIN_DIR=$(dirname "$(bin ciro-coordinator)")
export CIRO_BIN_DIR
trap 'devnet down >/dev/null; postgres remove' EXIT
for part in "${PARTS[@]}"; do "$part"; done
