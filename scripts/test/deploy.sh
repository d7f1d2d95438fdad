# shellcheck shell=bash
# The steps `manifests`, `packages` and `image` of test.sh: what docs/guides/deploy.md describes.
#
# Packages are installed on machines with a real systemd, and the image runs in podman. Both have the programs of
# scripts/package.sh, or those in CIRO_BIN_DIR. No Kubernetes runs: its pods are replayed from the chart.

. "$(dirname "${BASH_SOURCE[0]}")/hosts.sh"
. "$(dirname "${BASH_SOURCE[0]}")/lab.sh"

CHART=deploy/helm/ciro-coordinator
HELM=helm.sh/helm/v3/cmd/helm@v3.22.2
KUSTOMIZE=sigs.k8s.io/kustomize/kustomize/v5@v5.8.2
VALIDATOR=kubernetes-validate==1.37.0
LAYER_MB=90 # unpacked; a second program or debug information would exceed it

# ------------------------------------------------------------------ manifests

step_manifests() {
  local tools values
  go_tool helm "$HELM" && go_tool kustomize "$KUSTOMIZE" && tools=$(python_tools kubernetes-validate "$VALIDATOR") || return
  helm lint --strict "$CHART" || return
  [ -z "${UPDATE_GOLDENFILES:-}" ] || plain_manifests >deploy/kubernetes/ciro.yaml
  plain_manifests | diff deploy/kubernetes/ciro.yaml - ||
    { say 'deploy/kubernetes differs from the chart: UPDATE_GOLDENFILES=1 scripts/test.sh manifests'; return 1; }
  kustomize build deploy/kubernetes >"$LOG.yaml" && "$tools/kubernetes-validate" --strict "$LOG.yaml" || return
  for values in "$CHART/values.yaml" tests/deploy/values.yaml; do
    render_chart --values "$values" >"$LOG.yaml" && "$tools/kubernetes-validate" --strict "$LOG.yaml" || return
  done
}

# go_tool NAME MODULE: builds the program unless it is installed.
go_tool() {
  PATH+=:$TOOLS/bin
  type -P "$1" >/dev/null && return
  type -P go >/dev/null || skip "neither $1 nor Go is installed: THE CHART WAS NOT CHECKED" || return
  say "building $2 (a few minutes, once)"
  GOBIN=$TOOLS/bin go install "$2"
}

# For the oldest Kubernetes that the chart allows. A helm that `go install` built would assume 1.20.
render_chart() { helm template ciro "$CHART" --kube-version 1.25.0 "$@"; }

plain_manifests() {
  say '# Made from the Helm chart by: UPDATE_GOLDENFILES=1 scripts/test.sh manifests'
  render_chart --set existingSecret=ciro-secret | sed '/^# Source:/d; /^$/d'
}

# ------------------------------------------------------------------- packages

# Sets DEB to the package, CLIENT to the command line of the archive, and CIRO_BIN_DIR to its directory.
make_packages() {
  scripts/package.sh --out "$SITE/dist" && (cd "$SITE/dist" && sha256sum --check ./*.sha256) &&
    tar -xf "$SITE"/dist/*.tar.gz -C "$SITE" --strip-components 1 || return
  DEB=$(compgen -G "$SITE/dist/*.deb") CIRO_BIN_DIR=$SITE/bin CLIENT=$SITE/bin/ciro-coordinator
}

step_packages() {
  open_network && need_tools systemd-nspawn:systemd-container pgrep:procps && make_packages || return
  lab && one_machine && three_machines && release_build && package_upgrade && return
  show_journals
  return 1
}

show_journals() {
  local machine
  for machine in "$SITE"/machines/*/; do
    say "--- $machine"
    journalctl --directory "$machine/var/log/journal" --unit 'ciro-*' --lines 25 --no-pager
  done
}

# boot MACHINE...: starts bare Debian systems that have the package in /root, and EXTRA_PACKAGES installed.
boot() {
  local machine root
  for machine in "$@"; do
    root=$SITE/machines/$machine
    mkdir -p "$SITE/machines" && cp -a "$(debian_tree "bubblewrap,slirp4netns${EXTRA_PACKAGES:+,$EXTRA_PACKAGES}")" "$root" &&
      cp "$DEB" "$root/root/ciro.deb" && plug_in "$machine" || return
    say "nameserver $HUB_ADDRESS" >"$root/etc/resolv.conf"
    say '127.0.0.1 localhost' >"$root/etc/hosts"
    rm -f "$root/etc/hostname" # debootstrap copies the host's, and all machines would have that name
    # A sandbox gets a /proc only where one is mounted without covered parts.
    systemd-nspawn --quiet --boot --register=no --keep-unit --resolv-conf=off --link-journal=no --console=passive --bind=/proc:/mnt \
      --network-namespace-path="/run/netns/$HUB-$machine" --machine="$HUB-$machine" --directory="$root" >"$root.log" 2>&1 &
    say "$!" >"$root.pid"
    within 60 "$machine has booted" on "$machine" 'systemctl is-active multi-user.target' || { cat "$root.log"; return 1; }
    on "$machine" 'chmod 666 /dev/net/tun' || return
  done
}

# on MACHINE COMMANDS
on() {
  local init
  init=$(pgrep --parent "$(cat "$SITE/machines/$1.pid")" --exact systemd) &&
    nsenter --target "$init" --all --root --wd env -i PATH=/usr/sbin:/usr/bin HOME=/root DEBIAN_FRONTEND=noninteractive \
      bash -ec "cd /root; $2"
}

shut_down() {
  local machine
  for machine in "$@"; do
    kill "$(cat "$SITE/machines/$machine.pid")" && wait "$(cat "$SITE/machines/$machine.pid")"
    rm -rf --one-file-system "$SITE/machines/$machine"
  done
}

# guide SECTION: the first commands of a section of the guide, with the package under its name here.
guide() {
  awk -v title="## $1" '$0 == title { found = 1 } found && /^```$/ && inside { exit } inside; found && /^```sh$/ { inside = 1 }' \
    docs/guides/deploy.md | sed 's|\./ciro-coordinator_\*\.deb|./ciro.deb|'
}

LOCAL='ciro-coordinator --local=/var/lib/ciro-coordinator'

one_machine() {
  local began
  step 'one machine'
  boot alone || return
  began=$SECONDS
  on alone "$(guide 'One server')" | tail -n 12 || return
  say "from the package to a finished job: $((SECONDS - began)) s"
  on alone "systemd-analyze verify --man=no ciro-coordinator.service ciro-worker.service
    systemd-analyze security --threshold=20 ciro-coordinator.service | tail -n 1; test \${PIPESTATUS[0]} = 0
    systemd-analyze security --threshold=45 ciro-worker.service | tail -n 1; test \${PIPESTATUS[0]} = 0
    test -s /usr/share/man/man1/ciro-coordinator-job-submit.1.gz; ciro-worker --version" || return
  say 'a restart of both services costs a running job no attempt'
  on alone "printf '[jobs.once]\ncommand = [\"sh\", \"-c\", \"mkdir /var/lib/ciro-worker/ran && sleep 600; true\"]\n' \
      >>/etc/ciro-coordinator/worker.toml
    systemctl restart ciro-worker
    job=\$($LOCAL job submit --type once --payload '' --max-attempts 1)
    timeout 60 sh -c 'until test -d /var/lib/ciro-worker/ran; do sleep 0.2; done'
    systemctl restart ciro-coordinator ciro-worker
    $LOCAL job wait \$job" || return
  say 'a purge stops the services, and keeps the data'
  on alone 'dpkg --purge ciro-coordinator; test -s /var/lib/ciro-coordinator/node.key
    if systemctl is-active ciro-coordinator ciro-worker || test -e /etc/ciro-coordinator; then exit 1; fi' && shut_down alone
}

three_machines() {
  local machine began line machines=(node-{1,2,3}.example)
  step 'three machines, by names and one secret'
  boot "${machines[@]}" || return
  began=$SECONDS
  head -c 32 /dev/urandom | base64 | tee "$SITE"/machines/node-{1,2,3}.example/root/cluster.secret >/dev/null
  for machine in "${machines[@]}"; do on "$machine" "$(guide 'Three servers')" >/dev/null || return; done
  on "${machines[0]}" "$LOCAL job submit --type sha256 --payload hello --wait; $LOCAL cluster list" &&
    on "${machines[2]}" "$LOCAL --json cluster list" | jq -e '[.members[] | select(.voter)] | length == 3' || return
  say "three machines, one after the other, to a finished job: $((SECONDS - began)) s"
  for machine in "${machines[@]}"; do on "$machine" "$(guide 'Clients on other machines')" || return; done
  line=$(on "${machines[2]}" "$LOCAL invite ana --client-only") && on_hub env XDG_CONFIG_HOME="$SITE/ana" "$CLIENT" login "$line" &&
    on_hub env XDG_CONFIG_HOME="$SITE/ana" "$CLIENT" job run --type sha256 --payload hello || return
  shut_down "${machines[@]}"
}

# Makes $SITE/old.deb: today's package with the programs, units, maintainer scripts and wheel of the last release.
release_package() {
  dpkg-deb --raw-extract "$DEB" "$SITE/old" && install --strip "$CIRO_TEST_RELEASE_BUILD"/ciro-* "$SITE/old/usr/bin" &&
    git archive "$RELEASE:deploy/systemd" | tar -x -C "$(dirname "$(find "$SITE/old" -path '*/systemd/system/ciro-worker.service')")" &&
    git archive "$RELEASE:deploy/debian" 'p*' | tar -x -C "$SITE/old/DEBIAN" && chmod 755 "$SITE"/old/DEBIAN/p* &&
    release_wheel "$SITE/old/usr/share/ciro-coordinator" && rm "$SITE/old/DEBIAN/md5sums" &&
    sed -i 's/^Version: .*/Version: 0.0.1/' "$SITE/old/DEBIAN/control" && dpkg-deb -Znone --build "$SITE/old" "$SITE/old.deb" >/dev/null
}

# release_wheel DIRECTORY: replaces the wheel there.
release_wheel() {
  local tools
  tools=$(python_tools flit "$(sed -n 's/^FLIT=//p' scripts/package.sh)") && mkdir "$SITE/old-python" && rm "$1"/*.whl &&
    git archive "$RELEASE:sdk/python" | tar -x -C "$SITE/old-python" &&
    "$tools/python" -m flit_core.wheel --outdir "$1" "$SITE/old-python" >/dev/null
}

package_upgrade() {
  local machine members='' machines=(old-{1,2,3})
  step "an upgrade from ${RELEASE::12}, under load"
  release_package && boot "${machines[@]}" || return
  for machine in "${machines[@]}"; do
    cp "$SITE/old.deb" "$SITE/machines/$machine/root" &&
      on "$machine" 'dpkg --install old.deb >/dev/null; install -d -o ciro -m 700 /var/lib/ciro-coordinator' &&
      members+=${members:+,}/dns4/$machine/tcp/4001/p2p/$(on "$machine" 'runuser -u ciro -- ciro-coordinator identity \
        --data-dir /var/lib/ciro-coordinator') || return
  done
  for machine in "${machines[@]}"; do
    on "$machine" "printf 'CIRO__API__BIND=0.0.0.0:8080\nCIRO__CLUSTER__TOKENS=optional\nCIRO__CLUSTER__INITIAL_MEMBERS=$members\n' >/etc/ciro-coordinator/node.env
      sed -i 's|^coordinators = .*|name = \"ciro\"\ncoordinators = [\"${members//,/\",\"}\"]|' /etc/ciro-coordinator/worker.toml
      systemctl enable --quiet --now ciro-coordinator ciro-worker" || return
  done
  within 60 'the old cluster runs a job' client old-1 job submit --type sha256 --payload hello --wait --wait-timeout 10 &&
    under_load "${machines[*]}" upgrade_each "${machines[@]}" && client old-1 cluster feature-level --raise && shut_down "${machines[@]}"
}

# When the installation ends, the node is ready again.
upgrade_each() {
  local machine
  for machine in "$@"; do
    sleep 2
    on "$machine" 'apt-get install -y ./ciro.deb >/dev/null' && answers "$machine" /health/ready >/dev/null || return
  done
}

# ---------------------------------------------------------------------- image

# With a store of its own, so that no image or container of the user is touched. The store is not made a mount point,
# because the clean-up of a removed container may mount it again after the step has ended.
podman() {
  DISABLE_HC_SYSTEMD=true command podman --runtime runc --root "$SITE/store" --runroot "$SITE/running" --cgroup-manager cgroupfs --events-backend none \
    --storage-driver overlay --storage-opt overlay.skip_mount_home=true "$@"
}

step_image() {
  open_network && need_tools podman buildah runc && go_tool helm "$HELM" && make_packages || return
  PYTHON=$(python_tools kubernetes-validate "$VALIDATOR")/python || return
  # shellcheck disable=SC2317 # close_network calls it
  before_close() { podman rm --all --force --time 0 >/dev/null; }
  build_image && single_container && single_pod && pods && return
  for name in $(podman ps --all --format '{{.Names}}'); do say "--- $name" && podman logs --tail 25 "$name" 2>&1; done
  return 1
}

# Both stages run, on a base from debootstrap. The programs are not compiled again.
build_image() {
  local bytes
  step 'the image'
  tar -c -C "$(debian_tree)" . | podman import --quiet --change ENV=PATH=/usr/local/bin:/usr/sbin:/usr/bin - base >/dev/null &&
    podman build --quiet --network host --tag builder - >/dev/null <<<$'FROM base\nRUN apt-get update && apt-get install -y binutils' &&
    podman build --quiet --network none --format docker --tag ciro-coordinator --build-arg BUILDER=builder --build-arg BASE=base \
      --build-arg CIRO_BIN_DIR=/programs --volume "$CIRO_BIN_DIR:/programs:ro" . || return
  bytes=$(podman image inspect ciro-coordinator base | jq '.[0].Size - .[1].Size')
  say "the image's own layers: $((bytes / 1000000)) MB"
  [ "$bytes" -le $((LAYER_MB * 1000000)) ] || { say "that is more than $LAYER_MB MB"; return 1; }
}

# container NAME ARGUMENT...: starts it in the namespace of that name.
container() {
  say "nameserver $HUB_ADDRESS" >"$SITE/resolv.conf"
  podman run --detach --name "$1" --network "ns:/run/netns/$HUB-$1" --volume "$SITE/resolv.conf:/etc/resolv.conf:ro" \
    --no-hosts --http-proxy=false --ulimit nofile=4096 --ulimit nproc=4096 "${@:2}" >/dev/null
}

# stop_container NAME: it must end by SIGTERM, with success.
stop_container() {
  podman stop --time 30 "$1" >/dev/null && [ "$(podman wait "$1")" = 0 ] && podman rm "$1" >/dev/null && return
  say "$1 did not stop cleanly"
  return 1
}

# A node with this repository's configuration files, and a worker with variables alone.
single_container() {
  local invitation
  step 'one node and one worker'
  plug_in node && container node --volume "$ROOT/config:/app/config" ciro-coordinator && plug_in worker &&
    within 60 'the node answers' answers node /health/ready && invitation=$(podman exec node ciro-coordinator --local worker invite) &&
    container worker --env CIRO_WORKER__NETWORK__COORDINATORS=node --env "CIRO_WORKER_INVITATION=$invitation" ciro-coordinator ciro-worker &&
    within 30 'the node is healthy' podman healthcheck run node &&
    within 30 'the worker is healthy' podman healthcheck run worker &&
    podman exec node ciro-coordinator --local job submit --type sha256 --payload hello --wait || return
  ! client node job list || { say 'a node in production must require a token'; return 1; }
  stop_container worker && stop_container node
}

# A Deployment with `replicas: 1` and nothing but a ConfigMap, which a kubelet mounts read-only and as links.
single_pod() {
  step 'one pod with a ConfigMap'
  mkdir -p "$SITE/map/..data" && cp config/production.toml "$SITE/map/..data" && ln -s ..data/production.toml "$SITE/map" &&
    plug_in pod && container pod --image-volume ignore --volume "$SITE/map:/app/config:ro" ciro-coordinator &&
    within 60 'the pod is ready' answers pod /health/ready &&
    podman exec pod ciro-coordinator --local job submit --type sha256 --payload hello && stop_container pod
}

# render REPLICAS
render() {
  render_chart --values tests/deploy/values.yaml --set "node.replicas=$1" >"$SITE/manifests.yaml" &&
    printf -- '---\n{kind: Secret, metadata: {name: own}, data: {cluster.secret: %s, worker.secret: %s}}\n' \
      "$(base64 <<<'the secret of the pods in this test')" "$(base64 <<<'the secret of their workers')" >>"$SITE/manifests.yaml"
}

# start_pod NAME: with a new address, as every new pod has.
start_pod() {
  local component=worker mesh=ciro-mesh.default.svc.cluster.local
  local -a aliases=() arguments
  [[ $1 != ciro-node-* ]] || component=node aliases=("$1.$mesh" "$mesh")
  plug_in "$1" "${aliases[@]}" && "$PYTHON" tests/deploy/pod.py "$SITE/manifests.yaml" "$component" "$1" "$SITE/pods/$1" >"$SITE/pod" &&
    mapfile -t arguments <"$SITE/pod" && container "$1" "${arguments[@]}"
}

each() {
  local name
  for name in "${@:2}"; do "$1" "$name" || return; done
}

pod_is_ready() { within 90 "$1 is ready" answers "$1" /health/ready; }

replace_node_pod() { stop_container "$1" && start_pod "$1" && pod_is_ready "$1" && sleep 5; }

# A new worker has another name, and the old one stops when the new one is ready.
roll_pods() {
  each replace_node_pod ciro-node-{2,1,0} && start_pod ciro-worker-b &&
    within 60 'the new worker is ready' podman exec ciro-worker-b test -e /var/lib/ciro-worker/worker.json && stop_container ciro-worker-a
}

scale_to_five() { render 5 && each start_pod ciro-node-{3,4} && within 90 'five voters' has_voters ciro-node-0 5; }

pods() {
  step 'the pods of the chart'
  render 3 && each start_pod ciro-worker-a ciro-node-{0,1,2} && each pod_is_ready ciro-node-{0,1,2} || return
  CIRO_TOKEN=$(podman exec ciro-node-0 ciro-coordinator --local token create --name ops --can admin 2>/dev/null) || return
  export CIRO_TOKEN
  say 'a rolling update'
  has_voters ciro-node-0 3 >/dev/null && under_load "$(echo ciro-node-{0,1,2})" roll_pods || return
  say 'from three nodes to five'
  under_load "$(echo ciro-node-{0,1,2})" scale_to_five || return
  say 'all nodes are killed, and return with other addresses'
  podman rm --force --time 0 ciro-node-{0..4} >/dev/null && each start_pod ciro-node-{0..4} && each pod_is_ready ciro-node-{0..4} &&
    has_voters ciro-node-4 5 >/dev/null && client ciro-node-4 job submit --type sha256 --payload hello --wait --wait-timeout 90
}
