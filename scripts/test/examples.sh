# shellcheck shell=bash
# For test.sh: the steps with clients' images and with the examples.

# need_podman: also sets IMAGE to a local image of busybox, in a store of its own that ends with the step.
need_podman() {
  local root
  [ "$(id -u)" = 0 ] || skip 'podman needs root here: CONTAINERS WERE NOT CHECKED' || return
  (need_tools podman runc) || skip 'podman could not be installed: CONTAINERS WERE NOT CHECKED' || return
  need_tools docker-registry setpriv:util-linux python3
  python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv || return
  { /bin/busybox true && ! ldd /bin/busybox; } >/dev/null 2>&1 || apt_install busybox-static || return
  STORE=$(mktemp -d) IMAGE=localhost/busybox:1 root=$STORE/root
  trap 'command podman rm --all --force >/dev/null; umount "$STORE/images/overlay" 2>/dev/null; rm -rf "$STORE"' EXIT
  export CONTAINERS_STORAGE_CONF=$STORE/storage.conf
  printf '[storage]\ndriver = "overlay"\ngraphroot = "%s/images"\nrunroot = "%s/run"\n' "$STORE" "$STORE" >"$CONTAINERS_STORAGE_CONF"
  # With cgroups v1 the containers can stay below this process's control group. crun refuses a machine with both versions.
  if [ -d /sys/fs/cgroup/memory ]; then
    export CIRO_WORKER__CONTAINERS__OPTIONS=--cgroup-parent=ciro-test CONTAINERS_CONF=$STORE/containers.conf
    printf '[engine]\nruntime = "runc"\n' >"$CONTAINERS_CONF"
  fi
  mkdir -p "$root/bin" && cp /bin/busybox "$root/bin" && chroot "$root" /bin/busybox --install -s /bin || return
  # shellcheck disable=SC2086 # no word or one
  tar -C "$root" -c . | command podman import --quiet - "$IMAGE" >/dev/null &&
    command podman run --rm --network none --ulimit nofile=1024 --ulimit nproc=1024 ${CIRO_WORKER__CONTAINERS__OPTIONS:-} "$IMAGE" true ||
    skip 'podman can not run a container here: CONTAINERS WERE NOT CHECKED'
}

step_containers() {
  local -a skipped=(--skip images::measure)
  need_podman || return
  command -v docker >/dev/null || { skipped+=(--skip images::docker); leave_out "docker's client is not installed"; }
  [ "$ALL" = no ] || export CIRO_TEST_CONTAINERS=100
  at_a_time 1
  some_tests --test cluster -- --ignored images:: "${skipped[@]}" && debug_network containers || return
  BASE=$IMAGE PATH=$CIRO_BIN_DIR:$PATH examples/image/run.sh "$ROOT/run/image" && images_on_devnet
}

images_on_devnet() {
  local said
  scripts/devnet.sh up 1 --kafka none --containers || return
  said=$(eval "$(scripts/devnet.sh env)" && ciro-coordinator job run --wait-timeout 120 --image "$IMAGE" -- echo hello)
  scripts/devnet.sh down && [ "$said" = hello ]
}

step_examples() {
  need_tools ffmpeg python3 && debug_programs || return
  python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv || return
  export PATH=$CIRO_BIN_DIR:$PATH
  examples/check/run.sh "$ROOT/run/check" || return
  examples/transcode/run.sh "$ROOT/run/transcode" && examples/embeddings/run.sh "$ROOT/run/embeddings"
}
