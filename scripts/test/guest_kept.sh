# shellcheck shell=bash
# Kept containers in the guest of the step `host`. Its services set ENGINE, a command for `as_manager`.

KEPT_PROGRAM=src/worker/executor/tests/serve.sh

# kept_job SUBCOMMAND LINE: the line runs in the container's shell, where $n counts the jobs.
kept_job() {
  on_node job "$1" --image "$GUEST_IMAGE" --keep-warm 5m --memory 48m --timeout 10m --max-attempts 1 --payload "$2" \
    -- sh -c "$(cat $KEPT_PROGRAM)"
}

# kept_prints EXPECTED LINE
kept_prints() {
  local output
  output=$(kept_job run "$2") && [ "$output" = "$1" ] && return
  say "expected '$1' from '$2', but found '$output'"
  return 1
}

# Stopped containers count too.
has_containers() { sleep 2 && [ "$(as_manager "$ENGINE ps --all --quiet" | wc -l)" = "$1" ]; }

no_container_is_left() { within 300 'no container is left' has_containers 0; }

keeps_containers() {
  no_container_is_left && repeats_call && ends_at_pause && ends_if_idle_and_busy && limits_memory && ends_with_worker
}

repeats_call() {
  say 'three calls share a container, which is the first to be killed only while it is idle'
  kept_prints 1 'echo $n; usual=$(cat /proc/self/oom_score_adj)' && kept_prints 2 'echo $n' &&
    kept_prints 3 '[ "$usual" = "$(cat /proc/self/oom_score_adj)" ] && echo $n' && has_containers 1 &&
    as_manager 'ciro-worker status | grep "idle for"' &&
    as root 'grep -x 1000 "/proc/$(pgrep --oldest --full "^(/bin/)?sh -c # A kept")/oom_score_adj"' >/dev/null
}

ends_at_pause() {
  say 'a pause ends it'
  as_manager 'ciro-worker pause' && no_container_is_left && as_manager 'ciro-worker resume' && kept_prints 1 'echo $n'
}

ends_if_idle_and_busy() {
  say 'it ends if it computes while it is idle'
  kept_prints 2 '(while :; do :; done) & echo $n' && no_container_is_left
}

# The shell holds each variable twice for a moment.
limits_memory() {
  local job fill='=$(yes | head -c 16000000)'
  say 'a job that exceeds the memory together with earlier ones starts again, and one that does so alone fails'
  kept_prints 1 "a$fill; echo \$n" && kept_prints 1 "[ -z \"\$a\" ] || { b$fill; c$fill; }; echo \$n" || return
  job=$(kept_job submit "a$fill; b$fill; c$fill") && ! on_node job wait "$job" --wait-timeout 20m >/dev/null 2>&1 &&
    on_node --json job get "$job" | jq -e '.error.code == "out_of_memory"' >/dev/null && no_container_is_left
}

ends_with_worker() {
  say 'it ends with a killed worker'
  kept_prints 1 'echo $n' && as root 'pkill -KILL -x ciro-worker' && no_container_is_left && kept_prints 1 'echo $n'
}

# Runs the given check, which reboots the guest, while a container is idle.
with_kept_container() {
  kept_prints 2 'echo $n' && "$@" && no_container_is_left && kept_prints 1 'echo $n'
}
