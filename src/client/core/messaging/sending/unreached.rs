//! Follows the messages that the application was told are unreached but may still arrive, and
//! reports those that never do.
//!
//! A restarted recipient skips the messages that are older than its process, without a word. Only
//! it knows when it started, so the sender sends each of its processes one [probe](super::probe).
//! A process handles a log in order, so an earlier message without a receipt was skipped or missed.

use std::collections::BTreeMap;

use super::{
    super::{
        clock::LocalTime,
        timing::{HISTORY_TIME, REPAIR_TIME, TRANSFER_TIME_MAX, TRANSIT_TIME},
        transport::MessageTransport,
    },
    OutgoingMessages,
    probe::send_probe,
};
use crate::{base::ids::MemberId, wire::delivery::MessageLogId};

/// The state of the checks on absent recipients.
#[derive(Debug, Default)]
pub(super) struct UnreachedWatch {
    /// Each recipient's latest probe: the process that it is for, and its number in the log.
    probes: BTreeMap<MemberId, (MessageLogId, u64)>,
    pub(super) due_at: Option<LocalTime>,
}

impl OutgoingMessages {
    /// Checks once a second whether the recipients have left, restarted or stayed away.
    pub(crate) fn follow_unreached(&mut self, transport: &mut MessageTransport) {
        let now = transport.now();
        if !transport.logs.outcomes().has_awaited() {
            self.unreached = UnreachedWatch::default();
            return;
        }
        if self.unreached.due_at.is_some_and(|at| now < at) {
            return;
        }
        self.unreached.due_at = Some(now + TRANSIT_TIME);
        let mut limits = BTreeMap::new();
        for member in transport.logs.outcomes().awaited_recipients() {
            let passed = self.count_passed(transport, member);
            // A recipient that is linked again may need long to catch up.
            let is_linked = transport.peers.links_to(member).next().is_some();
            let patience = if is_linked { TRANSFER_TIME_MAX } else { HISTORY_TIME + REPAIR_TIME };
            limits.insert(member, (passed, patience));
        }
        self.unreached.probes.retain(|member, _| limits.contains_key(member));
        transport.logs.outcomes().give_up_awaited(|member, number, told_at| {
            let (passed, patience) = limits[&member];
            number < passed || told_at + patience <= now
        });
    }

    /// Returns how many messages of the log a recipient is known never to read again, and sends a
    /// probe if its latest process has had none.
    fn count_passed(&mut self, transport: &mut MessageTransport, member: MemberId) -> u64 {
        // This also asks the service for the certificate of the member's latest process.
        if transport.is_gone(member) {
            return u64::MAX;
        }
        let MessageTransport { logs, keyring, .. } = transport;
        let probes = &mut self.unreached.probes;
        let probe = probes.get(&member).copied();
        if let Some((_, number)) = probe.filter(|it| logs.outcomes().is_answered(it.1)) {
            probes.remove(&member);
            return number;
        }
        // A probe must not be dated after a broadcast that has yet to enter the log.
        let may_probe =
            self.waiting.is_empty() && logs.has_neighbour() && logs.has_capacity(Some(member));
        if let Some(process) = keyring.certificate_of(member).map(|it| it.log)
            && may_probe
            && probe.is_none_or(|(probed, _)| probed != process)
        {
            probes.insert(member, (process, send_probe(member, logs.now(), logs)));
        }
        0
    }
}
