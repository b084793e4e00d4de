//! The only reasons for which an oracle accepts a late or missing message, or an error.
//!
//! Each excuse quotes the sentence of `proto-docs/reference/delivery.md` that allows it, and a test
//! checks that the page has that sentence. Adding an excuse therefore weakens the promise to users:
//! when a history fails, look for the bug in the product first.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

macro_rules! excuses {
    ($($name:ident: $sentence:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Excuse {
            $(#[doc = $sentence] $name,)*
        }

        impl Excuse {
            /// Every excuse, with its sentence of the manual.
            pub const ALL: &[(Self, &str)] = &[$((Self::$name, $sentence),)*];
        }
    };
}

excuses! {
    // A message or a call is late.
    Repair: "While the service runs, the chain is whole again within 5 s after a member fails, \
        joins or returns.",
    LongRoundTrip: "Add a dozen round trips if a round trip takes more than 40 ms.",
    SlowLine: "The slowest link sets the pace, whether it lacks bandwidth or loses packets.",
    SlowReader: "A member that is present but reads slowly does slow the senders down.",
    Absence: "When it returns, it catches up from the members that stayed",
    ServiceDown: "Joins and repairs wait until the service has a quorum again.",
    ReturnAfterOutage: "After an outage of the service, members have 12 s to return.",
    CannotLink: "Two members cannot link.",
    HoldDown: "Two members wait before they try again, because their link has failed twice in a \
        row",
    SlowDetection: "A crashed or frozen member is reported as `Left` after 3 to 8 s",
    UnseenFailure: "No neighbour sees a member fail, so the service notices the failure late.",
    UnawareOfBeingOffline: "A node without a neighbour may take 25 s to notice that it was \
        offline.",
    OnlyNewcomers: "A member returns and finds only newcomers, so it waits for the messages that \
        they lack.",
    SilentSender: "If the sender falls silent before the earlier message has arrived, the later \
        messages wait for up to 30 s, or until the sender has called `leave` or restarted.",

    // A message never arrives.
    OutOfReach: "A member is owed every message that is sent after its node was created, until it \
        leaves, is removed, or has been out of the sender's reach for 30 s.",
    NoHolder: "You get no `Gap` if a sender crashes before its last messages reach anyone, or if \
        all members that held them crash before you return.",
    HoldersLeft: "If all members that held a message end before you return, the message is lost.",
    UnheardEnd: "A member that ends in good order counts as crashed if it cannot reach the \
        service, if you have not joined yet, or if the service is then restored from an older \
        backup.",
    HistoryFull: "which keep the room's last 8 MiB for it.",
    UnreadQueue: "The recipient read nothing from its full event queue for 8 s.",
    NotJoined: "The sender could not join for 15 s.",
    NoKey: "The sender could not get the recipient's key for 15 s.",
    ToldAlone: "A flush shortens that wait to 2 s, and then drops the messages and reports \
        `Alone`.",
    GraverError: "If several errors apply, it reports only the first in this table.",

    // A message arrives although it was not owed.
    SlightlyOlder: "It may also get messages that were sent up to 1 s before its node was created.",
    KeptForNewcomer: "A node without a neighbour keeps its last 128 messages, up to 16 MiB, for \
        15 s. A newcomer that arrives in that time gets them",

    // A flush succeeds although a member lacks a message.
    FlushSkipsAbsent: "A broadcast needs no confirmation from an absent member",
    FlushSkipsJoining: "A member that is just joining or returning may not have a broadcast yet.",

    // An error or an event reports something other than a proven loss.
    FalseAlarm: "After an absence of more than 30 s, or if no member has kept a message, nobody \
        knows whom the message was for or whether it arrived. A `Gap` or `Lost` may then be a \
        false alarm.",
    FullTable: "Beyond that, a `Gap` may name no sender, or be a false alarm about the old \
        messages of a node that has ended.",
    RecipientAbsent: "The recipient of a `send_to` is absent, is just joining, or has restarted.",
    LeftUnheard: "Without the service, a member that has left counts as absent.",
    BrokenChain: "The chain has been broken for 15 s, and still is.",
    LeftUnconfirmed: "The recipient of a `send_to` has left without confirming the message",
    NoNewsOfRecipient: "the node had only just heard of the recipient, from the recipient itself \
        or from the service",
    AbsentIsLeft: "Members that watch the list get `Left` for an absent member too",
}

/// In how many histories of a run each excuse was used.
#[derive(Default)]
pub struct ExcuseCounts {
    histories: usize,
    counts: BTreeMap<Excuse, usize>,
}

impl ExcuseCounts {
    pub fn add_history(&mut self, used: BTreeSet<Excuse>) {
        self.histories += 1;
        for excuse in used {
            *self.counts.entry(excuse).or_default() += 1;
        }
    }
}

impl fmt::Display for ExcuseCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "histories that used each excuse, out of {}:", self.histories)?;
        for (excuse, _) in Excuse::ALL {
            writeln!(f, "{:7} {excuse:?}", self.counts.get(excuse).unwrap_or(&0))?;
        }
        Ok(())
    }
}
