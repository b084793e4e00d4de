# shellcheck shell=bash
# Divides the ignored tests of a program among stages. A suite is a top-level module that has its
# own folder and contains ignored tests. Suites measure time or take over the machine, so each runs
# alone, as `ignored-PROGRAM-SUITE`. `ignored-PROGRAM` runs the program's other ignored tests.
# A suite's module `long` holds the tests that CI has no time for, and runs as SUITE-long.

# suites PROGRAM
suites() {
    local file
    for file in tests/"$1"/*/mod.rs; do
        if grep -rqs --include='*.rs' '^ *#\[ignore' "${file%/*}"; then basename "${file%/*}"; fi
        if [ -f "${file%/*}/long.rs" ]; then basename "${file%/*}-long"; fi
    done
}

# ignored_stages PROGRAM
ignored_stages() {
    echo "ignored-$1"
    suites "$1" | sed "s/^/ignored-$1-/"
}

# select_tests PROGRAM [SUITE]: filters the test names on stdin. The harness's own filters match
# anywhere in a name, so they could run a test twice or skip it.
select_tests() {
    awk -F:: -v suites=" $(suites "$1" | xargs) " -v wanted="${2:-}" \
        '{ suite = $1 (NF > 2 && $2 == "long" ? "-long" : "") }
         (NF > 1 && index(suites, " " suite " ") ? suite : "") == wanted'
}

# ignored_functions PATTERN: prints the names of the tests whose reason to be ignored matches.
ignored_functions() {
    grep -rhP --include='*.rs' -A1 "^ *#\[ignore = $1" src tests | sed -nE 's/.*fn (\w+).*/\1/p'
}

# slow_tests keep|drop: filters the test names on stdin by the mark `#[ignore = "slow"]`, which the
# harness does not list.
slow_tests() {
    local functions
    functions=$(ignored_functions '"slow"')
    if ignored_functions '(?!"slow")' | grep -xF "$functions" >&2; then
        echo "rename these tests: each has a slow namesake, and would run in its stage" >&2
        return 1
    fi
    awk -F:: -v slow=" $(xargs <<<"$functions") " -v mode="$1" \
        '(index(slow, " " $NF " ") > 0) == (mode == "keep")'
}
