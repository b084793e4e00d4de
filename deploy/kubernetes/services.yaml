# How instances find each other: a name for each, also before it is ready, for without the others
# none can become ready.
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
# How clients find them: any ready instance answers. Clients must arrive with their own addresses,
# for these decide what they may announce, so no node passes them on to another one.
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
# How back ends find a ready instance. This is plain HTTP, so it stays inside the cluster.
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
