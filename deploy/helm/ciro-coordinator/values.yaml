# See docs/guides/kubernetes.md. With these defaults, the pods request 5.5 CPUs and 5.5 GiB of memory in all.

image:
  # Build it with `docker build`, and push it to a registry that your cluster can read.
  repository: ciro-coordinator
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# A Secret with the keys cluster.secret and worker.secret. Empty: Helm makes one at the installation, and keeps it.
# Set it if you apply the output of `helm template`, which would have another secret every time.
existingSecret: ""

clusterDomain: cluster.local

# Lets only the pods of this release reach the mesh port.
networkPolicy: true

# One certificate for the service of the API, which clients can check. Without it each node shows its own.
tls:
  enabled: false
  # A Secret with tls.crt and tls.key, such as one of cert-manager. Empty: Helm makes one for ten years, and keeps it.
  existingSecret: ""
  # Further names for the certificate that Helm makes. To change them, delete its Secret before the upgrade.
  names: []

node:
  # 1, 3 or 5. New pods join by themselves. Before you lower it, remove the nodes from the cluster.
  replicas: 3
  # Set these only for one command: shrink allows fewer replicas, and force skips all checks of an upgrade.
  shrink: false
  force: false
  # The configuration file. The chart sets the addresses and the keys for forming the cluster.
  config: |
    environment = "production"
  # Further variables, as in a pod: for instance CIRO__DATABASE_URL from a Secret. They replace those of the chart.
  env: []
  # Further volumes, such as a certificate or a keystore.
  volumes: []
  volumeMounts: []
  storage:
    size: 20Gi
    # Empty: the default class.
    className: ""
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 2Gi}
  # Whether two nodes must not share a machine. If false, they only avoid it.
  requireSeparateMachines: false
  nodeSelector: {}
  tolerations: []

worker:
  replicas: 2
  # An image with the programs that your jobs run, built FROM the one above. Empty: that one.
  image: ""
  # Give each type a max_memory_mb: Kubernetes kills the worker and all its jobs if together they exceed the limit below.
  config: |
    [limits]
    disk_mb = 8192

    [jobs.sha256]
    command = ["sha256sum"]
    max_memory_mb = 512

    [jobs.wordcount]
    command = ["wc", "-w"]
    max_memory_mb = 512
  env: []
  # The worker offers what its limits allow, so it requests as much. Keep the storage above limits.disk_mb in `config`.
  resources:
    requests: {cpu: "2", memory: 2Gi, ephemeral-storage: 10Gi}
    limits: {cpu: "2", memory: 2Gi}
  dataSize: 10Gi
  # Well above worker.shutdown_grace_secs. The last checkpoints of jobs must be sent within it.
  terminationGracePeriodSeconds: 60
  # Such as nvidia, which k3s needs for GPUs.
  runtimeClassName: ""
  # Further volumes, and where the worker has them.
  volumes: []
  volumeMounts: []
  nodeSelector: {}
  tolerations: []
