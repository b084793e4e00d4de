# Anybody reaches the listeners for clients, and the instances reach each other. The HTTP port shows
# its metrics without a token, so only Prometheus's namespace and labelled back ends reach it.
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
