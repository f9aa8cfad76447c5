# The variables that pods read when they start. FEATURE_FLAG_V3_ROLLOUT overrides rollout.v3_percentage in config.yaml.
# It is not listed here, so `kubectl apply` keeps a value that `kubectl patch` has set.
apiVersion: v1
kind: ConfigMap
metadata:
  name: dwcp-v3-config
  labels: {app: dwcp-v3}
