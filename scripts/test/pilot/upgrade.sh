# shellcheck shell=bash
# For pilot.sh: the steps of docs/reference/releases.md, while a run of the last release's client is in progress.

the_lab_is_upgraded() {
  local busy pc
  leave_running early cy 'ciro run --gpus 1 --name early python train.py 0.05 --gate early'
  within 300 'the run of the last release trains' grep '^waiting at' "$SITE/early.said" &&
    busy=$(pc_of cy early) &&
    upgrade_the_server || return
  for pc in pc-{1,2,3}; do
    [ "$pc" = "$busy" ] || upgrade_pc "$pc" || return
  done
  says 'restarts when its jobs have ended' install_new_package "$busy" &&
    are_running cy early 1 &&
    open_gate early &&
    ends_well early &&
    runs_are cy early 'all(.state == "completed" and .attempt == 1)' &&
    takes_jobs_with_new_program "$busy" &&
    administer server.example 'cluster feature-level --raise' >/dev/null &&
    has_level 9 &&
    send_wheel cy &&
    cy 'uv pip install --quiet --reinstall-package ciro-client ../ciro_client-*.whl'
}

has_level() { shows server.example 'cluster feature-level' ".feature_level == $1"; }

upgrade_the_server() {
  as_person server.example 'sudo ciro-coordinator --local cluster backup ciro.backup >/dev/null' &&
    has_level 8 &&
    install_new_package server.example &&
    runs_new_program server.example ciro-coordinator &&
    as_person server.example "API=http://localhost:8080 timeout 120 sh -c $(printf %q "$(lab_guide 'From 0.7.0' sh operations/upgrades)")" &&
    as_person server.example 'sudo ciro-coordinator cluster inspect ciro.backup >/dev/null' &&
    has_level 8
}

upgrade_pc() { install_new_package "$1" >/dev/null && takes_jobs_with_new_program "$1"; }

takes_jobs_with_new_program() {
  within 60 "$1 runs the new program" runs_new_program "$1" ciro-worker &&
    within 60 "$1 takes jobs" worker_shows "$1" .takes_jobs
}

install_new_package() { cp "$DEB" "$SITE/machines/$1/root/new.deb" && on "$1" 'apt-get install -y ./new.deb'; }

# runs_new_program MACHINE SERVICE
runs_new_program() {
  on "$1" "test /proc/\$(systemctl show --value --property MainPID $2)/exe -ef /usr/bin/$2" &&
    cmp "$SITE/machines/$1/usr/bin/$2" "$SITE/bin/$2"
}
