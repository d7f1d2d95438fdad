# shellcheck shell=bash
# For kubelet.sh: a Kubernetes cluster of one machine, inside `isolated`. Its pods may request two CPUs in all.
#
# It has a kubelet, containerd, kube-proxy, CoreDNS and five volumes. Its network does not enforce network policies.

SERVICE_RANGE=10.96.0.0/24
POD_RANGE=10.244.0.0/24
CONTROLLERS=statefulset,deployment,replicaset,endpointslice,endpoint,serviceaccount,root-ca-cert-publisher,garbagecollector
CONTROLLERS+=,persistentvolume-binder,pvc-protection,pv-protection,disruption,nodelifecycle

need_kubernetes() {
  local home
  home=$(cache_dir)/kubernetes
  PATH=$home/bin:$PATH
  need_tools openssl && CNI_PLUGINS=$(unpacked containernetworking-plugins)/usr/lib/cni || return
  type -P kube-{apiserver,controller-manager,scheduler,proxy} kubelet kubectl etcd coredns helm >/dev/null && return
  type -P micromamba >/dev/null || skip 'neither Kubernetes nor micromamba is installed: THE CHART WAS NOT INSTALLED' || return
  rm -rf "$home" && micromamba create --quiet --yes --prefix "$home" --override-channels --channel conda-forge \
    kubernetes-{server,node,client,helm} etcd coredns
}

# start_kubernetes ARCHIVE: the archive has the cluster's images, among them `sandbox`.
start_kubernetes() {
  export KUBECONFIG=$SITE/kubeconfig
  start_containerd "$1" && start_api_server && start_controllers && start_kubelet && start_services && each add_volume {1..5} &&
    within 180 'the machine is ready' kubectl wait --for condition=Ready node/machine --timeout 5s &&
    within 180 'pods can be created' kubectl get serviceaccount default
}

start_containerd() {
  mkdir "$SITE/cni" || return
  cat >"$SITE/cni/pods.conflist" <<TEXT
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "$POD_RANGE", "routes": [{"dst": "0.0.0.0/0"}]}}]}
TEXT
  cat >"$SITE/cri.toml" <<TEXT
version = 2
root = '$SITE/cri'
disabled_plugins = ['io.containerd.internal.v1.opt']
[plugins.'io.containerd.grpc.v1.cri']
sandbox_image = 'sandbox'
restrict_oom_score_adj = true
disable_hugetlb_controller = true
disable_apparmor = true
cni = {bin_dir = '$CNI_PLUGINS', conf_dir = '$SITE/cni'}
TEXT
  serve containerd containerd --config "$SITE/cri.toml"
  within 120 'containerd answers' ctr version && ctr --namespace k8s.io images import "$1" >/dev/null
}

start_api_server() {
  local token
  token=$(openssl rand -hex 16)
  openssl genrsa -out "$SITE/accounts.key" 2048 2>/dev/null && say "$token,admin,1,system:masters" >"$SITE/tokens" || return
  serve etcd etcd --unsafe-no-fsync --data-dir "$SITE/etcd"
  serve api kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$OWN_ADDRESS" --cert-dir "$SITE" \
    --token-auth-file "$SITE/tokens" --service-cluster-ip-range "$SERVICE_RANGE" --kubelet-preferred-address-types InternalIP \
    --service-account-issuer test --service-account-key-file "$SITE/accounts.key" --service-account-signing-key-file "$SITE/accounts.key"
  {
    kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify &&
      kubectl config set-credentials admin --token "$token" &&
      kubectl config set-context test --cluster test --user admin && kubectl config use-context test
  } >/dev/null && within 240 'the API server is ready' kubectl get namespace default
}

start_controllers() {
  local -a options=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
  serve scheduler kube-scheduler "${options[@]}"
  serve controllers kube-controller-manager "${options[@]}" --controllers "$CONTROLLERS" \
    --service-account-private-key-file "$SITE/accounts.key" --root-ca-file "$SITE/apiserver.crt"
}

start_kubelet() {
  local cpus
  cpus=$(getconf _NPROCESSORS_ONLN)
  cat >"$SITE/kubelet.yaml" <<TEXT
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
systemReserved: {cpu: "$((cpus > 2 ? cpus - 2 : 0))"}
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
clusterDNS: [$OWN_ADDRESS]
clusterDomain: cluster.local
resolvConf: ""
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 1Gi}
TEXT
  serve kubelet kubelet --config "$SITE/kubelet.yaml" --kubeconfig "$KUBECONFIG" --node-ip "$OWN_ADDRESS" --root-dir "$SITE/kubelet"
}

# Services get addresses and names, which this machine can use as a pod does.
start_services() {
  ip route add "$SERVICE_RANGE" dev eth0 && say 1 >/proc/sys/net/ipv4/ip_forward || return
  serve proxy kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode iptables --cluster-cidr "$POD_RANGE" --oom-score-adj 0 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
  printf '%s\n' '. {' "bind $OWN_ADDRESS" 'cache 30' 'kubernetes cluster.local {' "kubeconfig $KUBECONFIG test" '}' '}' >"$SITE/Corefile"
  serve dns coredns -conf "$SITE/Corefile"
  say 'search default.svc.cluster.local' >>/etc/resolv.conf
}

# add_volume NUMBER: unlike a hostPath, a local volume gets the pod's fsGroup.
add_volume() {
  mkdir "$SITE/volume-$1" && kubectl create --filename - >/dev/null <<TEXT
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$1}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $SITE/volume-$1}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
TEXT
}
