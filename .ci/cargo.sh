# shellcheck shell=bash
# What the build scripts share: the paths that Cargo reports, the settings of a release, and the compiler.

# Prints the directory of Cargo's final files. A script may keep its own files there, in a folder of its own.
target_directory() {
    cargo metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/; s,\\\\,/,g'
}

# reported FIELD NAME CARGO SUBCOMMAND ARGUMENT...: runs a build, and prints the path that follows FIELD in
# Cargo's last message about the target NAME.
reported() {
    "$3" "$4" --locked --quiet --message-format json-render-diagnostics "${@:5}" |
        sed -n 's/.*"name":"'"$2"'".*'"$1"'"\([^"]*\)".*/\1/p' | sed -n '$ { s,\\\\,/,g; p; }' | grep .
}

# built NAME COMMAND...: builds a program, a test or a benchmark, and prints its path.
built() { reported '"executable":' "$@"; }

# built_library NAME COMMAND...: the same for a library's first file.
built_library() { reported '"filenames":\[' "$@"; }

# A build with a target directory of its own replaces no file of another build. After this call, it
# still uses the crates that other builds have compiled.
share_compiled_crates() {
    CARGO_BUILD_BUILD_DIR=$(cargo metadata --no-deps --format-version 1 |
        sed 's/.*"build_directory":"\([^"]*\)".*/\1/; s,\\\\,/,g')
    export CARGO_BUILD_BUILD_DIR
}

# share_crates_with_tests FOLDER: the same for a debug build, which must also pass FOLDER/profile.toml to
# `--config`. That file optimises the cryptography, as the profile `test` does. To `cargo rustc`, that
# profile itself would mean a test harness.
share_crates_with_tests() {
    share_compiled_crates
    sed -n '/^\[profile.test.package/,/^$/ { s/profile.test/profile.dev/; p; }' Cargo.toml >"$1/profile.toml"
}

# Rust's own minimum, and that of manylinux2014. Zig links against it on any builder.
# shellcheck disable=SC2034 # the scripts that source this file read it
readonly GLIBC=2.17

# Appends to the caller's flags. Cargo ignores RUSTFLAGS once the encoded variable is set.
add_rust_flag() {
    local flags
    read -ra flags <<<"${RUSTFLAGS:-}"
    local IFS=$'\x1f'
    local earlier=${CARGO_ENCODED_RUSTFLAGS:-${flags[*]:-}}
    export CARGO_ENCODED_RUSTFLAGS=${earlier:+$earlier$IFS}$1
}

# Replaces the caller's flags. Line tables would only enlarge the download. A panic still names its line,
# without the builder's directories.
use_dist_settings() {
    export CARGO_PROFILE_DIST_DEBUG=false
    export CARGO_ENCODED_RUSTFLAGS="--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}/registry/src/=crates/"
}

# avoid_urandom TARGET: in a static program, or with glibc before 2.25, the crate getrandom would keep
# /dev/urandom open for ever. A library must not, because its host may close and reuse that descriptor.
avoid_urandom() {
    [[ ! $1 =~ ^(x86_64|aarch64)-.*-linux-gnu$ ]] || add_rust_flag '--cfg=getrandom_backend="linux_raw"'
}

# use_toolchain_for TARGET: selects the second compiler of `.ci/install` if the default toolchain lacks
# that target's standard library. That compiler may be one release behind, so pass
# `${second_compiler:+--ignore-rust-version}` to Cargo.
# shellcheck disable=SC2034 # the scripts that source this file read the variable
use_toolchain_for() {
    local sysroot second=${XDG_CACHE_HOME:-$HOME/.cache}/emnetchain/second-rust
    sysroot=$(rustc --print sysroot)
    second_compiler=
    [ ! -d "$sysroot/lib/rustlib/$1" ] || return 0
    [ -x "$second/rustc" ] ||
        { echo "Rust's library for $1 is needed: run rustup target add $1, or .ci/install second-rust" >&2; exit 1; }
    second_compiler=yes
    # It has no rust-lld of its own.
    PATH=$PATH:$sysroot/lib/rustlib/$(rustc --print host-tuple)/bin
    export RUSTC=$second/rustc
    # It has the library's source, which RUSTC_BOOTSTRAP lets a stable compiler build.
    [ -d "$second/usr/lib/rustlib/$1" ] || export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std,test
}

need() { command -v "$1" >/dev/null || { echo "$1 is needed: run .ci/install $2" >&2; exit 1; }; }
