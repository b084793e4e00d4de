# The client ports are open to all sources, and the Raft port only to the instances. The HTTP port
# serves metrics without a token, so it is open only to Prometheus's namespace and to pods that are
# labelled as back ends.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: emnetchain
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: emnetchain}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: chain, protocol: TCP}
        - {port: repair, protocol: TCP}
        - {port: udp, protocol: UDP}
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: emnetchain}
      ports:
        - {port: raft, protocol: TCP}
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
        - podSelector:
            matchLabels: {emnetchain-backend: "true"}
      ports:
        - {port: http, protocol: TCP}
