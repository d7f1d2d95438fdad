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
  are_running cy early 1 &&
    as_person "$busy" 'sudo ciro-worker pause' &&
    open_gate early &&
    ends_well early &&
    runs_are cy early 'all(.state == "completed" and .attempt == 1)' &&
    upgrade_pc "$busy" &&
    administer server.example 'cluster feature-level --raise' >/dev/null &&
    has_level 9 &&
    send_wheel cy &&
    cy 'uv pip install --quiet --reinstall-package ciro-client ../ciro_client-*.whl'
}

has_level() { shows server.example 'cluster feature-level' ".feature_level == $1"; }

upgrade_the_server() {
  as_person server.example 'sudo ciro-coordinator --local cluster backup ciro.backup >/dev/null' &&
    has_level 8 &&
    install_new_package server.example ciro-coordinator &&
    as_person server.example "API=http://localhost:8080 timeout 120 sh -c $(printf %q "$(lab_guide 'From 0.7.0' sh operations/upgrades)")" &&
    as_person server.example 'sudo ciro-coordinator cluster inspect ciro.backup >/dev/null' &&
    has_level 8
}

upgrade_pc() {
  as_person "$1" 'sudo ciro-worker pause' &&
    within 60 "$1 has no job" worker_shows "$1" '.running == []' &&
    install_new_package "$1" ciro-worker &&
    as_person "$1" 'sudo ciro-worker resume' &&
    within 60 "$1 takes jobs" worker_shows "$1" .takes_jobs
}

# install_new_package MACHINE SERVICE: the service must then run the new program.
install_new_package() {
  cp "$DEB" "$SITE/machines/$1/root/new.deb" &&
    on "$1" "apt-get install -y ./new.deb >/dev/null
      test /proc/\$(systemctl show --value --property MainPID $2)/exe -ef /usr/bin/$2" &&
    cmp "$SITE/machines/$1/usr/bin/$2" "$SITE/bin/$2"
}
