# A DWCP cluster of four members. docs/guide/containers.md explains how to use it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - flag.yaml
  - network-policy.yaml
  - service.yaml
  - statefulset.yaml
configMapGenerator:
  # The generated name contains a hash, so a changed file restarts the pods one by one.
  - name: dwcp-files
    files: [config.yaml]
