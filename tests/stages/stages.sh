# shellcheck shell=bash
# The stages of `.ci/run` and `make release`. Each stage belongs to exactly one of them.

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

STAGES=(fmt manual python shell deny clippy doc web c test extra dist ignored-lib)
for program in "${PROGRAMS[@]}"; do
    [ "$program" != "$COMPAT_PROGRAM" ] || continue
    mapfile -t -O "${#STAGES[@]}" STAGES < <(ignored_stages "$program")
done
STAGES+=(compat-{api,programs,processes,earlier} dependent features firefox instructions notices)
STAGES+=(arm packages platforms api-reference long-{links,web,crowds,partial,back-end})

# The stages of `make release`. CI runs all others, new ones included.
# `ignored-system-recipes` runs the recipes under Docker and systemd, and `ignored-system-arm` runs the
# builds for ARM under an emulator.
RELEASE_STAGES=(
    ignored-{lib,model,sim} 'ignored-cluster*' 'ignored-service*' 'ignored-system*' 'ignored-*-long' 'long-*'
    ignored-network ignored-network-{dist,faults,frontend,histories,recovery,released,soak,uses,webkit}
    api-reference arm compat-earlier dist features firefox instructions notices packages platforms
)
# These suites run only in their long form, which checks the times that the manual promises.
LONG_FORM_STAGES=(ignored-network ignored-network-{frontend,histories,recovery,uses,web-long})

stage() {
    if matches "$1" 'long-*' "${LONG_FORM_STAGES[@]}"; then export EMNETCHAIN_SOAK=1; fi
    if matches "$1" "${RELEASE_STAGES[@]}" && matches "$1" 'long-*' 'ignored-network*'; then use_shipped_files; fi
    case $1 in
        ignored-*) run_ignored "${1#ignored-}" ;;
        *) "stage_$1" ;;
    esac
}

# Waits in tests have their own bounds; this bound is for an unattended run that hangs all the same.
# Without `--foreground`, `timeout` leaves the process group. Neither a terminal's Ctrl-C nor the
# signal that stops the background stages would then reach the tests.
bounded() {
    local limit=45m options=() # several stages take half an hour
    [ "$(nice)" -le 0 ] || limit=120m options=(--foreground) # it gets little processor time
    if { : </dev/tty; } 2>/dev/null; then options=(--foreground); fi
    timeout "${options[@]}" --kill-after=30 "$limit" "$@"
}

# The network tests of a release run the program that the stage `dist` has built. Their long forms
# also use its wheel.
use_shipped_files() {
    EMNETCHAIN_TEST_PROGRAM=$(realpath -e "${CARGO_TARGET_DIR:-target}/$(rustc --print host-tuple)/dist/EMNetChain")
    EMNETCHAIN_TEST_WHEEL=$(realpath -e "${CARGO_TARGET_DIR:-target}"/artifacts/*.whl)
    export EMNETCHAIN_TEST_PROGRAM EMNETCHAIN_TEST_WHEEL
}

harness() { bounded cargo harness --locked --no-fail-fast "$@"; }

# These builds let later stages start at once.
stage_build-harness() {
    harness --quiet --no-run --tests
    # Several other builds start with the dependencies of `cargo test`.
    tests/stages/copy-dependencies "${CARGO_TARGET_DIR:-target}"/{harness,debug}
}
stage_build-wheel() { proto-docs/clients/native/build; }
stage_build-baseline() { tests/releases/run baseline; }
stage_build-crowd() { cargo build --locked --quiet --release --example crowd; }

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
# An instance on up to two cores uses tokio's single-thread scheduler, and the other stages test
# that there. The variable selects the multi-thread scheduler.
stage_test() {
    ulimit -Sn 1024
    TOKIO_WORKER_THREADS=4 bounded env -u RUST_TEST_THREADS cargo test --locked --no-fail-fast
}

# The quick tests that `cargo test` does not build, and the tests that it ignores because they are
# slow, or need Linux or IPv6.
stage_extra() {
    local quick all ignored extra
    quick=$(list_tests cargo test --locked --quiet --tests --)
    all=$(list_tests harness --quiet --tests --)
    ignored=$(list_tests harness --quiet --tests -- --ignored)
    extra=$(ignored_tests extra harness --quiet --tests)
    [ -n "$extra" ]
    # shellcheck disable=SC2046,SC2086 # lists of names
    harness --tests -- --include-ignored --exact $extra $(comm -23 <(echo "$all") <(sort -u <<<"$quick"$'\n'"$ignored"))
}

# run_ignored PROGRAM[-SUITE]: the other ignored tests, as suites.sh divides them.
run_ignored() {
    local program suite names selection=(--lib)
    IFS=- read -r program suite <<<"$1"
    [ "$program" = lib ] || selection=(--test "$program")
    if [ "$program" = network ]; then
        RUST_TEST_THREADS=$(nproc)
        # A bundler's build would starve the browser of a test beside it.
        [[ $suite != frontend && -z ${EMNETCHAIN_SOAK:-} ]] || RUST_TEST_THREADS=1
    fi
    names=$(ignored_tests other harness --quiet "${selection[@]}" | select_tests "$program" "$suite")
    # `long-partial` keeps these faults up for longer.
    [ "$1" != network-partial-long ] || names=$(grep -v ::tls:: <<<"$names")
    # shellcheck disable=SC2086 # a list of names
    [ -z "$names" ] || harness "${selection[@]}" -- --ignored --exact $names
}

# long_form THREADS FILTER...: the long forms of network tests whose short forms CI runs.
long_form() { harness --test network -- --ignored --nocapture --test-threads "$@"; }

stage_long-links() { long_form 1 links::{matrix::all_pairs,start::,chains::,recovery::,delivery::,soak::,coturn::}; }

stage_long-web() { long_form 1 web::{paths,figures}::; }

# An unoptimised crowd could not reconnect its members in time.
stage_long-crowds() {
    stage_build-crowd
    EMNETCHAIN_TEST_CROWD=$(realpath "${CARGO_TARGET_DIR:-target}/release/examples/crowd") long_form 1 crowds::
}

# Each test mostly waits for ten minutes, so all run at once.
stage_long-partial() { long_form 18 partial::{,long::}tls::; }

stage_long-back-end() {
    stage_build-baseline
    harness --test releases --test protocol -- --ignored --nocapture --test-threads 1 counter:: backend::load:: broken_sockets::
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
        if grep -rqsE '^ *#!?\[cfg.*feature = "(otlp|test-rules)' "tests/$program" "tests/$program.rs"; then
            echo "--test=$program"
        fi
    done
}

# Tests that exist only with `otlp` or `test-rules`, and stored formats under those features.
stage_features() {
    local target default all added
    for target in $(targets_with_features); do
        default=$(list_tests harness --quiet "$target" --)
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
    cargo bench --locked --profile harness --features extra-tests --bench instructions
}

# The compatibility check, whose pages run in `ignored-network-released`.
stage_compat-api() {
    # Installed here because it compiles for minutes, and CI runs this stage in the background.
    .ci/install cargo-semver-checks
    bounded tests/releases/run api
}

stage_compat-programs() { bounded tests/releases/run programs; }

stage_compat-processes() { bounded tests/releases/run processes; }

stage_compat-earlier() {
    tests/releases/run baseline
    harness --test releases -- --ignored aged::
    bounded tests/releases/run --earlier
}

# `make dist`, whose files `ignored-network-dist` uses.
stage_dist() { .ci/dist; }

# The builds for ARM, which `ignored-system-arm` uses, and their unit tests.
stage_arm() { tests/platforms/arm; }

# The licence notices that those files ship must be up to date.
stage_notices() { .ci/notices.py | diff LICENSE-THIRD-PARTY -; }

# A new project that depends on our crate, without our lock file.
stage_dependent() { bounded tests/packages/run dependent; }

# Every way to install. It needs PyPI.
stage_packages() { bounded tests/packages/run; }

# Type checks for macOS, Android and iOS, and the Windows builds of the program and the C library under Wine.
stage_platforms() { bounded tests/platforms/run; }
