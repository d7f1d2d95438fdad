# shellcheck shell=bash
# The step `kubernetes` of test.sh: the helm commands of docs/guides/kubernetes.md against a real API server and controller.
# No kubelet runs, so this script marks pods as ready.

step_kubernetes() {
  need_kubernetes && need_tools openssl curl jq && debug_programs || return
  SITE=$(mktemp -d) SERVERS=()
  trap 'kill -9 "${SERVERS[@]}" 2>/dev/null; rm -rf "$SITE"' EXIT
  export KUBECONFIG=$SITE/kubeconfig REGISTRY=registry.example
  start_control_plane && ln -s "$ROOT/deploy" "$SITE" && cd "$SITE" || return
  step 'install, grow, and upgrade'
  eval "$(sed -n '/^cat >ciro.yaml/,/^helm /p' "$ROOT/docs/guides/kubernetes.md")" >/dev/null && pods_become_ready 3 || return
  kubectl get secret ciro-tls -o jsonpath='{.data}' >certificate.json
  sed -i 's/replicas: 3/replicas: 5/' ciro.yaml && upgrade_chart && pods_become_ready 5 || return
  refuses '5 nodes run' helm upgrade ciro "$CHART" --set image.tag=next || return
  set_ready ciro-node-0 False && refuses 'ciro-node-0 is not ready' upgrade_chart --set image.tag=next || return
  set_ready ciro-node-0 True && set_ready ciro-node-4 False && upgrade_chart --set image.tag=next && pods_become_ready 5 || return
  step "a variable of the chart is replaced, and the cluster shrinks"
  upgrade_chart --set 'node.env[0].name=CIRO__NETWORK__EXTERNAL_ADDRESSES,node.env[0].value=/dns/own/tcp/1' && pods_become_ready 5 || return
  sed -i 's/replicas: 5/replicas: 3/' ciro.yaml && refuses 'still a member' upgrade_chart --set node.shrink=true || return
  set_ready ciro-node-3 False && set_ready ciro-node-4 False && upgrade_chart --set node.shrink=true && pods_become_ready 3 || return
  kubectl get secret ciro-tls -o jsonpath='{.data}' | diff -q - certificate.json && client_checks_certificate
}

need_kubernetes() {
  local home
  home=$(cache_dir)/kubernetes
  PATH=$home/bin:$PATH
  type -P kube-apiserver kube-controller-manager kubectl etcd helm >/dev/null && return
  type -P micromamba >/dev/null || skip 'neither Kubernetes nor micromamba is installed: UPGRADES OF THE CHART WERE NOT CHECKED' || return
  micromamba create --quiet --yes --prefix "$home" --channel conda-forge kubernetes-server kubernetes-client kubernetes-helm etcd
}

in_background() {
  "$@" >"$SITE/${1##*/}.log" 2>&1 &
  SERVERS+=($!)
  disown
}

start_control_plane() {
  local token api
  token=$(openssl rand -hex 16)
  free_port api
  openssl genrsa -out "$SITE/accounts.key" 2048 2>/dev/null && echo "$token,admin,1,system:masters" >"$SITE/tokens" || return
  (cd "$SITE" && exec etcd --unsafe-no-fsync --listen-client-urls unix://etcd:1 --advertise-client-urls unix://etcd:1 \
    --listen-peer-urls unix://etcd:2) >"$SITE/etcd.log" 2>&1 &
  SERVERS+=($!)
  disown
  in_background kube-apiserver --etcd-servers "unix://$SITE/etcd:1" --bind-address 127.0.0.1 --secure-port "$api" \
    --advertise-address 192.0.2.1 --cert-dir "$SITE" --token-auth-file "$SITE/tokens" --service-cluster-ip-range 10.96.0.0/24 \
    --service-account-issuer test --service-account-key-file "$SITE/accounts.key" \
    --service-account-signing-key-file "$SITE/accounts.key" --disable-admission-plugins ServiceAccount
  {
    kubectl config set-cluster test --server "https://127.0.0.1:$api" --insecure-skip-tls-verify &&
      kubectl config set-credentials admin --token "$token" &&
      kubectl config set-context test --cluster test --user admin && kubectl config use-context test
  } >/dev/null && within 120 'the API server is ready' kubectl get namespace default || return
  in_background kube-controller-manager --kubeconfig "$KUBECONFIG" --controllers statefulset --leader-elect=false --secure-port 0
}

# The guide's command, with further options.
upgrade_chart() { eval "$(grep -m 1 '^helm ' "$ROOT/docs/guides/kubernetes.md")" '"$@"' >/dev/null; }

# refuses WORDS COMMAND...
refuses() {
  local said
  ! said=$("${@:2}" 2>&1) && grep -q "$1" <<<"$said" || { say "not refused with '$1': $said"; return 1; }
}

# set_ready POD True|False. The time is long ago, so that the controller does not wait for minReadySeconds.
set_ready() {
  local condition="{\"type\": \"Ready\", \"status\": \"$2\", \"lastTransitionTime\": \"2020-01-01T00:00:00Z\"}"
  kubectl patch pod "$1" --subresource status --patch "{\"status\": {\"phase\": \"Running\", \"conditions\": [$condition]}}" >/dev/null
}

# Starts new pods as a kubelet would, and says whether the rollout is complete.
rolled_out() { # REPLICAS
  local pod
  for pod in $(kubectl get pods --field-selector status.phase=Pending -o jsonpath='{.items[*].metadata.name}'); do
    set_ready "$pod" True
  done
  kubectl get statefulset ciro-node -o json | jq -e --argjson n "$1" '.status.observedGeneration == .metadata.generation
    and (.status | [.replicas, .readyReplicas, .updatedReplicas] == [$n, $n, $n])' >/dev/null
}

pods_become_ready() { within 120 "$1 nodes are up to date" rolled_out "$1"; }

# A production node with the chart's certificate serves curl under the name of the service.
client_checks_certificate() {
  local file port token
  step 'a client with a token and a checked certificate'
  for file in ca.crt tls.crt tls.key; do jq -r ".\"$file\"" certificate.json | base64 -d >"$file"; done
  free_port port
  in_background "$(bin ciro-coordinator)" start --environment production --data-dir "$SITE/node" --api-bind "127.0.0.1:$port" \
    --p2p-port "$port" --set api.tls_certificate_file=tls.crt --set api.tls_key_file=tls.key --set api.trust_local=false
  within 60 'the node is ready' test -e node/node.json &&
    token=$("$(bin ciro-coordinator)" --local=node token create --name ops --can admin 2>/dev/null) &&
    curl -fsS -o /dev/null --noproxy '*' --cacert ca.crt --resolve "ciro-api:$port:127.0.0.1" --oauth2-bearer "$token" "https://ciro-api:$port/jobs" &&
    curl -sS --noproxy '*' --oauth2-bearer "$token" "http://127.0.0.1:$port/jobs" | grep -q plain_http
}
