apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
data:
  # Only new pods need it, so a change restarts none.
  expect: {{ .Values.node.replicas | quote }}
  coordinator.toml: |
    {{- .Values.node.config | trim | nindent 4 }}
  worker.toml: |
    {{- .Values.worker.config | trim | nindent 4 }}
{{- if not .Values.existingSecret }}
{{- $name := printf "%s-secret" .Release.Name }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
data:
  cluster.secret: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "cluster.secret" (randAlphaNum 48 | b64enc) }}
  worker.secret: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "worker.secret" (randAlphaNum 48 | b64enc) }}
{{- end }}
