//! The end of a node, step by step: its neighbours get what was sent before, the service links them
//! with each other, and they are told.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Action, Core, PARTS, session::CallStage, side::ALONE_LINGER};
use crate::{
    base::ids::Part,
    client::event::{Event, Trouble},
    wire::{
        link::Content,
        v2::client::{Beyond, ClientRequest},
    },
};

/// Longest wait for the service's BYE, which comes when the leave is on its disks.
const BYE_MAX: Duration = Duration::from_secs(1);

/// A neighbour hears that we leave as often as this, since a datagram may be lost.
const FAREWELLS: u32 = 3;
const BETWEEN_FAREWELLS: Duration = Duration::from_millis(40);

/// The fate of a node's identity when the node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloseMode {
    /// The service forgets the node, and links its neighbours at once.
    Leave,
    /// The service keeps the node for a program that joins with the same secret.
    Detach,
}

/// The way out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    /// The node stays.
    Staying,
    /// The neighbours acknowledge the last messages.
    Sending { mode: CloseMode, by: Option<Instant>, alone_by: Instant },
    /// The service has been told.
    Leaving { by: Instant },
    /// The neighbours are told; they have heard it this often.
    Parting { said: u32, next_at: Instant },
    /// Nothing is left to do.
    Gone,
}

impl Departure {
    /// Returns whether the node still has its place, and passes on what comes.
    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Staying | Self::Sending { .. })
    }

    /// Returns when the next step is due.
    pub(super) fn deadlines(self) -> [Option<Instant>; 2] {
        match self {
            Self::Staying | Self::Gone => [None, None],
            Self::Sending { by, alone_by, .. } => [by, Some(alone_by)],
            Self::Leaving { by: at } | Self::Parting { next_at: at, .. } => [Some(at), None],
        }
    }
}

impl Core {
    pub(super) fn close(&mut self, mode: CloseMode, linger: Duration) {
        if self.departure == Departure::Staying {
            let (by, alone_by) = (self.now.checked_add(linger), self.now + ALONE_LINGER);
            self.departure = Departure::Sending { mode, by, alone_by };
        }
    }

    /// Returns whether broadcasts from this side are accepted. A closing node must drain its
    /// queues, so it leaves new ones with their sender, which resends them to its next neighbour.
    pub(super) fn forwards_from(&self, part: Part) -> bool {
        let onward = if part == Part::Tail { &self.head } else { &self.tail };
        // Two closing neighbours would wait for each other, so the later one yields.
        let yields = part == Part::Tail && !self.tail.outgoing.is_empty();
        self.is_staying() || onward.beyond == Beyond::End || yields
    }

    fn is_drained(&self, alone_by: Instant) -> bool {
        let halves = [&self.tail, &self.head];
        let awaits_newcomer = self.now < alone_by
            && halves.iter().all(|half| !half.is_up())
            && halves.iter().any(|half| !half.outgoing.is_empty());
        !awaits_newcomer && !halves.iter().any(|it| it.is_flushing(it.outgoing.end(), self.now))
    }

    /// Ends a node that the service refuses for good.
    pub(super) fn refuse(&mut self, trouble: Trouble) {
        self.actions.push(Action::Tell(Event::Refused(Arc::new(trouble))));
        self.say_farewell();
    }

    pub(super) fn say_farewell(&mut self) {
        self.departure = Departure::Parting { said: 0, next_at: self.now };
    }

    /// Goes on as far as is possible now.
    pub(super) fn depart(&mut self) {
        let now = self.now;
        match self.departure {
            Departure::Sending { mode, by, alone_by }
                if by.is_some_and(|by| now >= by) || self.is_drained(alone_by) =>
            {
                if mode == CloseMode::Detach {
                    // A farewell would have the neighbours close the gap before a restart.
                    self.departure = Departure::Gone;
                } else if self.talk.stage == CallStage::Welcome {
                    self.tell_service(ClientRequest::Leave.encode());
                    self.departure = Departure::Leaving { by: now + BYE_MAX };
                } else {
                    self.say_farewell();
                }
            }
            Departure::Leaving { by } if now >= by || self.talk.stage != CallStage::Welcome => {
                self.say_farewell();
            }
            Departure::Parting { said: FAREWELLS, next_at } if now >= next_at => {
                self.departure = Departure::Gone;
            }
            Departure::Parting { said, next_at } if now >= next_at => {
                for part in PARTS {
                    self.say(part, Content::Left(self.leave_id));
                }
                let next_at = now + BETWEEN_FAREWELLS;
                self.departure = Departure::Parting { said: said + 1, next_at };
            }
            Departure::Staying
            | Departure::Sending { .. }
            | Departure::Leaving { .. }
            | Departure::Parting { .. }
            | Departure::Gone => return,
        }
        self.depart();
    }

    /// Returns whether the application may still send.
    pub(crate) fn is_staying(&self) -> bool {
        self.departure == Departure::Staying
    }

    /// Returns whether the node has ended.
    pub(crate) fn is_gone(&self) -> bool {
        self.departure == Departure::Gone
    }
}
