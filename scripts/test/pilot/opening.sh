# shellcheck shell=bash
# For pilot.sh: the lab opens with the last release and its guide, and the students get their projects.

PILOT_TREE=python3,python3-venv,sudo,openssh-client,curl,git
# This time stands for the week for which files stay. It is set before the first upload, because a node shortens the
# time of existing files only after an hour.
PILOT_KEEP_SECS=60
NAS=/nas/slopes

the_lab_opens() {
  open_internet &&
    open_gatehouse &&
    DEB=$SITE/old.deb EXTRA_PACKAGES=$PILOT_TREE boot server.example pc-{1,2,3} laptop-{ana,cy} &&
    each connect_to_internet server.example pc-{1,2,3} laptop-{ana,cy} &&
    each prepare_lab_machine server.example pc-{1,2,3} &&
    as_person server.example "$(guide_of_release 'On the server')" &&
    configure_server "CIRO__FILES__KEEP_SECS=$PILOT_KEEP_SECS" CIRO__SCHEDULER__PREEMPT_AFTER_SECS=1 &&
    cy_arrives_with_uv &&
    pc_joins pc-1 'NVIDIA GeForce RTX 3060, 12288' 0.10EUR &&
    pc_joins pc-2 'NVIDIA GeForce RTX 4090, 24564' 0.15EUR &&
    pc_joins pc-3 'NVIDIA A100 80GB PCIe, 81920' 0.20EUR
}

guide_of_release() { git show "$RELEASE:docs/guides/join.md" | block_of "$1"; }

# A training asks this server whether its gate is open.
open_gatehouse() {
  mkdir "$SITE/gates" &&
    say "$HUB_ADDRESS gates.example" >>"$SITE/names" &&
    kill -HUP "$(cat "$SITE/dns.pid")" || return
  on_hub python3 -m http.server --directory "$SITE/gates" 8000 >"$SITE/gates.log" 2>&1 &
  within 30 'the gates answer' on_hub curl -sf --noproxy '*' "http://$HUB_ADDRESS:8000"
}

# pc_joins PC GPU PRICE: its jobs get the usual priority, because other work on this machine would otherwise starve them.
pc_joins() {
  local line options="--yes --ssh yes --cpus 2 --per-gpu-hour $3 --per-cpu-hour 0.01EUR"
  install sdk/python/tests/programs/nvidia_smi.sh "$SITE/machines/$1/usr/local/bin/nvidia-smi" &&
    set_gpu "$1" gpu "$2" &&
    owner_stops "$1" &&
    on "$1" 'echo CIRO_WORKER__LIMITS__LOW_PRIORITY=false >>/etc/ciro-coordinator/worker.env' &&
    line=$(as_person server.example "$(guide_of_release 'Invite a person') --worker-only") &&
    as_person "$1" "$(guide_of_release 'On each PC' | sed "/ login /d; s/LINE/$line/; s/--run-here/& $options/")"
}

# give_project STUDENT KIND: the notes are what the other student must never see.
give_project() {
  local home=$SITE/machines/laptop-$1/home/person
  on "laptop-$1" 'useradd --create-home person' &&
    mkdir "$home/train" &&
    cp tests/pilot/{project,"$2"}/*.* "$home/train" &&
    say "private to $1" >"$home/train/notes-of-$1" &&
    on "laptop-$1" 'chown -R person: /home/person'
}

# send_wheel STUDENT: the administrator sends the wheel of the package that the server has now.
send_wheel() {
  local home=$SITE/machines/laptop-$1/home/person
  rm -f "$home"/*.whl && cp "$SITE"/machines/server.example/usr/share/ciro-coordinator/*.whl "$home"
}

# Cy installs in the lab, and then works from home.
cy_arrives_with_uv() {
  local line home=$SITE/machines/laptop-cy/home/person
  give_project cy uv &&
    send_wheel cy &&
    python3 -m zipfile --extract "$MIRROR"/packages/*/*/*/uv-*.whl "$SITE/uv" &&
    install "$SITE"/uv/*/scripts/uv "$SITE/machines/laptop-cy/usr/bin" || return
  cat >"$home/activate" <<END
export UV_DEFAULT_INDEX=https://$INDEX_HOST/simple UV_PYTHON_DOWNLOADS=never SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
export VIRTUAL_ENV=~/train/.venv PATH=~/train/.venv/bin:\$PATH
END
  line=$(as_person server.example "$(guide_of_release 'Give a budget')" | grep ^ciro_j_) &&
    cy "uv sync --quiet; uv pip install --quiet ../ciro_client-*.whl; ciro login $line" &&
    slow_down laptop-cy
}

# Her environment has a Python that no PC has. She comes after the upgrade, which has brought conda and the lab's directories.
ana_arrives_with_conda() {
  local line home=$SITE/machines/laptop-ana/home/person
  give_project ana conda &&
    send_wheel ana &&
    tar -xf "$MIRROR"/conda-forge/*/micromamba-*.tar.bz2 -C "$SITE/machines/laptop-ana/usr" bin/micromamba &&
    as_person laptop-ana 'micromamba create --yes --ssl-verify /etc/ssl/certs/ca-certificates.crt --file train/environment.yml' >/dev/null &&
    say 'eval "$(micromamba shell activate --shell bash train)"' >"$home/activate" &&
    line=$(as_person server.example "$(lab_guide 'Give a budget' | sed '/balance unit/d; s/ cy / ana /')" | grep ^ciro_j_) &&
    ana "cd; $(lab_guide 'From the invitation to the model' text guides/run | sed "s/LINE/$line/")" &&
    each offer_nas pc-{2,3}
}

# mount_nas MACHINE: a copy stands for the mount.
mount_nas() { on "$1" "mkdir -p $NAS; echo 5 >$NAS/target"; }

offer_nas() {
  mount_nas "$1" &&
    on "$1" "sed -i '/^\[worker\]/a offer_dirs = [\"$NAS\"]' /etc/ciro-coordinator/worker.toml" &&
    connects_after_restart "$1"
}
