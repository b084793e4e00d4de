//! The step function. It is the only code that advances the clock of end-to-end delivery, updates
//! the modes of the sides, and runs timeouts. Callers therefore need not prepare messaging for an
//! input: [`Messaging::step`] brings the state up to date, and then handles the input.
//!
//! News about a side, such as a lost link, is not a step. It is only recorded, and takes effect in
//! the next step that updates the modes. One message from the service can cause several such
//! changes, and the state in between must not decide the outcome of a message.

use super::{Messaging, sending::SubmittedMessage, side::SideLink};
use crate::{
    base::{
        ids::{MemberId, Part, PartExt as _, Sides},
        log,
    },
    client::core::{channel::LinkChannels, keys::Certified},
    wire::{farewell::FarewellNews, presence::PresenceReply},
};

/// An input that makes messaging act.
pub(in crate::client::core) enum StepInput<'a> {
    /// The application sends a reliable message to one member, or to all.
    Reliable(SubmittedMessage),
    /// The application sends an unreliable message to one member, or to all if `to` is `None`.
    Unreliable { to: Option<MemberId>, bytes: &'a [u8] },
    /// The node has begun to connect to a neighbour on this side.
    LinkOpened(Part),
    /// A session with the service has begun.
    Welcome(Box<Certified>),
    /// The service has answered a presence query, or has refused it (`None`).
    Presence(Option<PresenceReply>),
    /// The service has named the messages that ended nodes held.
    Farewells(&'a FarewellNews),
    /// The service has brought a member's sealed messages.
    Parcel(Vec<u8>),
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
            StepInput::Reliable(_)
            | StepInput::Unreliable { .. }
            | StepInput::Parcel(_)
            | StepInput::LinkOpened(_) => {
                self.reliable.set_time(self.now);
            }
            // For the other inputs, the sides' modes are updated and the timeouts run first:
            // - `Welcome` restarts each side's wait for a link and may change the node's id, so
            //   timeouts that were due before the new session are run under the old state.
            // - `Presence` is ignored as out of date if a link has changed since the query.
            // - `Farewells` is judged by whether the node is alone.
            // - `LinksReady` reads frames, and a new link's exchange must be reset before that.
            // - `TurnEnded` must take account of the links that ended in this turn.
            StepInput::Welcome(_)
            | StepInput::Presence(_)
            | StepInput::Farewells(_)
            | StepInput::LinksReady
            | StepInput::TurnEnded => {
                let logs = &self.reliable.transport.logs;
                let mode = |part| self.sides[part].mode(logs.may_end_at(part), self.now);
                self.reliable.drive(Sides(Part::BOTH.map(mode)), self.now);
            }
        }
        let reliable = &mut self.reliable;
        match input {
            StepInput::Reliable(message) => self.accept(message, links),
            StepInput::Unreliable { to, bytes } => {
                self.unreliably(links, |turn| turn.send(to, bytes));
            }
            StepInput::LinkOpened(part) => {
                reliable.transport.logs.handle_link_opened(part);
                reliable.transport.parcels.forget_side(part);
                self.sides[part].link = SideLink::Connecting;
            }
            StepInput::Parcel(sealed) => reliable.transport.handle_parcel(sealed),
            StepInput::Welcome(certified) => reliable.handle_welcome(*certified),
            StepInput::Presence(reply) => reliable.transport.logs.handle_answer(reply),
            StepInput::Farewells(news) => reliable.transport.logs.handle_farewells(news),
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
        self.reliable.receive(links);
        for id in self.reliable.transport.peers.ids() {
            self.unreliably(links, |turn| turn.receive(id));
        }
        self.deliver_arrivals(links);
        for part in Part::BOTH {
            self.receive_from_neighbour(part, links);
        }
    }

    /// Writes pending messages and acknowledgements to the links, as far as the links have room.
    fn send(&mut self, links: &mut impl LinkChannels) {
        self.reliable.admit(links);
        let is_closing = self.alone_by.is_some();
        self.reliable.send(links, is_closing);
        self.unreliably(links, |turn| turn.send_held());
        for part in Part::BOTH {
            self.write_to_neighbour(part, links);
        }
    }

    /// Follows the links that have ended, and tells the application about messages that were
    /// dropped or found no recipient.
    fn settle(&mut self, links: &mut impl LinkChannels) {
        self.reliable.settle(links);
        self.expire_outboxes();
        self.review_calls(links);
        while let Some(event) = self.reliable.transport.logs.poll_unreached() {
            log::debug!(?event, "messages have not met their addressee");
            if self.options.is_watching {
                self.deliver(event);
            }
        }
    }
}
