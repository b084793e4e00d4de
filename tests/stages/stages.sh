# shellcheck shell=bash
# The stages of `make test-all` and of CI.

source tests/stages/runner.sh
source tests/stages/suites.sh
# Where .ci/install puts its tools.
export PATH=${XDG_CACHE_HOME:-$HOME/.cache}/emnetchain/bin:$PATH

# Test programs are found as cargo finds them, so a new one gets a stage without being listed.
mapfile -t PROGRAMS < <(
    shopt -s nullglob
    printf '%s\n' tests/*.rs tests/*/main.rs | cut -d/ -f2 | sed 's/\.rs$//' | sort
)
# The `compat` stages run this one whole.
COMPAT_PROGRAM=releases

STAGES=(fmt manual python shell deny clippy doc web c test slow multi-thread dist ignored-lib)
for program in "${PROGRAMS[@]}"; do
    [ "$program" != "$COMPAT_PROGRAM" ] || continue
    mapfile -t -O "${#STAGES[@]}" STAGES < <(ignored_stages "$program")
done
STAGES+=(compat-{api,programs,processes,earlier} dependent features firefox instructions notices)
STAGES+=(packages platforms api-reference)

# The stages that only `make test-all` runs. CI runs all others, new ones included.
# `ignored-system-recipes` is the stage that runs the recipes under Docker and systemd.
# shellcheck disable=SC2034 # .ci/run reads it
LONG_STAGES=(
    ignored-{lib,model,sim} 'ignored-cluster*' 'ignored-service*' 'ignored-system*' 'ignored-*-long'
    ignored-network ignored-network-{dist,faults,frontend,histories,recovery,released,soak,uses,webkit}
    api-reference compat-earlier dist features firefox instructions notices packages platforms
)
# These compute so much that optimising our own code saves more time than it takes, or have more
# nodes than two cores can run unoptimised. That is another build, so all of them are long stages.
OPTIMISED_STAGES=(ignored-{model,sim} ignored-network-{faults,frontend,partial-long,thin-long,uses})

# The first random case of the ignored tests, unless EMNETCHAIN_TEST_SEED names one.
default_seed=$((RANDOM << 15 | RANDOM))

# matches NAME PATTERN...
matches() {
    local pattern
    for pattern in "${@:2}"; do
        # shellcheck disable=SC2053 # a pattern
        [[ $1 != $pattern ]] || return 0
    done
    return 1
}

stage() {
    case $1 in
        ignored-*) run_ignored "${1#ignored-}" ;;
        *) "stage_$1" ;;
    esac
}

# Waits in tests have their own bounds; this one is for an unattended run that hangs all the same.
# On a terminal, `timeout` would keep Ctrl-C from the tests.
bounded() { if [ -t 0 ]; then "$@"; else timeout --kill-after=30 30m "$@"; fi; }

stage_fmt() { cargo fmt --all --check; }

stage_clippy() {
    cargo clippy --locked --quiet --all-targets --all-features -- -D warnings
    # With the bindings, clippy also sees the library with `client` alone.
    cargo clippy --locked --quiet --all-targets --workspace \
        --exclude={EMNetChain,emnetchain-{client,common,fuzz,service,test-support}} -- -D warnings
}

stage_doc() {
    # `--examples` enables the dev-dependencies' features, so clippy has checked every dependency.
    RUSTDOCFLAGS='-D warnings' cargo doc --locked --quiet --no-deps --all-features \
        --document-private-items --lib --bins --examples
}

# `make manual`: renders the manual, and checks its links and its table of contents.
stage_manual() { .ci/docs/build; }

# `make docs`: the same, with the client's API reference for each language.
stage_api-reference() { .ci/docs/build api; }

# Builds the npm package, and lints its TypeScript and JavaScript.
stage_web() { proto-docs/clients/web/build check; }

# The C header must be up to date, and the library must build and pass its unit tests.
stage_c() {
    local work=${CARGO_TARGET_DIR:-target}/c
    proto-docs/clients/c/build
    make --silent header HEADER="$work/emnetchain.h"
    diff proto-docs/clients/c/emnetchain.h "$work/emnetchain.h"
    bounded cargo test --locked --package emnetchain-c --lib --target-dir "$work"
}

# The tests of pages, which otherwise run in Chromium.
stage_firefox() {
    export EMNETCHAIN_TEST_BROWSER=firefox
    run_ignored network-web
    run_ignored network-released
}

# These predate the linters, and get functional changes only.
UNLINTED_PYTHON=(
    proto-docs/clients/{emnetchain,examples/chat,examples/hello}.py
    tests/protocol/nodes/nodes.py
)

stage_python() {
    local files file status=0
    ruff --version
    mypy --version
    files=$(git ls-files --cached --others --exclude-standard '*.py' '*.pyi' \
        "${UNLINTED_PYTHON[@]/#/:!}")
    for file in $files; do
        echo "$file"
        ruff check --quiet --no-cache "$file" || status=1
        [[ $file == tests/* ]] || MYPYPATH=src/bindings/python/python mypy --strict \
            --allow-untyped-calls --follow-imports=silent --cache-dir target/mypy "$file" || status=1
    done
    return "$status"
}

# A script is recognised by its first line, because most have no extension.
stage_shell() {
    shellcheck --version
    git grep --untracked -nE '^(#!.*[/ ](ba)?sh$|# shellcheck shell=)' | sed -n 's/:1:#.*//p' |
        xargs shellcheck --external-sources
}

stage_deny() { cargo deny --locked --workspace check bans licenses sources; }

# The README's command, with the number of threads from .cargo/config.toml, and with the open file
# limit of a login shell. Containers and CI machines usually have a higher limit.
stage_test() {
    ulimit -Sn 1024
    bounded env -u RUST_TEST_THREADS cargo test --locked --no-fail-fast
}

list_tests() { "$@" --list | sed -n 's/: test$//p' | sort; }

# The tests that `cargo test` leaves out only to be quick.
stage_slow() {
    local command=(cargo test --locked --no-fail-fast --tests) names
    names=$(list_tests "${command[@]}" --quiet -- --ignored | slow_tests keep)
    [ -n "$names" ]
    # shellcheck disable=SC2086 # a list of names
    bounded "${command[@]}" -- --ignored --exact $names
}

# An instance on more than two cores uses tokio's multi-thread scheduler, and on fewer the
# single-thread scheduler. This selects the former on any machine.
stage_multi-thread() {
    export TOKIO_WORKER_THREADS=4
    bounded cargo test --locked --no-fail-fast --test service --test cluster
    bounded cargo test --locked --test protocol backend::
}

# run_ignored PROGRAM[-SUITE]: the other ignored tests, as suites.sh divides them.
run_ignored() {
    local program suite names
    IFS=- read -r program suite <<<"$1"
    local command=(cargo test --locked --no-fail-fast)
    if [ "$program" = lib ]; then command+=(--lib); else command+=(--test "$program"); fi
    if matches "ignored-$1" "${OPTIMISED_STAGES[@]}"; then
        command+=(--config tests/stages/optimised.toml) # as `make instructions`
    fi
    if [ "$program" = network ]; then
        # One for each processor: even an idle cluster of a debug build takes a third of one.
        RUST_TEST_THREADS=$(nproc)
        # A bundler's build would starve the browser of a test beside it.
        [ "$suite" != frontend ] || RUST_TEST_THREADS=1
        export RUST_TEST_THREADS
    fi
    export EMNETCHAIN_TEST_SEED=${EMNETCHAIN_TEST_SEED:-$default_seed}
    echo "EMNETCHAIN_TEST_SEED=$EMNETCHAIN_TEST_SEED"
    names=$(list_tests "${command[@]}" --quiet -- --ignored | slow_tests drop |
        select_tests "$program" "$suite")
    # shellcheck disable=SC2086 # a list of names
    [ -z "$names" ] || bounded "${command[@]}" -- --ignored --exact $names
}

# A folder of its own, so that target/debug/EMNetChain never has the made-up rules.
test_all_features() {
    local target=${CARGO_TARGET_DIR:-target}
    tests/stages/copy-dependencies "$target/debug" "$target/features/debug"
    bounded cargo test --locked --all-features --target-dir "$target/features" "$@"
}

# Prints cargo's option for each target that has code behind a feature.
targets_with_features() {
    local program
    echo --lib
    for program in "${PROGRAMS[@]}"; do
        if grep -rqsE '^ *#!?\[cfg.*feature = ' "tests/$program" "tests/$program.rs"; then
            echo "--test=$program"
        fi
    done
}

# Tests that exist only with `otlp` or `test-rules`, and stored formats under those features.
stage_features() {
    local target default all added
    for target in $(targets_with_features); do
        default=$(list_tests cargo test --locked --quiet "$target" --)
        all=$(list_tests test_all_features --quiet "$target" --)
        # Tests that only this build has, and those of stored bytes, which new rules must not change.
        mapfile -t added < <(
            comm -13 <(echo "$default") <(echo "$all")
            grep -E 'codec|fixtures|golden' <<<"$all"
        )
        [ ${#added[@]} = 0 ] || test_all_features "$target" -- --include-ignored --exact "${added[@]}"
    done
}

# Instructions per request, against benches/instructions.txt.
stage_instructions() {
    valgrind --version
    make instructions
}

# `make compat`, whose pages run in `ignored-network-released`.
stage_compat-api() {
    # Installed here because it compiles for minutes, and CI runs this stage in the background.
    .ci/install cargo-semver-checks
    bounded tests/releases/run api
}

stage_compat-programs() { bounded tests/releases/run programs; }

stage_compat-processes() { bounded tests/releases/run processes; }

stage_compat-earlier() { bounded tests/releases/run --earlier; }

# `make dist`, whose files `ignored-network-dist` uses.
stage_dist() { .ci/dist; }

# The licence notices that those files ship must be up to date.
stage_notices() { .ci/notices.py | diff LICENSE-THIRD-PARTY -; }

# A new project that depends on our crate, without our lock file.
stage_dependent() { bounded tests/packages/run dependent; }

# Every way to install. It needs PyPI.
stage_packages() { bounded tests/packages/run; }

# A type check for macOS, and the Windows builds of the program and the C library under Wine.
stage_platforms() { tests/platforms/run; }
