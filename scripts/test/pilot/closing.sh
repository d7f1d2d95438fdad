# shellcheck shell=bash
# For pilot.sh: the end of the month, with all models and the books.

all_models_are_right() {
  local rate
  open_gate spare &&
    within 400 "ana's preemptible sweep completes" have_completed ana spare &&
    runs_are ana spare 'all(.failures == 0) and (map(.attempt) | add >= 5)' &&
    ana 'ciro fetch spare' &&
    mount_nas laptop-ana || return
  for rate in ${PILOT_RATES//,/ }; do
    is_undisturbed ana "rates/rate=$rate" "$rate --target $NAS/target" &&
      is_undisturbed ana "spare/rate=$rate" "$rate" &&
      is_undisturbed cy "rates/rate=$rate" "$rate" || return
  done
  is_undisturbed ana crash "0.07 --target $NAS/target" &&
    is_undisturbed ana hoard "0.09 --target $NAS/target" &&
    is_undisturbed cy early 0.05 &&
    is_undisturbed cy patient 0.06 &&
    is_undisturbed cy squeezed 0.08 &&
    is_undisturbed cy second 0.04 &&
    each has_fetched_only_own_notes ana cy
}

# is_undisturbed STUDENT DIRECTORY ARGUMENTS: the run has returned the model that the program makes on the laptop.
is_undisturbed() {
  "$1" "cd \$(mktemp -d); python ~/train/train.py $3 >/dev/null; cmp model.json ~/ciro-runs/train/$2/model.json"
}

# A run returns its /tmp, into which each training copies the notes.
has_fetched_only_own_notes() {
  local found
  found=$("$1" 'grep -rh "^private to" ../ciro-runs' | sort -u)
  [ "$found" = "private to $1" ] || { say "the runs of $1 have returned: $found"; return 1; }
}

# Each student has spent what the jobs owe, also those from before the upgrade, and ben has earned the sum.
the_statements_add_up() {
  local student owed all=0
  for student in ana cy; do
    owed=$(administer server.example "job list --client $student --state all" | jq -e '[.jobs[].owed | tonumber] | add | select(. > 0)') &&
      shows server.example "balance statement $student" ".spent == \"$owed\" and .closing == \"$((20000000 - owed))\"" || return
    all=$((all + owed))
  done
  shows server.example 'payout list' "[.payees[].owed | tonumber] | add == $all" &&
    within 120 'the owner sees what the students have spent' owners_see "$all" &&
    cy 'ciro ps --all'
}

owners_see() { on_pcs 'sudo ciro-worker status --json' | jq -se "map(.earnings.by_hand.owed | tonumber) | add == $1"; }
