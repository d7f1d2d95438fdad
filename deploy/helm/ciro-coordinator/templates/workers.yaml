{{- $worker := .Values.worker -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-worker
spec:
  replicas: {{ $worker.replicas }}
  # A full cluster has no room for a new worker before an old one has stopped.
  strategy:
    rollingUpdate:
      {{- if include "ciro.isDown" . }}
      # No new worker becomes ready without nodes, and the old ones may hold the CPUs that the nodes need.
      maxUnavailable: 100%
      {{- else }}
      maxUnavailable: {{ max 1 (div $worker.replicas 4) }}
      {{- end }}
  selector:
    matchLabels:
      {{- include "ciro.selector" (list . "worker") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ciro.selector" (list . "worker") | nindent 8 }}
      annotations:
        checksum/config: {{ sha256sum $worker.config | quote }}
    spec:
      {{- include "ciro.pod" (list . $worker) | nindent 6 }}
      terminationGracePeriodSeconds: {{ $worker.terminationGracePeriodSeconds }}
      {{- with $worker.runtimeClassName }}
      runtimeClassName: {{ . }}
      {{- end }}
      containers:
        - name: worker
          image: {{ $worker.image | default (include "ciro.image" .) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # Every pod has a new key, so it unregisters when it stops.
          args: [ciro-worker, --config, /app/config/worker.toml, --leave]
          {{- include "ciro.env" (list (include "ciro.workerEnv" . | fromYamlArray) $worker.env) | nindent 10 }}
          readinessProbe:
            exec: {command: [test, -e, /var/lib/ciro-worker/worker.json]}
            periodSeconds: 5
          resources:
            {{- toYaml $worker.resources | nindent 12 }}
          {{- include "ciro.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ciro-worker}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /app/config, readOnly: true}
            - {name: secret, mountPath: /app/secret, readOnly: true}
            {{- with $worker.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: data
          emptyDir:
            sizeLimit: {{ $worker.dataSize }}
        {{- with $worker.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        - name: config
          configMap:
            name: {{ .Release.Name }}-config
            items: [{key: worker.toml, path: worker.toml}]
        # Without the nodes' own secret, with which a job could join as a node.
        - name: secret
          secret:
            secretName: {{ .Values.existingSecret | default (printf "%s-secret" .Release.Name) }}
            items: [{key: worker.secret, path: worker.secret}]
            defaultMode: 288
            optional: true
