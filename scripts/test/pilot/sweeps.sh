# shellcheck shell=bash
# For pilot.sh: both students start a sweep under a limit, queue its evaluation, and fetch after a holiday.

PILOT_RATES=0.01,0.02,0.03

# The cheapest PC does not offer the directory that ana reads.
sweeps_keep_to_the_limit() {
  local sweep="ciro run --detach --gpus 1 --name rates --each rate=$PILOT_RATES"
  administer server.example 'share set --default --gpus 1' >/dev/null &&
    ana "$sweep python train.py {rate} --target $NAS/target --gate rates-of-ana" &&
    cy "$sweep uv run train.py {rate} --gate rates-of-cy" &&
    each has_one_run_and_a_queue ana cy &&
    says '^Python 3.14 from conda$' ana "ciro logs $(running_one ana rates name)" &&
    says '^Python 3.11 from the system$' cy "ciro logs $(running_one cy rates name)" &&
    each queue_evaluation ana cy
}

has_one_run_and_a_queue() {
  within 300 "a run of $1 trains" have_reached "rates-of-$1" 1 &&
    are_running "$1" rates 1 &&
    says 'waits: .* of a limit of 1 GPU' "$1" 'ciro ps'
}

queue_evaluation() {
  "$1" 'ciro run --detach --from rates --gpus 1 --name scores python evaluate.py' &&
    runs_are "$1" scores 'length == 3 and all(.state == "pending")'
}

# The laptops are off while the runs end, and for longer than other files are kept.
the_students_take_a_holiday() {
  each pull_cable laptop-{ana,cy} &&
    each open_gate rates-of-{ana,cy} &&
    within 400 "ana's evaluations complete" have_completed ana scores &&
    within 400 "cy's evaluations complete" have_completed cy scores &&
    runs_are ana rates 'all(.worker_name | test("pc-[23]$"))' &&
    each never_had_two_gpus ana cy &&
    an_ordinary_file_expires &&
    each plug_cable laptop-{ana,cy} &&
    each fetch_after_holiday ana cy
}

never_had_two_gpus() {
  local in_order='.jobs | map(select(.resources.gpus == 1)) | sort_by(.started_at)'
  local one_by_one='[.[:-1], .[1:]] | transpose | all(.[0].finished_at <= .[1].started_at)'
  shows server.example "job list --client $1 --state all" "$in_order | length >= 6 and ($one_by_one)"
}

an_ordinary_file_expires() {
  local digest is_stored
  as_person server.example 'echo postcard >postcard; sudo ciro-coordinator --local file put postcard' &&
    digest=$(sha256sum <"$SITE/machines/server.example/home/person/postcard") &&
    is_stored="any(.files[]; .sha256 == \"0x${digest%% *}\")" &&
    shows server.example 'file list' "$is_stored" &&
    within $((PILOT_KEEP_SECS + 120)) 'an ordinary file expires' shows server.example 'file list' "$is_stored | not"
}

# The highest rate learns most, and each evaluation has seen the final model of its own rate.
fetch_after_holiday() {
  local rate runs=$SITE/machines/laptop-$1/home/person/ciro-runs/train
  says 'not fetched' "$1" 'ciro ps' &&
    "$1" 'ciro fetch --all' &>"$SITE/fetch.said" &&
    ! grep warning "$SITE/fetch.said" &&
    says '^0.03 +completed' "$1" 'ciro results rates --sort loss | sed -n 2p' || return
  for rate in ${PILOT_RATES//,/ }; do
    jq -se '.[0] == {epochs: 60, score: .[1].slope}' "$runs/scores/rate=$rate/metrics.json" "$runs/rates/rate=$rate/model.json" || return
  done
}
