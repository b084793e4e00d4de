#!/usr/bin/env bash
# Replaces the pods one at a time, in kubectl's current namespace. See maintenance.md.
#
# It evicts the pods instead of deleting them, so Kubernetes itself enforces the disruption budget.
set -euo pipefail

[ $# = 0 ] || { echo "usage: $0" >&2; exit 2; }

fail() { echo "$1; the remaining pods were not restarted" >&2; exit 1; }

field() { kubectl get "$1" --ignore-not-found --output "jsonpath={$2}"; }

# retry SECONDS COMMAND...: repeats the command until it succeeds, for at most this long.
retry() {
    local deadline=$((SECONDS + $1))
    until "${@:2}"; do
        ((SECONDS < deadline)) || return 1
        sleep 2
    done
}

evict() {
    kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename - >/dev/null \
        <<<"{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}"
}

readonly READY='.status.conditions[?(@.type=="Ready")].status'

# is_replaced POD OLD_UID: succeeds once a new pod of this name is ready.
is_replaced() {
    local uid
    uid=$(field "pod/$1" .metadata.uid) && [[ $uid != "$2" && $(field "pod/$1" "$READY") = True ]]
}

namespace=$(field poddisruptionbudget/emnetchain .metadata.namespace)
[ -n "$namespace" ] || { echo "this namespace has no disruption budget named emnetchain" >&2; exit 1; }

# Restart the pods that are not ready first. The new settings may repair them, and while they are
# not ready, the disruption budget forbids evicting a healthy pod.
pods=$(kubectl get pods --selector app.kubernetes.io/name=emnetchain \
    --output "jsonpath={range .items[*]}{$READY}:{.metadata.name}{'\n'}{end}" | LC_ALL=C sort | cut -d: -f2)

for pod in $pods; do
    echo "restarting $pod"
    uid=$(field "pod/$pod" .metadata.uid)
    # Retry, because Kubernetes refuses the eviction until the budget counts the previous pod as ready.
    retry 30 evict "$pod" || fail "$pod cannot be evicted"
    retry 300 is_replaced "$pod" "$uid" || fail "$pod is not ready (see kubectl describe pod $pod)"
done
