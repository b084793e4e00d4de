//! Tests the status page in a real browser, with a real service and with mocked API responses. The
//! tests need Debian's packages `chromium` and `chromium-driver`.
//!
//! Screenshots are saved in `EMNETCHAIN_SCREENSHOTS`, or else below `target`.
//! `EMNETCHAIN_PAGE_CLIENTS=100000` runs the test of a long chain at the maximum length.

#![allow(clippy::print_stderr, reason = "a test fails by panicking, and says why")]

mod browser;
mod crowd;
mod live;
mod made_up;
mod navigation;
mod search;
mod stage;
mod trouble;

use crate::support::{self, cluster};

fn require_browser() {
    support::privileged::require(&["chromium", "chromedriver"]);
}
