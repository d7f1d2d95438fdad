# shellcheck shell=bash
# For test.sh: the guide to offering GPUs, with NVIDIA's real container toolkit and three engines. Only the driver is a
# stand-in (tests/gpu). Each engine gets a machine of its own, with the programs of Debian 12 or 13.

TOOLKIT=github.com/NVIDIA/nvidia-container-toolkit TOOLKIT_VERSION=v1.20.2
GPU_GUIDE=docs/guides/offer-containers.md
LIBRARIES=/usr/lib/x86_64-linux-gnu

step_gpus() {
  can_isolate "NVIDIA'S TOOLKIT" && need_toolkit && given_or_debug_programs || return
  need_tools podman runc cc:gcc jq
  IMAGE_TREE=$(debian_tree) && NEWER=$(debian_tree podman,runc,docker.io,docker-cli,jq,iptables 13) || return
  (ENGINE=podman SYSTEM='' && step 'podman 4' && isolated offer_gpu) &&
    (ENGINE=podman SYSTEM=$NEWER && step 'podman 5' && isolated offer_gpu) &&
    (ENGINE=docker SYSTEM=$NEWER && step 'Docker' && isolated offer_gpu)
}

need_toolkit() {
  TOOLKIT_BIN=$(cache_dir)/nvidia-toolkit-$TOOLKIT_VERSION
  [ ! -x "$TOOLKIT_BIN/nvidia-cdi-hook" ] || return 0
  type -P go >/dev/null || skip "Go is missing: NVIDIA'S TOOLKIT WAS NOT CHECKED" || return
  CGO_CFLAGS=-w GOBIN=$TOOLKIT_BIN go install "$TOOLKIT"/cmd/{nvidia-ctk,nvidia-cdi-hook}@"$TOOLKIT_VERSION"
}

offer_gpu() {
  unset -f podman # that of another step
  build_driver 580.95.05 && build_driver 580.105.08 && take_system && add_devices && install_driver 580.95.05 &&
    install_toolkit && start_engine && start_gpu_node && "$ENGINE" --version || return
  tar -c -C "$IMAGE_TREE" . >"$SITE/image.tar" && import_image gpu 'ENV NVIDIA_REQUIRE_CUDA=cuda>=13.2' &&
    import_image future 'ENV NVIDIA_REQUIRE_CUDA=cuda>=14.0' || return
  setup_passes_after_its_own_advice && job_finds_driver 580.95.05 && image_for_a_newer_driver_waits || return
  step 'an update of the driver'
  install_driver 580.105.08 && systemctl restart nvidia-cdi-refresh && job_finds_driver 580.105.08 || return
  [ -z "$SYSTEM" ] || return 0
  step 'the commands of the guide'
  install_toolkit && ! set_up_worker && bash -ec "$(sed -n '/^## Offer GPUs/,$p' "$GPU_GUIDE" | grep '^echo \|^sudo ')" && set_up_worker
}

import_image() { "$ENGINE" import --change "$2" - "localhost/$1:1" <"$SITE/image.tar" >"$SITE/said" 2>&1 || ! cat "$SITE/said"; }

build_driver() { cc -shared -fPIC -DDRIVER="\"$1\"" -o "$SITE/driver-$1" tests/gpu/nvml.c; }

# Makes /usr writable, and takes it and /etc from SYSTEM, if that is set.
take_system() {
  local top
  for top in /usr ${SYSTEM:+/etc}; do
    mkdir -p "$SITE/system$top"/{changes,work} &&
      mount -t overlay -o "lowerdir=$SYSTEM$top,upperdir=$SITE/system$top/changes,workdir=$SITE/system$top/work" overlay "$top" || return
  done
  for top in containers docker; do
    mkdir -p "$SITE/$top" "/var/lib/$top" && mount --bind "$SITE/$top" "/var/lib/$top" || return
  done
  hash -r
  # crun refuses a machine with both versions of cgroups.
  printf '[engine]\nruntime = "runc"\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\n[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n' >/etc/containers/containers.conf
}

# The group of the devices in /dev/dri makes the toolkit write its newer format.
add_devices() {
  local name
  mkdir -p /run/dev && mount -t tmpfs -o mode=755 tmpfs /run/dev && mkdir /run/dev/{dri,pts,shm} &&
    cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} /run/dev || return
  for name in nvidia{0,ctl,-modeset,-uvm,-uvm-tools} dri/{card1,renderD128}; do cp -a /dev/null "/run/dev/$name" || return; done
  chgrp video /run/dev/dri/* && chmod 660 /run/dev/dri/* && mount --bind /run/dev /dev &&
    mount -t tmpfs tmpfs /sys/bus/pci/devices && mkdir -p /sys/bus/pci/devices/0000:01:00.0/drm/{card1,renderD128}
}

install_driver() {
  local library
  for library in libcuda libnvidia-ml; do
    rm -f "$LIBRARIES/$library".so.* && cp "$SITE/driver-$1" "$LIBRARIES/$library.so.$1" &&
      ln -s "$library.so.$1" "$LIBRARIES/$library.so.1" || return
  done
  install tests/gpu/nvidia-smi /usr/bin && ldconfig
}

install_toolkit() {
  install "$TOOLKIT_BIN"/* tests/gpu/systemctl /usr/bin && install -D /dev/null /etc/nvidia-container-toolkit/nvidia-cdi-refresh.env &&
    install /dev/stdin /usr/bin/sudo <<<$'#!/bin/sh\nexec "$@"' && systemctl restart nvidia-cdi-refresh
}

start_engine() {
  [ "$ENGINE" = docker ] || return 0
  serve docker sh -c 'while :; do dockerd --bridge none --iptables=false --ip6tables=false; sleep 0.2; done'
  engine_answers
}

engine_answers() { within 120 'the engine answers' "$ENGINE" info; }

start_gpu_node() {
  serve node ciro-coordinator start --data-dir "$SITE/node"
  within 120 'the node is ready' ciro-coordinator --patience 0 health
}

set_up_worker() {
  ciro-worker --config "$SITE/worker.toml" --data-dir "$SITE/worker" setup --coordinator 127.0.0.1 --yes --overwrite \
    --engine "$ENGINE" --run container --images localhost/ >"$SITE/said" 2>&1 && grep -q 'A container sees each GPU' "$SITE/said"
}

setup_passes_after_its_own_advice() {
  local advice
  set_up_worker || {
    # shellcheck disable=SC2016 # the backticks are text
    advice=$(sed -n 's/.*run `\([^`]*\)`.*/\1/p' "$SITE/said") && say "setup advises: $advice" &&
      [ -n "$advice" ] && bash -ec "$advice" && engine_answers && set_up_worker
  } || { cat "$SITE/said"; return 1; }
  serve worker ciro-worker --config "$SITE/worker.toml"
}

job_finds_driver() {
  ciro-coordinator job run --wait-timeout 5m --image localhost/gpu:1 --gpus 1 --min-cuda 12.4 -- \
    sh -ec "test -c /dev/nvidia0; readlink -e $LIBRARIES/libcuda.so.1 $LIBRARIES/libcuda.so.$1 || :" | grep -F "libcuda.so.$1" ||
    { tail -n 20 "$SITE/worker.log"; return 1; }
}

image_for_a_newer_driver_waits() {
  local id
  id=$(ciro-coordinator job submit --image localhost/future:1 --gpus 1 -- true) &&
    within 120 'the worker names the image' sh -c "ciro-coordinator job explain $id | grep -i 'cuda 14'" &&
    ciro-coordinator --json job get "$id" | jq -e '.state != "completed" and .failures == 0' >/dev/null && ciro-coordinator job cancel "$id"
}

# PyTorch in a sandbox, on this machine's GPU. The worker's account must be able to read the packages.
step_real_gpu() {
  local packages=/var/tmp/ciro-real-gpu
  nvidia-smi -L 2>/dev/null | grep -q '^GPU' || skip 'this machine has no GPU: NOTHING RAN ON A REAL ONE' || return
  need_tools gcc && debug_programs || return
  [ -d "$packages/torch" ] || "$(python_tools lab-pip pip)/pip" install --quiet --target "$packages" torch numpy || return
  CIRO_TEST_TORCH=$packages scripts/python.sh test -k real_gpu tests/test_real_gpu.py
}
