#!/usr/bin/env bash
# Injects faults into a test cluster, and checks that its clients saw consistent answers.
#
#   scripts/chaos.sh                       ten minutes, with a random seed
#   scripts/chaos.sh --minutes 60 --seed 7 the same seed gives the same schedule of faults
#   scripts/chaos.sh --requests 200000     runs until this many requests were served, not counting refusals; fails if it takes too long
#   scripts/chaos.sh --operations 200000   runs until this many operations on single jobs were checked; a list counts for many jobs
#   scripts/chaos.sh --dir DIR             directory for logs and history after a failure (run/chaos)
#
# The cluster has three nodes, three workers and two dozen clients, as processes on free ports
# of this machine. The faults are kill -9, SIGSTOP, links cut in one or both directions, slow and
# full disks, clocks that are an hour off, rolling restarts, and stored files that are damaged,
# removed, read-only or slow, alone and two at a time. Each fault occurs at least once, which takes
# two to three minutes. Every operation is recorded. At the
# end the history of each job must be linearizable, sessions must have read their own writes and
# nothing older, all nodes must have the same state, and no stored file may be lost.
#
# Exit code 0: no violation was found. The script runs the binaries in $CIRO_BIN_DIR, or else a
# release build of the current sources. These variables set the defaults of the flags:
# CIRO_CHAOS_MINUTES, CIRO_CHAOS_REQUESTS, CIRO_CHAOS_OPERATIONS, CIRO_TEST_SEED,
# CIRO_CHAOS_DIR. CIRO_CARGO_FLAGS are passed to cargo when it builds the test.
set -uo pipefail
. "$(dirname "$0")/lib.sh"
cd "$ROOT" || exit 1

MINUTES=${CIRO_CHAOS_MINUTES:-10}
REQUESTS=${CIRO_CHAOS_REQUESTS:-0}
OPERATIONS=${CIRO_CHAOS_OPERATIONS:-0}
SEED=${CIRO_TEST_SEED:-$((RANDOM * 32768 + RANDOM))}
DIR=${CIRO_CHAOS_DIR:-$ROOT/run/chaos}
read -ra FLAGS <<<"${CIRO_CARGO_FLAGS:-}"

while [ $# -gt 0 ]; do
  case "$1" in
    --minutes | --requests | --operations | --seed | --dir) [ $# -ge 2 ] || die "$1 needs a value" ;;&
    --minutes) MINUTES=$2 ;;
    --requests) REQUESTS=$2 ;;
    --operations) OPERATIONS=$2 ;;
    --seed) SEED=$2 ;;
    --dir) DIR=$2 ;;
    -h | --help | help) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$0"; exit 0 ;;
    *) die "unknown argument $1; see scripts/chaos.sh --help" ;;
  esac
  shift 2
done
[[ "$MINUTES" =~ ^[0-9]+(\.[0-9]+)?$ ]] || die "--minutes must be a number, not $MINUTES"
[[ "$REQUESTS" =~ ^[0-9]+$ ]] || die "--requests must be a whole number, not $REQUESTS"
[[ "$OPERATIONS" =~ ^[0-9]+$ ]] || die "--operations must be a whole number, not $OPERATIONS"
[[ "$SEED" =~ ^[0-9]+$ ]] || die "--seed must be a whole number, not $SEED"

need_build_tools
need_openssl
build_programs
CIRO_BIN_DIR=$(cd "$(dirname "$(bin ciro-coordinator)")" && pwd)

mkdir -p "$DIR" || die "cannot create $DIR"
DIR=$(cd "$DIR" && pwd)
rm -rf "$DIR"/{history,faults,violations} "$DIR"/run-??????
step "building the test"
cargo t --locked "${FLAGS[@]}" --test cluster --no-run || die "the build failed, see above"

step "$MINUTES minutes, $REQUESTS served requests and $OPERATIONS operations at least, seed $SEED, binaries in $CIRO_BIN_DIR"
export CIRO_CHAOS_MINUTES=$MINUTES CIRO_CHAOS_REQUESTS=$REQUESTS CIRO_CHAOS_OPERATIONS=$OPERATIONS
export CIRO_TEST_SEED=$SEED CIRO_CHAOS_DIR=$DIR CIRO_TEST_KEEP=1 CIRO_BIN_DIR
# A directory of its own, so that what a failed run leaves is found.
work=$(mktemp -d "$DIR/run-XXXXXX") || die "cannot create a directory in $DIR"
status=0
STORY=chaos::chaos_history_is_linearizable
TMPDIR=$work cargo t --locked "${FLAGS[@]}" --test cluster "$STORY" -- --exact --ignored --nocapture 2>&1 |
  tee "$DIR/log" || status=1
# For cargo a name that no test has is a success.
grep -q '^test result: ok\. 1 passed' "$DIR/log" || status=1
if [ "$status" = 0 ]; then
  rm -rf "$work"
  say "${GREEN}no violation found$PLAIN with seed $SEED"
else
  say "${RED}FAILED$PLAIN with seed $SEED: the output is in $DIR/log, the logs and data of nodes and workers are in $work"
  if [ -e "$DIR/history" ]; then say "violations, faults and history are in $DIR/{violations,faults,history}"; fi
fi
exit "$status"
