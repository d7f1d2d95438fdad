# shellcheck shell=bash
# The step `kubelet` of test.sh: the commands of docs/guides/kubernetes.md on a real cluster, with the Dockerfile's image.

. "$(dirname "${BASH_SOURCE[0]}")/kubernetes.sh"

KUBERNETES_GUIDE=$ROOT/docs/guides/kubernetes.md
NODE_PODS=app.kubernetes.io/component=node
WORKER_PODS=app.kubernetes.io/component=worker

step_kubelet() {
  can_isolate 'THE CHART ON A CLUSTER' && need_docker && need_kubernetes && given_or_debug_programs && isolated try_chart
}

try_chart() {
  export REGISTRY=localhost:5000 # nothing listens there, so an image that was not imported cannot be pulled
  save_images && start_kubernetes "$SITE/images.tar" && mkdir "$SITE/user" && cp -r deploy "$SITE/user" && cd "$SITE/user" || return
  wrong_image_is_repaired && remove_release && small_cluster_is_repaired && remove_release && chart_installs &&
    chart_upgrades && chart_grows && chart_guards_majority && chart_shrinks && pods_survive_a_crash && return
  kubectl get pods --output wide
  kubectl logs --selector app.kubernetes.io/instance=ciro --prefix --tail 5 | cut -c 1-300
  kubectl get events --sort-by lastTimestamp | tail -n 15
  return 1
}

save_images() {
  local image=$REGISTRY/ciro-coordinator
  step 'the image and the cluster'
  start_docker && docker build --quiet --tag "$image:latest" --tag "$image:next" . >/dev/null &&
    stand_in sandbox 'ENTRYPOINT ["sleep", "infinity"]' &&
    docker save --output "$SITE/images.tar" "$image:latest" "$image:next" sandbox && stop_process "$SITE/docker.pid" 60
}

# ------------------------------------------------------------------ the guide

# run_commands LINES: in one shell, until one fails. Their output is in SITE/said.
run_commands() { bash -eo pipefail -c "$1" >"$SITE/said" 2>&1 || { cat "$SITE/said"; return 1; }; }

installation() { commands_under "$KUBERNETES_GUIDE" Install; }

write_values() { run_commands "$(installation | sed '/^END$/q')"; }

# The guide's command, with further options.
upgrade_chart() { eval "$(installation | grep '^helm ')" '"$@"' >"$SITE/notes"; }

said_digest() { grep "$(digest_of hello)" "$SITE/said" || { say 'the job has no result:'; cat "$SITE/said"; return 1; }; }

guides_job_completes() { run_commands "$(installation | tail -n 1)" && said_digest; }

# --------------------------------------------- first installations that fail

wrong_image_is_repaired() {
  step 'a first installation with a wrong image'
  write_values && sed -i 's/tag: latest/tag: mistaken/' ciro.yaml && upgrade_chart &&
    within 240 'no pod gets its image' pods_are app.kubernetes.io/instance=ciro 4 \
      '.containerStatuses[0].state.waiting.reason // "" | test("ImagePull")' &&
    write_values && repair_installation
}

# A worker takes both CPUs while the nodes wait for their volumes. The repair keeps two workers, because a single one
# would be replaced by any upgrade.
small_cluster_is_repaired() {
  step "a first installation with the chart's defaults on two CPUs"
  write_values && sed -i '/^node:/d; /^worker:/d' ciro.yaml && upgrade_chart &&
    within 240 'a worker runs' pods_are "$WORKER_PODS" 1 '.phase == "Running"' && renew_volumes &&
    within 240 'no node fits' pods_are "$NODE_PODS" 3 'any(.conditions[]?; .message // "" | test("Insufficient cpu"))' &&
    write_values && sed -i '/^worker:/s/replicas: 1/replicas: 2/' ciro.yaml && repair_installation
}

# pods_are SELECTOR COUNT CONDITION: whether so many pods have a status that meets the condition.
pods_are() { kubectl get pods --selector "$1" --output json | jq -e "[.items[].status | select($3)] | length == $2"; }

repair_installation() {
  run_commands "$(commands_under "$KUBERNETES_GUIDE" 'If no node becomes ready')" && rolled_out 3 && guides_job_completes
}

# The volumes are removed too, until `renew_volumes`.
remove_release() {
  helm uninstall ciro >/dev/null && within 240 'all pods have ended' pods_are app.kubernetes.io/instance=ciro 0 true &&
    kubectl delete persistentvolumeclaims,persistentvolumes --all --timeout 5m >/dev/null && rm -r "$SITE"/volume-?
}

renew_volumes() { each add_volume {1..5}; }

# ------------------------------------------------------ a cluster that works

chart_installs() {
  step "the guide's installation, and a client with a token and the certificate"
  renew_volumes && run_commands "$(installation)" && said_digest &&
    run_commands "$(commands_under "$KUBERNETES_GUIDE" 'Call the API')"$'\n''umask 077; echo "$TOKEN" >token' || return
  grep -q '"leader' "$SITE/said" || { say 'the status names no leader:'; cat "$SITE/said"; return 1; }
  export CIRO_TOKEN_FILE=$PWD/token SSL_CERT_FILE=$PWD/ca.crt
  # shellcheck disable=SC2317 # it replaces that of hosts.sh, for under_load and has_voters
  client() { ciro-coordinator --node https://ciro-api:8080 --patience 120 "${@:2}"; }
  has_voters ciro-api 3 >/dev/null && curl -sS --oauth2-bearer "$(<token)" http://ciro-api:8080/jobs | grep -q plain_http
}

# rolled_out REPLICAS: waits until there are so many nodes, and all pods are up to date and ready.
rolled_out() {
  local workers
  workers=$(kubectl get deployment ciro-worker --output jsonpath='{.spec.replicas}') || return
  kubectl rollout status statefulset/ciro-node --timeout 10m >/dev/null && kubectl rollout status deployment/ciro-worker --timeout 10m >/dev/null &&
    within 240 "$1 nodes remain" pods_are "$NODE_PODS" "$1" true && within 240 'no old worker remains' pods_are "$WORKER_PODS" "$workers" true
}

# change_values SCRIPT REPLICAS OPTION...: edits ciro.yaml with sed, and upgrades.
change_values() { sed -i "$1" ciro.yaml && upgrade_chart "${@:3}" && rolled_out "$2"; }

# The client keeps its copy of the CA, so the certificate must outlive all upgrades.
chart_upgrades() {
  step 'another image, under load'
  under_load ciro-api change_values 's/tag: latest/tag: next/' 3 &&
    [ "$(kubectl get pods --output jsonpath='{.items[*].spec.containers[0].image}' | grep -o :next | wc -l)" = 4 ]
}

chart_grows() {
  step 'from three nodes to five, under load'
  under_load ciro-api change_values '/^node:/s/replicas: 3/replicas: 5/' 5 && within 240 'five voters' has_voters ciro-api 5
}

# refuses WORDS COMMAND...
refuses() {
  local said
  ! said=$("${@:2}" 2>&1) && grep -q "$1" <<<"$said" || { say "not refused with '$1': $said"; return 1; }
}

# signal_node SIGNAL POD
signal_node() {
  local container
  container=$(kubectl get pod "$2" --output jsonpath='{.status.containerStatuses[0].containerID}') &&
    ctr --namespace k8s.io tasks kill --signal "$1" "${container#*//}"
}

# while_frozen POD COMMAND...
while_frozen() {
  signal_node SIGSTOP "$1" && kubectl wait --for condition=Ready=false "pod/$1" --timeout 3m >/dev/null && "${@:2}" &&
    signal_node SIGCONT "$1" && kubectl wait --for condition=Ready "pod/$1" --timeout 5m >/dev/null
}

chart_guards_majority() {
  step 'upgrades that could cost the majority'
  refuses '5 nodes run' helm upgrade ciro "$CHART" --set image.tag=next &&
    refuses 'still a member' upgrade_chart --set node.replicas=3,node.shrink=true &&
    while_frozen ciro-node-0 refuses 'ciro-node-0 is not ready' upgrade_chart && while_frozen ciro-node-4 upgrade_chart
}

remove_member() {
  local id
  id=$(client ciro-api --json cluster list | jq -er --arg pod "/$1." '.members[] | select(.address | contains($pod)) | .id') &&
    client ciro-api cluster remove --force "$id" && kubectl wait --for condition=Ready=false "pod/$1" --timeout 3m >/dev/null
}

# The last check is that a variable of the user replaces that of the chart.
chart_shrinks() {
  step 'from five nodes to three'
  each remove_member ciro-node-{4,3} && change_values '/^node:/s/replicas: 5/replicas: 3/' 3 --set node.shrink=true &&
    has_voters ciro-api 3 >/dev/null && guides_job_completes &&
    upgrade_chart --dry-run=server --set 'node.env[0].name=CIRO__CLUSTER__PEERS,node.env[0].value=own' &&
    [ "$(grep -c '"CIRO__CLUSTER__PEERS"' "$SITE/notes")" = 1 ]
}

pods_survive_a_crash() {
  local job
  step 'all nodes are killed, and return with other addresses'
  job=$(client ciro-api job submit --type sha256 --payload before) && each kill_node ciro-node-{0,1,2} &&
    kubectl delete pods --selector "$NODE_PODS" >/dev/null &&
    within 600 'three nodes are ready' pods_are "$NODE_PODS" 3 '.containerStatuses[0].ready' &&
    client ciro-api job wait "$job" >/dev/null && guides_job_completes
}

kill_node() { signal_node SIGKILL "$1"; }
