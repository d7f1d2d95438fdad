{{- /* Refuses an upgrade that could cost the majority. It makes no object, and `helm template` finds nothing to check. */}}
{{- $name := printf "%s-node" .Release.Name }}
{{- $running := include "ciro.runningNodes" . | int }}
{{- $wanted := int .Values.node.replicas }}
{{- if not .Values.node.force }}
{{- if and (lt $wanted $running) (not .Values.node.shrink) }}
{{- fail (printf "%d nodes run, but node.replicas is %d. Pass your file of values with -f. To shrink, remove the nodes from the cluster first, and add --set node.shrink=true" $running $wanted) }}
{{- end }}
{{- /* While no node is ready, there is no majority to lose. */}}
{{- if not (include "ciro.isDown" .) }}
{{- range $ordinal := until $running }}
{{- $pod := printf "%s-%d" $name $ordinal }}
{{- $ready := include "ciro.isReady" (list $ $pod) }}
{{- if and $ready (ge $ordinal $wanted) }}
{{- fail (printf "%s is still a member. Remove it first: ciro-coordinator cluster remove ID" $pod) }}
{{- end }}
{{- /* An update begins with the last pod, and does not wait for those before it. */}}
{{- if and (not $ready) (lt (add1 $ordinal) (min $running $wanted)) }}
{{- fail (printf "%s is not ready, so restarting another node could cost the majority. Repair it first, or accept an outage with --set node.force=true" $pod) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
