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
      # Each pod needs its own Kubernetes node, so that the loss of one costs at most one voter.
      - op: add
        path: /spec/template/spec/affinity
        value:
          podAntiAffinity:
            requiredDuringSchedulingIgnoredDuringExecution:
              - topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: dwcp-v3}
