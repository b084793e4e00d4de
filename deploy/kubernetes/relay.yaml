# An address for the relay of each pod, because both ends of a link must reach the same one.
# It takes three more load balancers, so kustomization.yaml leaves it out. See README.md.
# For web pages, each of web_urls leads to one of these Services, directly or through an ingress.
apiVersion: v1
kind: Service
metadata:
  name: emnetchain-relay-1
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  externalTrafficPolicy: Local
  # The relay works without a quorum, when no pod is ready.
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
