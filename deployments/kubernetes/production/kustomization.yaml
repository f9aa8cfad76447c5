apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: dwcp-production
resources: [namespace.yaml, ../base]
configMapGenerator:
  - name: dwcp-v3-config
    behavior: merge
    literals: [DWCP_ENV=production]
patches:
  - target: {kind: StatefulSet, name: dwcp}
    patch: |
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value:
          requests: {cpu: "2", memory: 1Gi}
          limits: {cpu: "4", memory: 4Gi}
      - op: replace
        path: /spec/template/spec/topologySpreadConstraints/0/whenUnsatisfiable
        value: DoNotSchedule
