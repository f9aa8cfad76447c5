# Pods talk only to each other and to DNS, and the namespace `monitoring` may scrape them. Add rules for other sites.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dwcp
  labels: {app: dwcp-v3}
spec:
  podSelector:
    matchLabels: {app: dwcp-v3}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: dwcp-v3}
      ports: [{port: 6000}, {port: 9000}]
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports: [{port: 9090}]
  egress:
    - to:
        - podSelector:
            matchLabels: {app: dwcp-v3}
      ports: [{port: 6000}, {port: 9000}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
