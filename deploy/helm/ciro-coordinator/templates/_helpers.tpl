{{/* The labels that select the pods of a component. Takes the root context and the component's name. */}}
{{- define "ciro.selector" -}}
app.kubernetes.io/name: ciro-coordinator
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The DNS name that has the addresses of all nodes. */}}
{{- define "ciro.mesh" -}}
{{ .Release.Name }}-mesh.$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "ciro.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | toString }}
{{- end }}

{{/* The fields that all pods share. Takes the root context and the component's values. */}}
{{- define "ciro.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with (first .).Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with (last .).nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with (last .).tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "ciro.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Not empty if a pod is ready. Takes the root context and the pod's name. */}}
{{- define "ciro.isReady" -}}
{{- range lookup "v1" "Pod" (first .).Release.Namespace (last .) | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}yes{{ end }}
{{- end }}
{{- end }}

{{/* The number of nodes before this upgrade. It is 0 for an installation, and for `helm template`. */}}
{{- define "ciro.runningNodes" -}}
{{ lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-node" .Release.Name) | dig "spec" "replicas" 0 }}
{{- end }}

{{/* Not empty if there are nodes and none is ready, as after a failed installation. An upgrade is then a repair. */}}
{{- define "ciro.isDown" -}}
{{- $running := include "ciro.runningNodes" . | int }}
{{- $ready := false }}
{{- range until $running }}
{{- $ready = or $ready (include "ciro.isReady" (list $ (printf "%s-node-%d" $.Release.Name .))) }}
{{- end }}
{{- if and $running (not $ready) }}yes{{ end }}
{{- end }}

{{- define "ciro.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" .Release.Name) }}
{{- end }}

{{/* The variables of a container. Takes those of the chart and those of the user, which replace them. */}}
{{- define "ciro.env" -}}
{{- $own := dict }}
{{- range last . }}{{ $_ := set $own .name true }}{{ end -}}
env:
{{- range first . }}
{{- if not (hasKey $own .name) }}
  - {{ toJson . }}
{{- end }}
{{- end }}
{{- range last . }}
  - {{ toJson . }}
{{- end }}
{{- end }}

{{- define "ciro.nodeEnv" -}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: CIRO__NETWORK__EXTERNAL_ADDRESSES, value: "/dns/$(POD_NAME).{{ include "ciro.mesh" . }}/tcp/4001"}
- {name: CIRO__CLUSTER__PEERS, value: "{{ include "ciro.mesh" . }}"}
- {name: CIRO__CLUSTER__EXPECT, valueFrom: {configMapKeyRef: {name: {{ .Release.Name }}-config, key: expect}}}
- {name: CIRO__CLUSTER__SECRET_FILE, value: /app/secret/cluster.secret}
- {name: CIRO__CLUSTER__WORKER_SECRET_FILE, value: /app/secret/worker.secret}
{{- if (.Values.tls).enabled }}
- {name: CIRO__API__TLS_CERTIFICATE_FILE, value: /app/tls/tls.crt}
- {name: CIRO__API__TLS_KEY_FILE, value: /app/tls/tls.key}
{{- end }}
{{- end }}

{{- define "ciro.workerEnv" -}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: CIRO_WORKER__NETWORK__COORDINATORS, value: "{{ include "ciro.mesh" . }}"}
- {name: CIRO_WORKER__NETWORK__SECRET_FILE, value: /app/secret/worker.secret}
{{- end }}
