# shellcheck shell=bash
# Functions that the scripts in this directory share: messages, errors, installation, ports, processes.
#
# To be sourced; it runs nothing by itself. Needs only what Debian has installed: bash 5, coreutils, util-linux.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

if [ -t 1 ] && [ -z "${NO_COLOR:-}" ]; then
  BOLD=$'\e[1m' DIM=$'\e[2m' RED=$'\e[31m' GREEN=$'\e[32m' YELLOW=$'\e[33m' PLAIN=$'\e[0m'
else
  BOLD='' DIM='' RED='' GREEN='' YELLOW='' PLAIN=''
fi

say() { printf '%s\n' "$*"; }
step() { printf '%s==>%s %s\n' "$BOLD$GREEN" "$PLAIN$BOLD" "$*$PLAIN"; }
warn() { printf '%swarning:%s %s\n' "$YELLOW" "$PLAIN" "$*" >&2; }
die() {
  printf '%serror:%s %s\n' "$RED$BOLD" "$PLAIN" "$*" >&2
  exit 1
}

# Milliseconds since 1970, without starting a process.
now_ms() {
  local t=${EPOCHREALTIME/[.,]/}
  printf '%s' "$((t / 1000))"
}

# ---------------------------------------------------------------- installing

as_root() {
  if [ "$(id -u)" = 0 ]; then
    "$@"
  elif command -v sudo >/dev/null 2>&1; then
    sudo "$@"
  else
    return 1
  fi
}

# apt_install PACKAGE...: names and installs those that are missing, with their dependencies. Fails if apt would have to
# upgrade or remove a package for that, unless CIRO_APT_UPGRADE is set.
apt_install() {
  command -v apt-get >/dev/null 2>&1 && mkdir -p "$(cache_dir)" || return 1
  # Steps of the tests run at the same time, and apt does not wait for its own lock.
  (flock 6 && apt_try_twice "$@" 6>&-) 6>"$(cache_dir)/apt.lock"
}

apt_try_twice() {
  apt_try "$@" 2>/dev/null && return 0
  # The second try may succeed with old package lists, so a failure here is ignored.
  as_root env DEBIAN_FRONTEND=noninteractive apt-get update -qq >/dev/null 2>&1 || true
  apt_try "$@"
}

apt_try() {
  local -a install=(apt-get install -y -qq --no-install-recommends --no-upgrade "$@")
  local plan new changed
  plan=$(LC_ALL=C "${install[@]}" --simulate) || return
  # "Inst NAME [INSTALLED VERSION] (…)" is an upgrade.
  new=$(sed -n 's/^Inst \([^ ]*\) (.*/\1/p' <<<"$plan" | paste -sd ' ')
  changed=$(sed -n 's/^\(Inst\|Remv\) \([^ ]*\) \[.*/\2/p' <<<"$plan" | paste -sd ' ')
  if [ -n "$changed" ] && [ -z "${CIRO_APT_UPGRADE:-}" ]; then
    warn "to install $*, apt would upgrade or remove: $changed. Run 'apt-get install $*' yourself, or set CIRO_APT_UPGRADE=1"
    return 1
  fi
  [ -n "$new$changed" ] || return 0
  say "apt-get installs: $new${changed:+, and upgrades or removes: $changed}"
  as_root env DEBIAN_FRONTEND=noninteractive "${install[@]}" >/dev/null
}

# need_tools TOOL[:PACKAGE]...: installs the packages of the tools that are missing.
need_tools() {
  local spec
  local -a tools=() packages=()
  for spec in "$@"; do
    type -P "${spec%%:*}" >/dev/null && continue # not a function of that name
    tools+=("${spec%%:*}")
    [[ " ${packages[*]} " == *" ${spec##*:} "* ]] || packages+=("${spec##*:}")
  done
  [ ${#tools[@]} -eq 0 ] && return 0
  step "installing ${packages[*]} (missing: ${tools[*]})"
  apt_install "${packages[@]}" \
    || die "could not install ${packages[*]}. Install these tools: ${tools[*]} (on Debian: apt-get install ${packages[*]})"
}

need_build_tools() {
  need_tools cc:build-essential make:build-essential pkg-config:pkg-config
  need_zlib
  if ! command -v cargo >/dev/null 2>&1; then
    # rustup installs here, and a new shell may not have this directory on its PATH yet.
    [ -x "$HOME/.cargo/bin/cargo" ] && PATH="$HOME/.cargo/bin:$PATH"
  fi
  command -v cargo >/dev/null 2>&1 || die "cargo is missing. Install Rust from https://rustup.rs, then run this again"
  need_rust_version
}

need_rust_version() {
  local wanted found
  wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml")
  found=$(cd "$ROOT" && "${RUSTC:-rustc}" --version | cut -d ' ' -f 2)
  printf '%s\n' "$wanted" "${found:-0}" | sort -CV ||
    die "Rust $wanted or newer is needed, and this is ${found:-none}. Run 'rustup update', or install Rust from https://rustup.rs"
}

# librdkafka is built from source and needs this header.
need_zlib() {
  printf '#include <zlib.h>\n' | cc -E - >/dev/null 2>&1 && return 0
  step "installing zlib1g-dev (missing: zlib.h)"
  apt_install zlib1g-dev || die "could not install zlib1g-dev. Install the package with zlib.h (on Debian: apt-get install zlib1g-dev)"
}

# Needed for TLS to Kafka brokers.
need_openssl() {
  printf '#include <openssl/ssl.h>\n' | cc -E - >/dev/null 2>&1 && return 0
  step "installing libssl-dev (missing: openssl/ssl.h)"
  apt_install libssl-dev || die "could not install libssl-dev. Install the package with openssl/ssl.h (on Debian: apt-get install libssl-dev)"
}

cache_dir() { printf '%s/ciro' "${XDG_CACHE_HOME:-$HOME/.cache}"; }

# unpacked PACKAGE: prints the directory in the cache with the files of a Debian package. Installing the package would
# start its service, so only its libraries are installed.
unpacked() {
  local home
  home=$(cache_dir)/$1
  mkdir -p "$(cache_dir)" || return
  [ -d "$home" ] || (
    flock 8
    [ ! -d "$home" ] || exit 0
    step "unpacking Debian's package $1 into $home"
    apt-cache show "$1" >/dev/null 2>&1 || as_root apt-get update -qq
    mapfile -t needed < <(apt-cache depends --important "$1" | awk '$1 == "Depends:" && $2 ~ /^lib/ { print $2 }')
    part=$(mktemp -d) && cd "$part" && trap 'rm -rf "$part"' EXIT && apt_install "${needed[@]}" &&
      apt-get download -qq "$1" 2>/dev/null && dpkg -x ./*.deb "$home.part" && mv "$home.part" "$home"
  ) 8>"$home.lock" >&2 || { warn "could not unpack the package $1"; return 1; }
  printf '%s' "$home"
}

# python_tools NAME PACKAGE==VERSION...: prints the directory with the programs of these packages from PyPI, which it
# installs into the cache, unless it has exactly these. The directory is called after NAME and the first version.
# Another version of Python installs them anew.
python_tools() {
  local home wanted
  home=$(cache_dir)/$1-${2##*==}
  shift
  mkdir -p "$(cache_dir)" || return
  (
    flock 8
    need_tools python3
    wanted="$(python3 --version) $*"
    [ "$(cat "$home/installed" 2>/dev/null)" != "$wanted" ] || exit 0
    step "installing $* into $home"
    rm -rf "$home"
    python3 -m venv "$home" >/dev/null 2>&1 || { apt_install python3-venv && rm -rf "$home" && python3 -m venv "$home"; } &&
      "$home/bin/pip" install --quiet --disable-pip-version-check "$@" && say "$wanted" >"$home/installed"
  ) 8>"$home.lock" >&2 || { warn "could not install $*"; return 1; }
  printf '%s' "$home/bin"
}

PROFILE=release # or debug, as the build directory is named

# bin NAME: the path of a program, in $CIRO_BIN_DIR if that is set, otherwise in the build directory.
bin() { printf '%s/%s' "${CIRO_BIN_DIR:-${CARGO_TARGET_DIR:-$ROOT/target}/$PROFILE}" "$1"; }

# Before a debug build: a checkout that has built nothing yet gets the compiled libraries of this machine's last build,
# or those that CI has kept. Checkouts cannot use one directory, because cargo would take our crates of one for the other's.
share_libraries() {
  local own=${CARGO_TARGET_DIR:-$ROOT/target} last
  last=$(cache_dir)/last-build
  copy_libraries "$last" "$own" || copy_libraries "$(cache_dir)/libraries" "$own"
  mkdir -p "$(cache_dir)" 2>/dev/null && ln -sfn "$(realpath -m "$own")" "$last"
  return 0
}

# copy_libraries FROM TO: from one of cargo's directories into a new one. Fails while cargo works in FROM.
copy_libraries() {
  local from=$1/debug to=$2/debug
  [ -d "$from/build" ] && [ ! -e "$to/build" ] && rm -rf "$to/build.part" && mkdir -p "$to/build.part" || return
  flock --nonblock --shared "$from/.cargo-build-lock" \
    find "$from/build" -mindepth 1 -maxdepth 1 ! -name 'ciro-*' -exec cp -a --reflink=auto -t "$to/build.part" {} + &&
    mv "$to/build.part" "$to/build"
}

# Builds both programs. A debug build is the one of the tests, so that no library is compiled twice.
build_programs() {
  if [ -n "${CIRO_BIN_DIR:-}" ]; then
    if ! [ -x "$(bin ciro-coordinator)" ] || ! [ -x "$(bin ciro-worker)" ]; then
      die "CIRO_BIN_DIR=$CIRO_BIN_DIR does not contain ciro-coordinator and ciro-worker"
    fi
    return 0
  fi
  local -a cargo_command=(build --release --bins)
  local seconds=$((RELEASE_CPU_SECS / $(nproc) + SERIAL_SECS))
  need_build_tools
  if [ "$PROFILE" = debug ]; then
    need_openssl
    share_libraries
    cargo_command=(programs) seconds=$((DEBUG_CPU_SECS / $(nproc) + SERIAL_SECS))
  fi
  step "building ($PROFILE; the first time takes about $(((seconds + 30) / 60)) minutes on $(nproc) cores)"
  (cd "$ROOT" && CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=100 cargo "${cargo_command[@]}" --locked 2>&1) |
    say_progress "$seconds" || die "the build failed, see above"
}

# Of a first build: the processor time that cores share, and the time that more cores do not shorten.
DEBUG_CPU_SECS=1030 RELEASE_CPU_SECS=1900 SERIAL_SECS=60

# say_progress SECONDS: prints cargo's output. A line every 15 seconds replaces the progress bar, which ends with a
# carriage return each time it is drawn. SECONDS: the expected time of a first build.
say_progress() {
  local part text='' first='' built=0 all=0 spent=0 said=0 left status=0 began=$SECONDS
  while [ "$status" != 1 ]; do
    IFS= read -r -d $'\r' -t 5 part
    status=$?
    spent=$((SECONDS - began))
    text+=$part
    if [ "$status" -le 128 ]; then # else nothing came for a while, or half a line
      [[ $text =~ \]\ ([0-9]+)/([0-9]+) ]] && built=${BASH_REMATCH[1]} all=${BASH_REMATCH[2]} first=${first:-$built}
      grep -vE '^ *(Fetch|Downloading|Downloaded|Building|Compiling|Finished) |^ *$' <<<"$text"
      text=''
    fi
    [ $((spent - said)) -ge 15 ] && [ "$built" -gt 0 ] || continue
    said=$spent
    left=$(seconds_left "$1" "$spent" "$first" "$built" "$all")
    say "built $built of $all parts in $spent s, about $((left / 60 + 1)) min left"
  done
}

# seconds_left EXPECTED SPENT FIRST BUILT ALL: starts at the expected time, and follows this machine's pace as it shows.
seconds_left() {
  local expected=$1 spent=$2 before now
  before=$(($1 * $(permille_done "$3" "$5") / 1000)) now=$(($1 * $(permille_done "$4" "$5") / 1000))
  printf '%s' $(((expected - now) * (spent + expected / 3) / (now - before + expected / 3)))
}

# permille_done BUILT ALL: the share of a build's time. The last 20 parts, mostly our own crates, take an eighth of it.
permille_done() {
  local libraries=$(($2 - 20))
  printf '%s' $(($1 < libraries ? 875 * $1 / libraries : 875 + 125 * ($1 - libraries) / 20))
}

# --------------------------------------------------------------------- ports

# port_free PORT: whether no process uses the port, neither with TCP nor with UDP.
port_free() {
  local hex table
  hex=$(printf ':%04X ' "$1")
  for table in tcp tcp6 udp udp6; do
    [ -r "/proc/net/$table" ] || continue
    # The local address is in the second column. A socket in TIME_WAIT (06) does not occupy its port.
    awk -v port="${hex% }" '$2 ~ port"$" && $4 != "06" { found = 1 } END { exit found }' "/proc/net/$table" || return 1
  done
}

# Prints the next port from 20000 to 31999, which is below the range of the kernel's own choice. A port looks free until
# its server starts, and while that is stopped, so all scripts and tests (tests/cluster/harness/ports.rs) share one counter.
next_port() {
  local counter port=$((20000 + RANDOM % 12000))
  counter=$(cache_dir)/next-port
  mkdir -p "${counter%/*}" 2>/dev/null && (
    flock 7
    [[ ! $(<"$counter") =~ ^(2[0-9]|3[01])[0-9]{3}$ ]] || port=${BASH_REMATCH[0]}
    printf '%s' $((port < 31999 ? port + 1 : 20000)) >"$counter" && printf '%s' "$port"
  ) 2>/dev/null 7>>"$counter" || printf '%s' "$port" # a user without a home has no counter
}

# Ports of this script that may not be in use yet: those that it chose, and those that its caller named.
export PORTS_TAKEN="${PORTS_TAKEN:- }"
# free_port VARIABLE: sets VARIABLE to a port that is free for TCP and UDP.
free_port() {
  local tries candidate
  for ((tries = 0; tries < 500; tries++)); do
    candidate=$(next_port)
    case "$PORTS_TAKEN" in *" $candidate "*) continue ;; esac
    port_free "$candidate" || continue
    PORTS_TAKEN+="$candidate "
    printf -v "$1" '%s' "$candidate"
    return 0
  done
  die "found no free port between 20000 and 32000"
}

# ----------------------------------------------------------------- processes
# A process is identified by pid and start time, because the kernel reuses pids.

proc_start_time() {
  local stat
  stat=$(cat "/proc/$1/stat" 2>/dev/null) || return 1
  # The name, in parentheses, may contain anything: count from the last parenthesis.
  # shellcheck disable=SC2086
  set -- ${stat##*) }
  printf '%s' "${20}"
}

# Saves the identity of process PID in FILE.
remember_process() { printf '%s %s\n' "$1" "$(proc_start_time "$1")" >"$2"; }

# pid_of FILE: prints the pid if the saved process still runs. Also if only its first thread has ended, because the
# others still hold its files, locks and ports.
pid_of() {
  local pid start
  [ -r "$1" ] && read -r pid start <"$1" || return 1
  [ -n "$start" ] && [ "$(proc_start_time "$pid")" = "$start" ] || return 1
  case "$(awk '/^State:/ { state = $2 } /^Threads:/ && $2 > 1 { state = state "+" } END { print state }' \
    "/proc/$pid/status" 2>/dev/null)" in Z | X | '') return 1 ;; esac
  printf '%s' "$pid"
}

# dying FILE: whether the process was killed, but still holds its files and ports: SIGKILL, the ninth bit, is pending,
# or its memory is being released.
dying() {
  local pid
  pid=$(pid_of "$1") && ! awk '/^VmSize:/ { lives = 1 } /^SigPnd:/ && $2 ~ /[13579bdf]..$/ { killed = 1 }
    END { exit !lives || killed }' "/proc/$pid/status" 2>/dev/null
}

# signal_process SIGNAL FILE: fails if the process does not run any more.
signal_process() {
  local pid
  pid=$(pid_of "$2") || return 1
  kill "-$1" "$pid" 2>/dev/null
}

# ends FILE SECONDS: waits for the end of the process. Fails if it still runs after that time.
ends() {
  local tries
  for ((tries = 0; tries < $2 * 20; tries++)); do
    pid_of "$1" >/dev/null || return 0
    sleep 0.05
  done
  return 1
}

# stop_process FILE SECONDS: sends SIGTERM, waits, then sends SIGKILL.
stop_process() {
  local pid
  pid=$(pid_of "$1") || return 0
  kill -CONT "$pid" 2>/dev/null
  kill -TERM "$pid" 2>/dev/null
  ends "$1" "$2" && return 0
  warn "process $pid did not stop within $2 s and was killed"
  signal_process KILL "$1"
  # Also waits after SIGKILL: the process still runs for a moment, and a new one could not start.
  ends "$1" 10
}

# guard PID DIR SECONDS MARK: starts a background process that outlives this script. When PID has ended, it stops the
# process of DIR/pid, and removes DIR if the file MARK is there.
guard() {
  local born
  born=$(proc_start_time "$1")
  (
    trap '' HUP INT TERM
    while [ -n "$born" ] && [ "$(proc_start_time "$1")" = "$born" ] && [ -d "$2" ]; do sleep 0.5; done
    stop_process "$2/pid" "$3"
    [ ! -e "$2/$4" ] || rm -rf "$2" "$2.lock"
  ) >/dev/null 2>&1 </dev/null 9>&- &
  disown
}

# Runs a command with this niceness, in a session of its own. The scheduler weighs sessions before the processes in
# them, so both get it.
with_niceness() { # NICENESS COMMAND...
  [ "$1" = 0 ] || [ ! -w /proc/self/autogroup ] || echo "$1" 2>/dev/null >/proc/self/autogroup
  exec nice -n "$@"
}

# Like with_niceness, for a command that gets only the time that CPUs and disks would otherwise be idle.
when_idle() { with_niceness 19 chrt --idle 0 ionice --ignore --class idle "$@"; }

tail_of_log() {
  [ -s "$1" ] || { say "($1 is empty)" >&2; return 0; }
  printf '%s--- end of %s%s\n' "$DIM" "$1" "$PLAIN" >&2
  tail -n "${2:-25}" "$1" >&2
  printf '%s---%s\n' "$DIM" "$PLAIN" >&2
}
