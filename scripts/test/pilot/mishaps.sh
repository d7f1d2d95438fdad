# shellcheck shell=bash
# For pilot.sh: programs fail, the store fills up, and the server loses its network. No model may be lost by that.

PILOT_STORE_MB=8
PILOT_OUTAGE_SECS=65 # more than scheduler.lease_secs

a_program_crashes_at_its_exit() {
  exits_and_says 139 'model.json' ana "ciro run --gpus 1 --name crash python train.py 0.07 --target $NAS/target --crash" &&
    runs_are ana crash 'all(.state == "failed" and .attempt == 1)'
}

# Ana does not fetch a run that takes nearly all of the store, so only a worker has the files of cy's next run.
the_store_fills_up() {
  local pc
  configure_server "CIRO__FILES__STORE_MB=$PILOT_STORE_MB" &&
    cy 'ciro run --detach --gpus 1 --name squeezed uv run train.py 0.08 --samples 1500 --gate squeezed' &&
    ana "ciro run --detach --gpus 1 --name hoard python train.py 0.09 --target $NAS/target --samples 7000" &&
    within 300 "ana's run completes" have_completed ana hoard &&
    within 300 "cy's run trains" have_reached squeezed 1 &&
    pc=$(pc_of cy squeezed) &&
    exits_and_says 125 'hoard' ana 'ciro run true' &&
    within 60 'the administrator is told' says 'unfetched runs take' health_of_files &&
    open_gate squeezed &&
    within 120 "cy's run completes" have_completed cy squeezed &&
    worker_shows "$pc" '.kept_saves | any(.name == "squeezed")' &&
    cy 'ciro fetch squeezed; test $(stat --format %s ../ciro-runs/train/squeezed/samples.bin) = $((1500 * 1024))' &&
    ana 'ciro fetch hoard' &&
    configure_server CIRO__FILES__STORE_MB=1024
}

# The command fails while the cluster is degraded.
health_of_files() { jq -r .components.files.detail <<<"$(administer server.example health)"; }

cy_fixes_an_error() {
  open_gate first &&
    within 120 'the run fails' runs_are cy first 'all(.state == "failed")' &&
    says ZeroDivisionError cy 'ciro logs first' &&
    cy "sed -i 's/^DECAY = 0/DECAY = 10/' train.py" || return
  leave_running second cy 'ciro run --gpu-memory 40g --from first --name second uv run train.py 0.04 --gate second'
  within 300 "cy's second run trains" grep '^waiting at' "$SITE/second.said" &&
    grep -x 'starting at epoch 30' "$SITE/second.said"
}

# Cy's program ends while nobody can be told, and the outage lasts longer than a lease.
the_server_is_cut_off() {
  pull_cable server.example &&
    open_gate second &&
    within 120 "cy's program ends" has_no_training pc-3 &&
    within 120 'the server misses all workers' has_workers server.example 0 &&
    sleep "$PILOT_OUTAGE_SECS" &&
    plug_cable server.example &&
    ends_well second &&
    runs_are cy second 'all(.state == "completed" and .attempt == 1)'
}

has_no_training() { ! has_training "$1"; }
