# shellcheck shell=bash
# For lab.sh: the second week of the lab. A person with a budget comes and goes, servers are added, and a backup is restored.

second_week() {
  EXTRA_PACKAGES=python3,sudo boot pc-4 && prepare_lab_machine pc-4 &&
    a_budget_binds_all_tokens && a_removed_person_keeps_nothing && the_loser_of_a_line_keeps_no_service &&
    shut_down pc-4 && added_servers_take_over && a_backup_is_restored_elsewhere
}

# administer SERVER ARGUMENTS: prints JSON.
administer() { as_person "$1" "sudo ciro-coordinator --local --patience 60 --json $2"; }

# shows SERVER ARGUMENTS FILTER: whether the answer passes the filter of jq.
shows() {
  local answer
  answer=$(administer "$1" "$2") && jq -e "$3" <<<"$answer" >/dev/null && return
  say "$2 does not show $3: $answer"
  return 1
}

# Only cy's worker takes the type sha256 at this price, so each job costs 0.25 EUR.
a_budget_binds_all_tokens() {
  local line token submit='ciro-coordinator job submit --type sha256 --payload'
  step 'a person with 1 EUR and two tokens'
  line=$(as_person server.example "$(lab_guide 'Give a budget' | sed 's/--client-only//; s/20EUR/1EUR/; s/10EUR/0.25EUR/')" | grep ^ciro_j_) &&
    token=$(as_person server.example 'sudo ciro-coordinator --local token create --name cy --can submit') &&
    as_person pc-4 "sudo ciro-worker join $line --run sha256 --price 0.25EUR --yes; ciro-coordinator login $line" &&
    on_pcs 'sudo ciro-worker pause' || return
  as_person pc-4 "echo $token >second; chmod 600 second
    $submit 1 --wait; $submit 2 --wait --token-file second; $submit 3 --wait; $submit 4 --wait --token-file second
    $submit 5 --token-file second >fifth" >/dev/null || return
  within 60 'the fifth job waits for credit' as_person pc-4 'ciro-coordinator --json job explain $(cat fifth) | grep balance_low' &&
    shows server.example 'job list --client cy --state all' '[.jobs[].state] | sort == [range(4) | "completed"] + ["pending"]' &&
    shows server.example 'balance statement cy' '.spent == "1000000" and .closing == "0"' &&
    shows server.example 'payout list' '[.payees[].owed | tonumber] | add == 1000000' && on_pcs 'sudo ciro-worker resume'
}

on_pcs() {
  local pc
  for pc in pc-{1,2,3}; do as_person "$pc" "$1" || return; done
}

a_removed_person_keeps_nothing() {
  local unused
  step 'that person is removed'
  unused=$(as_person server.example 'sudo ciro-coordinator --local invite cy --same-person') &&
    as_person server.example "$(lab_guide 'Take it back' | sed s/ben/cy/)" &&
    fails_with pc-4 token_revoked 'ciro-coordinator job list' &&
    fails_with pc-4 token_revoked 'ciro-coordinator job list --token-file second' &&
    fails_with pc-4 revoked "ciro-coordinator login $unused" &&
    fails_with pc-4 revoked "sudo ciro-worker join $unused --yes --overwrite" &&
    within 60 'the worker is dismissed' as_person pc-4 'sudo ciro-worker status | grep "the cluster is closed"' &&
    within 60 'the workers of ben remain' has_workers server.example 3
}

# The service's `join` has checked the line, and waits at its first question while another worker uses it.
the_loser_of_a_line_keeps_no_service() {
  local line
  line=$(as_person server.example 'sudo ciro-coordinator --local invite max --worker-only') || return
  fails_with pc-4 'switched off again' "{ until grep -qs answers asked; do sleep 0.2; done
      ciro-worker join $line --run sha256 --yes --per-cpu-hour 0 >&2; } | sudo ciro-worker join $line --run sha256 --per-cpu-hour 0 --overwrite 2>asked ||
    { cat asked; false; }" && fails_with pc-4 disabled 'systemctl is-enabled ciro-worker' &&
    administer server.example 'uninvite max' >/dev/null
}

has_workers() { shows "$1" 'worker list' "[.workers[] | select(.state == \"online\")] | length == $2"; }

# The command line on one PC, and Python on another.
both_clients_work() {
  as_person pc-2 "$(lab_guide 'Run something')" && as_person pc-1 'python3 where.py'
}

knows_three_servers() { as_person "$1" "$2; test \$(grep -o 'https://' .config/ciro-coordinator/login.members | wc -l) -ge 3"; }

added_servers_take_over() {
  local server line began
  step 'two servers are added, and the first is switched off'
  EXTRA_PACKAGES=python3,sudo boot server-{2,3} && each prepare_lab_machine server-{2,3} || return
  for server in server-{2,3}; do
    line=$(as_person server.example 'sudo ciro-coordinator --local cluster invite') &&
      as_person "$server" "$(lab_guide 'With the package' 'sh server' operations/members | sed "s/LINE/$line/")" || return
  done
  within 120 'three voters' shows server.example 'cluster list' '[.members[] | select(.voter)] | length == 3' &&
    as_person server.example 'sudo ciro-coordinator --local invite kim --same-person --free 2>&1 >/dev/null' >"$SITE/said" && ! grep 'cannot reach' "$SITE/said" &&
    within 60 'Python learns the members at its usual work' knows_three_servers pc-1 'python3 where.py' &&
    within 60 'the command line does' knows_three_servers pc-2 "$(lab_guide 'Run something')" || return
  ip -n "$HUB-server.example" link set eth0 down && shut_down server.example || return
  began=$SECONDS
  both_clients_work && within 120 'all workers continue' has_workers server-2 3 || return
  say "both clients and three workers without the first server: $((SECONDS - began)) s"
  connects_after_restart pc-3
}

a_backup_is_restored_elsewhere() {
  local job command list='ciro-coordinator job list'
  step 'a backup is restored on a server with another address'
  administer server-2 'balance credit ben 5EUR' >/dev/null &&
    job=$(as_person pc-1 'ciro-coordinator job submit --type sh --payload "echo kept"') &&
    as_person pc-1 "ciro-coordinator job wait $job" >/dev/null &&
    EXTRA_PACKAGES=python3,sudo boot new.example && prepare_lab_machine new.example &&
    as_person server-2 'sudo ciro-coordinator --local cluster backup --with-files ciro.backup' >/dev/null &&
    cp "$SITE"/machines/{server-2,new.example}/home/person/ciro.backup && shut_down server-{2,3} || return
  as_person new.example "$(lab_guide 'One server with the package' 'sh server' operations/backup)" &&
    command=$(as_person new.example "$(lab_guide 'Move logins and workers' 'sh server' operations/backup)") &&
    fails_with pc-1 'ciro-coordinator move' "$list --patience 1" &&
    within 60 'the worker names the command' as_person pc-1 'sudo ciro-worker status | grep "ciro-coordinator move"' &&
    on_pcs "$command" && within 60 'all workers are back' has_workers new.example 3 && both_clients_work || return
  as_person pc-1 "ciro-coordinator job result $job" | grep -x kept &&
    as_person pc-1 'ciro-coordinator --json balance show' | jq -e '.available == "5000000"' && connects_after_restart pc-3
}

connects_after_restart() {
  as_person "$1" 'sudo systemctl restart ciro-worker' && within 60 'the restarted worker finds a server' is_connected "$1"
}

is_connected() { as_person "$1" 'sudo ciro-worker status --json' | jq -e .connected; }
