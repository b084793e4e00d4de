# shellcheck shell=bash
# The compiler settings of a release, for .ci/dist and the C library's build script.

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

# use_toolchain_for TARGET: if the toolchain lacks that target's standard library, selects the toolchain
# of `.ci/install cross-rust`. It has the library's source, which RUSTC_BOOTSTRAP lets it build.
use_toolchain_for() {
    [ ! -d "$(rustc --print sysroot)/lib/rustlib/$1" ] || return 0
    local bin=${XDG_CACHE_HOME:-$HOME/.cache}/emnetchain/cross-rust/bin
    need "$bin/cargo" "cross-rust, or rustup target add $1"
    export PATH=$bin:$PATH CARGO=$bin/cargo RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std
}

need() { command -v "$1" >/dev/null || { echo "$1 is needed: run .ci/install $2" >&2; exit 1; }; }
