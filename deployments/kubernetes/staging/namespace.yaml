apiVersion: v1
kind: Namespace
metadata:
  name: dwcp-staging
  labels:
    environment: staging
    pod-security.kubernetes.io/enforce: restricted
