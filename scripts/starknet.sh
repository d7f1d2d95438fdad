#!/usr/bin/env bash
# A real Starknet node on this machine: starknet-devnet, a chain of its own.
#
# See `scripts/starknet.sh help`. The node is built once from crates.io into the cache, unless this version is on the
# PATH. All files of a node are in its run directory. The script signals only processes that it started, which it
# identifies by pid and start time.
set -uo pipefail
. "$(dirname "$0")/lib.sh"

RUN=${CIRO_STARKNET_DIR:-$ROOT/run/starknet}
VERSION=0.10.1
CRATES=679 # that are compiled for it, to say how far a build is
HOME_DIR=$(cache_dir)/starknet-devnet-$VERSION
BINARY=$HOME_DIR/bin/starknet-devnet
[ "$(starknet-devnet --version 2>/dev/null)" != "starknet-devnet $VERSION" ] || BINARY=$(type -P starknet-devnet)
TARGET=$HOME_DIR.target # survives an interruption, not the end
BUILD_LOG=$HOME_DIR.log
READY_SECS=60
STOP_SECS=20
SAY_SECS=30

usage() {
  cat <<TEXT
scripts/starknet.sh — one starknet-devnet $VERSION on this machine

  scripts/starknet.sh fetch [--gently]    only build the node: about 30 minutes of CPU time, once; not needed if
                                          starknet-devnet $VERSION is on the PATH
  scripts/starknet.sh program             print the path of the node's program
  scripts/starknet.sh start [OPTIONS] [MORE OF STARKNET-DEVNET'S OWN OPTIONS]
                                          start the node and print its RPC URL
  scripts/starknet.sh stop                stop the node
  scripts/starknet.sh status [--json]     show its state and address

options
  --dir DIR        the run directory   now: $RUN
  --port N         the port on 127.0.0.1; by default a free port, which is kept for later starts
  --for PID        for tests: stop the node and delete the run directory when process PID ends
  --block-time T   transaction (one block for each, the default), demand, or a number of seconds
  --dump           store the chain in the run directory after each block, and continue it at the next start
  --gently         build with low priority

CIRO_STARKNET_NICE=N starts the node with this niceness.

The accounts are those of seed 0, unless you set another --seed. Without --dump, every start
begins a new chain. Later starts in the same directory use the same options, unless you set others.
TEXT
}

# ------------------------------------------------------------------ installing

fetch() { # yes|no: gently
  [ -x "$BINARY" ] && return 0
  need_tools setsid:util-linux flock:util-linux awk:mawk
  mkdir -p "$HOME_DIR" || die "cannot write to $(cache_dir)"
  exec 8>"$HOME_DIR.lock"
  wait_for_others
  if [ ! -x "$BINARY" ]; then
    need_build_tools
    build "$1"
  fi
  exec 8>&-
}

# Waits for another build that is running. Afterwards the program is there.
wait_for_others() {
  flock -n 8 && return 0
  step "starknet-devnet $VERSION is being built by somebody else: waiting"
  until flock -w "$SAY_SECS" 8; do say "$(progress)"; done
}

progress() {
  printf '%s of about %s crates' "$(grep -c '^ *Compiling ' "$BUILD_LOG" 2>/dev/null)" "$CRATES"
}

# Builds in a directory of its own, because 2.5 GB of files are not needed afterwards.
build() {
  local began=$SECONDS status=0 pid
  step "building starknet-devnet $VERSION into $HOME_DIR (about 30 minutes of CPU time, half of that on two cores, once)"
  : >"$BUILD_LOG"
  profile >"$HOME_DIR.toml"
  (cd "$(cache_dir)" && exec setsid bash -c "$(declare -f with_niceness when_idle build_command); build_command \"\$@\"" _ \
    "$1" "$VERSION" "$HOME_DIR" "$TARGET") >>"$BUILD_LOG" 2>&1 </dev/null 8>&- &
  pid=$!
  # The build runs in its own session, so it must be ended explicitly if this script is interrupted.
  trap 'kill -TERM -- "-$pid" 2>/dev/null; exit 130' INT TERM HUP
  watch_build "$pid" "$began" || status=1
  trap - INT TERM HUP
  [ "$status" = 0 ] && [ -x "$BINARY" ] || { tail_of_log "$BUILD_LOG" 30; die "could not build starknet-devnet $VERSION: the whole log is $BUILD_LOG"; }
  rm -rf "$TARGET"
  say "built in $(((SECONDS - began) / 60)) minutes"
}

# With GENTLY=yes, the build uses only idle processors.
build_command() { # GENTLY VERSION ROOT TARGET
  local -a how=()
  [ "$1" = no ] || how=(when_idle)
  unset CARGO_BUILD_TARGET CARGO_ENCODED_RUSTFLAGS RUSTFLAGS
  "${how[@]}" cargo install starknet-devnet --version "$2" --locked --root "$3" --target-dir "$4" --config "$3.toml"
}

# Most crates belong to a Cairo compiler and an Ethereum client, which the node does not run here. Optimising only
# those that execute, hash and declare takes a third of the time.
profile() {
  printf '[profile.release]\nopt-level = 0\n[profile.release.package]\n'
  printf '"%s".opt-level = 2\n' cairo-vm starknet-types-core lambdaworks-{math,crypto} num-{bigint,integer} \
    starknet-rust-{crypto,curve} starknet-crypto crypto-bigint blake2 sha2 sha3 keccak serde_json hashbrown miniz_oxide \
    flate2 libmimalloc-sys tikv-jemalloc-sys
  printf '"%s".opt-level = 1\n' blockifier starknet_api starknet-devnet-{core,types} starknet-rust-core \
    cairo-lang-{sierra,sierra-{ap-change,gas,to-casm,type-size},starknet-classes,casm,utils,eq-solver}@2.19.4
}

watch_build() { # PID BEGAN
  local ticks=0
  while kill -0 "$1" 2>/dev/null; do
    sleep 1
    ticks=$((ticks + 1))
    [ $((ticks % SAY_SECS)) != 0 ] || say "starknet-devnet: $(progress) after $((SECONDS - $2)) s"
  done
  wait "$1"
}

# -------------------------------------------------------------------- the node

running() { pid_of "$RUN/pid" >/dev/null; }
url() { printf 'http://127.0.0.1:%s/rpc' "$(cat "$RUN/port")"; }

prepare() { # PORT or nothing
  local port=$1
  mkdir -p "$RUN" || die "cannot write to $RUN"
  if [ -e "$RUN/this-is-a-starknet" ]; then
    [ -z "$port" ] || [ "$port" = "$(cat "$RUN/port")" ] || die "the node in $RUN uses port $(cat "$RUN/port"), not $port"
    return 0
  fi
  [ -z "$(ls -A "$RUN")" ] || die "$RUN exists and is not the directory of a node: choose another one with --dir"
  if [ -z "$port" ]; then
    free_port port
  else
    port_free "$port" || die "port $port is in use"
  fi
  printf '%s\n' "$port" >"$RUN/port"
  : >"$RUN/this-is-a-starknet"
}

# Saves the options of this start, one per line. Without options, those of the last start are used again.
remember_options() {
  [ $# -eq 0 ] && [ -e "$RUN/options" ] && return 0
  : >"$RUN/options"
  case " $* " in *' --seed '*) ;; *) set -- --seed 0 "$@" ;; esac
  printf '%s\n' "$@" >"$RUN/options"
}

alive() { curl -sf --max-time 2 -o /dev/null "http://127.0.0.1:$(cat "$RUN/port")/is_alive"; }

start() { # PORT OWNER OPTIONS...
  local port=$1 owner=$2 deadline
  local -a options
  shift 2
  if running; then
    url
    return 0
  fi
  need_tools curl setsid:util-linux flock:util-linux awk:mawk >&2
  fetch no >&2
  prepare "$port"
  remember_options "$@"
  mapfile -t options <"$RUN/options"
  step "starting starknet-devnet $VERSION at $(url) in $RUN" >&2
  setsid bash -c "$(declare -f with_niceness); with_niceness \"\$@\"" _ "${CIRO_STARKNET_NICE:-0}" "$BINARY" --host 127.0.0.1 --port "$(cat "$RUN/port")" "${options[@]}" >>"$RUN/log" 2>&1 </dev/null 9>&- &
  remember_process $! "$RUN/pid"
  disown
  [ -z "$owner" ] || guard "$owner" "$RUN" "$STOP_SECS" this-is-a-starknet
  deadline=$((SECONDS + READY_SECS))
  until alive; do
    running || { tail_of_log "$RUN/log"; die "the node ended during its start: see its log above"; }
    [ "$SECONDS" -lt "$deadline" ] || { tail_of_log "$RUN/log"; stop; die "the node was not ready within $READY_SECS s"; }
    sleep 0.1
  done
  url
}

stop() { stop_process "$RUN/pid" "$STOP_SECS"; }

status() { # yes|no: as JSON
  local state=stopped pid
  pid=$(pid_of "$RUN/pid") && state=running
  if [ "$1" = yes ]; then
    printf '{"state":"%s","pid":%s,"url":%s,"version":"%s","installed":%s,"run_dir":"%s"}\n' "$state" "${pid:-null}" \
      "$([ -r "$RUN/port" ] && printf '"%s"' "$(url)" || printf null)" "$VERSION" \
      "$([ -x "$BINARY" ] && printf true || printf false)" "$RUN"
  elif [ -r "$RUN/port" ]; then
    say "starknet-devnet $VERSION: $state, $(url), pid ${pid:--}, in $RUN"
  else
    say "starknet-devnet $VERSION: stopped, there is none in $RUN"
  fi
}

# Only one change to a node at a time.
exclusive() {
  mkdir -p "$(dirname "$RUN")"
  exec 9>"$RUN.lock"
  flock -n 9 || die "another scripts/starknet.sh is using $RUN"
  "$@"
}

main() {
  local command=${1:-help} port='' owner='' json=no gently=no dump=no
  local -a options=()
  [ $# -gt 0 ] && shift
  while [ $# -gt 0 ]; do
    case "$1" in
      --dir) RUN=$(realpath -m "${2:?--dir needs a directory}"); shift 2 ;;
      --port) port=${2:-}; [[ "$port" =~ ^[1-9][0-9]{0,4}$ ]] || die "--port needs a port"; shift 2 ;;
      --for) owner=${2:-}; [[ "$owner" =~ ^[1-9][0-9]*$ ]] || die "--for needs a pid"; shift 2 ;;
      --block-time) [[ "${2:-}" =~ ^(transaction|demand|[1-9][0-9]*)$ ]] || die "--block-time needs transaction, demand or seconds"
        options+=(--block-generation-on "$2"); shift 2 ;;
      --dump) dump=yes; shift ;;
      --json) json=yes; shift ;;
      --gently) gently=yes; shift ;;
      --) shift; break ;;
      *) break ;; # the node's own
    esac
  done
  [ $# -eq 0 ] || [ "$command" = start ] || die "unknown option '$1' of $command"
  options+=("$@")
  [ "$dump" = no ] || options+=(--dump-on block --dump-path "$RUN/chain")
  case "$command" in
    fetch) fetch "$gently" ;;
    start) exclusive start "$port" "$owner" "${options[@]}" && say ;;
    program) [ -x "$BINARY" ] || die "there is no starknet-devnet $VERSION: scripts/starknet.sh fetch builds it"; say "$BINARY" ;;
    stop) exclusive stop && say "stopped" ;;
    status) status "$json" ;;
    help | -h | --help) usage ;;
    *) usage >&2; die "unknown command: $command" ;;
  esac
}

main "$@"
