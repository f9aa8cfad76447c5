apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: dwcp-staging
resources: [namespace.yaml, ../base]
configMapGenerator:
  - name: dwcp-v3-config
    behavior: merge
    literals: [DWCP_ENV=staging, DWCP_LOG_LEVEL=debug]
