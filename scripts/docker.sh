#!/usr/bin/env bash
# Docker's daemon for tests, from Debian's packages. It installs no service, and changes no network of this machine.
#
#   scripts/docker.sh DIRECTORY [OPTION...]   as root: serves DIRECTORY/docker.sock until it is ended
#   scripts/docker.sh fetch                   only unpacks the programs, and prints the directory of the client
set -euo pipefail
. "$(dirname "$0")/lib.sh"

PREFIX=$(cache_dir)/docker

fetch() (
  [ ! -d "$PREFIX" ] || return 0
  rm -rf "$PREFIX.part" && mkdir -p "$PREFIX.part" && cd "$PREFIX.part"
  apt-get download -qq docker.io containerd runc tini
  for package in *.deb; do dpkg -x "$package" . && rm "$package"; done
  mv "$PREFIX.part" "$PREFIX"
)

serve() {
  local at=$1
  export PATH=$PREFIX/usr/bin:$PREFIX/usr/sbin:$PATH
  printf '%s\n' 'version = 2' "root = '$at/c-root'" "state = '$at/c-state'" \
    "disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt']" \
    '[grpc]' "address = '$at/containerd.sock'" >"$at/containerd.toml"
  printf '{"deprecated-key-path": "%s/key.json"}\n' "$at" >"$at/daemon.json"
  trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT
  containerd --config "$at/containerd.toml" &
  dockerd --config-file "$at/daemon.json" --host "unix://$at/docker.sock" --containerd "$at/containerd.sock" \
    --data-root "$at/docker" --exec-root "$at/exec" --pidfile "$at/pid" \
    --bridge=none --iptables=false --ip-masq=false --ip-forward=false "${@:2}" &
  wait $!
}

case ${1:--h} in
  -*) sed -n '2,5s/^# \?//p' "$0" ;;
  fetch) fetch >&2 && echo "$PREFIX/usr/bin" ;;
  *) fetch && serve "$@" ;;
esac
