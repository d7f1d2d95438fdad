# shellcheck shell=bash
# For deploy.sh: hosts in network namespaces, with a name server and a client. Needs root.
#
# The bridge, the name server and the client are in a namespace of their own, so this machine's network is not touched.

HUB_ADDRESS=10.77.0.1

# open_network: sets SITE to a temporary directory. When the calling shell ends, everything in the network is removed.
open_network() {
  HUB=ciro-$BASHPID
  [ "$(id -u)" = 0 ] && need_tools ip:iproute2 dnsmasq:dnsmasq-base jq curl && ip netns add "$HUB" 2>/dev/null ||
    skip 'no network namespace can be made here: PACKAGES AND IMAGE WERE NOT CHECKED (run as root)' || return
  SITE=$(mktemp -d) && chmod 755 "$SITE" && touch "$SITE/names" || return
  LAST_ADDRESS=9
  trap close_network EXIT
  ip -n "$HUB" link add hub type bridge && ip -n "$HUB" address add "$HUB_ADDRESS/24" dev hub &&
    ip -n "$HUB" link set hub up && ip -n "$HUB" link set lo up || return
  on_hub dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --addn-hosts="$SITE/names" --pid-file="$SITE/dns.pid"
}

close_network() {
  local name
  ! declare -F before_close >/dev/null || before_close
  for name in $(ip netns list | awk -v own="^$HUB(-|$)" '$1 ~ own { print $1 }'); do
    ip netns pids "$name" | xargs -r kill -KILL 2>/dev/null
    ip netns delete "$name"
  done
  wait
  rm -rf --one-file-system "$SITE"
}

on_hub() { ip netns exec "$HUB" "$@"; }

# plug_in HOST NAME...: gives HOST a new namespace with a new address, which HOST and each NAME resolve to.
plug_in() {
  local space=$HUB-$1 address
  LAST_ADDRESS=$((LAST_ADDRESS + 1))
  address=${HUB_ADDRESS%.*}.$LAST_ADDRESS
  ip netns delete "$space" 2>/dev/null
  ip netns add "$space" && ip -n "$HUB" link add "to-$LAST_ADDRESS" type veth peer eth0 netns "$space" &&
    ip -n "$HUB" link set "to-$LAST_ADDRESS" master hub up && ip -n "$space" address add "$address/24" dev eth0 &&
    ip -n "$space" link set eth0 up && ip -n "$space" link set lo up || return
  { awk -v host="$1" '$2 != host' "$SITE/names" && say "$address $*"; } >"$SITE/names.new" &&
    mv "$SITE/names.new" "$SITE/names" && kill -HUP "$(cat "$SITE/dns.pid")"
}

address_of() { awk -v host="$1" '$2 == host { print $1 }' "$SITE/names"; }

# within SECONDS WHAT COMMAND...: repeats the command until it succeeds, with pauses of POLL_SECS.
within() {
  local deadline=$((SECONDS + $1)) what="not within $1 s: $2"
  shift 2
  until "$@" >"$SITE/last" 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || { say "$what"; tail -n 20 "$SITE/last"; return 1; }
    sleep "${POLL_SECS:-0.3}"
  done
}

answers() { on_hub curl -sf --max-time 2 --noproxy '*' "http://$(address_of "$1"):8080$2"; }

# client HOSTS ARGUMENT...: the command line, with the present addresses of these nodes.
client() {
  local host nodes=''
  for host in $1; do nodes+=${nodes:+,}http://$(address_of "$host"):8080; done
  shift
  on_hub env no_proxy='*' "$CLIENT" --node "$nodes" "$@"
}

has_voters() { client "$1" --json cluster list | jq -e "[.members[] | select(.voter)] | length == $2"; }

# under_load HOSTS COMMAND...: runs the command while a client submits jobs with the command line's own retries. No
# submission may fail, and every job must complete at its only attempt.
under_load() {
  local hosts=$1 load count tag=load-$RANDOM status=0
  shift
  rm -f "$SITE/enough"
  for ((count = 0; ; count++)); do
    [ ! -e "$SITE/enough" ] || break
    client "$hosts" job submit --type sha256 --payload "$count" --tag "$tag" --max-attempts 1 || exit
  done >"$SITE/submitted" 2>"$SITE/refused" &
  load=$!
  "$@" || status=1
  touch "$SITE/enough"
  wait "$load" || { say 'a submission failed:'; tail "$SITE/refused"; return 1; }
  [ "$status" = 0 ] || return
  count=$(wc -l <"$SITE/submitted")
  all_completed() { client "$hosts" --json job list --state completed --tag "$tag" --all | jq -e ".jobs | length == $count"; }
  [ "$count" -gt 0 ] && within 120 "all $count jobs complete" all_completed && say "$count jobs meanwhile, none failed"
}

# debian_tree [PACKAGES [13]]: prints the directory of a minimal Debian 12, or 13, with systemd and these packages, which is made once.
debian_tree() {
  local tree release=${2:-12}
  local -A names=([12]=bookworm [13]=trixie)
  tree=$(cache_dir)/debian-$release${1:+-${1//,/-}}
  [ -d "$tree" ] || {
    need_tools debootstrap
    step "making a minimal Debian $release in $tree"
    rm -rf --one-file-system "$tree.part"
    debootstrap --variant=minbase --include=systemd,dbus,ca-certificates"${1:+,$1}" "${names[$release]}" "$tree.part" >/dev/null &&
      rm -f "$tree.part"/var/cache/apt/archives/*.deb && mv "$tree.part" "$tree"
  } >&2 || return
  printf '%s' "$tree"
}
