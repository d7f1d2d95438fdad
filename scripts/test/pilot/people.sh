# shellcheck shell=bash
# For pilot.sh: what the lab's people type and see.

ana() { as_student ana "$1"; }
cy() { as_student cy "$1"; }

# as_student STUDENT COMMANDS: in the project's directory, with its environment. A run that waits forever fails the pilot.
as_student() { as_person "laptop-$1" ". ~/activate; cd train; timeout 600 bash -ec $(printf %q "$2")" </dev/null; }

# says PATTERN COMMAND...: the command succeeds, and a line of its output matches.
says() { exits_and_says 0 "$@"; }

# exits_and_says CODE PATTERN COMMAND...
exits_and_says() {
  local said code
  said=$("${@:3}" 2>&1)
  code=$?
  [ "$code" = "$1" ] && grep -E -- "$2" <<<"$said" && return
  say "${*:3} should exit with $1 and say '$2', but has exited with $code: $said"
  return 1
}

# leave_running NAME STUDENT COMMAND: the output goes to $SITE/NAME.said.
leave_running() {
  "$2" "$3" >"$SITE/$1.said" 2>&1 &
  say "$!" >"$SITE/$1.pid"
}

# ends_well NAME: waits for the command that was left running.
ends_well() { wait "$(cat "$SITE/$1.pid")"; }

open_gate() { touch "$SITE/gates/$1"; }

# have_reached GATE COUNT: whether trainings on that many PCs have asked for the gate.
have_reached() { [ "$(grep "GET /$1 " "$SITE/gates.log" | cut -d ' ' -f 1 | sort -u | wc -l)" = "$2" ]; }

# runs_of STUDENT NAME: prints the jobs of this run or sweep, as the administrator sees them.
runs_of() {
  administer server.example "job list --client $1 --state all" | jq --arg name "$2" '.jobs | map(select(.name | split(".")[0] == $name))'
}

# runs_are STUDENT NAME FILTER: whether there are such jobs, and their list passes the filter of jq.
runs_are() {
  local runs
  runs=$(runs_of "$1" "$2") && jq -e "length > 0 and ($3)" <<<"$runs" >/dev/null && return
  say "the runs $2 of $1 do not show $3: $(jq -c 'map({name, state, attempt, failures, worker_name})' <<<"$runs")"
  return 1
}

# are_running STUDENT NAME COUNT
are_running() { runs_are "$1" "$2" "map(select(.state == \"running\")) | length == $3"; }

have_completed() { runs_are "$1" "$2" 'all(.state == "completed")'; }

# running_one STUDENT NAME FIELD: prints the field of a running job of that run or sweep.
running_one() { runs_of "$1" "$2" | jq -er "map(select(.state == \"running\"))[0].$3"; }

# pc_of STUDENT NAME: a worker's name ends with that of its machine.
pc_of() { running_one "$1" "$2" worker_name | grep -o 'pc-.$'; }

# worker_on PC: its name in the cluster.
worker_on() { say "$HUB-$1"; }

# worker_shows PC FILTER: whether its owner's `status` passes the filter of jq.
worker_shows() { as_person "$1" 'sudo ciro-worker status --json' | jq -e "$2"; }

# configure_server VARIABLE=VALUE...: a later line of the file wins over an earlier one.
configure_server() { on server.example "printf '%s\n' $* >>/etc/ciro-coordinator/node.env; systemctl restart ciro-coordinator"; }

# set_gpu PC FILE TEXT: replaces a file of the stand-in for nvidia-smi at once, because the worker reads it at any time.
set_gpu() {
  local directory=$SITE/machines/$1/usr/local/bin
  printf '%s' "${3:+$3$'\n'}" >"$directory/draft" && mv "$directory/draft" "$directory/$2"
}

owner_trains() { set_gpu "$1" programs '/home/person/venv/bin/python, 9000' && set_gpu "$1" load '95, 9300'; }

owner_stops() { set_gpu "$1" programs '' && set_gpu "$1" load '0, 1'; }
