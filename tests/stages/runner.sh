# shellcheck shell=bash
# Runs named stages and reports on them. The caller defines the array STAGES and the function
# `stage NAME`. A stage that is named in WAIVE still runs, but its failure does not fail the run.

read -ra waived <<<"${WAIVE:-}"
failed=() results=()

# contains WORD LIST...
contains() { [[ " ${*:2} " == *" $1 "* ]]; }

# Rejects misspelt stages and waivers before anything runs.
check_names() {
    local name
    for name in "$@" "${waived[@]}"; do
        contains "$name" "${STAGES[@]}" && continue
        echo "unknown stage '$name'; the stages are: ${STAGES[*]}" >&2
        exit 2
    done
}

run_stages() {
    local name start status result
    for name; do
        printf '\n== %s (at %s s)\n' "$name" "$SECONDS"
        start=$SECONDS
        # Not `stage || ...`: bash would ignore `set -e` inside the stage.
        set +e
        (set -e; stage "$name")
        status=$?
        set -e
        if [ "$status" = 0 ]; then
            result=ok
        elif contains "$name" "${waived[@]}"; then
            result="FAILED, waived"
        else
            result=FAILED
            failed+=("$name")
        fi
        results+=("$(printf '%-26s %5d s  %s' "$name" $((SECONDS - start)) "$result")")
    done
}

report() {
    printf '\n== summary (%s s)\n' "$SECONDS"
    printf '%s\n' "${results[@]}"
    echo "failed stages: ${failed[*]:-none}"
    echo "waived stages: ${waived[*]:-none}"
    [ ${#failed[@]} = 0 ]
}
