{{- if and (.Values.tls).enabled (not (.Values.tls).existingSecret) }}
{{- $secret := include "ciro.tlsSecret" . }}
{{- $data := lookup "v1" "Secret" .Release.Namespace $secret | dig "data" dict }}
{{- if not $data }}
{{- $service := printf "%s-api" .Release.Name }}
{{- $inNamespace := printf "%s.%s" $service .Release.Namespace }}
{{- $names := list $service $inNamespace (printf "%s.svc" $inNamespace) (printf "%s.svc.%s" $inNamespace .Values.clusterDomain) "localhost" }}
{{- $authority := genCA (printf "%s-ca" .Release.Name) 3650 }}
{{- $made := genSignedCert $service (list "127.0.0.1") (concat $names (.Values.tls.names | default list)) 3650 $authority }}
{{- $data = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $made.Cert) "tls.key" (b64enc $made.Key) }}
{{- end -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
type: kubernetes.io/tls
data: {{ toJson $data }}
{{- end }}
