apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dwcp
  labels: {app: dwcp-v3}
spec:
  serviceName: dwcp
  # The three seeds of --bootstrap vote, so keep at least three pods. They tolerate one voter that is down, but none that
  # is Byzantine.
  replicas: 4
  # A pod is ready only as a member, and joining needs a quorum, so no pod may wait for another to be ready.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app: dwcp-v3}
  template:
    metadata:
      labels: {app: dwcp-v3, version: "0.7.0-dev"}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9090"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A stopping node drains for up to five minutes.
      terminationGracePeriodSeconds: 330
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise every start would make the node's private keys readable by the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # This is only a preference: two voters may share a Kubernetes node. The production overlay forbids that.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: dwcp-v3}
      containers:
        - name: dwcp-v3
          image: dwcp:0.7.0-dev
          # Not a postStart hook: the kubelet publishes the pod's address only after the hook, and joining needs it.
          args:
            - server
            - --bootstrap=dwcp-0.dwcp:6000,dwcp-1.dwcp:6000,dwcp-2.dwcp:6000
            - --owner-key=/etc/dwcp-owner/owner.key
          envFrom:
            - configMapRef: {name: dwcp-v3-config}
          env:
            - name: DWCP__NODE__NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: DWCP__CONSENSUS__ADDRESS
              value: $(DWCP__NODE__NAME).dwcp:6000
            - name: DWCP__RESOURCES__CPU__LIMIT
              valueFrom:
                resourceFieldRef: {resource: limits.cpu}
            - name: DWCP__RESOURCES__MEMORY__LIMIT
              valueFrom:
                resourceFieldRef: {resource: limits.memory}
          ports:
            - {name: members, containerPort: 6000}
            - {name: http, containerPort: 8080}
            - {name: https, containerPort: 8443}
            - {name: peers, containerPort: 9000}
            - {name: metrics, containerPort: 9090}
          # Not /ready: a restart does not help a node that is disabled, or that cannot join its cluster.
          startupProbe:
            httpGet: {path: /live, port: http}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          # Not /health: a restart does not help a node that is unhealthy because of its peers or its database.
          livenessProbe:
            httpGet: {path: /metrics, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 500m, memory: 256Mi}
            limits: {cpu: "2", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: files, mountPath: /etc/dwcp, readOnly: true}
            - {name: owner-key, mountPath: /etc/dwcp-owner, readOnly: true}
            - {name: runtime, mountPath: /run}
            - {name: state, mountPath: /var/lib/dwcp}
            - {name: data, mountPath: /srv/dwcp}
      volumes:
        - name: files
          configMap: {name: dwcp-files, defaultMode: 0440}
        - name: owner-key
          secret: {secretName: dwcp-owner-key, defaultMode: 0440}
        - name: runtime
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
  volumeClaimTemplates:
    - metadata: {name: state}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dwcp
  labels: {app: dwcp-v3}
spec:
  # Evictions leave at least two of the three voters, which are a quorum.
  maxUnavailable: 1
  selector:
    matchLabels: {app: dwcp-v3}
