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
