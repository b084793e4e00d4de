//! Logs a warning when trouble with the service lasts. A node retries for ever, so a program that
//! ignores its status would otherwise wait in silence.

use std::time::Duration;

use crate::{
    base::{clock::Instant, log},
    client::event::Trouble,
};

/// Shorter trouble, such as a failover, is routine. The Python and JavaScript clients wait as long.
const LASTING: Duration = Duration::from_secs(5);

/// Warns once for each outage, although the trouble's text may change with each address tried.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TroubleWarning {
    Healthy,
    DueAt(Instant),
    Logged,
}

impl TroubleWarning {
    pub(super) fn update(&mut self, trouble: Option<&Trouble>, now: Instant) {
        // The core has already warned of an unreachable neighbour.
        let trouble = trouble.filter(|trouble| trouble.code != Trouble::UNREACHABLE);
        match (trouble, *self) {
            (None, _) => *self = Self::Healthy,
            (Some(_), Self::Healthy) => *self = Self::DueAt(now + LASTING),
            (Some(trouble), Self::DueAt(due)) if due <= now => {
                log::warn!(%trouble, "still retrying");
                *self = Self::Logged;
            }
            (Some(_), Self::DueAt(_) | Self::Logged) => {}
        }
    }

    pub(super) fn poll_timeout(self) -> Option<Instant> {
        if let Self::DueAt(due) = self { Some(due) } else { None }
    }
}
