# Lets Kubernetes evict only one pod at a time, because losing two of three loses the quorum.
# `kubectl drain` and restart.sh both obey this budget.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: emnetchain
  labels: {app.kubernetes.io/name: emnetchain}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: emnetchain}
