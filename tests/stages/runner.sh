# shellcheck shell=bash
# Runs named stages and reports on them. The caller defines the array STAGES and the function
# `stage NAME`. A stage that is named in WAIVE still runs, but its failure does not fail the run.

read -ra waived <<<"${WAIVE:-}"
failed=() results=() started=()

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

# run_stage NAME: sets `status` and `seconds`.
run_stage() {
    local start=$SECONDS
    # Not `stage || ...`: bash would ignore `set -e` inside the stage.
    set +e
    (set -e; stage "$1")
    status=$?
    set -e
    seconds=$((SECONDS - start))
}

# record NAME [REMARK]: judges `status`.
record() {
    local result=FAILED
    if [ "$status" = 0 ]; then
        result=ok
    elif contains "$1" "${waived[@]}"; then
        result="FAILED, waived"
    else
        failed+=("$1")
    fi
    results+=("$(printf '%-32s %5d s  %s' "$1" "$seconds" "$result${2:-}")")
}

run_stages() {
    local name status seconds
    for name; do
        printf '\n== %s (at %s s)\n' "$name" "$SECONDS"
        run_stage "$name"
        record "$name"
    done
}

# Starts stages in the background, with the processor time that the others leave.
start_stages() {
    local name log
    for name; do
        log=$(mktemp)
        set -m # a process group of its own, which can be ended as a whole
        (
            set +m
            renice -n 19 -p "$BASHPID" >/dev/null
            run_stage "$name"
            echo "$status $seconds" >"$log.result"
        ) >"$log" 2>&1 </dev/null &
        set +m
        started+=("$name $! $log")
    done
}

# Waits for the stages in the background, and prints their output.
join_stages() {
    local entry name pid log status seconds start
    for entry in "${started[@]}"; do
        read -r name pid log <<<"$entry"
        printf '\n== %s, from the background (at %s s)\n' "$name" "$SECONDS"
        start=$SECONDS status=1 seconds=0 # if it was killed
        wait "$pid" || true
        [ ! -s "$log.result" ] || read -r status seconds <"$log.result"
        cat "$log"
        rm -f "$log" "$log.result"
        record "$name" " (in the background; $((SECONDS - start)) s of waiting for it)"
    done
    started=()
}

# Ends the stages that are still in the background.
stop_stages() {
    local entry pid log
    for entry in "${started[@]}"; do
        read -r _ pid log <<<"$entry"
        kill -- "-$pid" 2>/dev/null || true
        rm -f "$log" "$log.result"
    done
}

report() {
    join_stages
    printf '\n== summary (%s s)\n' "$SECONDS"
    printf '%s\n' "${results[@]}"
    echo "failed stages: ${failed[*]:-none}"
    echo "waived stages: ${waived[*]:-none}"
    [ ${#failed[@]} = 0 ]
}
