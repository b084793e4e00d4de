# shellcheck shell=bash
# The compiler settings of a release, for .ci/dist and the C library's build script.

# Rust's own minimum, and that of manylinux2014. Zig links against it on any builder.
# shellcheck disable=SC2034 # the scripts that source this file read it
readonly GLIBC=2.17

# Line tables would only enlarge the download. A panic still names its line, without the builder's directories.
export CARGO_PROFILE_DIST_DEBUG=false
export CARGO_ENCODED_RUSTFLAGS="--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}/registry/src/=crates/"

need() { command -v "$1" >/dev/null || { echo "$1 is needed: run .ci/install $2" >&2; exit 1; }; }
