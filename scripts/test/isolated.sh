# shellcheck shell=bash
# For the steps `kubelet`, `compose` and `brokers`: runs a function of test.sh as if on a machine of its own. Needs root.
#
# The function is process 1 in new namespaces, so all that it starts ends with it. Its network has no route to the
# outside, so it can use the guides' fixed ports, and must install nothing. Its writes to /etc, /run and /var are dropped.

OWN_ADDRESS=10.99.0.1
NAMESPACES=(--net --mount --uts --ipc --pid --fork --kill-child --mount-proc)
# A kubelet and Docker's daemon change these for the whole machine, unless they find these values.
KERNEL_SETTINGS=(vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000)

# can_isolate WHAT: skips the step unless `isolated` works here. WHAT is then not checked.
can_isolate() {
  [ "$(id -u)" = 0 ] && unshare "${NAMESPACES[@]}" --cgroup true 2>/dev/null && [ -w "$(own_groups | head -n 1)" ] ||
    skip "no namespaces and control groups can be made here: $1 WAS NOT CHECKED (run as root)" || return
  need_tools ip:iproute2 setpriv:util-linux
}

given_or_debug_programs() { [ -n "${CIRO_BIN_DIR:-}" ] || debug_programs; }

# isolated FUNCTION: it has all functions, the variables in capitals, and the temporary directory SITE.
isolated() {
  SITE=$(mktemp -d) && chmod 755 "$SITE" || return
  GROUP=ciro-$BASHPID
  trap end_isolation EXIT
  { declare -p | grep -E '^declare -[-a] [A-Z][A-Z_]*=' | grep -vE '^[^=]* (BASH[A-Z_]*|IFS|GROUPS|FUNCNAME|DIRSTACK|PIPESTATUS)=' &&
    declare -f; } >"$SITE/functions.sh" || return
  setpriv --pdeathsig KILL unshare "${NAMESPACES[@]}" \
    bash -uo pipefail -c ". '$SITE/functions.sh' && enter_groups && exec unshare --cgroup \
      bash -uo pipefail -c '. \"$SITE/functions.sh\" && furnish_machine && $1'" </dev/null &
  ISOLATED=$!
  wait "$ISOLATED"
}

end_isolation() {
  local parent
  trap '' PIPE INT TERM # after an interrupt, nobody reads the step's output any more
  ! jobs -rp | grep -qx "${ISOLATED:-}" || kill -KILL "$ISOLATED"
  for parent in $(own_groups); do
    [ ! -d "$parent/$GROUP" ] || within 60 'all processes have ended' find "$parent/$GROUP" -depth -type d -delete
  done
  rm -rf --one-file-system "$SITE"
}

has_cgroups_v1() { [ -d /sys/fs/cgroup/memory ]; }

# Prints the parent of the new control group in each hierarchy. With cgroups v1 that is this process's group, whose
# limits then hold for the containers too. With v2, only the top group may have both processes and limited children.
own_groups() {
  local controllers path
  has_cgroups_v1 || { say /sys/fs/cgroup; return; }
  while IFS=: read -r _ controllers path; do
    controllers=${controllers#name=}
    [ ! -d "/sys/fs/cgroup/${controllers:=unified}" ] || say "/sys/fs/cgroup/$controllers${path%/}"
  done </proc/self/cgroup
}

# Moves this process into new control groups, and mounts them in place of the machine's.
enter_groups() {
  local parent file name view=$SITE/groups
  mkdir "$view" && mount -t tmpfs tmpfs "$view" || return
  find /sys/fs/cgroup -maxdepth 1 -type l -exec cp -P {} "$view" \;
  for parent in $(own_groups); do
    mkdir "$parent/$GROUP" || return
    for file in cpuset.cpus cpuset.mems; do
      [ ! -e "$parent/$file" ] || cat "$parent/$file" >"$parent/$GROUP/$file" || return
    done
    name=$(cut -d / -f 5 <<<"$parent")
    say $$ >"$parent/$GROUP/cgroup.procs" && mkdir -p "$view/$name" && mount --bind "$parent/$GROUP" "$view/$name" || return
  done
  umount --recursive /sys/fs/cgroup && mount --move "$view" /sys/fs/cgroup
}

furnish_machine() {
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  export XDG_CACHE_HOME=${XDG_CACHE_HOME:-$HOME/.cache}
  export HOME=$SITE PATH=$CIRO_BIN_DIR:$PATH
  has_cgroups_v1 || { mkdir /sys/fs/cgroup/init && say $$ >/sys/fs/cgroup/init/cgroup.procs; } || return
  mount -t tmpfs tmpfs /run && each cover_directory /etc /var/lib /var/log /usr/libexec &&
    each pretend_setting "${KERNEL_SETTINGS[@]}" && mount --make-rshared / && hostname machine && make_own_network
}

# cover_directory DIRECTORY: keeps all changes to it in memory.
cover_directory() {
  local at=/run/covered$1
  mkdir -p "$at"/{changes,work} && mount -t overlay -o "lowerdir=$1,upperdir=$at/changes,workdir=$at/work" overlay "$1"
}

# pretend_setting NAME=VALUE: mounts a plain file over a setting of the kernel.
pretend_setting() {
  local file
  file=$(mktemp -p /run) && say "${1#*=}" >"$file" && mount --bind "$file" "/proc/sys/${1%=*}"
}

make_own_network() {
  rm -f /etc/resolv.conf /etc/hosts && say "nameserver $OWN_ADDRESS" >/etc/resolv.conf &&
    printf '%s\n' '127.0.0.1 localhost' "$OWN_ADDRESS machine" >/etc/hosts || return
  ip link set lo up && ip link add eth0 type veth peer nowhere && ip address add "$OWN_ADDRESS/24" dev eth0 &&
    ip link set eth0 up && ip link set nowhere up
}

# serve NAME COMMAND...: starts a server in the background, with its log in SITE.
serve() {
  "${@:2}" >>"$SITE/$1.log" 2>&1 &
  remember_process $! "$SITE/$1.pid"
  disown
}

# --------------------------------------------------------------------- images
# No registry is asked. Stand-ins for public images consist of a minimal Debian and programs of this machine.

need_docker() {
  need_tools iptables strip:binutils && DOCKER_BIN=$(scripts/docker.sh fetch) && DEBIAN=$(debian_tree) && PATH=$DOCKER_BIN:$PATH
}

# start_docker OPTION...: a daemon that has the two images which the Dockerfile begins with. The builder's image has
# the programs already, so they are not compiled again.
start_docker() {
  export DOCKER_HOST=unix://$SITE/docker.sock DOCKER_CONFIG=$SITE/client DOCKER_BUILDKIT=0
  serve docker scripts/docker.sh "$SITE" "$@"
  within 120 "Docker's daemon answers" docker info || { tail_of_log "$SITE/docker.log"; return 1; }
  tar -c -C "$DEBIAN" . | docker import --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' - debian:bookworm-slim >/dev/null &&
    stand_in rust:1-bookworm "ENV CIRO_BIN_DIR=$CIRO_BIN_DIR" /usr/bin/{strip,readelf} "$CIRO_BIN_DIR"/ciro-{coordinator,worker}
}

# stand_in IMAGE INSTRUCTIONS PATH...: builds an image with these files and directories, and the libraries that they need.
stand_in() {
  local context path
  context=$(mktemp -d -p "$SITE") && install -d -m 1777 "$context/files/tmp" || return
  for path in "${@:3}" $(libraries_of "${@:3}"); do
    if [ -d "$path" ]; then
      mkdir -p "$context/files$path" && cp -a "$path/." "$context/files$path"
    else
      install -D "$path" "$context/files$path"
    fi || return
  done
  printf '%s\n' 'FROM debian:bookworm-slim' 'COPY files /' "$2" >"$context/Dockerfile" &&
    docker build --quiet --tag "$1" "$context" >/dev/null && rm -r "$context"
}

libraries_of() {
  [ $# = 0 ] || find -H "$@" -type f \( -executable -o -name '*.so' \) -exec ldd {} + 2>/dev/null |
    sed -n 's|.* => \(/usr\)\?\(/lib/[^ ]*\) .*|/usr\2|p' | sort -u
}

# --------------------------------------------------------------------- checks

digest_of() { printf '%s' "$1" | sha256sum | cut -c 1-64; }

kafka_is_connected() {
  ciro-coordinator --node "${CIRO_NODE%%,*}" --json kafka status | jq -e '.state == "connected" and .cluster_id != null and .alarms == []'
}
