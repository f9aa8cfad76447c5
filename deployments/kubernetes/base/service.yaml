# Gives each pod a stable DNS name. A pod is ready only after it has joined, and it needs its name to join.
apiVersion: v1
kind: Service
metadata:
  name: dwcp
  labels: {app: dwcp-v3}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: dwcp-v3}
  ports:
    - {name: members, port: 6000}
    - {name: https, port: 8443}
    - {name: peers, port: 9000}
    - {name: metrics, port: 9090}
