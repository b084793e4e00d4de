# shellcheck shell=bash
# The stages of `.ci/run` and of the commands below it: one function `stage_NAME` for each.

source .ci/cargo.sh
source tests/stages/runner.sh
source tests/stages/tests.sh
# Where .ci/install puts its tools.
export PATH=${XDG_CACHE_HOME:-$HOME/.cache}/emnetchain/bin:$PATH
TARGET=$(target_directory)

stage() { "stage_$1"; }

# For a run that nextest does not watch. Without `--foreground`, neither a terminal's Ctrl-C nor the
# signal that stops the background stages would reach the command.
bounded() { timeout --foreground --kill-after=30 45m "$@"; }

# --- .ci/run

stage_install() { .ci/install debian python nextest cargo-deny web manual; }

# The tests would make these builds themselves, but beside other tests and within their timeouts.
stage_build() { cargo test --locked --quiet --no-run; }
stage_build-harness() { cargo harness --locked --quiet --no-run --tests; }
stage_build-wheel() { proto-docs/clients/native/build; }

stage_fmt() { cargo fmt --all --check; }

# The linters have a directory of their own, so that they hold no lock for which a test's build waits.
lint() { CARGO_BUILD_WARNINGS=deny cargo "$@" --locked --quiet --target-dir "$TARGET/lint"; }

stage_clippy() {
    lint clippy --all-targets --all-features
    # With the bindings, clippy also sees the library with `client` alone.
    lint clippy --all-targets --workspace --exclude={EMNetChain,emnetchain-{client,common,fuzz,service,test-support}}
}

# `--examples` enables the dev-dependencies' features, so clippy has checked every dependency.
stage_doc() { lint doc --no-deps --all-features --document-private-items --lib --bins --examples; }

# `make manual`: renders the manual, and checks its links and its table of contents.
stage_manual() { .ci/docs/build; }

# Builds the npm package, and lints its TypeScript and JavaScript.
stage_web() { proto-docs/clients/web/build check; }

# The C header must be up to date, and the library must build and pass its unit tests.
stage_c() {
    proto-docs/clients/c/build
    make --silent header HEADER="$TARGET/c/emnetchain.h"
    diff proto-docs/clients/c/emnetchain.h "$TARGET/c/emnetchain.h"
    bounded cargo test --locked --package emnetchain-c --lib
}

stage_python() {
    local files file status=0
    ruff --version
    mypy --version
    files=$(git ls-files --cached --others --exclude-standard '*.py' '*.pyi')
    for file in $files; do
        echo "$file"
        ruff check --quiet --no-cache "$file" || status=1
        [[ $file == tests/* ]] || MYPYPATH=src/bindings/python/python mypy --strict \
            --allow-untyped-calls --follow-imports=silent --cache-dir "$TARGET/mypy" "$file" || status=1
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

# The README's command, with the open file limit of a login shell. Containers and CI machines usually
# have a higher limit. An instance on up to two cores uses tokio's single-thread scheduler, and the other
# stages test that there. The variable selects the multi-thread scheduler.
stage_test() {
    ulimit -Sn 1024
    TOKIO_WORKER_THREADS=4 bounded cargo test --locked --no-fail-fast
}

# CI's other tests. Some need the npm package, which is built while the first stage runs.
# The simulations run in virtual time, so they can run in the background.
readonly PAGES='binary(network) & test(/^(main_job|web)::|^plaintext::javascript_/)'
readonly SIMULATIONS='binary(model) | binary(sim) | package(emnetchain-client) & test(/^client::core::/)'
stage_suites() { tests_of_ci | run_tests --profile ci -E "not ($PAGES | $SIMULATIONS)"; }
stage_suites-pages() { tests_of_ci | run_tests --profile ci -E "$PAGES"; }
stage_simulations() { tests_of_ci | run_tests --profile ci --test-threads 6 -E "$SIMULATIONS"; }

# --- make release

# The last release's Rust examples compile against today's library.
stage_released-examples() { tests/releases/build examples; }

# `make dist`: the one optimised build.
stage_dist() { .ci/dist; }

# The licence notices that those files ship must be up to date.
stage_notices() { .ci/notices.py | diff LICENSE-THIRD-PARTY -; }

# The service, the simulators, the recipes, the network, the last release and the shipped files. The
# network tests run the shipped program.
stage_gate() {
    local part shipped=$TARGET/tmp/shipped
    rm -rf "$shipped"
    mkdir -p "$shipped"
    tar -xzf "$TARGET"/artifacts/EMNetChain-*.tar.gz -C "$shipped" --strip-components=1
    # First the builds, because no deadline of a test holds beside a compiler.
    stage_build-wheel
    proto-docs/clients/c/build
    for part in program package wheel; do tests/releases/build "$part"; done
    export EMNETCHAIN_TEST_DIST=$TARGET/artifacts EMNETCHAIN_TEST_PROGRAM=$shipped/EMNetChain
    tests_of_release | run_tests
}

# The tests that exist only with `otlp` or `test-rules`, and those of stored bytes, which new rules must
# not change. The build has its own directory, so that target/debug/EMNetChain never has the made-up rules.
stage_features() {
    local usual all options=(--run-ignored all --lib --test={cluster,model,service})
    usual=$(list_tests "${HARNESS[@]}" "${options[@]}")
    share_compiled_crates
    options+=(--all-features --target-dir "$TARGET/features")
    all=$(list_tests "${options[@]}")
    {
        comm -13 <(echo "$usual") <(echo "$all")
        grep -E 'codec|fixtures|golden' <<<"$all"
    } | run_listed "${options[@]}"
}

# Every way to install. It needs PyPI.
stage_packages() { bounded tests/packages/run; }

# `make docs`: the manual, with the client's API reference for each language.
stage_api-reference() { .ci/docs/build api; }

# --- make search

# The tests for which no other command has time. The excluded modules are searches of their own.
stage_long-tests() { ignored_tests 'group(search) - test(/^(churn|soak|partial::long::tls)::/)' | run_tests; }

# --- make platforms

# The builds for ARM, and their unit tests.
stage_arm() { tests/platforms/arm; }

# Type checks for macOS, Android and iOS, and the Windows builds of the program and the C library under Wine.
stage_systems() { bounded tests/platforms/run; }

# The builds for ARM under an emulator, WebKit, .NET, and the tests that only Firefox has.
stage_platform-suites() { ignored_tests 'group(platforms)' | run_tests; }

# The tests of pages, which otherwise run in Chromium.
stage_firefox() {
    ignored_tests 'binary(network) & test(/^(web|released)::/) - group(search)' | EMNETCHAIN_TEST_BROWSER=firefox run_tests
}

mapfile -t STAGES < <(compgen -A function stage_ | sed 's/^stage_//')
