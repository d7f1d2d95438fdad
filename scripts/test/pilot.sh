# shellcheck shell=bash
# The step `pilot` of test.sh: a month in the lab of docs/guides/join.md, from the package.
#
# Ben owns three PCs with stand-ins for different GPUs. Ana uses conda, and cy uses uv behind a slow line. Both have only a
# laptop and the wheel. The lab begins with the last release. A training waits at a gate until the pilot opens it, so no
# stage depends on the speed of this machine.

. "$(dirname "${BASH_SOURCE[0]}")/pilot/internet.sh"
. "$(dirname "${BASH_SOURCE[0]}")/pilot/people.sh"
. "$(dirname "${BASH_SOURCE[0]}")/pilot/opening.sh"
. "$(dirname "${BASH_SOURCE[0]}")/pilot/upgrade.sh"
. "$(dirname "${BASH_SOURCE[0]}")/pilot/sweeps.sh"
. "$(dirname "${BASH_SOURCE[0]}")/pilot/sharing.sh"
. "$(dirname "${BASH_SOURCE[0]}")/pilot/mishaps.sh"
. "$(dirname "${BASH_SOURCE[0]}")/pilot/closing.sh"

PILOT_STAGES=(
  the_lab_opens
  the_lab_is_upgraded
  ana_arrives_with_conda
  sweeps_keep_to_the_limit
  nobody_sees_other_files
  the_students_take_a_holiday
  a_run_waits_for_the_owner
  a_program_crashes_at_its_exit
  the_store_fills_up
  a_sweep_makes_room
  cy_watches_her_run
  cy_fixes_an_error
  an_owner_takes_a_pc_back
  the_server_is_cut_off
  all_models_are_right
  the_statements_add_up
)

step_pilot() {
  open_network &&
    need_tools systemd-nspawn:systemd-container pgrep:procps tc:iproute2 openssl &&
    release_build &&
    make_packages &&
    release_package || return
  # Each question starts a program, so frequent ones would take the CPU time of the jobs.
  POLL_SECS=1 each pilot_stage "${PILOT_STAGES[@]}" && return
  show_journals
  tail -n 30 "$SITE"/*.said
  administer server.example 'job list --state all' | jq -c '.jobs[] | {client, name, state, attempt, worker_name}'
  return 1
}

pilot_stage() {
  local began=$SECONDS
  step "${1//_/ }"
  "$1" || { say "failed: $1"; return 1; }
  say "that took $((SECONDS - began)) s"
}
