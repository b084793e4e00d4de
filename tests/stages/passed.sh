# shellcheck shell=bash
# shellcheck disable=SC2034 # `record` reads `seconds`
# Remembers the stages that have passed, by a digest of their inputs. It builds on runner.sh.

# inputs UNUSED_PATH...: prints a digest of the compiler, the tests' variables, and all other files.
inputs() {
    {
        rustc --version
        env | { grep -E '^(CARGO_|EMNETCHAIN_|PROPTEST_|RUST|TOKIO_)' || true; } | sort
        git ls-files -z --cached --others --exclude-standard -- . "${@/#/:!}" | sort -zu |
            xargs -0 sha256sum 2>&1 || true # a deleted file's error is part of the digest
    } | sha256sum
}

# run_unless_passed NAME UNUSED_PATH...
run_unless_passed() {
    local file=${CARGO_TARGET_DIR:-target}/passed/$1 before status seconds
    before=$(inputs "${@:2}")
    if [ "$(cat "$file" 2>/dev/null)" = "$before" ]; then
        status=0 seconds=0
        record "$1" " (earlier, with the same inputs)"
        return
    fi
    mkdir -p "${file%/*}"
    rm -f "$file"
    printf '\n== %s (at %s s)\n' "$1" "$SECONDS"
    run_stage "$1"
    record "$1"
    # A file that was edited during the stage may not have been tested.
    if [[ $status == 0 && $(inputs "${@:2}") == "$before" ]]; then echo "$before" >"$file"; fi
}
