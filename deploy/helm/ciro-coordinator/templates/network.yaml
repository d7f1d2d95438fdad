# The addresses of all nodes. They must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-mesh
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "ciro.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: mesh, port: 4001, protocol: TCP}
    - {name: mesh-quic, port: 4001, protocol: UDP}
---
# The REST API of the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-api
spec:
  selector:
    {{- include "ciro.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: api, port: 8080}
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}-node
spec:
  podSelector:
    matchLabels:
      {{- include "ciro.selector" (list . "node") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8080}]
    - ports: [{port: 4001, protocol: TCP}, {port: 4001, protocol: UDP}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: ciro-coordinator
              app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}
