# shellcheck shell=bash
# For pilot.sh: the students share the PCs with each other and with the owner.

# Each student looks around on the PC on which the other one is training.
nobody_sees_other_files() {
  finds_only_own_notes cy "$(pc_of ana rates)" &&
    finds_only_own_notes ana "$(pc_of cy rates)" &&
    only_ana_reads "file get $(running_one ana rates 'shared[0].sha256') --output code.tar" unknown_file &&
    only_ana_reads "job logs $(running_one ana rates id)" unknown_job
}

# finds_only_own_notes STUDENT PC: the student's own notes show that the search works.
finds_only_own_notes() {
  local found search='find / \( -path /proc -o -path /sys -o -path /usr \) -prune -o -name "notes-of-*" -printf "%f\n" 2>/dev/null; true'
  found=$("$1" "ciro run --name look --worker $(worker_on "$2") sh -c '$search'" | sort -u) || return
  [ "$found" = "notes-of-$1" ] || { say "$1 has found these files on $2: $found"; return 1; }
}

# only_ana_reads ARGUMENTS ERROR
only_ana_reads() { exits_and_says 4 "$2" with_token_of cy "$1" && with_token_of ana "$1" >/dev/null; }

# with_token_of STUDENT ARGUMENTS: runs the command line, which the laptops do not have.
with_token_of() {
  local token
  token=$(as_person server.example "sudo ciro-coordinator --local token create --name $1 --can submit 2>/dev/null") &&
    as_person server.example "CIRO_TOKEN=$token ciro-coordinator $2"
}

a_run_waits_for_the_owner() {
  owner_trains pc-2 &&
    within 60 'the worker yields its GPU' worker_shows pc-2 'any(.causes[]; .code == "gpu_unavailable")' &&
    cy 'ciro run --detach --gpu-model 4090 --name patient uv run train.py 0.06' &&
    within 60 'cy learns why her run waits' says 'pc-2.*owner|owner.*pc-2' cy 'ciro ps' &&
    runs_are cy patient 'all(.state == "pending" and .attempt == 0)' &&
    owner_stops pc-2 &&
    within 300 'the run completes' have_completed cy patient &&
    runs_are cy patient 'all(.worker_name | endswith("pc-2"))' &&
    cy 'ciro fetch patient'
}

# Cy needs the largest GPU. The PC installs TensorBoard, which would take minutes over her line.
a_sweep_makes_room() {
  local before
  ana "ciro run --detach --gpus 1 --preemptible --name spare --each rate=$PILOT_RATES python train.py {rate} --gate spare" &&
    within 300 'the sweep trains on all PCs' have_reached spare 3 || return
  before=$(bytes_on_line laptop-cy)
  cy "sed -i 's/^DECAY = 10/DECAY = 0/' train.py" &&
    cy 'ciro run --detach --gpu-memory 40g --name first uv run --extra board train.py 0.04 --board --gate first' &&
    is_below 2000000 "the bytes on cy's line" $(($(bytes_on_line laptop-cy) - before)) &&
    within 300 "cy's run trains" have_reached first 1 &&
    [ "$(pc_of cy first)" = pc-3 ] &&
    are_running ana spare 2
}

# is_below LIMIT WHAT NUMBER
is_below() { say "$2: $3, of less than $1" && [ "$3" -lt "$1" ]; }

cy_watches_her_run() {
  leave_running tensorboard cy "$(lab_guide 'TensorBoard and Jupyter' text guides/ssh | grep tensorboard | sed s/train-k7m2x/first/)"
  within 120 'TensorBoard shows the epochs so far' shows_losses 20 &&
    says A100 cy 'ciro ssh first -- nvidia-smi --query-gpu=name'
}

shows_losses() { cy 'curl -sf "http://localhost:6006/data/plugin/scalars/scalars?run=.&tag=loss"' | jq -e "length == $1"; }

an_owner_takes_a_pc_back() {
  local pc
  within 120 'the sweep has the other two PCs' are_running ana spare 2 &&
    pc=$(pc_of ana spare) &&
    has_training "$pc" &&
    as_person "$pc" 'sudo ciro-worker pause --now' &&
    within 60 'its job is handed back' are_running ana spare 1 &&
    ! has_training "$pc" &&
    as_person "$pc" 'sudo ciro-worker resume'
}

has_training() { on "$1" 'grep -sqa "train[.]py" /proc/[0-9]*/cmdline'; }
