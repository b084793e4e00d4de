//! The step function. It is the only code that advances the clock of end-to-end delivery, updates
//! the modes of the sides, and runs timeouts. Callers therefore need not prepare messaging for an
//! input: [`Messaging::step`] brings the state up to date, and then handles the input.
//!
//! News about a side, such as a lost link, is not a step. It is only recorded, and takes effect in
//! the next step that updates the modes. One message from the service can cause several such
//! changes, and the state in between must not decide the outcome of a message.

use super::{
    Messaging, MessagingEvent,
    logs::SideMode,
    sending::SubmittedMessage,
    side::{NodeSide, SideLink},
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, PartExt as _, Sides},
        log,
    },
    client::core::{channel::LinkChannels, keys::Certified},
    wire::{presence::PresenceReply, v2::client::Beyond},
};

/// An input that makes messaging act.
pub(in crate::client::core) enum StepInput<'a> {
    /// The application sends a reliable message to one member, or to all.
    Reliable(SubmittedMessage),
    /// The application sends an unreliable message to one member, or to all if `to` is `None`.
    Unreliable { to: Option<MemberId>, bytes: &'a [u8] },
    /// The node has begun to connect to a neighbour on this side.
    LinkOpened(Part),
    /// A session with the service has begun. An older service may assign no id, answer no presence
    /// queries, or issue no certificate.
    Welcome { id: Option<MemberId>, has_presence: bool, certified: Option<Box<Certified>> },
    /// The service has answered a presence query, or has refused it (`None`).
    Presence(Option<PresenceReply>),
    /// The links have processed this turn's packets, and can be read and written.
    LinksReady,
    /// The links have transmitted, and every link that ended in this turn has been reported.
    TurnEnded,
}

impl Messaging {
    /// Brings end-to-end delivery up to date, and then handles one input.
    pub(in crate::client::core) fn step(
        &mut self,
        input: StepInput<'_>,
        links: &mut impl LinkChannels,
    ) {
        match input {
            // A new message or connection attempt only needs the current time, to be dated with.
            // Updating the sides' modes and running the timeouts can wait for `LinksReady`, which
            // follows once for a whole batch of inputs.
            StepInput::Reliable(_) | StepInput::Unreliable { .. } | StepInput::LinkOpened(_) => {
                self.reliable.set_time(self.now);
            }
            // For the other inputs, the sides' modes are updated and the timeouts run first:
            // - `Welcome` restarts each side's wait for a link and may change the node's id, so
            //   timeouts that were due before the new session are run under the old state.
            // - `Presence` is ignored as out of date if a link has changed since the query.
            // - `LinksReady` reads frames, and a new link's exchange must be reset before that.
            // - `TurnEnded` must take account of the links that ended in this turn.
            StepInput::Welcome { .. }
            | StepInput::Presence(_)
            | StepInput::LinksReady
            | StepInput::TurnEnded => {
                let logs = &self.reliable.transport.logs;
                let mode = |part| side_mode(&self.sides[part], logs.may_end_at(part), self.now);
                self.reliable.drive(Sides(Part::BOTH.map(mode)), self.now);
            }
        }
        let reliable = &mut self.reliable;
        match input {
            StepInput::Reliable(message) => reliable.accept(message, links),
            StepInput::Unreliable { to, bytes } => {
                self.unreliably(links, |turn| turn.send(to, bytes));
            }
            StepInput::LinkOpened(part) => {
                reliable.transport.logs.handle_link_opened(part);
                self.sides[part].link = SideLink::Connecting;
            }
            StepInput::Welcome { id, has_presence, certified } => {
                reliable.handle_welcome(id, has_presence, certified.map(|it| *it));
            }
            StepInput::Presence(reply) => reliable.transport.logs.handle_answer(reply),
            StepInput::LinksReady => {
                // Receiving comes first, so that an entry is forwarded in the turn of its arrival.
                self.receive(links);
                self.send(links);
            }
            StepInput::TurnEnded => self.settle(links),
        }
    }

    /// Reads what has arrived on all links, and delivers the messages that are complete.
    fn receive(&mut self, links: &mut impl LinkChannels) {
        for part in Part::BOTH {
            links.read_acks(part.into(), &mut self.sides[part].outgoing);
        }
        self.reliable.receive(links);
        for id in self.reliable.transport.peers.ids() {
            self.receive_unreliable(id, links);
        }
        self.deliver_arrivals(links);
        for part in Part::BOTH {
            self.accept_messages(part, links);
        }
    }

    /// Writes pending messages and acknowledgements to the links, as far as the links have room.
    fn send(&mut self, links: &mut impl LinkChannels) {
        self.send_multicast(links);
        self.unreliably(links, |turn| turn.send_held());
        for part in Part::BOTH {
            let queue = &mut self.sides[part].outgoing;
            links.send_messages(part.into(), queue);
            if queue.is_stalled(self.now) {
                self.events.push_back(MessagingEvent::Stalled { part });
            }
        }
    }

    /// Drops the hop-by-hop messages that have waited too long for a link, and tells the
    /// application about messages that were dropped or found no recipient.
    fn settle(&mut self, links: &mut impl LinkChannels) {
        for side in self.sides.iter_mut().filter(|side| !side.is_up()) {
            side.outgoing.expire(self.now);
        }
        self.reliable.settle(links);
        self.report_dropped();
        while let Some(event) = self.reliable.transport.logs.poll_unreached() {
            log::debug!(?event, "messages have not met their addressee");
            if self.options.is_watching {
                self.deliver(event);
            }
        }
    }
}

/// Returns the mode that a side's link suggests. `may_end` says whether a neighbour that was lost
/// and never replaced may be taken to have been the last node on that side.
fn side_mode(side: &NodeSide, may_end: bool, now: Instant) -> SideMode {
    match side.link {
        SideLink::Up { is_encrypted: true } => SideMode::Linked(side.neighbour_id),
        SideLink::Up { is_encrypted: false } => SideMode::Bridged(side.neighbour_id),
        _ if side.awaits_neighbour(now) => SideMode::Waiting,
        _ if side.beyond == Beyond::End || side.may_be_end() && may_end => SideMode::End,
        SideLink::Missing | SideLink::Connecting => SideMode::Broken,
    }
}
