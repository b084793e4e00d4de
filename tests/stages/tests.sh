# shellcheck shell=bash
# Selects the tests of each command, by the groups of .config/nextest.toml, and runs them. A list of
# tests has one line for each: its program, and its name.

# The build of `cargo harness`.
readonly HARNESS=(--config .cargo/harness.toml --features extra-tests)

list_tests() { cargo nextest list --locked --cargo-quiet --message-format oneline "$@" | sort; }

# ignored_tests FILTER
ignored_tests() { list_tests "${HARNESS[@]}" --run-ignored only -E "$1"; }

# ungrouped_tests long|other: the ignored tests of no group (to nextest, the group `@global`) that are marked
# `#[ignore = "long"]`, or the others. A list does not show why a test is ignored, but a run that skips it does.
ungrouped_tests() {
    local list reasons
    list=$(ignored_tests 'group(@global)' | grep .) || return
    # shellcheck disable=SC2046 # a list of names
    reasons=$(cargo harness --locked --quiet --tests -- --format pretty --exact $(cut -d' ' -f2 <<<"$list")) || return
    awk -v wanted="$1" 'NR == FNR { if (/^test .* ignored, long$/) long[$2]; next }
        ($2 in long ? "long" : "other") == wanted' <(echo "$reasons") <(echo "$list")
}

# The quick tests that `cargo test` does not build, and the ignored tests that no other command has.
tests_of_ci() {
    local built all
    built=$(list_tests) && all=$(list_tests "${HARNESS[@]}") || return
    comm -13 <(echo "$built") <(echo "$all")
    ungrouped_tests other
}

tests_of_release() { ignored_tests 'group(release)' && ungrouped_tests long; }

# run_listed OPTION...: runs the tests of the list on stdin. An empty list is an error.
run_listed() {
    local names
    mapfile -t names < <(cut -d' ' -f2)
    [ ${#names[@]} -gt 0 ] || { echo "no test is listed" >&2; return 1; }
    cargo nextest run --locked --cargo-quiet "$@" -- --exact "${names[@]}"
}

run_tests() { run_listed "${HARNESS[@]}" --run-ignored all "$@"; }
