# shellcheck shell=bash
# The step `host` of test.sh: the package's worker on a Debian 12 with its own kernel, systemd and cgroups v2.
#
# The node runs here, and the worker in the guest of scripts/guest.sh. The commands are those of docs/guides/earn.md and
# those that `setup` prints. The guest has no registry, so its one image is imported.

GUEST_NODE=10.0.2.100
GUEST_IMAGE=localhost/bb:1
OWNER_PERCENT=90

step_host() {
  [ "$(id -u)" = 0 ] || skip 'the disk of a guest needs root: THE WORKER WAS NOT RUN ON CGROUPS V2' || return
  need_tools debootstrap qemu-system-x86_64:qemu-system-x86 mke2fs:e2fsprogs depmod:kmod socat ssh:openssh-client jq &&
    given_or_debug_programs && open_guest || return
  packaged_service podman && slow_stop && purge && packaged_service docker && purge &&
    user_service podman && user_service docker && return
  as root 'journalctl --no-pager _COMM=ciro-worker + _COMM=systemd | grep -iE "ciro|libpod|docker" | tail -n 80'
  return 1
}

guest() { scripts/guest.sh "$@"; }
as() { guest ssh "$1" bash -es <<<"$2"; }
on_node() { "$(bin ciro-coordinator)" "$@"; }

# Runs a command of the account that manages the worker.
as_manager() { as "$SERVICE_ACCOUNT" "cd /; $1"; }

open_guest() {
  export CIRO_DEVNET_DIR=$ROOT/run/host
  SITE=$(mktemp -d) && free_port GUEST_SSH_PORT && scripts/devnet.sh down || return
  GUEST_DIR=${GUEST_DIR:-$(cache_dir)/guest-$(cksum <scripts/guest.sh | cut -d ' ' -f 1)}
  export GUEST_DIR GUEST_SSH_PORT
  [ -e "$GUEST_DIR/disk.img" ] || { step 'making the disk' && rm -rf --one-file-system "$GUEST_DIR" && guest make; } || return
  trap 'guest down; scripts/devnet.sh down; rm -rf "$SITE"' EXIT
  scripts/package.sh --out "$SITE" && scripts/devnet.sh up 1 --workers 0 --kafka none >/dev/null || return
  CIRO_NODE=$(network_api) && export CIRO_NODE
  step 'booting the guest'
  guest up "$(cat "$CIRO_DEVNET_DIR/node-1/p2p.port")" && guest put "$SITE"/*.deb
}

# from_guide HEADING FLAGS: with this node and image, and with the defaults for the questions of `setup`.
from_guide() {
  commands_under docs/guides/earn.md "$1" |
    sed "s|node-1.example|$GUEST_NODE|; /ciro-worker setup/s|\$| --images localhost/ --ssh yes --yes --overwrite --memory 1536m $2|"
}

# ------------------------------------------------------------------- services

packaged_service() {
  step "the package's service with $1"
  SERVICE_ACCOUNT=root ENGINE=docker
  [ "$1" = docker ] || ENGINE='runuser -u ciro-worker -- env HOME=/var/lib/ciro-worker XDG_RUNTIME_DIR=/run/user/$(id -u ciro-worker) podman'
  as owner "cd /srv; $(from_guide Start "--engine $1")" | tee "$SITE/setup" && grep -q 'container: works' "$SITE/setup" &&
    as root "cd /; $ENGINE import /srv/busybox.tar $GUEST_IMAGE; ciro-worker status" && serves
}

# podman is set up after `sudo -iu`, where the account has no session. It is then tried in a desktop's terminal too.
user_service() {
  local user=(as earner)
  step "a user's service with $1"
  SERVICE_ACCOUNT=earner ENGINE=$1
  if [ "$1" = podman ]; then
    as root 'dpkg --install /srv/*.deb >/dev/null' && user=(after_sudo)
  else
    as root 'usermod --append --groups docker earner; systemctl enable --now docker.service; systemctl stop user@$(id -u earner).service'
  fi || return
  "${user[@]}" "$(from_guide 'Without the package' "--engine $1")" | tee "$SITE/setup" &&
    as owner "$(grep -E '^  (sudo loginctl|printf)' "$SITE/setup")" && "${user[@]}" "$(grep 'systemctl --user' "$SITE/setup")" &&
    as earner "$1 import /srv/busybox.tar $GUEST_IMAGE" || return
  [ "$1" != podman ] || in_terminal && follow_advice || return
  serves && as earner 'ciro-worker status; systemctl --user disable --now ciro-worker.service'
}

after_sudo() { guest ssh owner sudo -iu earner bash -es <<<"$1"; }

in_terminal() {
  as earner "systemd-run --user --scope --quiet ciro-worker setup --yes --coordinator $GUEST_NODE --config other/w.toml --data-dir other 2>&1" |
    grep 'podman answers, and can limit jobs'
}

# Once: the weight stays.
follow_advice() {
  [ ! -e "$SITE/advice" ] || return 0
  as earner 'ciro-worker status' | grep -o 'sudo systemctl set-property.*' | tee "$SITE/advice" && as owner "$(cat "$SITE/advice")"
}

# --------------------------------------------------------------------- checks

serves() { runs_jobs && enters_container && keeps_containers && with_kept_container survives_reboot; }

runs_jobs() {
  local job
  # The first job also waits for the trial of the restarted worker, which would disturb the measurements.
  offer_shell || return
  [ "$(on_node job run --image $GUEST_IMAGE --wait-timeout 10m -- echo hello)" = hello ] || { say 'no image has run'; return 1; }
  job=$(on_node job submit --image $GUEST_IMAGE --timeout 1h -- sh -c 'echo busy; while :; do :; done') &&
    owner_comes_first "$job" container || return
  job=$(with_shell 'echo busy; while :; do :; done') && owner_comes_first "$job" command
}

# Gives the running worker the job type `sh`.
offer_shell() {
  local account=root config=/etc/ciro-coordinator/worker.toml restart='systemctl restart ciro-worker'
  as root 'systemctl is-active --quiet ciro-worker' || account=earner config=.config/ciro/worker.toml restart=${restart/ / --user }
  as $account "grep -q jobs.sh.$ $config || {
    printf '[jobs.sh]\ncommand = [\"sh\", \"{input}\", \"{outputs}\"]\ncheckpoints = true\n' >>$config; $restart; }"
}

# with_shell SCRIPT FLAG...
with_shell() { on_node job submit --type sh --timeout 1h --payload "$1" "${@:2}"; }

has_logged() { sleep 2 && on_node job logs "$1" | grep -q "$2"; }

# Under emulation the worker itself is busy, so it is held meanwhile. Beside the job it would need minutes to end that.
# The guest's daemons are busy there too, so the owner's CPU time is compared only with that of the job.
owner_comes_first() {
  local percent
  within 600 "the $2 runs" has_logged "$1" busy && percent=$(as owner "$(declare -f share_of_owner); share_of_owner") &&
    on_node job cancel "$1" >/dev/null && as root 'pkill -KILL -r R -x sh; pkill -CONT -x ciro-worker' || return
  say "beside a busy $2, the owner has $percent % of the CPU time of both"
  [ "$percent" -ge $OWNER_PERCENT ]
}

# Runs in the guest, and prints a percentage. It fails if the job has got no CPU time at all.
share_of_owner() {
  local job owner before after
  sudo pkill -STOP -x ciro-worker
  job=$(pgrep -r R -x sh)
  sh -c 'while :; do :; done' &
  owner=$!
  before=$(cat "/proc/$owner/stat" "/proc/$job/stat")
  sleep 20
  after=$(cat "/proc/$owner/stat" "/proc/$job/stat")
  kill "$owner"
  awk '{ ticks[NR] = $14 + $15 } END { owner = ticks[3] - ticks[1]; job = ticks[4] - ticks[2]
    if (job == 0) exit 1; print int(100 * owner / (owner + job)) }' <<<"$before"$'\n'"$after"
}

# The log also has the worker's own notes, such as the checkpoint from which the attempt continues.
survives_reboot() {
  local job script='[ ! -e outputs/n ] || exec cat outputs/n; trap "echo signal >>outputs/n; exit 0" TERM; echo start >outputs/n; echo ready; sleep 3000 & wait'
  say 'a reboot during a job that saves every 30 minutes'
  job=$(on_node job submit --image $GUEST_IMAGE --timeout 1h --save-every 30m --save-grace 30s -- sh -c "$script") &&
    within 600 'the job runs' has_logged "$job" ready && guest reboot && on_node job wait "$job" --wait-timeout 10m >/dev/null &&
    [ "$(on_node job logs "$job" 2>/dev/null | grep -v '^ciro-worker: ' | xargs)" = 'start signal' ] && return
  on_node job logs "$job"
  return 1
}

slow_stop() {
  local job began limit=30
  say "a stop whose checkpoint takes twice the unit's limit of $limit s, at 1 Mbit/s"
  job=$(with_shell "head -c $((2 * limit * 125000)) /dev/urandom >\$1/model; echo ready; sleep 3000" --save-every 30m) &&
    within 600 'the job runs' has_logged "$job" ready || return
  began=$SECONDS
  as root "mkdir -p /run/systemd/system/ciro-worker.service.d; printf '[Service]\nTimeoutStopSec=$limit\n' >\$_/limit.conf
    systemctl daemon-reload; tc qdisc add dev eth0 root tbf rate 1mbit burst 16k latency 200ms
    systemctl stop ciro-worker; tc qdisc del dev eth0 root; rm -r /run/systemd/system/ciro-worker.service.d
    test \$(systemctl show --value --property Result ciro-worker) = success
    journalctl --quiet --unit ciro-worker --priority info..info | grep 'checkpoint stored'
    journalctl --quiet --unit ciro-worker --priority warning | grep -c WARN" || return
  say "the stop took $((SECONDS - began)) s"
  on_node --json job get "$job" | jq -e ".saved.size > $((2 * limit * 125000))" && on_node job cancel "$job" >/dev/null
}

purge() {
  say 'a purge leaves no setting behind'
  as root 'dpkg --purge ciro-coordinator
    test -z "$(find /etc/systemd/system /var/lib/systemd/linger -name "*ciro*" ! -lname /dev/null)"
    test ! -e /etc/ciro-coordinator; test -z "$(pgrep -u ciro-worker)"'
}
