# Gives each instance a DNS name for Raft. The names must resolve before the pods are ready, because
# an instance becomes ready only after it has reached its peers.
apiVersion: v1
kind: Service
metadata:
  name: emnetchain-raft
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: emnetchain}
  ports:
    - {name: raft, port: 7000, targetPort: raft}
---
# Routes clients to any ready instance. A client's source address decides which addresses it may
# announce. `externalTrafficPolicy: Local` preserves the source address, because Kubernetes then
# does not forward traffic between its nodes.
apiVersion: v1
kind: Service
metadata:
  name: emnetchain
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  externalTrafficPolicy: Local
  selector: {app.kubernetes.io/name: emnetchain}
  ports:
    - {name: chain, port: 8081, targetPort: chain}
    - {name: repair, port: 8080, targetPort: repair}
    - {name: udp, port: 3478, targetPort: udp, protocol: UDP}
---
# Routes back ends to a ready instance. It is plain HTTP, so it is not exposed outside Kubernetes.
apiVersion: v1
kind: Service
metadata:
  name: emnetchain-http
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: emnetchain}
  ports:
    - {name: http, port: 9180, targetPort: http}
