//! The sender's state, without IO: which blocks to send, and what became of each receiver.
//!
//! A block is sent at most once in a *round*. A round ends when nothing that was asked for is left,
//! and an offer announces the next. A request that names the current round was therefore made after
//! all earlier blocks had arrived or been lost, so no block that is in flight is sent again.

use std::{collections::BTreeMap, ops::Range};

use emnetchain_client::client::MemberId;
use emnetchain_common::base::limits::TRANSFER_RECEIVERS_MAX;

use super::{
    blocks::BlockSet,
    message::{PlaceDigest, ReceiverState},
    screen::{describe_node, shown},
};

/// How many times the file's size one receiver may cause to be sent.
const PASSES_MAX: u64 = 8;

/// What the sender does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UploadStep {
    SendBlock(u64),
    AnnounceRound,
    Wait,
}

/// What became of a receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Confirmed,
    Refused {
        reason: String,
    },
    /// It has stopped, or is silent. Unlike the others, this ends if it reports again.
    Gone,
    /// It has asked for more than [`PASSES_MAX`] allows.
    Dropped,
}

#[derive(Debug, Default)]
struct Recipient {
    label: String,
    fate: Option<Fate>,
    blocks: u64,
    blocks_requested: u64,
    silent_ticks: u64,
    place: Option<PlaceDigest>,
}

#[derive(Debug, Default)]
pub(super) struct Upload {
    blocks: u64,
    pub(super) round: u64,
    pending: BlockSet,
    sent_in_round: BlockSet,
    receivers: BTreeMap<MemberId, Recipient>,
    /// Whether a receiver was ignored because there were too many.
    pub(super) is_overfull: bool,
}

impl Upload {
    pub(super) fn new(blocks: u64) -> Self {
        Self { blocks, ..Self::default() }
    }

    /// Returns the receiver's label and fate, if the report decides that.
    pub(super) fn handle_report(
        &mut self,
        from: MemberId,
        name: &str,
        place: Option<PlaceDigest>,
        state: ReceiverState,
    ) -> Option<(String, Fate)> {
        if place.is_some() && !self.receivers.contains_key(&from) {
            // It was started again. If the earlier one only shares its folder, that reports anew.
            self.receivers.retain(|id, it| {
                *id > from || it.place != place || !matches!(it.fate, None | Some(Fate::Gone))
            });
        }
        if self.receivers.len() >= TRANSFER_RECEIVERS_MAX && !self.receivers.contains_key(&from) {
            self.is_overfull = true;
            return None;
        }
        let mut receiver = self.receivers.remove(&from).unwrap_or_default();
        receiver.place = place;
        let before = receiver.fate.clone();
        if matches!(before, None | Some(Fate::Gone)) {
            receiver.label = describe_node(name, from);
            receiver.silent_ticks = 0;
            receiver.fate = match state {
                ReceiverState::Receiving { round, blocks, missing } => {
                    receiver.blocks = blocks;
                    receiver.blocks_requested += self.request(round, missing);
                    (receiver.blocks_requested > self.blocks * PASSES_MAX).then_some(Fate::Dropped)
                }
                ReceiverState::Confirmed => Some(Fate::Confirmed),
                ReceiverState::Refused { reason } => Some(Fate::Refused { reason: shown(&reason) }),
                ReceiverState::Stopped => Some(Fate::Gone),
            };
        }
        let news = receiver.fate.clone().filter(|_| receiver.fate != before);
        let news = news.map(|fate| (receiver.label.clone(), fate));
        self.receivers.insert(from, receiver);
        news
    }

    /// Queues blocks, and returns how many were neither queued nor in flight.
    fn request(&mut self, round: u64, ranges: Vec<Range<u64>>) -> u64 {
        let ranges = ranges.into_iter().filter(|_| round == self.round);
        let unsent =
            ranges.flat_map(|it| self.sent_in_round.missing(it.start..it.end.min(self.blocks)));
        unsent.map(|range| self.pending.insert(range)).sum()
    }

    pub(super) fn next_step(&mut self) -> UploadStep {
        if self.slowest().is_none() {
            // Those who asked have refused or gone.
            self.pending = BlockSet::default();
        }
        if let Some(index) = self.pending.pop_first() {
            self.sent_in_round.insert(index..index + 1);
            UploadStep::SendBlock(index)
        } else if std::mem::take(&mut self.sent_in_round).count() > 0 {
            self.round += 1;
            UploadStep::AnnounceRound
        } else {
            UploadStep::Wait
        }
    }

    /// Counts a heartbeat, and returns the labels of the receivers that are now gone.
    pub(super) fn tick(&mut self, silent_ticks_max: u64) -> Vec<String> {
        let mut gone = Vec::new();
        for receiver in self.receivers.values_mut().filter(|it| it.fate.is_none()) {
            receiver.silent_ticks += 1;
            if receiver.silent_ticks > silent_ticks_max {
                receiver.fate = Some(Fate::Gone);
                gone.push(receiver.label.clone());
            }
        }
        gone
    }

    /// Forgets the receivers that are gone, so that they count neither as present nor as failed.
    pub(super) fn forget_gone(&mut self) {
        self.receivers.retain(|_, it| it.fate != Some(Fate::Gone));
    }

    pub(super) fn has_answered(&self, member: MemberId) -> bool {
        self.receivers.contains_key(&member)
    }

    pub(super) fn answered(&self) -> u64 {
        self.receivers.len() as u64
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.receivers.values().filter(|it| it.fate == Some(Fate::Confirmed)).count() as u64
    }

    /// Returns the blocks of the slowest receiver, or `None` if the fate of all is known.
    pub(super) fn slowest(&self) -> Option<u64> {
        self.receivers.values().filter(|it| it.fate.is_none()).map(|it| it.blocks).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use emnetchain_common::base::ids::MemberIdExt as _;

    fn report(upload: &mut Upload, id: usize, state: ReceiverState) -> Option<Fate> {
        upload
            .handle_report(format!("n{id}").parse().unwrap(), "r", None, state)
            .map(|(_, fate)| fate)
    }

    fn ask(upload: &mut Upload, id: usize, round: u64, range: Range<u64>) -> Option<Fate> {
        report(upload, id, ReceiverState::Receiving { round, blocks: 0, missing: vec![range] })
    }

    fn finish_round(upload: &mut Upload) -> Vec<u64> {
        let blocks = std::iter::from_fn(|| match upload.next_step() {
            UploadStep::SendBlock(index) => Some(index),
            UploadStep::AnnounceRound | UploadStep::Wait => None,
        });
        blocks.collect()
    }

    #[test]
    fn only_what_is_known_to_be_missing_is_sent_again() {
        let mut upload = Upload::new(4);
        ask(&mut upload, 1, 0, 0..u64::MAX);
        assert_eq!(upload.next_step(), UploadStep::SendBlock(0));
        // A latecomer, and then a report that the last blocks have overtaken.
        ask(&mut upload, 2, 0, 0..4);
        assert_eq!(finish_round(&mut upload), [1, 2, 3]);
        ask(&mut upload, 1, 0, 2..4);
        assert_eq!((upload.next_step(), upload.round), (UploadStep::Wait, 1));
        ask(&mut upload, 2, 1, 0..1);
        assert_eq!(finish_round(&mut upload), [0]);
    }

    #[test]
    fn a_silent_receiver_is_gone_until_it_reports_again() {
        let mut upload = Upload::new(1);
        ask(&mut upload, 1, 0, 0..1);
        assert_eq!([0; 4].map(|_| upload.tick(2).len()), [0, 0, 1, 0]);
        assert_eq!(upload.slowest(), None);
        ask(&mut upload, 1, 0, 0..1);
        assert_eq!(upload.slowest(), Some(0));
        assert_eq!(report(&mut upload, 1, ReceiverState::Confirmed), Some(Fate::Confirmed));
        assert_eq!(report(&mut upload, 1, ReceiverState::Stopped), None);
        assert_eq!((upload.confirmed(), upload.answered()), (1, 1));
    }

    #[test]
    fn a_receiver_replaces_only_a_silent_receiver_with_the_same_folder() {
        let mut upload = Upload::new(1);
        let answered = [(1, 7), (2, 8), (3, 7), (1, 7), (3, 7)].map(|(id, place)| {
            let state = ReceiverState::Receiving { round: 0, blocks: 0, missing: Vec::new() };
            upload.handle_report(MemberId::from_raw(id), "r", Some([place; 32]), state);
            upload.answered()
        });
        assert_eq!(answered, [1, 2, 2, 3, 3]);
    }

    #[test]
    fn receivers_and_their_requests_are_bounded() {
        let mut upload = Upload::new(3);
        for round in 0..PASSES_MAX {
            assert_eq!(ask(&mut upload, 0, round, 0..3), None);
            finish_round(&mut upload);
        }
        assert_eq!(ask(&mut upload, 0, PASSES_MAX, 0..3), Some(Fate::Dropped));
        for id in 1..=TRANSFER_RECEIVERS_MAX {
            assert!(!upload.is_overfull);
            report(&mut upload, id, ReceiverState::Confirmed);
        }
        assert!(upload.is_overfull && upload.answered() == TRANSFER_RECEIVERS_MAX as u64);
    }
}
