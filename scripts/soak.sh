#!/usr/bin/env bash
# Runs mixed work on a cluster whose members are killed, and checks that nothing grows and nothing is lost. Needs root.
#
#   scripts/soak.sh                        one hour, with a random seed
#   scripts/soak.sh --minutes 3            a trial: growth is judged only from 40 minutes on
#   scripts/soak.sh --seed 7               the same seed gives the same jobs in the same order
#   scripts/soak.sh --dir DIR              directory for the network, its logs and samples.jsonl (run/soak)
#
# Three nodes and four workers run commands, containers, kept functions, files, checkpoints, checked jobs and
# cancels, half of them prepaid. Jobs and files are kept for five minutes. A node or a worker is killed every
# three minutes, but never node 1 or worker 1. For these two, the last quarter is compared with the second.
#
# Exit code 0: nothing has grown, every result is right, no job is lost, and the books add up. The script runs the
# programs in $CIRO_BIN_DIR, or else a debug build of the current sources.
set -uo pipefail
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/test/examples.sh"

MINUTES=60
SEED=${CIRO_TEST_SEED:-$((RANDOM * 32768 + RANDOM))}
DIR=$ROOT/run/soak
PROFILE=debug
PACKAGES=(aiohttp==3.14.5 cloudpickle==3.1.3 cryptography==51.0.1 tqdm==4.70.2 typing_extensions==4.16.0 uv==0.14.1
  packaging==26.4 pyyaml==6.0.5 tomli-w==1.2.0)
CLIENT='' # the pid of the Python program while it runs

while [ $# -gt 0 ]; do
  case "$1" in
    --minutes | --seed | --dir) [ $# -ge 2 ] || die "$1 needs a value" ;;&
    --minutes) MINUTES=$2 ;;
    --seed) SEED=$2 ;;
    --dir) DIR=$2 ;;
    -h | --help | help) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"; exit 0 ;;
    *) die "unknown argument $1; see scripts/soak.sh --help" ;;
  esac
  shift 2
done
[[ "$MINUTES" =~ ^[1-9][0-9]*$ ]] && [ "$MINUTES" -ge 2 ] || die "--minutes must be a whole number from 2 on, not $MINUTES"
[[ "$SEED" =~ ^[0-9]+$ ]] || die "--seed must be a whole number, not $SEED"

devnet() { "$ROOT/scripts/devnet.sh" "$@" >/dev/null; }

# need_podman calls this. A test step may go without containers, but the soak may not.
skip() { die "$*"; }

# The stores are so small that they are full within the first quarter, and cannot hide a leak afterwards.
export_settings() {
  export CIRO__JOBS__RETENTION_SECS=300 CIRO__FILES__KEEP_SECS=300
  export CIRO__CLUSTER__SNAPSHOT_EVERY_ENTRIES=500 CIRO__CLUSTER__KEEP_ENTRIES=200
  export CIRO_WORKER__INPUTS__CACHE_BYTES=$((2 << 20)) CIRO_WORKER__OUTPUTS__STORE_BYTES=$((4 << 20))
  export CIRO_WORKER__LIMITS__MAX_OUTPUT_BYTES=$((1 << 20)) CIRO_WORKER__INPUTS__MAX_BYTES=$((1 << 20))
  export CIRO_WORKER__JOB_LOGS__STORE_BYTES=$((256 << 10)) CIRO_WORKER__WORKER__MAX_PARALLEL_JOBS=6
  export CIRO_WORKER__CAPABILITIES__CPU_CORES=2 CIRO_WORKER__PRICE__DEFAULT=10 CIRO_WORKER__PRICE__PER_CPU_HOUR=36000
}

# The workers read their job types when they start, so the network is started twice.
start_network() {
  devnet up 3 --workers 4 --kafka none --secure --containers && devnet down || return
  sed -i 's|^images = .*|images = ["localhost/"]|' "$CIRO_DEVNET_DIR/worker.toml" || return
  cat "$ROOT/tests/soak/jobs.toml" >>"$CIRO_DEVNET_DIR/worker.toml" && devnet resume
}

stop() {
  [ -z "$CLIENT" ] || { kill "$CLIENT" 2>/dev/null; wait "$CLIENT"; }
  devnet down
  eval "$REMOVE_STORE"
}

CIRO_DEVNET_DIR=$(realpath -m "$DIR")
export CIRO_DEVNET_DIR
! pid_of "$CIRO_DEVNET_DIR/node-1/pid" >/dev/null || die "a network is running in $DIR: stop it, or choose another --dir"
step "a soak of $MINUTES minutes with --seed $SEED, in $DIR"
build_programs
TOOLS=$(python_tools soak "${PACKAGES[@]}") || exit 1
need_podman || die 'podman could not be set up, see above'
eval "set -- $(trap -p EXIT)" # trap -- COMMAND EXIT
REMOVE_STORE=$3
trap stop EXIT
export_settings
start_network || exit 1

PYTHONPATH=$ROOT/sdk/python/src "$TOOLS/python" -B -u "$ROOT/tests/soak/main.py" --minutes "$MINUTES" --seed "$SEED" \
  --dir "$CIRO_DEVNET_DIR" --program "$(bin ciro-coordinator)" --image "$IMAGE" &
CLIENT=$!
wait "$CLIENT"
STATUS=$? CLIENT=''
exit "$STATUS"
