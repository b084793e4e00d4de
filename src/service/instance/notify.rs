//! Notifies the service manager (`sd_notify`) when startup is complete, and of the state of
//! `/readyz`. Also sends the keep-alive messages for its watchdog.
//!
//! An instance with data has started once it serves, so a rolling restart never takes down the next
//! voter too early. An empty member has started once it listens: it waits for its peers or for
//! `cluster add`, and the operator can only provide those after `systemctl start` has returned.

use std::{future::pending, time::Duration};

use tokio::{sync::watch, time::sleep};

use crate::{base::log, ops::Readiness, platform::notify::ServiceManager};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// systemd drops a message over 4096 bytes, and a character has up to four.
const STATUS_CHARS_MAX: usize = 1000;

/// The watchdog gets this many messages within its timeout, so a few may be late or lost.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 6;

/// Sends keep-alive messages for ever, if the service manager has a watchdog.
///
/// Like a response from `/livez`, a message proves only that the runtime still runs tasks. It does
/// not depend on readiness, because a restart cannot bring back a lost quorum.
pub(super) async fn keep_alive() {
    let Some((manager, timeout)) = ServiceManager::with_watchdog() else { return };
    loop {
        // `report` warns if the socket is unusable.
        drop(manager.send("WATCHDOG=1\n"));
        sleep(timeout / KEEP_ALIVES_PER_TIMEOUT).await;
    }
}

/// Reports every change of the readiness, if a service manager asks for it.
pub(super) async fn report(
    mut readiness: watch::Receiver<Readiness>,
    awaits_peers: bool,
) -> String {
    let Some(manager) = ServiceManager::from_environment() else { return pending().await };
    let mut has_warned = false;
    loop {
        let message = message(&readiness.borrow_and_update(), awaits_peers);
        if let Err(error) = manager.send(&message) {
            if !std::mem::replace(&mut has_warned, true) {
                log::warn!(%error, "cannot notify the service manager at NOTIFY_SOCKET");
            }
            sleep(RETRY_DELAY).await;
        } else if readiness.changed().await.is_err() {
            return "the readiness task stopped unexpectedly".to_owned();
        }
    }
}

fn message(readiness: &Readiness, awaits_peers: bool) -> String {
    let Readiness::NotReady(why) = readiness else { return "READY=1\nSTATUS=serving\n".to_owned() };
    // A line break would begin another assignment.
    let why: String = why.replace(char::is_control, " ").chars().take(STATUS_CHARS_MAX).collect();
    let ready = if awaits_peers { "READY=1\n" } else { "" };
    format!("{ready}STATUS=not serving: {why}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_one_line_that_fits_a_notification() {
        let why = format!("a\nREADY=1\n{}", "🦀".repeat(5000));
        let message = message(&Readiness::NotReady(why), false);
        assert_eq!(message.lines().count(), 1);
        assert!(message.len() < 4096);
    }
}
