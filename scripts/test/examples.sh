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
    skip 'podman cannot run a container here: CONTAINERS WERE NOT CHECKED'
}

step_containers() {
  need_podman || return
  [ "$ALL" = no ] || export CIRO_TEST_CONTAINERS=100
  at_a_time 1
  container_tests && debug_network containers || return
  BASE=$IMAGE PATH=$CIRO_BIN_DIR:$PATH examples/image/run.sh "$ROOT/run/image" || return
  CIRO_TEST_IMAGE=$IMAGE scripts/python.sh test -k container
}

container_tests() {
  ! command -v docker >/dev/null || { own_tests; return; }
  leave_out "docker's client is not installed"
  build_once && tests_of containers | grep -v images::docker | run_tests
}

# The long scenarios on podman, and all scenarios on Docker's daemon that do not need podman.
step_engines() {
  local client
  need_podman && client=$(scripts/docker.sh fetch) && CIRO_TEST_MODEL_TREE=$(model_tree) || return
  export CIRO_TEST_MODEL_TREE PATH=$PATH:$client
  at_a_time 1
  own_tests || return
  grep -E '^(containers|engines) ' "$TESTS" | grep -vE 'images::docker|only_its_own_cards|engine_ignores_limits' |
    CIRO_TEST_ENGINE=docker run_tests || return
  import_python_image && debug_programs || return
  CIRO_TEST_IMAGE=$IMAGE CIRO_TEST_PYTHON_IMAGE=localhost/python:3 scripts/python.sh test -k container tests/test_{functions,projects,results,warm}.py
}

# Runs and shells in a container of Debian on both engines, with the real JupyterLab and TensorBoard in Chromium.
step_notebooks() {
  local tools
  need_podman && need_tools chromium && debug_programs && tools=$(python_tools browser playwright==1.66.1) || return
  import_python_image || return
  export CIRO_TEST_IMAGE=$IMAGE CIRO_TEST_PYTHON_IMAGE=localhost/python:3 CIRO_TEST_BROWSER_PYTHON=$tools/python
  scripts/python.sh test -k 'container or notebooks' tests/test_{run,ssh,ssh_notebooks,keep_drawn}.py &&
    on_docker scripts/python.sh test -k container tests/test_{run,ssh}.py
}

# Debian stands in for the official image. It must have the client's minor version, so it gets this machine's Python too.
import_python_image() {
  local tree=$STORE/python prefix
  prefix=$(python3 -c 'import os, sys; print(os.path.realpath(sys.base_prefix))') && cp -a "$(debian_tree python3)" "$tree" || return
  [ "$prefix" = /usr ] || { mkdir -p "$tree$prefix" && cp -a "$prefix/." "$tree$prefix" && ln -s "$prefix"/bin/python3* "$tree/usr/local/bin"; } || return
  tar -C "$tree" -c . | command podman import --quiet - localhost/python:3 >/dev/null
}

# on_docker COMMAND...: the workers that it starts use Docker's daemon, which gets the images of podman.
on_docker() (
  local client image docker
  client=$(scripts/docker.sh fetch) && mkdir "$STORE/docker" || return
  docker=("$client/docker" "--host=unix://$STORE/docker/docker.sock")
  unshare --mount scripts/docker.sh "$STORE/docker" >"$STORE/docker.log" 2>&1 &
  trap 'kill $!; wait' EXIT
  SITE=$STORE within 120 'Docker answers' "${docker[@]}" ps || return
  for image in "$CIRO_TEST_IMAGE" "$CIRO_TEST_PYTHON_IMAGE"; do
    command podman save --quiet "$image" | "${docker[@]}" load --quiet || return
  done
  CIRO_WORKER__CONTAINERS__ENGINE=${docker[0]},${docker[1]} "$@"
)

# Prints the path of an archive of Debian with Python, and with a model in root's cache, as a build leaves it.
model_tree() {
  local archive tree tools
  local -a packages=(onnxruntime==1.32.0 huggingface_hub==2.10.0 tokenizers==1.0.1 numpy==2.4.6)
  archive=$(cache_dir)/model-tree-$(cksum <tests/model_image/embed.py | cut -d ' ' -f 1).tar tree=$STORE/model
  [ -e "$archive" ] || {
    cp -a "$(debian_tree)" "$tree" && cp /etc/resolv.conf /etc/hosts "$tree/etc" && mkdir "$tree/app" "$tree/data" &&
      chroot "$tree" sh -c 'apt-get update -qq && apt-get install -y -qq --no-install-recommends python3 >/dev/null' &&
      chroot "$tree" python3 -m venv --without-pip /opt/venv &&
      tools=$(python_tools hub "${packages[1]}") &&
      "$tools/pip" install --quiet --only-binary :all: --python-version 3.11 \
        --target "$tree/opt/venv/lib/python3.11/site-packages" "${packages[@]}" &&
      "$tools/hf" download --quiet --cache-dir "$tree/root/.cache/huggingface/hub" Xenova/all-MiniLM-L6-v2 tokenizer.json onnx/model.onnx &&
      cp tests/model_image/embed.py "$tree/app" && printf '%s\n' 'a young cat' 'a tax return' >"$tree/data/texts" &&
      tar -C "$tree" -cf "$archive.part" . && mv "$archive.part" "$archive"
  } >&2 || return
  printf '%s' "$archive"
}

step_examples() {
  need_tools ffmpeg python3 && debug_programs || return
  python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv || return
  export PATH=$CIRO_BIN_DIR:$PATH
  examples/check/run.sh "$ROOT/run/check" && examples/train/run.sh "$ROOT/run/train" || return
  examples/transcode/run.sh "$ROOT/run/transcode" && examples/embeddings/run.sh "$ROOT/run/embeddings" || return
  command -v llama-server micromamba >/dev/null || { leave_out 'examples/chat needs micromamba'; return 0; }
  examples/chat/run.sh "$ROOT/run/chat" && CIRO_TEST_CHAT_EXAMPLE=$ROOT/run/chat scripts/python.sh test -k test_llama
}

# Programs that were not written for us, and a checkpoint of 3 GiB.
step_checkpoints() {
  local -a packages=(python=3.14 pytorch-cpu=2 transformers=5 accelerate optuna h5py pyarrow)
  local prefix
  command -v micromamba >/dev/null || skip 'micromamba is missing: REAL TRAININGS WERE NOT RESUMED' || return
  prefix=$(cache_dir)/trainer-$(cksum <<<"${packages[*]}" | cut -d ' ' -f 1)
  [ -e "$prefix/complete" ] || {
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "${packages[@]}" && touch "$prefix/complete"
  } || return
  debug_programs && CIRO_TEST_TRAINER_PYTHON=$prefix/bin/python scripts/python.sh test -k heavy
}
