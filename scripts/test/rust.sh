# shellcheck shell=bash
# For test.sh: the steps that run the Rust tests.
#
# Each test that is not ignored belongs to exactly one of five steps: `unit` skips the names that `seeds` runs, and
# `scenarios` skips those that `smoke` runs.

# Parts of the names of the unit tests that take long, because they try many seeds or wait for real timers.
SEEDED=(sim::tests::{seeds,more_seeds} sim::{batch,outsiders}:: tests::{sim,life_cycle}:: raft_keeps power_loss damaged_disk)
WAITING=(tests::{faults,growth,snapshots}:: lost_writes:: {publish,kafka_intake}::tests::)

cargo_test() { need_openssl && cargo t --locked "${ALLOCATOR[@]}" "$@"; }

# at_a_time N: tests for each core. Most of them wait for an election or a deadline.
at_a_time() { export RUST_TEST_THREADS=${WANTED_THREADS:-$(($(nproc) * $1))}; }

step_unit() {
  need_tools strace openssl
  at_a_time 4
  cargo_test --no-fail-fast --lib --test tidy -- "${SEEDED[@]/#/--skip=}" "${WAITING[@]/#/--skip=}"
}

# In two passes, because the seeds would take the CPUs from the tests with timers.
step_seeds() {
  local status=0
  at_a_time 4
  some_tests --no-fail-fast --lib -- "${WAITING[@]}" "${SEEDED[@]/#/--skip=}" || status=1
  some_tests --no-fail-fast --lib -- "${SEEDED[@]}" && replay_as_documented || status=1
  return "$status"
}

step_integration() {
  need_tools script:bsdutils openssl
  at_a_time 2
  cargo_test --test integration
}

smoke_tests() { grep '^[a-z]' tests/cluster/smoke.txt; }

step_smoke() {
  local -a names
  mapfile -t names < <(smoke_tests)
  # For cargo a name that no test has is a success.
  diff <(smoke_tests | sort) <(list_scenarios --exact "${names[@]}" | sort) ||
    { say 'the scenarios above are in tests/cluster/smoke.txt, but not in the tests'; return 1; }
  at_a_time 2
  cargo_test --test cluster -- --exact "${names[@]}"
}

# Scenarios start a real Kafka and a real PostgreSQL: they are fetched here, where one sees it.
step_scenarios() {
  local -a names
  mapfile -t names < <(smoke_tests)
  need_tools strace script:bsdutils openssl
  at_a_time 2
  scripts/kafka.sh fetch && scripts/postgres.sh fetch && scenarios --exact "${names[@]/#/--skip=}"
}

list_scenarios() { cargo_test --test cluster -- --list "$@" | sed -n 's/: test$//p'; }

# scenarios ARGUMENT...: the tests of tests/cluster that these arguments select, in two passes. In one pass, each that
# needs the machine alone would wait for all running ones to end.
scenarios() {
  local names alone status=0
  local -a pass ignored=()
  [[ " $* " != *' --ignored '* ]] || ignored=(--ignored)
  names=$(list_scenarios "$@")
  [ -n "$names" ] || { say "no scenario is selected by: $*"; return 1; }
  alone="^($(grep '^[a-z]' tests/cluster/alone.txt | paste -sd '|'))(::|$)"
  mapfile -t pass < <(grep -vE "$alone" <<<"$names")
  [ ${#pass[@]} = 0 ] || cargo_test --test cluster -- "${ignored[@]}" --exact "${pass[@]}" || status=1
  mapfile -t pass < <(grep -E "$alone" <<<"$names")
  [ ${#pass[@]} = 0 ] || cargo_test --test cluster -- "${ignored[@]}" --exact "${pass[@]}" || status=1
  return "$status"
}

# What a plain `cargo test` leaves out: the second and third scenario of a guarantee, and more seeds. Other steps have chaos,
# the chain and the upgrade.
step_long_scenarios() {
  local status=0
  at_a_time 2
  scripts/kafka.sh fetch && scenarios --ignored --skip chaos:: --skip chain:: --skip upgrade:: --skip files_bucket:: --skip images:: --skip shares::measure || status=1
  CIRO_SIM_SEEDS=1000 some_tests --lib sim::tests::seeds -- --exact || status=1
  CIRO_SIM_SEEDS=500 some_tests --lib more_seeds_with_cheats || status=1
  some_tests --lib no_cheat_gains -- --ignored || status=1
  CIRO_SIM_SEEDS=1000 some_tests --lib no_file_is_lost || status=1
  CIRO_SIM_SEEDS=30 some_tests --lib raft_keeps || status=1
  return "$status"
}

# The documented lines that replay simulated seeds, word for word, but with fewer of them.
replay_as_documented() {
  local line lines out=$LOG.replay
  lines=$(grep -rhE '^CIRO_SIM_.* sim::tests::seeds' docs | sed 's/ *#.*//' | sort -u | sed -E 's/SEEDS=[0-9]+/SEEDS=20/')
  [ -n "$lines" ] || { say 'the documentation has no command that replays a seed'; return 1; }
  while read -r line; do
    bash -c "$line" >"$out" 2>&1 </dev/null && grep -q '^test result: ok\. 1 passed' "$out" ||
      { tail -n 30 "$out"; say "the documentation has: $line"; return 1; }
  done <<<"$lines"
  rm -f "$out"
}

some_tests() { counted cargo_test "$@"; }

# counted COMMAND...: runs tests, of which there must be some: for cargo a filter that matches nothing is a success.
counted() {
  local out=$LOG.some status=0
  "$@" 2>&1 | tee "$out" || status=1
  grep -qE '^test result: (FAILED|ok\. [1-9])' "$out" || { say "no test was run by $*"; status=1; }
  rm -f "$out"
  return "$status"
}
