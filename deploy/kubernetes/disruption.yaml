# The quorum needs two of three pods. `kubectl drain` and restart.sh both obey this budget.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: emnetchain
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: emnetchain}
