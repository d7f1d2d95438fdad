# shellcheck shell=bash
# For test.sh: runs the steps, some of them in the background, and prints the summary.
#
# A step is the function `step_NAME`, and runs in a subshell. So all that it reports goes into files below $RUN:
# NAME.out has its output, NAME.result its verdict and times, NAME.skip and NAME.left what it has not checked.

# Ends a step that cannot run here. A step of CI fails by that, and any other is left without a verdict.
skip() {
  say "$*" >"$RUN/$STEP.skip"
  return 1
}

# The same for a part of a step, which continues.
leave_out() { say "$*" >>"$RUN/$STEP.left"; }

# ------------------------------------------------------------------- running

# run_steps NAME...: steps that compute run at idle priority beside those that mostly wait, if there are both.
run_steps() {
  local name
  local -a computing waiting
  mapfile -t computing < <(of_kind computes "$@")
  mapfile -t waiting < <(of_kind waits "$@")
  for name in $(of_kind first "$@"); do run_step "$name"; done
  if [ ${#computing[@]} != 0 ] && [ ${#waiting[@]} != 0 ]; then
    start_background "${computing[@]}"
    for name in "${waiting[@]}"; do run_step "$name"; done
    finish_background "${computing[@]}"
  else
    for name in "${computing[@]}" "${waiting[@]}"; do run_step "$name"; done
  fi
  for name in $(of_kind last "$@"); do run_step "$name"; done
}

run_step() {
  local STEP=$1 began=$SECONDS ticks verdict=ok out=$RUN/$1.out
  ticks=$(cpu_ticks)
  step "$STEP" | tee "$out"
  "step_$STEP" 2>&1 | tee -a "$out" || verdict=FAILED
  if [ -e "$RUN/$STEP.skip" ]; then
    tee -a "$out" <"$RUN/$STEP.skip"
    if steps_of all | grep -x "$STEP" >/dev/null; then verdict=skipped; else verdict=FAILED; fi
  fi
  if [ $verdict = ok ] && [ ! -e "$RUN/$STEP.left" ]; then check_tests_ran "$STEP" "$out" | tee -a "$out" || verdict=FAILED; fi
  say "$verdict $((SECONDS - began)) $((($(cpu_ticks) - ticks) / TICKS_PER_SECOND)) $PLACE" >"$RUN/$STEP.result"
  [ $verdict != FAILED ] || warn "$STEP failed"
  remember "$STEP"
  [ "$PLACE" = background ] || cat "$out" >>"$LOG"
}

TICKS_PER_SECOND=$(getconf CLK_TCK)
PLACE=foreground

# A step in the background has the CPU time of its children. The others start servers that are nobody's children, so
# they get that of the whole machine, without the user time of processes with a low priority.
cpu_ticks() {
  if [ $PLACE = background ]; then
    awk '{ sub(/.*\) /, ""); print $14 + $15 }' "/proc/$$/stat"
  else
    awk '$1 == "cpu" { print $2 + $4 + $7 + $8 }' /proc/stat
  fi
}

busy_ticks() { awk '$1 == "cpu" { print $2 + $3 + $4 + $7 + $8 }' /proc/stat; }

# start_background NAME...: another process of this script runs these steps.
start_background() {
  say "in the background, at idle priority: $*"
  setsid bash -c "$(declare -f with_niceness when_idle); when_idle \"\$@\"" _ \
    bash scripts/test.sh --background "$RUN" "$ALL" "$COMMIT" "$@" >"$RUN/background" 2>&1 </dev/null &
  BACKGROUND=$!
}

# finish_background NAME...: waits for these steps, and prints their output.
finish_background() {
  local name
  for name in "$@"; do
    [ -e "$RUN/$name.result" ] || say "waiting for $name, whose output goes to $RUN/$name.out"
    while [ ! -e "$RUN/$name.result" ] && kill -0 "$BACKGROUND" 2>/dev/null; do sleep 1; done
  done
  wait "$BACKGROUND"
  BACKGROUND=''
  tee -a "$LOG" <"$RUN/background"
}

# Ends what this run has started in the background. The steps there are a process group.
end_background() {
  [ -z "${BACKGROUND:-}" ] || kill -- "-$BACKGROUND" 2>/dev/null
  [ -z "${NODE_BUILD:-}" ] || kill "$NODE_BUILD" 2>/dev/null
}

# ------------------------------------------------- the steps that have passed

# Prints the checkout's commit. Fails if a file differs from it.
clean_commit() { [ -z "$(git status --porcelain 2>&1)" ] && git rev-parse HEAD; }

# mark_of NAME: the file which says that the long form of this step has passed at $COMMIT.
mark_of() { say "$(cache_dir)/passed/$COMMIT/$1"; }

# remember NAME: notes the step's verdict, unless the checkout has changed since the run began. A step that has left a
# part out has not passed.
remember() {
  local mark
  [ "$ALL" = yes ] && [ -n "$COMMIT" ] && [ "$(clean_commit)" = "$COMMIT" ] || return 0
  mark=$(mark_of "$1")
  rm -f "$mark"
  [ "$(verdict_of "$1")" = ok ] && [ ! -e "$RUN/$1.left" ] || return 0
  mkdir -p "${mark%/*}" && : >"$mark"
}

# not_passed NAME...: those of these steps that --all still has to run.
not_passed() {
  local name
  for name in "$@"; do
    [ -n "$COMMIT" ] && [ -e "$(mark_of "$name")" ] || say "$name"
  done
}

# --------------------------------------------------------------- the summary

# verdict_of NAME: a step without a result was ended from outside.
verdict_of() { cut -d ' ' -f 1 "$RUN/$1.result" 2>/dev/null || say FAILED; }

# say_times BUSY NAME...: BUSY is what `busy_ticks` gave at the start.
say_times() {
  local cpu=$((($(busy_ticks) - $1) / TICKS_PER_SECOND)) name
  printf '\n%-22s %8s %8s\n' '' wall CPU
  for name in "${@:2}"; do say_time_of "$name"; done
  printf '%-22s %6d s %6d s  %d %% of %d cores\n' 'in all' $SECONDS $cpu $((100 * cpu / (SECONDS + 1) / $(nproc))) "$(nproc)"
}

say_time_of() {
  local verdict=FAILED wall=0 cpu=0 place='' note=''
  local -A colours=([ok]=$GREEN [skipped]=$YELLOW [FAILED]=$RED)
  [ ! -e "$RUN/$1.result" ] || read -r verdict wall cpu place <"$RUN/$1.result"
  [ "$place" != background ] || note='  in the background'
  printf '%s%-7s%s %-14s %6d s %6d s%s\n' "${colours[$verdict]}" "$verdict" "$PLAIN" "$1" "$wall" "$cpu" "$note"
}

# Scenarios write their times to CIRO_TEST_TIMES (tests/cluster/harness/parallelism.rs).
say_slowest() {
  [ -s "$CIRO_TEST_TIMES" ] || return 0
  say 'the slowest scenarios:'
  awk '{ secs[$2] += $1 } END { for (name in secs) printf "%6.0f s  %s\n", secs[name], name }' "$CIRO_TEST_TIMES" | sort -rn | head -n 10
}

# say_reasons NAME...: why steps failed, in few lines: what their tests panicked with, or their end.
say_reasons() {
  local name text
  for name in "$@"; do
    [ "$(verdict_of "$name")" = FAILED ] || continue
    say "why $name failed (the complete log is $LOG):"
    text=$(awk '/^VIOLATION/ { print; next } /panicked at/ { left = 5 } /^(stack backtrace|note: run with)/ { left = 0 } left-- > 0' "$RUN/$name.out")
    [ -n "$text" ] || text=$(tail -n 15 "$RUN/$name.out")
    head -n 40 <<<"$text" | cut -c 1-300
  done
}

# say_unchecked NAME...: what these steps have skipped.
say_unchecked() {
  local name reason
  for name in "$@"; do
    cat "$RUN/$name".{skip,left} 2>/dev/null | while read -r reason; do say "${YELLOW}warning:$PLAIN $name: $reason"; done
  done
}

# say_count NAME...: counts these steps and the tests in them. Fails if any has failed.
say_count() {
  local name
  for name in "$@"; do
    case $(verdict_of "$name") in ok) say 1 0 ;; FAILED) say 0 1 ;; esac
    sed -n 's/^test result: .* \([0-9]*\) passed; \([0-9]*\) failed.*/\1 \2/p' "$RUN/$name.out" 2>/dev/null
  done | awk '{ passed += $1; failed += $2 } END { print passed + 0 " passed, " failed + 0 " failed"; exit failed > 0 }'
}
