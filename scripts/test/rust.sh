# shellcheck shell=bash
# For test.sh: the steps that run the Rust tests.

cargo_test() { need_openssl && cargo t --locked "$@"; }

# at_a_time N: tests for each core. Most of them wait for an election or a deadline.
at_a_time() { export RUST_TEST_THREADS=${WANTED_THREADS:-$(($(nproc) * $1))}; }

# Stories start a real Kafka and a real PostgreSQL: they are fetched here, where one sees it.
step_tests() {
  local status=0
  need_tools strace script:bsdutils openssl
  at_a_time 4
  cargo_test --no-fail-fast --lib && replay_as_documented || status=1
  at_a_time 2
  scripts/kafka.sh fetch && scripts/postgres.sh fetch || return
  cargo_test --no-fail-fast --test tidy --test integration || status=1
  scenarios || status=1
  return "$status"
}

# scenarios ARGUMENT...: the tests of tests/cluster that these arguments select, in two passes. In one pass, each that
# needs the machine alone would wait for all running ones to end.
scenarios() {
  local names alone status=0
  local -a pass ignored=()
  [[ " $* " != *' --ignored '* ]] || ignored=(--ignored)
  names=$(cargo_test --test cluster -- --list "$@" | sed -n 's/: test$//p')
  [ -n "$names" ] || { say "no scenario is selected by: $*"; return 1; }
  alone="^($(grep '^[a-z]' tests/cluster/alone.txt | paste -sd '|'))(::|$)"
  mapfile -t pass < <(grep -vE "$alone" <<<"$names")
  [ ${#pass[@]} = 0 ] || cargo_test --test cluster -- "${ignored[@]}" --exact "${pass[@]}" || status=1
  mapfile -t pass < <(grep -E "$alone" <<<"$names")
  [ ${#pass[@]} = 0 ] || cargo_test --test cluster -- "${ignored[@]}" --exact "${pass[@]}" || status=1
  return "$status"
}

# What a plain `cargo test` leaves out: the second and third story of a promise, and more seeds. Other steps have chaos,
# the chain and the upgrade.
step_stories() {
  local status=0
  at_a_time 2
  scripts/kafka.sh fetch && scenarios --ignored --skip chaos:: --skip chain:: --skip upgrade:: --skip files_bucket:: --skip images:: --skip shares::measure || status=1
  CIRO_SIM_SEEDS=1000 some_tests --lib sim::tests::seeds -- --exact || status=1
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
