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

# list_tests COMMAND...: the command must end with the arguments of the test program.
list_tests() { "$@" --list | sed -n 's/: test$//p' | sort -u; }

# ignored_tests extra|other COMMAND...: prints the ignored tests that the stage `extra` runs, or all
# others. A list does not show why a test is ignored, but a run that skips the test does.
ignored_tests() {
    local names
    names=$(list_tests "${@:2}" -- --ignored)
    # shellcheck disable=SC2086 # a list of names
    [ -z "$names" ] || "${@:2}" -- --format pretty --exact $names | awk -v wanted="$1" \
        '/^test .* [.][.][.] ignored/ && (/ignored, (slow|needs Linux|needs IPv6)$/ ? "extra" : "other") == wanted { print $2 }'
}
