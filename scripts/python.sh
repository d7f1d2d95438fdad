#!/usr/bin/env bash
# Checks and tests the Python package in sdk/python. Installs the tools for that into the cache.
#
#   scripts/python.sh check               ruff on source, tests, examples, the soak and newer benchmarks; mypy --strict on all but the tests
#   scripts/python.sh test [OPTION...]    pytest with these options, against development networks; without -k, the examples too
#   scripts/python.sh newest              the quick tests with the newest dependencies that pip resolves
#   scripts/python.sh install             installs the directory, a wheel and a git URL, each into a new environment
#   scripts/python.sh bench               jobs per second of `map`, beside `bench e2e`
#   scripts/python.sh ciro ARGUMENT...    the command `ciro` of this checkout
#
# CIRO_BIN_DIR names the programs. By default they are built.
set -euo pipefail
. "$(dirname "$0")/lib.sh"

SDK=$ROOT/sdk/python
PACKAGES=(pandas==3.1.2 uv==0.14.1 cloudpickle==3.1.3 openai==3.80.0 numpy==2.6.0 aiohttp==3.14.5 cryptography==51.0.1 tqdm==4.70.2
  typing_extensions==4.16.0 loky==3.7.0 pytest==9.2.0 pytest-xdist==3.9.0 mypy==2.5.0 ruff==0.17.9 types-tqdm==4.70.0.20270102
  packaging==26.4 pyyaml==6.0.5 tomli-w==1.2.0 types-pyyaml==6.0.12.20261230)

use_tools() {
  local tools
  tools=$(python_tools sdk "${PACKAGES[@]}")
  export PATH=$tools:$PATH PYTHONPATH=$SDK/src PYTHONDONTWRITEBYTECODE=1
}

use_programs() {
  build_programs
  CIRO_BIN_DIR=$(cd "$(dirname "$(bin ciro-coordinator)")" && pwd)
  export CIRO_BIN_DIR PATH=$CIRO_BIN_DIR:$PATH
}

check() {
  local example
  local -a examples=("$ROOT"/examples/*/{client,submit,sweep}.py) mypy=(mypy --cache-dir "$(cache_dir)/mypy")
  local -a benchmarks=({calls,calls_client,distance,first_run,gpus,links,machines,sandbox,second_run,shell_in_job,sweeps,turns}.py)
  cd "$SDK"
  ruff check --no-cache . "${examples[@]}"
  ruff format --no-cache --check --config pyproject.toml . "${examples[@]}"
  ruff check --no-cache --config pyproject.toml "$ROOT/examples/project"
  MYPYPATH=src "${mypy[@]}" --ignore-missing-imports --allow-untyped-calls "$ROOT/examples/project/main.py"
  "${mypy[@]}" src --exclude on_worker
  (cd src/ciro/_functions/on_worker && "${mypy[@]}" --config-file "$SDK/pyproject.toml" --explicit-package-bases ciro_runner.py stand_in.py)
  (cd src/ciro/_runs/on_worker && "${mypy[@]}" --config-file "$SDK/pyproject.toml" --explicit-package-bases ciro_runner.py)
  for example in "${examples[@]}"; do MYPYPATH=src "${mypy[@]}" "$example"; done
  MYPYPATH=src "${mypy[@]}" "$ROOT/tests/soak"
  cd "$ROOT/tests/soak"
  ruff check --no-cache --config "$SDK/pyproject.toml" . ../answers
  ruff format --no-cache --check --config "$SDK/pyproject.toml" . ../answers
  cd "$ROOT/tests/bench"
  ruff check --no-cache --config "$SDK/pyproject.toml" "${benchmarks[@]}"
  ruff format --no-cache --check --config "$SDK/pyproject.toml" "${benchmarks[@]}"
  MYPYPATH=$SDK/src "${mypy[@]}" --config-file "$SDK/pyproject.toml" --ignore-missing-imports "${benchmarks[@]}"
}

newest() {
  WORK=$(mktemp -d) && trap 'rm -rf "$WORK"' EXIT && python3 -m venv "$WORK" && cd "$SDK"
  "$WORK/bin/pip" install --quiet --disable-pip-version-check . pytest numpy pandas pyarrow openai loky
  PATH=$WORK/bin:$PATH PYTHONDONTWRITEBYTECODE=1 pytest -p no:cacheprovider -m 'not long' "$@"
}

install() {
  local source
  WORK=$(mktemp -d) && trap 'rm -rf "$WORK"' EXIT && cd "$WORK"
  python3 -m venv build && build/bin/pip wheel --quiet --disable-pip-version-check --no-deps "$SDK"
  for source in "$SDK" ciro_client-*.whl "git+file://$ROOT#subdirectory=sdk/python"; do
    step "pip install $source"
    python3 -m venv --clear venv && venv/bin/pip install --quiet --disable-pip-version-check "$source"
    venv/bin/python -c 'import ciro, importlib.resources as r; ciro.Client(); r.files(ciro).joinpath("py.typed").read_text()'
    venv/bin/ciro run --help >/dev/null
  done
}

bench() {
  local nodes
  export CIRO_DEVNET_DIR=$ROOT/run/bench-python CIRO_DEVNET_WORKER_FLAGS=--noop RUST_LOG=warn
  trap '"$ROOT/scripts/devnet.sh" down >/dev/null' EXIT
  "$ROOT/scripts/devnet.sh" up 3 --kafka none >/dev/null
  nodes=$("$ROOT/scripts/devnet.sh" status --json | jq -r '[.nodes[].api] | join(",")')
  for _ in 1 2 3; do
    say "$(CIRO_NODE=$nodes python "$ROOT/tests/bench/map.py")" \
      "$(ciro-coordinator --node "$nodes" --json bench e2e --jobs 10000 | jq .throughput_per_sec)"
  done >"$CIRO_DEVNET_DIR/rounds"
  ciro-coordinator bench ratio "$CIRO_DEVNET_DIR/rounds"
}

shopt -s nullglob
case ${1:-} in
  check) use_tools && check ;;
  test)
    PROFILE=debug
    PATH=$PATH:/usr/sbin need_tools git nginx ssh:openssh-client bwrap:bubblewrap slirp4netns setpriv:util-linux pgrep:procps
    use_tools
    use_programs
    # As after an installation. Without that, each of the tests' many processes would compile the package again.
    python -m compileall -q "$SDK/src"
    (cd "$SDK" && pytest -p no:cacheprovider "${@:2}")
    [ "${2:-}" = -k ] || "$ROOT/examples/pipeline/run.sh" "$ROOT/run/pipeline"
    ;;
  newest)
    PROFILE=debug
    use_programs && newest "${@:2}"
    ;;
  install) install ;;
  ciro) use_tools && exec python -m ciro "${@:2}" ;;
  bench) use_tools && use_programs && bench ;;
  *) sed -n '2,11s/^# \?//p' "$0" ;;
esac
