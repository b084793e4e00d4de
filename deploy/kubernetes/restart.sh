#!/usr/bin/env bash
# Replaces the pods one at a time, in kubectl's current namespace. See README.md.
#
# It evicts the pods instead of deleting them, so Kubernetes itself enforces the disruption budget.
set -euo pipefail

[ $# = 0 ] || { echo "usage: $0" >&2; exit 2; }

fail() { echo "$1; the remaining pods were not restarted" >&2; exit 1; }

field() { kubectl get "$1" --ignore-not-found --output "jsonpath={$2}"; }

# retry SECONDS COMMAND...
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

# is_replaced POD OLD_UID
is_replaced() {
    local uid
    uid=$(field "pod/$1" .metadata.uid) && [[ $uid != "$2" && $(field "pod/$1" "$READY") = True ]]
}

namespace=$(field poddisruptionbudget/emnetchain .metadata.namespace)
[ -n "$namespace" ] || { echo "this namespace has no disruption budget named emnetchain" >&2; exit 1; }

# Pods that are not ready come first: the change may be their repair, and they use up the budget.
pods=$(kubectl get pods --selector app.kubernetes.io/name=emnetchain \
    --output "jsonpath={range .items[*]}{$READY}:{.metadata.name}{'\n'}{end}" | LC_ALL=C sort | cut -d: -f2)

for pod in $pods; do
    echo "restarting $pod"
    uid=$(field "pod/$pod" .metadata.uid)
    # The budget takes a moment to count the previous pod as ready.
    retry 30 evict "$pod" || fail "$pod cannot be evicted"
    retry 300 is_replaced "$pod" "$uid" || fail "$pod is not ready (see kubectl describe pod $pod)"
done
