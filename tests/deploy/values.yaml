# Values that take the other branch of every condition in the chart. The pods of `scripts/test.sh image` run with them.
existingSecret: own
networkPolicy: false
tls: {enabled: true}
image:
  pullSecrets: [{name: registry}]
node:
  env: [{name: CIRO__API__PLAIN_HTTP, value: all}]
  volumes: [{name: backups, emptyDir: {}}]
  volumeMounts: [{name: backups, mountPath: /backups}]
  storage: {className: fast}
  requireSeparateMachines: true
  nodeSelector: {disk: ssd}
worker:
  image: ciro-coordinator:latest
  env: [{name: CIRO_WORKER__LOCATION__REGION, value: eu-central}]
  tolerations: [{key: gpu, operator: Exists}]
