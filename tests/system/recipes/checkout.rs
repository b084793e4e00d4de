//! The checkouts from which an operator installs: the working tree, and the last release.

use std::{
    path::{Path, PathBuf},
    sync::LazyLock,
};

use super::{files::repository, process::PROGRAM};
use crate::support::release;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Checkout {
    Current,
    Released,
}

/// Its source and its program.
static RELEASED: LazyLock<[PathBuf; 2]> =
    LazyLock::new(|| ["source", "program"].map(release::build));

impl Checkout {
    /// Builds the last release. Call this before creating the test network, which has no registry.
    pub(crate) fn released() -> Self {
        LazyLock::force(&RELEASED);
        Self::Released
    }

    pub(crate) fn root(self) -> &'static Path {
        match self {
            Self::Current => repository(),
            Self::Released => &RELEASED[0],
        }
    }

    pub(crate) fn program(self) -> &'static Path {
        match self {
            Self::Current => Path::new(PROGRAM),
            Self::Released => &RELEASED[1],
        }
    }

    pub(crate) fn deploy(self, name: &str) -> PathBuf {
        self.root().join("deploy").join(name)
    }

    /// Returns its folder on a test machine.
    pub(crate) fn mount_point(self) -> &'static str {
        match self {
            Self::Current => "/src",
            Self::Released => "/released",
        }
    }
}
