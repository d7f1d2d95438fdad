# shellcheck shell=bash
# The step `confined` of test.sh: the development network where programs get less than on a developer's machine.
#
# In every place the demo completes, and a stop costs a running job no attempt. scripts/devnet.sh starts what lies in
# CIRO_BIN_DIR: a place puts scripts of the same names there, which start the programs in their surroundings.

PLACE_MB=512 # of memory, for each node and each worker
NOBODY=65534

step_confined() {
  local place reason status=0
  debug_network confined || return
  export PROGRAMS=$CIRO_BIN_DIR
  export CIRO_WORKER__WORKER__SHUTDOWN_GRACE_SECS=1 # of ten, which every stop would take
  for place in user memory process_1; do
    reason=$("no_$place") && { leave_out "$reason"; continue; }
    step "place: $place"
    "as_$place" || { say "the network does not work in this place: $place"; status=1; }
  done
  return "$status"
}

# lives COMMAND...: the network, started and stopped by way of COMMAND.
lives() {
  local status=0
  "$@" scripts/devnet.sh up 3 --workers 2 && "$@" scripts/devnet.sh demo src/leader && stops_for_free "$@" && all_run || status=1
  "$@" scripts/devnet.sh down || status=1
  return "$status"
}

# A job that may be tried once runs while everything is stopped, and completes when everything is back.
stops_for_free() {
  local api job
  api=$(network_api)
  job=$(curl -sf --max-time 10 "$api/jobs" -H 'content-type: application/json' \
    -d "{\"type\": \"sleep\", \"payload\": \"$(base64 <<<8)\", \"retry\": {\"max_attempts\": 1}}" | jq -er .id) &&
    job_shows "$job" '.state == "running"' &&
    "$@" scripts/devnet.sh down && "$@" scripts/devnet.sh resume >/dev/null &&
    job_shows "$job" '.state == "completed" and .attempt == 2' && return
  say "a job that may be tried once did not survive a stop of the network:"
  curl -s --max-time 10 "$api/jobs/$job"
  return 1
}

# job_shows JOB CONDITION: waits until it holds.
job_shows() {
  local api deadline=$((SECONDS + 60))
  api=$(network_api)
  until curl -sf --max-time 10 "$api/jobs/$1" | jq -e "$2" >/dev/null; do
    [ "$SECONDS" -lt "$deadline" ] || return 1
    sleep 0.1
  done
}

# program NAME: makes the script of that name from standard input.
program() {
  cat >"$CIRO_BIN_DIR/$1" && chmod 755 "$CIRO_BIN_DIR/$1"
}

# ------------------------------------------------------------- an ordinary user

no_user() { return 1; }

# In a checkout of its own, since ours may lie where only root reads.
as_user() {
  local home status=0
  local -a user=(env)
  home=$(mktemp -d) || return
  mkdir "$home/src" "$home/bin" && cp -r scripts config docs "$home" && cp -r src/leader "$home/src" &&
    cp "$PROGRAMS/ciro-coordinator" "$PROGRAMS/ciro-worker" "$home/bin" || return
  if [ "$(id -u)" = 0 ]; then
    chown -R "$NOBODY:$NOBODY" "$home"
    user=(setpriv --reuid "$NOBODY" --regid "$NOBODY" --clear-groups env)
  fi
  (cd "$home" && CIRO_BIN_DIR=$home/bin CIRO_DEVNET_DIR=$home/run/devnet lives "${user[@]}" HOME="$home") || status=1
  rm -rf "$home"
  return "$status"
}

# -------------------------------------------------------------- little memory

# memory_group: the directory of the closest control group, from ours upwards, in which others with a limit of memory can
# be made. Version 1 of control groups has its own tree for memory; in version 2 a group says what it gives to those below.
memory_group() {
  local top=/sys/fs/cgroup own
  if [ -d "$top/memory" ]; then
    top+=/memory
    own=$(sed -nE 's/^[0-9]+:([^:]*,)?memory(,[^:]*)?://p' /proc/self/cgroup)
  else
    own=$(sed -n 's/^0:://p' /proc/self/cgroup)
  fi
  own=${own%/}
  # A container may see the names of its host, of which it has nothing.
  [ -d "$top$own" ] || own=''
  while [ -e "$top$own/cgroup.subtree_control" ] && ! grep -qw memory "$top$own/cgroup.subtree_control"; do
    [ -n "$own" ] || return 1
    own=${own%/*}
  done
  printf '%s' "$top$own"
}

no_memory() {
  local group
  group=$(memory_group)/ciro-$$ && mkdir "$group" 2>/dev/null && rmdir "$group" && return 1
  say 'no control group can be made here: NODES AND WORKERS WITH LITTLE MEMORY WERE NOT CHECKED'
}

as_memory() {
  local name status=0
  export CIRO_BIN_DIR=$ROOT/run/confined-memory
  mkdir -p "$CIRO_BIN_DIR"
  for name in ciro-coordinator ciro-worker; do
    program "$name" <<END
#!/bin/sh
# What runs for long has a control group of its own; the command line has not.
case \$1 in
  start | --config)
    group=$(memory_group)/ciro-$$-\$\$
    mkdir "\$group" || exit
    limit=\$group/memory.max
    [ -e "\$limit" ] || limit=\$group/memory.limit_in_bytes
    echo $((PLACE_MB << 20)) >"\$limit" && echo \$\$ >"\$group/cgroup.procs" || exit
    ;;
esac
exec "$PROGRAMS/$name" "\$@"
END
  done
  lives env || status=1
  rmdir "$(memory_group)/ciro-$$-"* || status=1
  return "$status"
}

# ------------------------------------------------------- as process 1, as in a container

no_process_1() {
  unshare --pid --fork --mount-proc true 2>/dev/null && return 1
  say 'no PID namespace can be made here: NODES AND WORKERS AS PROCESS 1 WERE NOT CHECKED'
}

as_process_1() {
  local name
  need_tools pkill:procps
  export CIRO_BIN_DIR=$ROOT/run/confined-process-1
  mkdir -p "$CIRO_BIN_DIR"
  for name in ciro-coordinator ciro-worker; do
    program "$name" <<END
#!/bin/sh
# What runs for long is process 1; the command line is not.
case \$1 in
  start | --config) ;;
  *) exec "$PROGRAMS/$name" "\$@" ;;
esac
# unshare passes no signal on, so this does, as what runs a container would.
setpriv --pdeathsig KILL unshare --pid --fork --kill-child --mount-proc "$PROGRAMS/$name" "\$@" &
above=\$!
trap 'pkill -TERM -P "\$above"; wait "\$above"; exit "\$?"' TERM
wait "\$above"
END
  done
  lives env
}
