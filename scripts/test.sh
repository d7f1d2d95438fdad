#!/usr/bin/env bash
# What must hold before a change lands. Installs what it needs.
#
#   scripts/test.sh             the quick tests: format, units, and five cluster scenarios; the log is run/test.log
#   scripts/test.sh --rest      the other steps of CI: lints, the slower Rust tests, Python, the web UI, the demo; adds to the log
#   scripts/test.sh --ci        both, with one build
#   scripts/test.sh --all       all there is, also what takes long or needs a Starknet node, which is built at first use;
#                               at the same commit, it continues with the steps that have not passed yet
#   scripts/test.sh STEP...     only these (the names are printed by --list); with --all in their long form
#
# A step that fails does not stop the others. The summary has each step's wall and CPU time, and says what could not
# be checked here. Its last line counts both the steps and the tests in them.
set -uo pipefail
. "$(dirname "$0")/lib.sh"
cd "$ROOT" || exit 1

LOG=$ROOT/run/test.log
# The files of this run. The process for the background is given those of the one that starts it.
RUN=$ROOT/run/test-$$
[ "${1:-}" != --background ] || RUN=$2

. scripts/test/runner.sh
. scripts/test/rust.sh
. scripts/test/confined.sh
. scripts/test/deploy.sh
. scripts/test/examples.sh
. scripts/test/guest.sh
. scripts/test/guest_kept.sh
. scripts/test/guest_ssh.sh
. scripts/test/isolated.sh
. scripts/test/brokers.sh
. scripts/test/compose.sh
. scripts/test/functions.sh
. scripts/test/gpus.sh
. scripts/test/kubelet.sh
. scripts/test/models.sh
. scripts/test/pilot.sh
. scripts/test/shell.sh

# Every step, with the first command that runs it (the quick one, --rest, or only --all), and with its kind:
#
#   first      runs before the others
#   computes   has no time limits, and runs at idle priority beside the next kind
#   waits      leaves the CPUs idle for much of its time
#   last       runs afterwards, with nothing beside it
TABLE=(
  {format,build}:quick:first
  {scripts,alerts,python_lints,contracts,clippy,seeds}:rest:computes
  {unit,smoke}:quick:waits
  {timers,disks,integration,scenarios,broker}:rest:waits
  {python,alone,chaos,demo,ui}:rest:last
  {go,containers,payment,chain,features,proto,workflow,long_scenarios,upgrade,wan,s3}:all:last
  {engines,examples,checkpoints,fuzz_archives}:all:last
  {gpus,real_gpu,notebooks,model_servers,remote_shell,pools,windows}:all:last
  {confined,manifests,kubelet,compose,brokers,packages,pilot,host,image,docs,dependencies,advisories,fuzz}:all:last
)
STEPS=("${TABLE[@]%%:*}")
RUST_TESTS=(unit seeds timers disks integration smoke scenarios alone) # what the name `tests` stands for
ALL=no
COMMIT='' # with --all, the commit of a checkout without changes
TOOLS=$(cache_dir)/tools
DENY_VERSION=0.20.2
SCHEMATHESIS_VERSION=4.32.5
RUFF_VERSION=0.17.9
MYPY_VERSION=2.5.0
FUZZ_SECS=100
RELEASE=b32f583e3fd29acbc559033ed869ee6ba92e7fce # version 0.7.0, from which a cluster upgrades without a stop
WANTED_THREADS=${RUST_TEST_THREADS:-}

# As in the aliases of .cargo/config.toml. With other features, a step would compile libraries again.
FEATURES=(--no-default-features --features "chain,kafka-tls")
# Added to them. A run of only quick steps goes without the allocator of a release, which takes a tenth of the first build.
ALLOCATOR=(--features jemalloc)

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-auto}

# ----------------------------------------------------------------- the steps

step_format() {
  need_component rustfmt cargo-fmt || return
  cargo fmt --all --check
}

step_scripts() {
  local tools
  options_as_documented && demo_table_is_short && aliases_share_libraries && gaps_in_the_table_are_found || return
  only_steps_outside_ci_may_be_skipped && passed_steps_are_remembered && functions_have_names_of_their_own || return
  tools=$(python_tools ruff "ruff==$RUFF_VERSION") && "$tools/ruff" check --no-cache --select E4,E7,E9,F \
    tests/cluster tests/wan tests/bench tests/model_image tests/pilot examples || return
  tools=$(python_tools mypy "mypy==$MYPY_VERSION") &&
    "$tools/mypy" --strict --ignore-missing-imports --cache-dir /dev/null examples/embeddings/server.py || return
  command -v shellcheck >/dev/null 2>&1 || apt_install shellcheck || skip 'shellcheck could not be installed' || return
  shellcheck -x -P SCRIPTDIR -S warning scripts/*.sh scripts/*/*.sh scripts/test/pilot/*.sh examples/*.sh examples/*/*.sh examples/image/top-words deploy/podman/ciro-worker-podman contracts/*.sh .ci/run deploy/debian/p* deploy/image/* \
    src/cli/shell/*.sh scripts/test/linting-rustc tests/gpu/{nvidia-smi,systemctl}
}

# in_trial_run NAME FUNCTION: calls FUNCTION in a run of its own, whose steps may be replaced.
in_trial_run() { (RUN=$RUN/$1 && LOG=$RUN/log && TESTS=$RUN/none && PLACE=foreground && ALL=no && mkdir "$RUN" && "$2") 2>/dev/null; }

skip_two_steps() {
  step_ui() { skip 'no browser'; }
  step_wan() { skip 'not root'; }
  run_steps ui wan >/dev/null
  say "$(verdict_of ui) $(verdict_of wan)"
}

only_steps_outside_ci_may_be_skipped() {
  local said
  said=$(in_trial_run skipping skip_two_steps)
  [ "$said" = 'FAILED skipped' ] || { say "a step of CI that cannot run must fail, and another is skipped, but: $said"; return 1; }
}

pass_one_step_of_four() {
  local XDG_CACHE_HOME=$RUN ALL=yes COMMIT=one
  clean_commit() { say one; }
  step_ui() { true; }
  step_demo() { false; }
  step_wan() { skip 'not root'; }
  step_s3() { leave_out 'no MinIO'; }
  run_steps ui demo wan s3 >/dev/null
  not_passed ui demo wan s3
  COMMIT=another not_passed ui
}

passed_steps_are_remembered() {
  local said
  said=$(in_trial_run remembering pass_one_step_of_four | paste -sd ' ')
  [ "$said" = 'demo wan s3 ui' ] || { say "--all must remember only whole passes, for one commit, but it would run: $said"; return 1; }
}

# All files of the steps are read into one shell, where a second function of one name replaces the first in silence.
functions_have_names_of_their_own() {
  ! grep -ohE '^\w+\(\)' scripts/lib.sh scripts/test.sh scripts/test/{,pilot/}*.sh | sort | uniq --repeated | sed 's/$/ is defined twice/' | grep .
}

# The load generator for etcd and NATS.
step_go() {
  command -v go >/dev/null || skip 'Go is not installed: tests/bench/peers WAS NOT CHECKED' || return
  ! "$(go env GOROOT)/bin/gofmt" -d tests/bench/peers | grep . && go -C tests/bench/peers vet
}

# Nodes and workers in network namespaces, over far, slow and lossy links.
step_wan() {
  unshare --net true 2>/dev/null || skip 'network namespaces need root' || return
  need_tools python3 ip:iproute2 nft:nftables conntrack ssh:openssh-client && debug_programs || return
  python3 -B tests/wan/trials.py
}

step_workflow() {
  local home
  home=$(cache_dir)/actionlint
  PATH=$home/bin:$PATH
  if ! type -P actionlint >/dev/null; then
    type -P micromamba >/dev/null || skip 'neither actionlint nor micromamba is installed: THE WORKFLOW WAS NOT CHECKED' || return
    micromamba create --quiet --yes --prefix "$home" --override-channels --channel conda-forge actionlint || return
  fi
  actionlint .github/workflows/*.yml
}

step_alerts() {
  local promtool
  promtool=$(type -P promtool) || promtool=$(unpacked prometheus)/usr/bin/promtool || return
  "$promtool" check rules deploy/prometheus/ciro.yml && "$promtool" test rules deploy/prometheus/ciro.test.yml &&
    "$promtool" check config deploy/prometheus/compose.yml
}

# What takes too long to be run here is asked for help behind its options: before that it refuses those it does not know.
options_as_documented() {
  local line status=0
  while read -r line; do
    bash -c "$line --help" >/dev/null || { say "a command in the documentation fails: $line"; status=1; }
  done < <(grep -rohE 'scripts/(bench|chaos)\.sh( --[a-z-]+( [a-z0-9,]+)?)+' README.md docs | sort -u)
  return "$status"
}

# `cargo unit` has the features of the programs' package and of one crate. They must be those of the whole workspace.
aliases_share_libraries() {
  local all programs
  all=$(libraries --workspace) && programs=$(libraries --package ciro-coordinator) || return
  diff <(say "$all") <(say "$programs") && return
  say 'the tests of a crate need the libraries or features above: add them to the dev-dependencies in Cargo.toml'
  return 1
}

libraries() { cargo tree --locked "${FEATURES[@]}" --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | grep . | sort -u; }

# Of the files that are right, the demo shows a few, and it shows all that are wrong.
demo_table_is_short() {
  local shown
  shown=$(
    . scripts/devnet/demo.sh
    demo_rows() {
      printf 'ok\tfile-%s\tjob\tworker\t1\t1\t5\tdigest\n' {1..30}
      printf 'WRONG\tfile-31\tjob\tworker\t1\t1\t5\tdigest\n'
    }
    demo_table
  )
  # A heading, the rows, and how many were left out.
  [ "$(wc -l <<<"$shown")" = 13 ] && grep -q '^file-31 .*WRONG' <<<"$shown" && grep -q 'and 20 more' <<<"$shown" && return
  say 'the table of the demo must have 10 rows and those of wrong digests, but it is:' "$shown"
  return 1
}

# Other versions know other lints: a finding is read together with the version that made it. Two features that do nothing
# are named, since people do that: it must work.
step_clippy() {
  need_component clippy cargo-clippy && need_openssl || return
  rustc --version && cargo clippy --version
  [[ ${RUSTC_WORKSPACE_WRAPPER:-} != */linting-rustc ]] || { say 'the build has linted every crate' && build_once; return; }
  cargo clippy --locked --workspace --all-targets "${FEATURES[@]}" "${ALLOCATOR[@]}" --features "metrics,prometheus" -- -D warnings
}

# Without any; tests are built with all.
step_features() {
  local tree
  cargo check --locked --bins --no-default-features || return
  tree=$(cargo tree --locked --no-default-features --edges normal,build --prefix none) || return
  ! grep rdkafka <<<"$tree" || { say 'a build without the feature kafka contains librdkafka'; return 1; }
}

# proto/generated is what the schemas give, and no released field has changed.
step_proto() { cargo test --locked --manifest-path proto/generator/Cargo.toml --target-dir "${CARGO_TARGET_DIR:-$ROOT/target}"; }

step_ui() {
  debug_programs && scripts/ui.sh check || return
  if [ "$ALL" = yes ]; then scripts/ui.sh test; else scripts/ui.sh test main; fi
}

step_python_lints() { scripts/python.sh check; }

# The tests of one file share their network, so they stay together. The long ones need the disk for themselves.
step_python() {
  debug_programs || return
  [ "$ALL" = yes ] || { scripts/python.sh test -m 'not long' --numprocesses $(($(nproc) * 3 / 2)) --dist loadfile; return; }
  scripts/python.sh test && scripts/python.sh newest && scripts/python.sh install
}

step_s3() {
  command -v micromamba >/dev/null || command -v rclone >/dev/null || skip 'an S3 server needs rclone or micromamba' || return
  scripts/s3.sh fetch && own_tests || return
  command -v micromamba >/dev/null || { leave_out 'MinIO needs micromamba'; return 0; }
  export CIRO_S3_SERVER=minio
  scripts/s3.sh fetch && own_tests
}

step_fuzz_archives() { CIRO_FUZZ_RUNS=50000 repeat_tests '(archive|checkpoint)::tests::fuzz'; }

# Nodes and workers of the last release are replaced by ours, one after the other, while jobs come and run.
step_upgrade() {
  local tools
  local -a needed
  release_build && need_tools python3 || return
  # That Python also runs today's package, from its sources.
  mapfile -t needed < <(python3 -c 'import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["project"]["dependencies"], sep="\n")' \
    <sdk/python/pyproject.toml)
  tools=$(python_tools "sdk-${RELEASE::12}" aiohttp==3.14.5 "${needed[@]}" "git+file://$ROOT@$RELEASE#subdirectory=sdk/python") || return
  CIRO_TEST_RELEASE_PYTHON=$tools/python own_tests
}

# Exports CIRO_TEST_RELEASE_BUILD, the directory with the programs of the last release. They are built once on a machine.
release_build() {
  local build source status=0
  build=$(cache_dir)/build-${RELEASE::12}
  export CIRO_TEST_RELEASE_BUILD=$build
  [ ! -d "$build" ] || return 0
  git cat-file -e "$RELEASE^{tree}" 2>/dev/null ||
    skip "the history here does not go back to ${RELEASE::12}: NO UPGRADE WAS CHECKED (git fetch --unshallow)" || return
  need_openssl && source=$(mktemp -d) || return
  say "building the programs of ${RELEASE::12} (some minutes, once)"
  copy_libraries "${CARGO_TARGET_DIR:-$ROOT/target}" "$source/target"
  git archive "$RELEASE" | tar -x -C "$source" &&
    (cd "$source" && RUSTC_WORKSPACE_WRAPPER='' CARGO_TARGET_DIR=$source/target cargo programs --locked) &&
    mkdir -p "$build.new" && cp "$source"/target/debug/ciro-{coordinator,worker} "$build.new" && mv "$build.new" "$build" || status=1
  rm -rf "$source"
  return "$status"
}

# Every fault against a recorded history, as anybody has it: two minutes. With --all until so much was asked and checked.
step_chaos() {
  local -a size=()
  [ "$ALL" = no ] || size=(--requests 40000 --operations 200000)
  debug_programs || return
  CIRO_CARGO_FLAGS=${ALLOCATOR[*]} scripts/chaos.sh --minutes 1 "${size[@]}"
}

# What of transactions the library alone must hold, asked of a real broker.
step_broker() {
  local address dir=$ROOT/run/test-kafka status=0
  rm -rf "$dir"
  address=$(scripts/kafka.sh start --dir "$dir" --for $$) || return
  CIRO_TEST_KAFKA=$address own_tests || status=1
  scripts/kafka.sh stop --dir "$dir"
  return "$status"
}

# What the README and the guides have people try, word for word: the leader dies while jobs run, nodes are killed and paused.
step_demo() {
  need_tools kcat
  debug_network demo && demo_on 'up 3 --kafka embedded --postgres --observe' tried && demo_with_tokens
}

# The demo on a network that requires tokens: it needs no change, callers without a token get nothing, and nobody else
# sees the token.
demo_with_tokens() {
  local code watcher secret=$RUN/secret status=0
  scripts/devnet.sh up 3 --kafka none --secure || { scripts/devnet.sh down; return 1; }
  sed 's/.*_//' "$CIRO_DEVNET_DIR/admin.token" >"$secret"
  command_lines_with "$secret" >"$secret.shown" &
  watcher=$!
  scripts/devnet.sh demo src/api && (eval "$(scripts/devnet.sh env)" && ciro-coordinator job list) || status=1
  kill "$watcher"
  [ ! -s "$secret.shown" ] || { say 'process lists showed the token'; status=1; }
  ! grep -rlaFf "$secret" --exclude='admin.*' "$CIRO_DEVNET_DIR" || { say 'the files above contain the token'; status=1; }
  rm -f "$secret" "$secret.shown"
  code=$(curl -s --max-time 10 -o /dev/null -w '%{http_code}' "$(network_api)/jobs")
  [ "$code" = 401 ] || { say "a call without a token got status $code, not 401"; status=1; }
  scripts/devnet.sh down || status=1
  return "$status"
}

# command_lines_with FILE: names the processes whose arguments contain the text in the file, until it is stopped.
command_lines_with() {
  while sleep 0.05; do grep -laFf "$1" /proc/[0-9]*/cmdline 2>/dev/null; done
}

# The contracts call by call; each job is paid once, whenever the leader dies; and the vault with timed blocks.
step_payment() {
  local status=0
  scripts/starknet.sh fetch && contracts/python.sh --version || return
  contracts/test.sh || status=1
  at_a_time 2
  own_tests || status=1
  return "$status"
}

# The other tests that need a Starknet node, and the demo where jobs are settled and the broker is a real one.
step_chain() {
  local status=0
  scripts/starknet.sh fetch && contracts/python.sh --version && CIRO_TEST_DEVNET=$(scripts/starknet.sh program) || return
  export CIRO_TEST_DEVNET
  release_build || return
  at_a_time 2
  own_tests || status=1
  debug_programs && PATH=$CIRO_BIN_DIR:$PATH examples/paid/run.sh "$ROOT/run/paid" || status=1
  scripts/ui.sh test wallet || status=1
  need_tools kcat
  debug_network demo && demo_on 'up 3 --kafka apache --chain' tried_on_chain || status=1
  return "$status"
}

# demo_on UP TRIED: a network, what people try on it, and its end.
demo_on() {
  local status=0
  # shellcheck disable=SC2086 # a command with its arguments
  scripts/devnet.sh $1 && kcat_as_documented && "$2" && all_run || status=1
  scripts/devnet.sh down || status=1
  return "$status"
}

tried() {
  local guide
  as_documented README.md 'Try it' && as_documented docs/guides/nodes.md 'Fail-over' && env_survives_the_leader || return
  for guide in jobs trust budgets files shell workers earn kafka callbacks history; do as_documented "docs/guides/$guide.md" 'Try it' || return; done
  as_documented docs/guides/pipelines.md Pipelines && tutorial_works && dashboards_work || return
  # Or somebody would wait for jobs to be settled.
  ! scripts/devnet.sh up --chain || { say 'up --chain accepted a running network without a chain'; return 1; }
}

# All commands of the tutorial run in one shell. The cheat must have been caught, and no result may be its answer.
tutorial_works() {
  bash -euxo pipefail -c "trap 'kill \$(jobs -p) 2>/dev/null || true' EXIT
    $(sed -n '/^```sh$/,/^```$/{/^```/!p}' docs/tutorial.md)
    ciro-coordinator --json job list --state all --tag primes-\$\$ | jq -e 'any(.jobs[]; .check.rejected_workers[0])'
    ! grep -rx 42 results" </dev/null
}

# The variables from before and from after the death of the leader name a node that answers.
env_survives_the_leader() {
  local before after killed variables status=0
  before=$(scripts/devnet.sh env) && killed=$(scripts/devnet.sh kill-leader | tr -dc 0-9) && after=$(scripts/devnet.sh env) || return
  for variables in "$before" "$after"; do
    (eval "$variables" && curl -sf --max-time 10 -o /dev/null "$API/health/live" && ciro-coordinator job list >/dev/null) ||
      { say "node $killed was killed, and no node answers with: $variables"; status=1; }
  done
  scripts/devnet.sh start "$killed" && return "$status"
}

# Prometheus reads all nodes and takes every query of its dashboard; PostgreSQL takes those of the other one.
dashboards_work() {
  local prometheus query deadline=$((SECONDS + 60))
  prometheus=$(scripts/devnet.sh status --json | jq -r .prometheus)/api/v1/query
  until curl -sf "$prometheus" --data-urlencode 'query=count(ciro_history_lag_seconds)' | jq -e '.data.result[0].value[1] == "3"' >/dev/null; do
    [ "$SECONDS" -lt "$deadline" ] || { say 'Prometheus does not read all nodes'; return 1; }
    sleep 0.5
  done
  while read -r query; do
    curl -sf -o /dev/null "$prometheus" --data-urlencode "query=$query" || { say "Prometheus refuses: $query"; return 1; }
  done < <(jq -r '.. | .expr? // empty | gsub("\\$job"; "ciro") | gsub("\\$__[a-z_]+"; "1m")' deploy/grafana/cluster.json)
  jq -r '.. | .rawSql? // empty | gsub("\\$\\{schema\\}"; "ciro") | gsub("\\$\\{step\\}"; "day")
    | gsub("\\$__timeFilter\\((?<column>[a-z_]+)\\)"; "\(.column) < now()") + ";"' deploy/grafana/history.json |
    scripts/postgres.sh psql --dir "$CIRO_DEVNET_DIR/postgres" -v ON_ERROR_STOP=1 -o /dev/null
}

tried_on_chain() {
  as_documented docs/guides/settlement.md 'Try it' && as_documented docs/guides/deposits.md 'Try it' &&
    as_documented docs/guides/earn.md 'Try it'
}

# commands_under PAGE HEADING: what stands there in blocks marked sh, up to the next heading.
commands_under() {
  awk -v heading="$2" '
    /^```/ { code = !code; open = code && here && $0 == "```sh"; next }
    !code && /^#+ / { here = $0; sub(/^#+ /, "", here); here = here == heading }
    open { print; found = 1 }
    END { exit !found }' "$1" || { say "$1 has no commands under \"$2\"" >&2; return 1; }
}

# as_documented PAGE HEADING: runs these commands in one shell, until one fails.
as_documented() {
  local lines
  lines=$(commands_under "$1" "$2") || return
  bash -euxo pipefail -c "$lines" </dev/null || { say "$1: the last command above failed"; return 1; }
}

# What the demo finds dead it leaves out, with a warning.
all_run() {
  scripts/devnet.sh status --json | jq -e '[.nodes[], .workers[], .kafka, .chain | values] | all(.pid != null)' >/dev/null ||
    { say 'not everything is running after the demo:'; scripts/devnet.sh status; return 1; }
}

# The lines of the Kafka guide, word for word: the job that they send is the network's first, and its digest is right.
# The last line reads results, those before it send the job.
kcat_as_documented() {
  local api lines job deadline=$((SECONDS + 60))
  api=$(network_api)
  lines=$(commands_under docs/guides/kafka.md 'With kcat') || return
  BROKER=$(scripts/devnet.sh status --json | jq -r .kafka.bootstrap)
  export BROKER
  bash -ec "$(head -n -1 <<<"$lines")" || { say 'kcat could not send a job'; return 1; }
  until job=$(bash -ec "$(tail -n 1 <<<"$lines")" | awk '/ce_type=ciro.job.completed.v1/ { job = $1 } END { print job }') && [ -n "$job" ]; do
    [ "$SECONDS" -lt "$deadline" ] || { say 'the job that kcat sent has no result'; return 1; }
    sleep 0.5
  done
  curl -sf --max-time 10 "$api/jobs/$job/result" | jq -r .output | base64 -d | grep -q "^$(echo hello | sha256sum | cut -c 1-64)" ||
    { say "the job that kcat sent has a wrong result: $api/jobs/$job/result"; return 1; }
}

step_docs() { RUSTDOCFLAGS=-Dwarnings cargo doc --locked --keep-going --no-deps --document-private-items; }

# Crates of features that are not built here are looked at as well.
step_dependencies() {
  install_deny && cargo fetch --locked && deny check --hide-inclusion-graph licenses bans sources
}

# Needs the RustSec database. Without it there is no verdict, which is not a failure of ours.
step_advisories() {
  install_deny || return
  if ! timeout 120 "$TOOLS/bin/cargo-deny" fetch db; then
    skip 'the RustSec advisory database could not be fetched: NO ADVISORY WAS CHECKED'
    return
  fi
  deny check --disable-fetch --hide-inclusion-graph advisories
}

# A schema-driven fuzzer reads /openapi.json of a live node and tries to break what it promises.
step_fuzz() {
  install_schemathesis || return
  local status=0 right
  debug_network fuzz || return
  # With lease reads, so that nothing the schema allows is off.
  export RUST_LOG=warn CIRO__API__LEASE_READS=true
  fuzz_network still_serves || status=1
  for right in admin submit; do fuzz_network is_ready "$right" --secure || status=1; done
  FUZZ_SECS=30 # is enough for tokens that most operations refuse
  for right in operate read metrics spend; do fuzz_network is_ready "$right" --secure || status=1; done
  return "$status"
}

# fuzz_network CHECK [RIGHT OPTION...]: on a network of its own, with a token of this right. CHECK: what must hold afterwards.
fuzz_network() {
  local check=$1 right=${2:-} status=0
  scripts/devnet.sh up 1 --workers 1 "${@:3}" || return
  fuzz_node "$right" || status=1
  scripts/devnet.sh status || status=1
  "$check" || status=1
  if ! scripts/devnet.sh status --json | jq -e '.nodes[0].pid' >/dev/null; then
    say 'the node ended during the fuzzing:'
    scripts/devnet.sh logs 1
    status=1
  fi
  scripts/devnet.sh down
  return "$status"
}

# What is committed is what the sources give.
step_contracts() { contracts/build.sh --check; }

# Scripts run the programs as the tests have them.
debug_programs() {
  export CIRO_BIN_DIR=${CARGO_TARGET_DIR:-$ROOT/target}/debug
  build_once
}

# debug_network NAME: scripts/devnet.sh works on a network of its own, with these programs.
debug_network() {
  export CIRO_DEVNET_DIR=$ROOT/run/$1
  debug_programs || return
  scripts/devnet.sh down # what an interrupted run left up is an older build
}

network_api() { scripts/devnet.sh status --json | jq -r '.nodes[0].api'; }

# What the node was asked last it may still be applying.
is_ready() {
  local deadline=$((SECONDS + 30))
  until curl -sf --max-time 10 -o /dev/null "$(network_api)/health/ready"; do
    [ "$SECONDS" -lt "$deadline" ] || { say 'the node is not ready after the fuzzer'; return 1; }
    sleep 0.5
  done
}

# Alive is not enough: after all that the node must take a job.
still_serves() {
  local api code
  api=$(network_api)
  is_ready || return
  code=$(curl -s --max-time 10 -o /dev/null -w '%{http_code}' -H 'content-type: application/json' \
    -d '{"type": "sha256", "payload": "aGVsbG8K"}' "$api/jobs")
  [ "$code" = 201 ] || { say "after the fuzzing, a submission got status $code, not 201"; return 1; }
}

# /events never ends by design, so it can not be asked and waited for.
fuzz_node() {
  local api right=$1
  local -a token=()
  api=$(network_api)
  if [ -n "$right" ]; then
    token=(--header "Authorization: Bearer $(eval "$(scripts/devnet.sh env)" &&
      ciro-coordinator token create --name fuzzer --can "$right" 2>/dev/null)")
  fi
  timeout $((FUZZ_SECS + 140)) "$(cache_dir)/schemathesis-$SCHEMATHESIS_VERSION/bin/schemathesis" \
    --config-file scripts/schemathesis.toml run "$api/openapi.json" \
    --url "$api" --max-time "$FUZZ_SECS" --max-examples 40 --phases examples,coverage,fuzzing,stateful \
    "${token[@]}" --exclude-path /events --request-timeout 75 --max-failures 40 --no-shrink --seed "${CIRO_TEST_SEED:-$RANDOM}"
}

# ------------------------------------------------------------- what they need

# need_component NAME PROGRAM: rustup's minimal profile comes without them.
need_component() {
  cargo "${2#cargo-}" --version >/dev/null 2>&1 && return
  command -v rustup >/dev/null 2>&1 || { say "$2 is missing: install the Rust component $1"; return 1; }
  say "installing $1"
  rustup component add "$1"
}

deny() { "$TOOLS/bin/cargo-deny" --offline "$@"; }

install_deny() {
  [ "$("$TOOLS/bin/cargo-deny" --version 2>/dev/null)" = "cargo-deny $DENY_VERSION" ] && return
  say "installing cargo-deny $DENY_VERSION into $TOOLS (a few minutes, once)"
  # In the dev profile: it runs for a second, and builds three times as fast.
  env -u CARGO_TARGET_DIR cargo install cargo-deny --version "$DENY_VERSION" --locked --debug --force --root "$TOOLS"
}

install_schemathesis() { python_tools schemathesis "schemathesis==$SCHEMATHESIS_VERSION" >/dev/null; }

has_node() { scripts/starknet.sh status --json | jq -e .installed >/dev/null; }

# A Starknet node takes about 30 minutes of CPU time to build, once a machine. --all begins that
# with the first step, and gives it the time that the steps leave over.
build_node_meanwhile() {
  [ "$ALL" = yes ] || return 0
  case " $* " in *' payment '* | *' chain '*) ;; *) return 0 ;; esac
  has_node && return
  say "building a Starknet node in the background: about 30 minutes of CPU time, once; its log is $LOG.node"
  scripts/starknet.sh fetch --gently >"$LOG.node" 2>&1 </dev/null &
  NODE_BUILD=$!
}

# Some tests fill a disk, for which they mount a small one. Not everybody may, nor root in every container.
probe_mount() {
  case " $* " in *' unit '* | *' timers '* | *' disks '* | *' scenarios '* | *' alone '*) ;; *) return 0 ;; esac
  local dir
  dir=$(mktemp -d)
  if [ -z "${CIRO_TEST_NO_MOUNT:-}" ] && mount -t tmpfs -o size=1m tmpfs "$dir" 2>/dev/null; then
    umount -l "$dir"
  else
    export CIRO_TEST_NO_MOUNT=1
    STEP=tests leave_out 'no file system can be mounted here: WHAT A FULL DISK DOES WAS NOT CHECKED'
  fi
  rmdir "$dir"
}

# ----------------------------------------------------------------- the choice

# steps_of TIERS: the steps of these tiers, such as `quick|rest`.
steps_of() { printf '%s\n' "${TABLE[@]}" | grep -E ":($1):" | cut -d : -f 1; }

# of_kind KIND NAME...: those of these steps that are of this kind.
of_kind() {
  local name
  for name in "${@:2}"; do
    ! printf '%s\n' "${TABLE[@]}" | grep -x "$name:.*:$1" >/dev/null || say "$name"
  done
}

# choose_steps TIERS NAME...: sets CHOSEN to these steps, or without a name to those of the tiers.
choose_steps() {
  local name
  CHOSEN=()
  for name in "${@:2}"; do
    case " ${STEPS[*]} " in
      *" $name "*) CHOSEN+=("$name") ;;
      *) [ "$name" = tests ] && CHOSEN+=("${RUST_TESTS[@]}") || die "unknown step $name; the steps are: tests ${STEPS[*]}" ;;
    esac
  done
  [ $# != 1 ] || mapfile -t CHOSEN < <(steps_of "$1")
  [ $# != 1 ] || mapfile -t CHOSEN < <(not_passed "${CHOSEN[@]}")
  # The build comes first, so that foreground and background do not both begin it.
  [[ -z $(of_kind waits "${CHOSEN[@]}") || " ${CHOSEN[*]} " = *' build '* ]] || CHOSEN=(build "${CHOSEN[@]}")
  [ "$ALL" = yes ] || printf '%s\n' "${CHOSEN[@]}" | grep -vxFf <(steps_of quick) >/dev/null || ALLOCATOR=()
}

# say_other_steps TIERS: what a run of these tiers has left out.
say_other_steps() {
  case $1 in
    quick)
      say "CI adds: $(steps_of rest | paste -sd ' ')" | fold -sw 120
      say 'to run these: scripts/test.sh --rest; one of them: scripts/test.sh clippy'
      ;;
    *rest)
      say "--all adds: $(steps_of all | paste -sd ' ')" | fold -sw 120
      say 'to run these: scripts/test.sh --all; one of them: scripts/test.sh --all STEP'
      ;;
    *all) say "$((${#STEPS[@]} - $(not_passed "${STEPS[@]}" | wc -l))) of ${#STEPS[@]} steps are noted as passed at ${COMMIT:-a commit: this checkout has changes}" ;;
  esac
}

# in_background ALL COMMIT NAME...: the second process of a run.
in_background() {
  local name
  ALL=$1 COMMIT=$2 PLACE=background
  for name in "${@:3}"; do run_step "$name"; done
}

main() {
  local tiers=quick busy
  case "${1:-}" in
    --list) say "tests ${STEPS[*]}" && exit 0 ;;
    -h | --help | help) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//;p}' "$ROOT/scripts/test.sh" && exit 0 ;;
    --background) in_background "${@:3}" && exit 0 ;;
    --rest) tiers=rest && shift ;;
    --ci) tiers='quick|rest' && shift ;;
    --all) tiers='quick|rest|all' ALL=yes COMMIT=$(clean_commit); shift ;;
  esac
  choose_steps "$tiers" "$@"
  mkdir -p "$RUN" || die "cannot create $RUN"
  trap 'end_background; rm -rf "$RUN"' EXIT
  [ "$tiers" = rest ] || : >"$LOG"
  export CIRO_TEST_TIMES=$RUN/times
  need_build_tools
  need_tools curl jq awk:mawk setsid:util-linux
  busy=$(busy_ticks)
  probe_mount "${CHOSEN[@]}"
  build_node_meanwhile "${CHOSEN[@]}"
  run_steps "${CHOSEN[@]}"
  {
    say_times "$busy" "${CHOSEN[@]}"
    say_slowest
    say_reasons "${CHOSEN[@]}"
    [ $# != 0 ] || say_other_steps "$tiers"
    say_unchecked tests "${CHOSEN[@]}"
    say_count "${CHOSEN[@]}"
  } | tee -a "$LOG"
}

main "$@"
