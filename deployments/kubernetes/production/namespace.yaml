apiVersion: v1
kind: Namespace
metadata:
  name: dwcp-production
  labels:
    environment: production
    pod-security.kubernetes.io/enforce: restricted
