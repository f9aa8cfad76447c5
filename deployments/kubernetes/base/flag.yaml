# The share of new transfers on which learned models may act. Pods read it when they start.
apiVersion: v1
kind: ConfigMap
metadata:
  name: dwcp-v3-config
  labels: {app: dwcp-v3}
data:
  FEATURE_FLAG_V3_ROLLOUT: "0"
