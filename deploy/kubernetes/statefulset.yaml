# Runs three instances. The node id is the number in the pod's name. Numbering starts at 1, because
# 0 is not a valid node id. `ordinals` and the pod-index label need Kubernetes 1.28.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: emnetchain
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  replicas: 3
  serviceName: emnetchain-raft
  ordinals: {start: 1}
  # Bootstrapping needs all initial members to run at the same time. If the pods started in order,
  # the first pod would never become ready.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, and would stop a second pod while one is down.
  # So a change takes effect only through restart.sh, which evicts the pods within the budget.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {app.kubernetes.io/name: emnetchain}
  template:
    metadata:
      labels: {app.kubernetes.io/name: emnetchain}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9180"
    spec:
      automountServiceAccountToken: false
      # Kubernetes would inject environment variables for the Service named emnetchain, and the
      # instance would take them for misspelt settings.
      enableServiceLinks: false
      # This must exceed the shutdown deadline, within which the instance notifies its clients and
      # transfers the leadership.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Put each pod on its own node, because losing a node with two pods would lose the quorum.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: emnetchain}
      containers:
        - name: emnetchain
          image: emnetchain:0.8.0
          # With this policy, `kubectl describe pod` shows why the instance has exited.
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: EMNETCHAIN_NODE_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: EMNETCHAIN_RAFT_ADDR
              value: "[::]:7000"
            - name: EMNETCHAIN_INITIAL_CLUSTER
              value: >-
                1=emnetchain-1.emnetchain-raft:7000,2=emnetchain-2.emnetchain-raft:7000,3=emnetchain-3.emnetchain-raft:7000
            # The TLS Secret holds the files that `EMNetChain cluster certs` writes; see README.md.
            - name: EMNETCHAIN_RAFT_TLS_CA
              value: /tls/ca.pem
            - name: EMNETCHAIN_RAFT_TLS_CERT
              value: /tls/node.pem
            - name: EMNETCHAIN_RAFT_TLS_KEY
              value: /tls/node.key
            # A backup is made outside the pod, where a token in the data directory is out of reach.
            - name: EMNETCHAIN_ADMIN_TOKEN_FILE
              value: /admin/admin.token
            - name: EMNETCHAIN_LOG_FORMAT
              value: json
            # Web pages need EMNETCHAIN_WEB_ORIGINS, and EMNETCHAIN_WEB_URLS with a URL for each pod;
            # behind an ingress also EMNETCHAIN_WEB_PROXIES. See README.md.

            # With these bounds, an instance stays within the memory limit below even in the worst
            # case. If you raise a bound, raise that limit too (../sizing.md#memory).
            - name: EMNETCHAIN_CLIENTS_MAX
              value: "150000"
            - name: EMNETCHAIN_CONNECTIONS_MAX
              value: "20000"
            - name: EMNETCHAIN_REPAIRS_MAX
              value: "20000"
            - name: EMNETCHAIN_PEERS_MAX
              value: "20000"
            - name: EMNETCHAIN_RELAY_ALLOCATIONS_MAX
              value: "1000"
          ports:
            - {name: chain, containerPort: 8081}
            - {name: repair, containerPort: 8080}
            - {name: udp, containerPort: 3478, protocol: UDP}
            - {name: raft, containerPort: 7000}
            - {name: http, containerPort: 9180}
          # The liveness probe ignores the quorum, because a restart cannot restore the quorum.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 5Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: relay, mountPath: /relay, readOnly: true}
            - {name: admin, mountPath: /admin/admin.token, subPath: admin.token, readOnly: true}
            # Mount each file separately, so that a container sees only its own private key.
            - {name: tls, mountPath: /tls/ca.pem, subPath: ca.pem, readOnly: true}
            - name: tls
              mountPath: /tls/node.pem
              subPathExpr: node-$(EMNETCHAIN_NODE_ID).pem
              readOnly: true
            - name: tls
              mountPath: /tls/node.key
              subPathExpr: node-$(EMNETCHAIN_NODE_ID).key
              readOnly: true
      volumes:
        # A configuration file for each pod, with the address of its relay; see README.md.
        - name: relay
          configMap: {name: emnetchain-relay, optional: true}
        - name: tls
          secret: {secretName: emnetchain-raft-tls, defaultMode: 0400}
        - name: admin
          secret: {secretName: emnetchain-admin, defaultMode: 0400}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
