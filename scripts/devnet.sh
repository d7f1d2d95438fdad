#!/usr/bin/env bash
# A development network: real nodes and workers, as processes on this machine.
#
# See `scripts/devnet.sh help`. All its files (keys, ports, data, logs) are in one run directory. It signals only
# processes that it started, which it identifies by pid and start time.
set -uo pipefail
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/devnet/kafka.sh"
. "$(dirname "$0")/devnet/chain.sh"
. "$(dirname "$0")/devnet/observe.sh"
. "$(dirname "$0")/devnet/demo.sh"

RUN=${CIRO_DEVNET_DIR:-$ROOT/run/devnet}
PROFILE=debug
READY_SECS=60
SLOW_MS=50 # a sync beyond this is told of
STOP_SECS=25 # a worker gives running jobs 10, then hands them back and delivers what it has
NETWORK=ciro-devnet

usage() {
  cat <<TEXT
scripts/devnet.sh — a ciro network on this machine

  scripts/devnet.sh                       build, start 3 nodes, 3 workers and a broker, run the demo, keep it running
  scripts/devnet.sh up [N] [--workers M] [--kafka embedded|apache|none] [--chain] [--secure] [--postgres] [--observe]
                           [--containers]
                                          build and start a new network of N nodes (3) and M workers (N), with
                                          a Kafka broker without storage (embedded), Apache Kafka, or none;
                                          --chain: jobs are settled on a local Starknet node, which is
                                          built at first use (about 15 minutes);
                                          --secure: the API requires tokens from the first moment on, as in
                                          production. The file admin.token has one for everything;
                                          --postgres: the end of every job is written to a PostgreSQL;
                                          --observe: Prometheus with the alerts, and Grafana with the dashboards
                                          if it is installed;
                                          --containers: the workers run images, with podman or docker
  scripts/devnet.sh demo [--kill-leader] [--all] [DIR]
                                          one job per file of DIR (default: this repository's src), digests
                                          compared with the local ones; some also through Kafka, and
                                          all are settled if the network has a chain;
                                          --kill-leader: kill the leader during the batch; --all: show every file
  scripts/devnet.sh status [--json]       nodes, roles, addresses, pids
  eval "\$(scripts/devnet.sh env)"         for the commands in the documentation: adds the programs to the PATH, and sets
                                          API and CIRO_NODE to the address of a running node, and BROKER to the broker's;
                                          with --secure also CIRO_TOKEN_FILE, for the command line
  scripts/devnet.sh kill-leader           SIGKILL the leader
  scripts/devnet.sh resume                start everything that is not running, with the same keys, addresses and data
  scripts/devnet.sh kill|pause|resume N   SIGKILL, SIGSTOP, SIGCONT node N (worker N: wN; the broker: kafka;
                                          the Starknet node: chain)
  scripts/devnet.sh start N               start node N (worker N: wN; chain) with the same key, address and data
  scripts/devnet.sh logs N [-f]           show the end of the log of node N; -f: follow it
  scripts/devnet.sh down                  stop everything; data and logs are kept until the next up

environment
  CIRO_DEVNET_DIR   the run directory     now: $RUN
  CIRO_BIN_DIR      use the binaries in this directory instead of building
  RUST_LOG          log level of the nodes   default: info
  CIRO_DEVNET_WORKER_FLAGS   additional flags for every worker, such as --noop
TEXT
}

# ------------------------------------------------------------------- members

# members node|worker: the directories of all nodes or workers.
members() {
  local dir
  for dir in "$RUN/$1"-*/; do
    [ ! -d "$dir" ] || printf '%s\n' "${dir%/}" # none is no failure
  done | sort -V
}

# dir_of TARGET: the directory of node N, worker wN, kafka or chain.
dir_of() {
  local dir
  case "$1" in
    kafka | chain) dir=$RUN/$1 ;;
    w*) dir=$RUN/worker-${1#w} ;;
    *) dir=$RUN/node-$1 ;;
  esac
  [ -d "$dir" ] || die "there is no $1 here. Try: scripts/devnet.sh status"
  printf '%s' "$dir"
}

api_of() { printf 'http://127.0.0.1:%s' "$(cat "$1/api.port")"; }

running() { pid_of "$1/pid" >/dev/null; }

# Whether a process runs and is not paused, so that it can answer.
awake() { [ "$(state_of "$1")" = running ]; }

anything_running() {
  local dir
  while read -r dir; do
    running "$dir" && return 0
  done < <(members node; members worker)
  return 1
}

# Whether the network was started with --secure. The token's file exists before the nodes, and gets its content later.
secured() { [ -e "$RUN/admin.token" ]; }

# Shows the administrator's token to the nodes. The header comes from a file, because process lists show arguments.
curl() {
  if [ -s "$RUN/admin.header" ]; then
    command curl -H "@$RUN/admin.header" "$@"
  else
    command curl "$@"
  fi
}

need_network() { [ -r "$RUN/members" ] || die "no network in $RUN. Start one: scripts/devnet.sh up"; }

# from_status FIELD: a field of /status, from the first node that answers, for example `from_status .leader_id`.
from_status() {
  local dir answer
  while read -r dir; do
    awake "$dir" || continue
    answer=$(curl -sf --max-time 1 "$(api_of "$dir")/status" 2>/dev/null | jq -r "$1 // empty" 2>/dev/null)
    [ -n "$answer" ] && { printf '%s' "$answer"; return 0; }
  done < <(members node)
  return 1
}

# The directory of the node that reports itself as the leader.
leader_dir() {
  local dir
  while read -r dir; do
    awake "$dir" || continue
    if [ "$(curl -sf --max-time 1 "$(api_of "$dir")/status" 2>/dev/null | jq -r .role 2>/dev/null)" = leader ]; then
      printf '%s' "$dir"
      return 0
    fi
  done < <(members node)
  return 1
}

# The directory of the node whose address people are given. A follower is preferred, because it outlives kill-leader.
node_for_clients() {
  local dir leader
  leader=$(leader_dir)
  while read -r dir; do
    [ "$dir" != "$leader" ] && awake "$dir" && ! dying "$dir/pid" && { printf '%s' "$dir"; return 0; }
  done < <(members node)
  printf '%s' "${leader:-$(members node | head -n 1)}"
}

# ------------------------------------------------------------------ starting

launch() { # DIR COMMAND...: in a session of its own, so that nothing of ours stops it
  local dir=$1
  shift
  RUST_LOG=${RUST_LOG:-info,openraft=warn,libp2p_swarm=warn} setsid "$@" >>"$dir/log" 2>&1 </dev/null 9>&- &
  remember_process $! "$dir/pid"
  disown
}

launch_node() {
  local dir=$1
  local -a settings
  export_history_settings
  mapfile -t settings < <(kafka_settings; chain_settings; ! secured || printf 'CIRO__CLUSTER__TOKENS=required\n')
  CIRO__API__BIND="127.0.0.1:$(cat "$dir/api.port")" \
    CIRO__NETWORK__P2P_PORT="$(cat "$dir/p2p.port")" \
    CIRO__NETWORK__NAME=$NETWORK \
    CIRO__NODE__DATA_DIR="$dir/data" \
    CIRO__CLUSTER__INITIAL_MEMBERS="$(cat "$RUN/members")" \
    launch "$dir" env "${settings[@]}" "$(bin ciro-coordinator)" start --config "$RUN/node.toml"
}

launch_worker() {
  local dir=$1 address
  local -a coordinators=() settings
  while read -r address; do
    coordinators+=(--coordinator "$address")
  done < <(tr ',' '\n' <"$RUN/members"; echo)
  mapfile -t settings < <(chain_worker_settings "${dir##*-}")
  # shellcheck disable=SC2086 # several flags in one variable
  launch "$dir" env "${settings[@]}" "$(bin ciro-worker)" --config "$RUN/worker.toml" "${coordinators[@]}" --network "$NETWORK" --data-dir "$dir/data" \
    ${CIRO_DEVNET_WORKER_FLAGS:-}
}

launch_member() {
  case "${1##*/}" in
    node-*) launch_node "$1" ;;
    *) launch_worker "$1" ;;
  esac
}

# wait_until SECONDS DIR... -- CONDITION...: waits for the condition. Fails early if a process of one of the directories
# ends.
wait_until() {
  local deadline=$(($(now_ms) + $1 * 1000)) dir
  shift
  local -a dirs=()
  while [ "$1" != -- ]; do
    dirs+=("$1")
    shift
  done
  shift
  until "$@"; do
    for dir in "${dirs[@]}"; do
      running "$dir" || { tail_of_log "$dir/log"; die "${dir##*/} ended during its start: see its log above"; }
    done
    if [ "$(now_ms)" -gt "$deadline" ]; then
      [ ${#dirs[@]} -eq 0 ] || tail_of_log "${dirs[0]}/log"
      die "the network did not start within the time limit: see $RUN/*/log"
    fi
    sleep 0.1
  done
}

node_ready() { curl -sf --max-time 2 -o /dev/null "$(api_of "$1")/health/ready" 2>/dev/null; }

# Whether all running nodes are ready. Nodes that were killed or paused by hand are ignored.
all_ready() {
  local dir
  while read -r dir; do
    awake "$dir" || continue
    node_ready "$dir" || return 1
  done < <(members node)
  return 0
}

workers_online() { [ "$(from_status '.workers | (.online // 0) + (.busy // 0)')" -ge "$1" ] 2>/dev/null; }

write_configuration() {
  "$(bin ciro-coordinator)" generate-config test "$RUN/node.toml" >"$RUN/setup.log" 2>&1 \
    || { tail_of_log "$RUN/setup.log"; die "generate-config failed"; }
  cp "$ROOT/config/worker.toml" "$RUN/worker.toml" || die "config/worker.toml is missing"
  sed -i 's/^max_keep_warm_secs = .*/max_keep_warm_secs = 300/' "$RUN/worker.toml"
  allow_functions
}

container_engine() {
  local engine
  for engine in podman docker; do
    "$engine" info >/dev/null 2>&1 && { printf '%s' "$engine"; return 0; }
  done
  return 1
}

# Python functions and the lines of ciro-sh run with this machine's programs. They get no sandbox, so that this works everywhere: a client can do all that this user can.
allow_functions() {
  printf '\n[jobs.ciro_sh]\ncommand = ["sh", "{input}", "{files}", "{outputs}"]\nssh = true\n' >>"$RUN/worker.toml"
  python3 - >>"$RUN/worker.toml" <<'PYTHON'
import json, os, sys
command = [os.path.realpath(sys.executable), "-S", "{files}/.ciro-packages/ciro_runner.py", "{files}", "{outputs}"]
print("\n[jobs.python%d_%d]" % sys.version_info[:2], "command = " + json.dumps(command), sep="\n")
print('env = { PYTHONHASHSEED = "0" }', 'client_secrets = ["FUNCTION_SECRETS"]', "checkpoints = true", "keep_warm = true", sep="\n")
print("ssh = true")
PYTHON
}

# allow_images ENGINE. The images are the developer's own, so an engine without limits will do.
allow_images() {
  sed -i "s/^engine = .*/engine = [\"$1\"]/; s/^accept_missing_limits = .*/accept_missing_limits = true/" "$RUN/worker.toml"
  printf '\n[jobs.container]\nimages = ["localhost/", "docker.io/", "ghcr.io/", "quay.io/"]\nssh = true\n' >>"$RUN/worker.toml"
  say "the workers run images with $1: ciro-coordinator job run --image busybox -- echo hello"
}

# The network's own workers are trusted. Those that somebody adds to it are strangers.
trust_workers() {
  local dir
  while read -r dir; do
    wait_until "$READY_SECS" "$dir" -- test -s "$dir/data/worker.json"
    "$(bin ciro-coordinator)" --local="$RUN/node-1/data" worker trust "$(jq -r .worker_id "$dir/data/worker.json")" \
      2>>"$RUN/setup.log" || warn "${dir##*/} is not trusted: see $RUN/setup.log"
  done < <(members worker)
}

runs_images() { grep -q '^images = ' "$RUN/worker.toml"; }

prepare() { # NODES WORKERS: directories, keys, ports
  local i dir id port list=''
  stop_observers
  postgres remove
  rm -rf "$RUN"
  mkdir -p "$RUN" || die "cannot write to $RUN"
  : >"$RUN/this-is-a-devnet"
  write_configuration
  for ((i = 1; i <= $1; i++)); do
    dir=$RUN/node-$i
    mkdir -p "$dir/data"
    free_port port && printf '%s\n' "$port" >"$dir/api.port"
    free_port port && printf '%s\n' "$port" >"$dir/p2p.port"
    id=$("$(bin ciro-coordinator)" identity --data-dir "$dir/data" 2>>"$RUN/setup.log") \
      || { tail_of_log "$RUN/setup.log"; die "could not create a key for node $i"; }
    printf '%s\n' "$id" >"$dir/id"
    list+="${list:+,}/ip4/127.0.0.1/udp/$port/quic-v1/p2p/$id"
  done
  for ((i = 1; i <= $2; i++)); do mkdir -p "$RUN/worker-$i/data"; done
  printf '%s' "$list" >"$RUN/members"
}

# Creates the administrator's token through the socket of the first node.
first_token() {
  local dir
  dir=$(members node | head -n 1)
  "$(bin ciro-coordinator)" --local="$dir/data" token create --name devnet --can admin >"$RUN/admin.token" 2>>"$RUN/setup.log" \
    || { tail_of_log "$RUN/setup.log"; die 'no token could be created, see above'; }
  printf 'Authorization: Bearer %s\n' "$(cat "$RUN/admin.token")" >"$RUN/admin.header"
}

# Protects rm -rf: the directory must be empty or made by this script.
check_run_dir() {
  [ -e "$RUN" ] || return 0
  [ -e "$RUN/this-is-a-devnet" ] || [ -z "$(ls -A "$RUN")" ] \
    || die "$RUN exists and is not a devnet: set CIRO_DEVNET_DIR to another directory"
}

up() {
  local nodes=3 workers='' kafka=embedded chain=no secure=no postgres=no observe=no containers=no engine dir
  while [ $# -gt 0 ]; do
    case "$1" in
      --workers) workers=${2:-}; shift 2 || die "--workers needs a number" ;;
      --workers=*) workers=${1#*=}; shift ;;
      --kafka) kafka=${2:-}; shift 2 || die "--kafka needs embedded, apache or none" ;;
      --kafka=*) kafka=${1#*=}; shift ;;
      --chain) chain=yes; shift ;;
      --secure) secure=yes; shift ;;
      --postgres) postgres=yes; shift ;;
      --observe) observe=yes; shift ;;
      --containers) containers=yes; shift ;;
      *) nodes=$1; shift ;;
    esac
  done
  workers=${workers:-$nodes}
  [[ "$nodes" =~ ^[1-9]$ ]] || die "the number of nodes must be from 1 to 9, not '$nodes'"
  [[ "$workers" =~ ^[0-9]{1,2}$ ]] || die "the number of workers must be from 0 to 99, not '$workers'"
  case "$kafka" in embedded | apache | none) ;; *) die "--kafka must be embedded, apache or none, not '$kafka'" ;; esac
  need_tools curl jq python3 setsid:util-linux awk:mawk
  check_run_dir
  if anything_running; then
    [ "$chain" = no ] || has_chain || die "the running network in $RUN has no chain. Stop it first: scripts/devnet.sh down"
    [ "$secure" = no ] || secured || die "the running network in $RUN requires no tokens. Stop it first: scripts/devnet.sh down"
    [ "$postgres" = no ] || has_postgres || die "the running network in $RUN has no database. Stop it first: scripts/devnet.sh down"
    [ "$observe" = no ] || is_observed || die "the running network in $RUN has no Prometheus. Stop it first: scripts/devnet.sh down"
    [ "$containers" = no ] || runs_images || die "the running network in $RUN runs no images. Stop it first: scripts/devnet.sh down"
    say "a network is already running in $RUN (to stop it: scripts/devnet.sh down)"
    wait_until "$READY_SECS" -- all_ready
    return 0
  fi
  [ "$containers" = no ] || engine=$(container_engine) || die 'neither `podman info` nor `docker info` works: install one of them'
  build_programs
  step "starting $nodes nodes and $workers workers in $RUN"
  prepare "$nodes" "$workers"
  [ "$containers" = no ] || allow_images "$engine"
  [ "$secure" = no ] || (umask 077 && touch "$RUN/admin.token" "$RUN/admin.header") || die "cannot write to $RUN"
  local -a dirs=()
  trap 'down >/dev/null' EXIT # half a network helps nobody
  start_kafka "$kafka"
  [ "$chain" = no ] || start_chain
  [ "$postgres" = no ] || start_postgres
  [ "$observe" = no ] || prepare_observers
  while read -r dir; do dirs+=("$dir"); launch_member "$dir"; done < <(members node; members worker)
  wait_until "$READY_SECS" "${dirs[@]}" -- all_ready
  [ "$secure" = no ] || first_token
  [ "$workers" = 0 ] || wait_until "$READY_SECS" "${dirs[@]}" -- workers_online "$workers"
  trust_workers
  ! is_observed || start_observers
  trap - EXIT
  tell_of_slow_disk
  say "the cluster is healthy: leader is $(basename "$(leader_dir)")"
}

# The p99 of a sync on the leader's disk, in milliseconds.
sync_ms() { curl -sf --max-time 2 "$(api_of "$(leader_dir)")/cluster" | jq '.storage.sync_p99_us / 1000 | floor'; }

# Warns about a slow disk, which explains slow answers.
tell_of_slow_disk() {
  local ms
  ms=$(sync_ms)
  [ "${ms:-0}" -lt "$SLOW_MS" ] || warn "this disk is slow: a sync takes up to $ms ms, and every job waits for several"
}

# A process that was just killed may still hold its files and ports.
await_death() {
  local tries
  for ((tries = 0; tries < 200; tries++)); do dying "$1/pid" || return 0; sleep 0.05; done
}

# Whether the process runs. Continues it if it was paused.
wakes() { await_death "$1"; signal_process CONT "$1/pid"; }

start() {
  local dir
  case "$1" in
    kafka) restart_kafka; return ;;
    chain) restart_chain; return ;;
  esac
  dir=$(dir_of "$1") || exit 1
  await_death "$dir"
  running "$dir" && die "$1 is already running"
  [ -x "$(bin ciro-coordinator)" ] || build_programs
  launch_member "$dir"
  case "${dir##*/}" in
    node-*) wait_until "$READY_SECS" "$dir" -- node_ready "$dir" ;;
    *) wait_until "$READY_SECS" "$dir" -- test -s "$dir/data/worker.json" ;;
  esac
  say "started $1 (pid $(pid_of "$dir/pid"))"
}

# Starts everything that `down`, a kill or a reboot stopped. All nodes start at once, because a single one waits for a
# majority.
resume() {
  local dir
  local -a dirs=()
  [ -x "$(bin ciro-coordinator)" ] || build_programs
  resume_kafka
  ! has_chain || wakes "$RUN/chain" || restart_chain
  ! has_postgres || start_postgres
  while read -r dir; do
    wakes "$dir" && continue
    dirs+=("$dir")
    launch_member "$dir"
  done < <(members node; members worker)
  wait_until "$READY_SECS" "${dirs[@]}" -- all_ready
  wait_until "$READY_SECS" "${dirs[@]}" -- workers_online "$(members worker | wc -l)"
  accept_kafka
  ! is_observed || start_observers
  say "the network in $RUN is back: leader is $(basename "$(leader_dir)")"
}

# ------------------------------------------------------------------ stopping

send() { # SIGNAL TARGET WORD
  local dir
  dir=$(dir_of "$2") || exit 1
  signal_process "$1" "$dir/pid" || die "$2 is not running"
  say "$3 $2"
}

# Kills the leader and sets KILLED to its directory. Tries again during an election, or if no node answers.
kill_leader() {
  local deadline=$((SECONDS + 15))
  until KILLED=$(leader_dir); do
    [ "$SECONDS" -lt "$deadline" ] || die "there is no leader at the moment: see scripts/devnet.sh status"
    sleep 0.1
  done
  signal_process KILL "$KILLED/pid" || die "the leader ended by itself: see $KILLED/log"
  [ "${API:-}" != "$(api_of "$KILLED")" ] || warn 'API and CIRO_NODE name the killed node: run eval "$(scripts/devnet.sh env)" again'
}

stop_all() { # worker|node
  local dir
  local -a waiting=()
  while read -r dir; do
    stop_process "$dir/pid" "$STOP_SECS" &
    waiting+=($!)
  done < <(members "$1")
  [ ${#waiting[@]} -eq 0 ] || wait "${waiting[@]}"
}

down() {
  [ -d "$RUN" ] || { say "nothing to stop in $RUN"; return 0; }
  stop_all worker # before the nodes, which take their last checkpoints
  stop_all node
  stop_kafka # after the nodes, which take their leave of it
  stop_chain
  stop_observers
  postgres stop
  say "stopped. To start the network again with its data, run scripts/devnet.sh resume; the next up deletes the data in $RUN"
}

# ------------------------------------------------------------------- showing

# state_of DIR: stopped, paused or running, according to the kernel.
state_of() {
  local pid
  pid=$(pid_of "$1/pid") || { printf stopped; return; }
  case "$(awk '/^State:/ { print $2 }' "/proc/$pid/status" 2>/dev/null)" in
    T) printf paused ;;
    *) printf running ;;
  esac
}

node_json() {
  local dir=$1 role state
  state=$(state_of "$dir")
  role=$state
  [ "$state" = running ] \
    && role=$(curl -sf --max-time 1 "$(api_of "$dir")/status" 2>/dev/null | jq -r '.role // "unknown"' 2>/dev/null)
  jq -nc --argjson index "${dir##*-}" --arg id "$(cat "$dir/id")" --arg role "${role:-unknown}" --arg api "$(api_of "$dir")" \
    --arg p2p "/ip4/127.0.0.1/udp/$(cat "$dir/p2p.port")/quic-v1/p2p/$(cat "$dir/id")" \
    --argjson pid "$(pid_of "$dir/pid" || printf null)" --arg data "$dir/data" \
    '{index: $index, node_id: $id, role: $role, api: $api, p2p: $p2p, pid: $pid, data_dir: $data}'
}

worker_json() {
  jq -nc --argjson index "${1##*-}" --arg id "$(jq -r '.worker_id // empty' "$1/data/worker.json" 2>/dev/null)" \
    --argjson pid "$(pid_of "$1/pid" || printf null)" --arg state "$(state_of "$1")" \
    '{index: $index, worker_id: (if $id == "" then null else $id end), pid: $pid, state: $state}'
}

status_json() {
  {
    members node | while read -r dir; do node_json "$dir"; done
    members worker | while read -r dir; do worker_json "$dir"; done
  } | jq -s --arg run "$RUN" --argjson kafka "$(kafka_json)" --argjson chain "$(chain_json)" --argjson others "$(observers_json)" \
    '{nodes: map(select(has("node_id"))), workers: map(select(has("worker_id"))), kafka: $kafka, chain: $chain, run_dir: $run} + $others'
}

status() {
  need_network
  case "${1:-}" in
    --json) status_json ;;
    '')
      status_json | jq -r '
        (["NODE", "ROLE", "API", "PID", "ID"] | @tsv),
        (.nodes[] | [.index, .role, .api, (.pid // "-"), .node_id] | @tsv),
        "",
        (["WORKER", "STATE", "", "PID", "ID"] | @tsv),
        (.workers[] | ["w\(.index)", .state, "-", (.pid // "-"), (.worker_id // "-")] | @tsv),
        (.kafka // empty | "", (["KAFKA", "STATE", "BOOTSTRAP", "PID", "KIND"] | @tsv),
          (["k1", .state, .bootstrap, (.pid // "-"), .kind] | @tsv)),
        (.chain // empty | "", (["CHAIN", "STATE", "RPC", "PID", "CONTRACT"] | @tsv),
          (["chain", .state, .rpc_url, (.pid // "-"), .contract] | @tsv))' |
        awk -F '\t' 'NF { printf "%-7s %-9s %-24s %-8s %s\n", $1, $2, $3, $4, $5 } !NF'
      ;;
    *) die "unknown option '$1'; status has only --json" ;;
  esac
}

variables() {
  local api
  api=$(api_of "$(node_for_clients)")
  printf 'export PATH=%q:"$PATH"\n' "$(cd "$(dirname "$(bin ciro-coordinator)")" && pwd)"
  printf 'export API=%q CIRO_NODE=%q\n' "$api" "$api"
  [ "$(kafka_kind)" = none ] || printf 'export BROKER=%q\n' "$(kafka_bootstrap)"
  ! secured || printf 'export CIRO_TOKEN_FILE=%q\n' "$(cd "$RUN" && pwd)/admin.token"
}

logs() {
  local dir
  dir=$(dir_of "${1:?}") || exit 1
  if [ "${2:-}" = -f ]; then
    exec tail -n 50 -F "$dir/log"
  fi
  tail -n 100 "$dir/log"
}

what_next_kafka() {
  [ "$(kafka_kind)" != none ] || return 0
  say "  a job through Kafka         $(bin ciro-coordinator) kafka produce --bootstrap $(kafka_bootstrap) --type sha256 --payload hello"
  say "  its result                  $(bin ciro-coordinator) kafka tail --bootstrap $(kafka_bootstrap) --from beginning --timeout 3"
}

what_next() {
  local api cli header=''
  api=$(api_of "$(node_for_clients)")
  cli="$(bin ciro-coordinator) --node $api"
  ! secured || cli+=" --token-file $RUN/admin.token" header=" -H @$RUN/admin.header"
  say ''
  status
  cat <<TEXT

${BOLD}try next${PLAIN}
  a job by the command line   $cli job submit --type wordcount --file README.md --wait
  a job by curl               curl -s$header $api/jobs -H 'content-type: application/json' -d '{"type":"sha256","payload":"aGVsbG8K"}' | jq
TEXT
  what_next_kafka
  what_next_chain "$cli"
  what_next_observers "$cli"
  cat <<TEXT
  kill the leader             scripts/devnet.sh demo --kill-leader
  what it is doing            scripts/devnet.sh status; scripts/devnet.sh logs 1 -f
${BOLD}stop it${PLAIN}                       scripts/devnet.sh down
${BOLD}web UI${PLAIN}                        $api/$(! secured || printf '  (log in with the token in %s)' "$RUN/admin.token")
TEXT
}

# -------------------------------------------------------------------- choice

# Only one change to the network at a time.
exclusive() {
  mkdir -p "$(dirname "$RUN")"
  exec 9>"$RUN.lock"
  flock -n 9 || die "another scripts/devnet.sh is using $RUN"
  "$@"
}

one_target() { [ $# -eq 2 ] || die "$1 needs one node: scripts/devnet.sh $1 N (worker N: wN)"; }

main() {
  local command=${1:-all}
  [ $# -gt 0 ] && shift
  case "$command" in
    all) exclusive up && demo "$ROOT/src/api" && what_next ;; # a part of the source: quickly over
    up) exclusive up "$@" && what_next ;;
    demo) need_network && need_tools curl jq && demo "$@" ;;
    status) need_tools curl jq && status "$@" ;;
    env) need_network && variables ;;
    kill-leader) need_network && kill_leader && say "killed ${KILLED##*/}" ;;
    kill) one_target kill "$@" && send KILL "$1" killed ;;
    pause) one_target pause "$@" && send STOP "$1" paused ;;
    resume)
      [ $# -gt 0 ] || { need_network && need_tools curl jq && exclusive resume && what_next; exit; }
      one_target resume "$@" && send CONT "$1" resumed
      ;;
    start) one_target start "$@" && exclusive start "$1" ;;
    logs) [ $# -ge 1 ] || die "logs needs a node: scripts/devnet.sh logs N"; logs "$@" ;;
    down) exclusive down ;;
    help | -h | --help) usage ;;
    *) usage >&2; die "unknown command: $command" ;;
  esac
}

main "$@"
