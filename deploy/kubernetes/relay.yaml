# Gives each pod's relay its own address, because both ends of a link must reach the same relay.
# This needs three more load balancers, so kustomization.yaml omits this file. See README.md. For
# web pages, point each URL in web_urls at its pod's Service, directly or through an ingress.
apiVersion: v1
kind: Service
metadata:
  name: emnetchain-relay-1
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  externalTrafficPolicy: Local
  # Without a quorum no pod is ready, but the relay still works and must stay reachable.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: emnetchain-1}
  ports:
    - {name: chain, port: 8081, targetPort: chain}
    - {name: udp, port: 3478, targetPort: udp, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: emnetchain-relay-2
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: emnetchain-2}
  ports:
    - {name: chain, port: 8081, targetPort: chain}
    - {name: udp, port: 3478, targetPort: udp, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: emnetchain-relay-3
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  externalTrafficPolicy: Local
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: emnetchain-3}
  ports:
    - {name: chain, port: 8081, targetPort: chain}
    - {name: udp, port: 3478, targetPort: udp, protocol: UDP}
