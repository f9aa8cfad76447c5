# Gives each pod a stable DNS name. Members must find each other before they are ready.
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
