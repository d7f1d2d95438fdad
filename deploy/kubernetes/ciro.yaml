# Made from the Helm chart by: UPDATE_GOLDENFILES=1 scripts/test.sh manifests
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ciro-node
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: ciro-coordinator
      app.kubernetes.io/instance: "ciro"
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8080}]
    - ports: [{port: 4001, protocol: TCP}, {port: 4001, protocol: UDP}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: ciro-coordinator
              app.kubernetes.io/instance: "ciro"
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ciro-node
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ciro-coordinator
      app.kubernetes.io/instance: "ciro"
      app.kubernetes.io/component: node
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: ciro-config
data:
  # Only new pods need it, so a change restarts none.
  expect: "3"
  coordinator.toml: |
    environment = "production"
  worker.toml: |
    [limits]
    disk_mb = 8192
    
    [jobs.sha256]
    command = ["sha256sum"]
    max_memory_mb = 512
    
    [jobs.wordcount]
    command = ["wc", "-w"]
    max_memory_mb = 512
---
# The addresses of all nodes. They must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: ciro-mesh
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ciro-coordinator
    app.kubernetes.io/instance: "ciro"
    app.kubernetes.io/component: node
  ports:
    - {name: mesh, port: 4001, protocol: TCP}
    - {name: mesh-quic, port: 4001, protocol: UDP}
---
# The REST API of the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: ciro-api
spec:
  selector:
    app.kubernetes.io/name: ciro-coordinator
    app.kubernetes.io/instance: "ciro"
    app.kubernetes.io/component: node
  ports:
    - {name: api, port: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ciro-worker
spec:
  replicas: 2
  # A full cluster has no room for a new worker before an old one has stopped.
  strategy:
    rollingUpdate:
      maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ciro-coordinator
      app.kubernetes.io/instance: "ciro"
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ciro-coordinator
        app.kubernetes.io/instance: "ciro"
        app.kubernetes.io/component: worker
      annotations:
        checksum/config: "4f8f5370e785708cec4c605f24241f50a2339966897f3c71c2dd9eed10c904f4"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 60
      containers:
        - name: worker
          image: ciro-coordinator:latest
          imagePullPolicy: IfNotPresent
          # Every pod has a new key, so it unregisters when it stops.
          args: [ciro-worker, --config, /app/config/worker.toml, --leave]
          env:
            - {"name":"POD_NAMESPACE","valueFrom":{"fieldRef":{"fieldPath":"metadata.namespace"}}}
            - {"name":"CIRO_WORKER__NETWORK__COORDINATORS","value":"ciro-mesh.$(POD_NAMESPACE).svc.cluster.local"}
            - {"name":"CIRO_WORKER__NETWORK__SECRET_FILE","value":"/app/secret/worker.secret"}
          readinessProbe:
            exec: {command: [test, -e, /var/lib/ciro-worker/worker.json]}
            periodSeconds: 5
          resources:
            limits:
              cpu: "2"
              memory: 2Gi
            requests:
              cpu: "2"
              ephemeral-storage: 10Gi
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ciro-worker}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /app/config, readOnly: true}
            - {name: secret, mountPath: /app/secret, readOnly: true}
      volumes:
        - name: data
          emptyDir:
            sizeLimit: 10Gi
        - {name: tmp, emptyDir: {}}
        - name: config
          configMap:
            name: ciro-config
            items: [{key: worker.toml, path: worker.toml}]
        # Without the nodes' own secret, with which a job could join as a node.
        - name: secret
          secret:
            secretName: ciro-secret
            items: [{key: worker.secret, path: worker.secret}]
            defaultMode: 288
            optional: true
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ciro-node
spec:
  replicas: 3
  serviceName: ciro-mesh
  # No node is ready before the others run. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: ciro-coordinator
      app.kubernetes.io/instance: "ciro"
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ciro-coordinator
        app.kubernetes.io/instance: "ciro"
        app.kubernetes.io/component: node
      annotations:
        checksum/config: "09f58d853eb191f336ee4b3db9423c231c36575d771fc45dd19cfe7dce352069"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: ciro-coordinator
                    app.kubernetes.io/instance: "ciro"
                    app.kubernetes.io/component: node
      containers:
        - name: node
          image: ciro-coordinator:latest
          imagePullPolicy: IfNotPresent
          args: [ciro-node]
          env:
            - {"name":"POD_NAME","valueFrom":{"fieldRef":{"fieldPath":"metadata.name"}}}
            - {"name":"POD_NAMESPACE","valueFrom":{"fieldRef":{"fieldPath":"metadata.namespace"}}}
            - {"name":"POD_IP","valueFrom":{"fieldRef":{"fieldPath":"status.podIP"}}}
            - {"name":"CIRO__NETWORK__EXTERNAL_ADDRESSES","value":"/dns/$(POD_NAME).ciro-mesh.$(POD_NAMESPACE).svc.cluster.local/tcp/4001"}
            - {"name":"CIRO__CLUSTER__PEERS","value":"ciro-mesh.$(POD_NAMESPACE).svc.cluster.local"}
            - {"name":"CIRO__CLUSTER__EXPECT","valueFrom":{"configMapKeyRef":{"key":"expect","name":"ciro-config"}}}
            - {"name":"CIRO__CLUSTER__SECRET_FILE","value":"/app/secret/cluster.secret"}
            - {"name":"CIRO__CLUSTER__WORKER_SECRET_FILE","value":"/app/secret/worker.secret"}
          ports:
            - {name: api, containerPort: 8080}
            - {name: mesh, containerPort: 4001, protocol: TCP}
            - {name: mesh-quic, containerPort: 4001, protocol: UDP}
          # Opening a large store takes a while.
          startupProbe:
            httpGet: {path: /health/live, port: api}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /health/live, port: api}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: api}
            periodSeconds: 2
            timeoutSeconds: 2
          # Services stop sending requests first. Then SIGTERM makes a leader hand over.
          lifecycle:
            preStop: {exec: {command: [sleep, "3"]}}
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ciro-coordinator}
            - {name: config, mountPath: /app/config, readOnly: true}
            - {name: secret, mountPath: /app/secret, readOnly: true}
      volumes:
        - name: config
          configMap: {name: ciro-config}
        - name: secret
          secret: {secretName: ciro-secret, defaultMode: 288}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
