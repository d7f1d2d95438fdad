# shellcheck shell=bash
# The step `pilot` of test.sh: a day in the lab of docs/guides/join.md, from the package. Each of three PCs has the stand-in
# for one GPU. Ben owns them and runs a sweep, and cy is a student who has only a laptop and the wheel.

PILOT_TREE=python3,python3-venv,sudo,openssh-client,curl,git
PILOT_INDEX_PORT=8000
PILOT_OUTAGE_SECS=120
SWEEP=(0.01 0.02 0.03)
CYS_RATE=0.04

step_pilot() {
  open_network && need_tools systemd-nspawn:systemd-container pgrep:procps && make_packages || return
  open_the_lab && a_sweep_takes_all_gpus && the_sweep_makes_room && cy_watches_her_run && cy_fixes_an_error &&
    an_owner_takes_a_pc_back && the_server_is_cut_off && all_models_are_right && the_statements_add_up && return
  cat "$SITE"/*.said
  show_journals
  return 1
}

ben() { as_person pc-1 ". venv/bin/activate; cd train; $1"; }
cy() { as_person laptop ". venv/bin/activate; cd train; $1"; }

# serve_package_index: the hub stands in for PyPI, with what the client and the project need.
serve_package_index() {
  local tools wheel name
  tools=$(python_tools lab-pip pip) &&
    "$tools/pip" download --quiet --disable-pip-version-check --python-version 3.11 --only-binary :all: --dest "$SITE/index" \
      --requirement tests/pilot/requirements.txt "$SITE"/dist/*.whl || return
  for wheel in "$SITE"/index/*.whl; do
    name=$(basename "$wheel" | cut -d - -f 1 | tr '_.[:upper:]' '\-\-[:lower:]')
    mkdir "$SITE/index/$name" && mv "$wheel" "$SITE/index/$name" || return
  done
  on_hub python3 -m http.server --directory "$SITE/index" "$PILOT_INDEX_PORT" >/dev/null 2>&1 &
  within 30 'the index answers' on_hub curl -sf --noproxy '*' "http://$HUB_ADDRESS:$PILOT_INDEX_PORT"
}

# give_project MACHINE: its person gets the project with its environment, and the wheel that the administrator has sent.
give_project() {
  local home=$SITE/machines/$1/home/person
  printf '[global]\nindex-url = http://%s\ntrusted-host = %s\nquiet = 1\n' "$HUB_ADDRESS:$PILOT_INDEX_PORT" "$HUB_ADDRESS" \
    >"$SITE/machines/$1/etc/pip.conf"
  cp -r tests/pilot "$home/train" && cp "$SITE"/machines/server.example/usr/share/ciro-coordinator/*.whl "$home" &&
    on "$1" 'chown -R person: /home/person' && as_person "$1" 'python3 -m venv venv; venv/bin/pip install -r train/requirements.txt'
}

# The pilot does not wait the ten minutes after which a job may be preempted.
open_the_lab() {
  local pc line
  step 'a server, three PCs with a GPU each, and a limit of one GPU'
  EXTRA_PACKAGES=$PILOT_TREE boot server.example pc-{1,2,3} laptop && each prepare_lab_machine server.example pc-{1,2,3} &&
    on laptop 'useradd --create-home person' && serve_package_index && each give_project pc-1 laptop || return
  as_person server.example "$(lab_guide 'On the server')" &&
    on server.example 'echo CIRO__SCHEDULER__PREEMPT_AFTER_SECS=1 >>/etc/ciro-coordinator/node.env; systemctl restart ciro-coordinator' &&
    line=$(as_person server.example "$(lab_guide 'Give a budget')" | grep ^ciro_j_) &&
    as_person laptop ". venv/bin/activate; $(lab_guide 'From the invitation to the model' text guides/run | sed "s/LINE/$line/")" || return
  for pc in pc-{1,2,3}; do
    install tests/gpu/nvidia-smi "$SITE/machines/$pc/usr/bin" &&
      line=$(as_person server.example "$(lab_guide 'Invite a person') --same-person --prepaid --max-price 10EUR") &&
      as_person "$pc" "$(lab_guide 'On each PC' | sed "s/LINE/$line/; s/--run-here/& --yes --ssh yes --per-gpu-hour 0.10EUR --per-cpu-hour 0/")" || return
  done
  administer server.example 'balance credit ben 20EUR' &&
    administer server.example 'share set --default --gpus 1' && ben 'pip install ../ciro_client-*.whl'
}

# jobs_of CLIENT FILTER: whether the list of all its jobs passes the filter of jq.
jobs_of() { shows server.example "job list --client $1 --state all" ".jobs | $2"; }

running() { jobs_of "$1" "map(select(.state == \"running\")) | length == $2"; }

# has_printed PERSON RUN LINE
has_printed() { "$1" "ciro logs $2" | grep -x "$3"; }

a_sweep_takes_all_gpus() {
  local rate
  step "ben's preemptible sweep takes all GPUs"
  for rate in "${SWEEP[@]}"; do ben "ciro run --gpus 1 --preemptible --detach --name rate-$rate python train.py $rate" || return; done
  for rate in "${SWEEP[@]}"; do within 300 "the run with $rate trains" has_printed ben "rate-$rate" 'epoch 20' || return; done
  running ben 3
}

# leave_running NAME COMMAND: cy leaves the command running. TERMINAL is its process.
leave_running() {
  cy "$2" >"$SITE/$1.said" 2>&1 &
  TERMINAL=$!
}

the_sweep_makes_room() {
  step 'the sweep makes room for cy'
  cy "sed -i 's/^DECAY = 10/DECAY = 0/' train.py" || return
  leave_running first "ciro run --gpus 1 --name first python train.py $CYS_RATE" && FIRST_RUN=$TERMINAL
  within 300 "cy's run trains" grep -x 'epoch 20' "$SITE/first.said" && running ben 2
}

shows_losses() { cy 'curl -sf "http://localhost:6006/data/plugin/scalars/scalars?run=.&tag=loss"' | jq -e "length == $1"; }

cy_watches_her_run() {
  step 'cy watches its TensorBoard, and enters it'
  leave_running tensorboard "$(lab_guide 'TensorBoard and Jupyter' text guides/ssh | grep tensorboard | sed s/train-k7m2x/first/)"
  within 120 'TensorBoard shows the epochs so far' shows_losses 20 &&
    cy 'ciro ssh first' <<<'nvidia-smi --query-gpu=name && touch gate-20' | grep 'RTX 4090'
}

cy_fixes_an_error() {
  step 'the run fails, and cy continues it with the fix'
  wait "$FIRST_RUN"
  [ $? = 1 ] && grep ZeroDivisionError "$SITE/first.said" && cy "sed -i 's/^DECAY = 0/DECAY = 10/' train.py" || return
  leave_running second "ciro run --gpus 1 --from first --name second python train.py $CYS_RATE" && SECOND_RUN=$TERMINAL
  within 300 "cy's second run trains" grep -x 'epoch 40' "$SITE/second.said" && grep -x 'starting at epoch 30' "$SITE/second.said"
}

# A PC on which a job of ben runs. A worker has the name of its host, which ends with that of the machine.
pc_of_the_sweep() { administer server.example 'job list --client ben --state running' | jq -r '.jobs[0].worker_name' | grep -o 'pc-.$'; }

an_owner_takes_a_pc_back() {
  step 'an owner takes a PC back'
  within 120 'the sweep has the other two PCs' running ben 2 && TAKEN=$(pc_of_the_sweep) &&
    as_person "$TAKEN" 'sudo ciro-worker pause --now' && within 60 'its job is handed back' running ben 1 &&
    ! on "$TAKEN" 'grep -la "train[.]py" /proc/[0-9]*/cmdline'
}

# Cy's program ends while nobody can be told.
the_server_is_cut_off() {
  step "the server is cut off for $PILOT_OUTAGE_SECS s"
  cy 'ciro ssh second -- touch gate-40' && ip -n "$HUB-server.example" link set eth0 down || return
  sleep "$PILOT_OUTAGE_SECS"
  ip -n "$HUB-server.example" link set eth0 up && wait "$SECOND_RUN" && tail -n 3 "$SITE/second.said" &&
    jobs_of cy 'map([.name, .state, .attempt]) | sort == [["first", "failed", 1], ["second", "completed", 1]]'
}

# is_undisturbed PERSON RUN RATE: the run has returned the model that the program makes at home.
is_undisturbed() {
  "$1" "cp -r . ../$2; cd ../$2; touch gate-20 gate-40; python train.py $3 >/dev/null; cmp model.json ../ciro-runs/train/$2/model.json"
}

all_models_are_right() {
  local rate
  step 'all models are those of undisturbed runs'
  as_person "$TAKEN" 'sudo ciro-worker resume' || return
  for rate in "${SWEEP[@]}"; do
    ben "ciro ssh rate-$rate -- touch gate-20 gate-40; ciro logs --follow rate-$rate >/dev/null; ciro fetch rate-$rate" &&
      is_undisturbed ben "rate-$rate" "$rate" || return
  done
  is_undisturbed cy second "$CYS_RATE" && jobs_of ben 'all(.state == "completed" and .failures == 0) and (map(.attempt) | add >= 5)'
}

# Each client has spent what its jobs owe, and the owners have earned the sum.
the_statements_add_up() {
  local client owed all=0
  step 'the statements add up'
  for client in ben cy; do
    owed=$(administer server.example "job list --client $client --state all" | jq -e '[.jobs[].owed | tonumber] | add | select(. > 0)') &&
      shows server.example "balance statement $client" ".spent == \"$owed\" and .closing == \"$((20000000 - owed))\"" || return
    all=$((all + owed))
  done
  shows server.example 'payout list' "[.payees[].owed | tonumber] | add == $all" &&
    within 120 'the owners see what the clients have spent' owners_see "$all" && cy 'ciro ps --all'
}

owners_see() { on_pcs 'sudo ciro-worker status --json' | jq -se "map(.earnings.by_hand.owed | tonumber) | add == $1"; }
