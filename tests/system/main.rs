//! The service with third-party software: a browser, Prometheus, proxies, systemd and the
//! deployment recipes. Most of these tests are ignored by default, because they need root or the
//! packages that `.ci/install` installs.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod arm;
mod observability;
mod page;
mod recipes;

use emnetchain_test_support as support;
