# Three nodes and two workers. They need the Secret ciro-secret: see docs/guides/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [ciro.yaml]
images:
  # Set newName to the image in your registry.
  - {name: ciro-coordinator, newTag: latest}
