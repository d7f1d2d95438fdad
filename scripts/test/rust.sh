# shellcheck shell=bash
# For test.sh: the steps that run the Rust tests.
#
# The programs and all tests are built once. tests/steps.txt gives each test its step, and a step starts the programs of
# its tests itself. So no step waits for cargo's lock, which clippy may hold meanwhile.

# A line for each test: its step, whether it runs alone, its program, and its name.
TESTS=$RUN/tests
# A line for each program of tests: its name, its file, and the directory of its package.
TEST_PROGRAMS=$RUN/programs

step_build() { build_once; }

build_once() {
  [ ! -e "$TESTS" ] || return 0
  [ ! -e "$TEST_PROGRAMS" ] || { say 'the build has failed, see above'; return 1; }
  need_openssl && share_libraries && build_tests >"$TEST_PROGRAMS" && list_tests >"$TESTS.listed" || return
  assign_steps tests/steps.txt "$TESTS.listed" >"$TESTS.new" && mv "$TESTS.new" "$TESTS"
}

build_tests() {
  cargo t --locked "${ALLOCATOR[@]}" --no-run --message-format json-render-diagnostics |
    jq -r 'select(.profile.test and .executable)
      | [(.target.name | ltrimstr("ciro_")), .executable, (.manifest_path | rtrimstr("/Cargo.toml"))] | @tsv' | sort
}

# Prints the name of every test. That of an ignored one is printed again, with a second word.
list_tests() {
  local program file
  while IFS=$'\t' read -r program file _; do
    "$file" --list | sed -n "s/^\(.*\): test\$/$program::\1/p" &&
      "$file" --list --ignored | sed -n "s/^\(.*\): test\$/$program::\1 ignored/p" || return
  done <"$TEST_PROGRAMS"
}

assign_steps() { awk -v steps="measurement ${STEPS[*]}" -f scripts/test/assign.awk "$@"; }

tests_of() { awk -v step="$1" '$1 == step' "$TESTS"; }

# at_a_time N: tests for each core. Most of them wait for an election or a deadline.
at_a_time() { export RUST_TEST_THREADS=${WANTED_THREADS:-$(($(nproc) * $1))}; }

# Runs the tests that the table gives to the current step.
own_tests() { build_once && tests_of "$STEP" | run_tests; }

# repeat_tests REGEX: runs tests of other steps again, for example with more seeds.
repeat_tests() { build_once && grep -E "$1" "$TESTS" | run_tests; }

# Runs the tests on standard input, which has lines of $TESTS. Those that run alone get a second pass, or each of them
# would wait for all running ones to end.
run_tests() {
  local chosen program file package company status=0
  local -a names
  chosen=$(cat)
  [ -n "$chosen" ] || { say 'no test was selected'; return 1; }
  while IFS=$'\t' read -r program file package; do
    for company in together alone; do
      mapfile -t names < <(awk -v company=$company -v program="$program" '$2 == company && $3 == program { print $4 }' <<<"$chosen")
      [ ${#names[@]} != 0 ] || continue
      say "tests of $program"
      (cd "$package" && "$file" --include-ignored --exact "${names[@]}" </dev/null) || status=1
    done
  done <"$TEST_PROGRAMS"
  return "$status"
}

# check_tests_ran STEP OUTPUT: fails if the table gives the step a test that its output does not name.
check_tests_ran() {
  local missing
  [ -e "$TESTS" ] || return 0
  missing=$(comm -23 <(tests_of "$1" | cut -d ' ' -f 4 | sort -u) <(grep -aoP 'test \K[\w:]+(?= (- should panic )?\.\.\.)' "$2" | sort -u))
  [ -z "$missing" ] || { say "tests/steps.txt gives these tests to the step $1, which has not run them:" "$missing"; return 1; }
}

# The check of the table can fail.
gaps_in_the_table_are_found() {
  local table=$'a::* unit -\nb::* unit -\nc::* nowhere -' tests=$'a::one\na::two\na::two ignored\nc::three\nd::four' said
  ! said=$(assign_steps <(say "$table") <(say "$tests") 2>&1 >/dev/null) || return
  diff <(say "$said") - <<'TEXT'
tests/steps.txt has no step for a::two (ignored)
tests/steps.txt has no step for c::three
tests/steps.txt has no step for d::four
tests/steps.txt has a row without a test: b::*
TEXT
}

step_unit() {
  need_tools strace openssl
  at_a_time 4
  own_tests
}

step_timers() { at_a_time 4 && own_tests; }

step_disks() { step_unit; }

step_seeds() { at_a_time 2 && own_tests && replay_as_documented; }

step_integration() {
  need_tools script:bsdutils openssl ssh:openssh-client python3
  at_a_time 2
  own_tests && debug_programs && python3 -B tests/answers/replay.py check "$CIRO_BIN_DIR/ciro-coordinator"
}

step_smoke() { at_a_time 2 && own_tests; }

# Scenarios start a real Kafka and a real PostgreSQL: they are fetched here, where one sees it.
step_scenarios() {
  need_tools strace script:bsdutils openssl bwrap:bubblewrap slirp4netns
  at_a_time 2
  scripts/kafka.sh fetch && scripts/postgres.sh fetch && own_tests
}

step_alone() { step_scenarios; }

# The second and third scenario of a guarantee, and more seeds.
step_long_scenarios() {
  local status=0
  step_scenarios || status=1
  new_seeds || status=1
  return "$status"
}

# Seeds that CI never runs. Those from a million on combine the features, so they get the most time.
new_seeds() {
  local seed=${CIRO_TEST_SEED:-$((RANDOM * 32768 + RANDOM))} status=0
  say "new seeds: CIRO_TEST_SEED=$seed repeats them"
  seeds_for 3 $((1000 + seed % 900000)) 50 ' sim::tests::seeds$' || status=1
  seeds_for 10 $((2000000 + seed)) 25 ' sim::tests::seeds$' || status=1
  seeds_for 4 $((1000 + seed)) 2 raft_keeps || status=1
  seeds_for 3 $((1000 + seed)) 40 no_file_is_lost || status=1
  return "$status"
}

# seeds_for MINUTES FIRST COUNT REGEX: runs these tests on COUNT further seeds at a time, until the time is over.
seeds_for() {
  local end=$((SECONDS + $1 * 60)) next=$2
  while [ "$SECONDS" -lt "$end" ]; do
    say "CIRO_SIM_FROM=$next CIRO_SIM_SEEDS=$3"
    CIRO_SIM_FROM=$next CIRO_SIM_SEEDS=$3 repeat_tests "$4" || return
    next=$((next + $3))
  done
  say "$((next - $2)) new seeds have passed in $1 minutes"
}

# The documented lines that replay simulated seeds, word for word, but with fewer of them.
replay_as_documented() {
  local line lines out=$RUN/replay
  lines=$(grep -rhE '^CIRO_SIM_.* sim::tests::seeds' docs | sed 's/ *#.*//' | sort -u | sed -E 's/SEEDS=[0-9]+/SEEDS=20/')
  [ -n "$lines" ] || { say 'the documentation has no command that replays a seed'; return 1; }
  while read -r line; do
    bash -c "$line" >"$out" 2>&1 </dev/null && grep -q '^test result: ok\. 1 passed' "$out" ||
      { tail -n 30 "$out"; say "the documentation has: $line"; return 1; }
  done <<<"$lines"
}
