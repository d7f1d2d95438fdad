{{- $node := .Values.node -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-node
spec:
  replicas: {{ $node.replicas }}
  serviceName: {{ .Release.Name }}-mesh
  # No node is ready before the others run. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "ciro.selector" (list . "node") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ciro.selector" (list . "node") | nindent 8 }}
      annotations:
        checksum/config: {{ sha256sum $node.config | quote }}
    spec:
      {{- include "ciro.pod" (list . $node) | nindent 6 }}
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          {{- if $node.requireSeparateMachines }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "ciro.selector" (list . "node") | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "ciro.selector" (list . "node") | nindent 20 }}
          {{- end }}
      containers:
        - name: node
          image: {{ include "ciro.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [ciro-node]
          {{- include "ciro.env" (list (include "ciro.nodeEnv" . | fromYamlArray) $node.env) | nindent 10 }}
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
            {{- toYaml $node.resources | nindent 12 }}
          {{- include "ciro.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ciro-coordinator}
            - {name: config, mountPath: /app/config, readOnly: true}
            - {name: secret, mountPath: /app/secret, readOnly: true}
            {{- if (.Values.tls).enabled }}
            - {name: api-tls, mountPath: /app/tls, readOnly: true}
            {{- end }}
            {{- range $node.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ .Release.Name }}-config}
        - name: secret
          secret: {secretName: {{ .Values.existingSecret | default (printf "%s-secret" .Release.Name) }}, defaultMode: 288}
        {{- if (.Values.tls).enabled }}
        - name: api-tls
          secret: {secretName: {{ include "ciro.tlsSecret" . }}, defaultMode: 288}
        {{- end }}
        {{- range $node.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $node.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ $node.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-node
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "ciro.selector" (list . "node") | nindent 6 }}
