//! Clients with the `ice` capability: placeholder addresses, signals and path reports (rule 26).
//!
//! The registry only routes signals between the two ends of an encrypted link, and never reads
//! them. A signal or report must name the current link's number, so a late message cannot affect a
//! newer link.

use std::borrow::Cow;

use crate::{
    base::{
        ids::{Part, SessionId, Socket},
        vicinity::Vicinity,
    },
    registry::{Effect, LinkSignal, LinkTransport, PathReport, Registry, Serial, SignIn},
};

impl Registry {
    /// Returns whether the link of a client's socket is encrypted and relayed; `None` if the socket
    /// has no partner.
    pub fn link_transport(&self, client: Serial, part: Part) -> Option<LinkTransport> {
        self.partner(client, part)?;
        Some(LinkTransport {
            is_encrypted: self.ice_partner(client, part).is_some(),
            is_relayed: self.account_of(client).and_then(|it| it.word(part).is_relayed),
        })
    }

    pub(in crate::registry) fn has_ice(&self, client: Serial) -> bool {
        self.account_of(client).is_some_and(|account| account.profile.has_ice)
    }

    /// Returns the client that a socket is linked with, if both have the capability.
    fn ice_partner(&self, client: Serial, part: Part) -> Option<Serial> {
        self.linked_with(client, part).filter(|other| self.has_ice(client) && self.has_ice(*other))
    }

    /// Returns the session's client and its partner, if `link` is their current, encrypted link.
    fn ice_link(&self, session: SessionId, part: Part, link: Serial) -> Option<[Serial; 2]> {
        let client = self.index.accounts.at(session)?;
        let partner = self.ice_partner(client, part)?;
        self.account_of(client)?.has_link(part, link).then_some([client, partner])
    }

    /// Replaces each unusable socket of an `ice` client by a placeholder address that is derived
    /// from its secret. A socket is unusable if the address policy has refused it, or if another
    /// client holds it. `known` is the secret's client, if it exists.
    pub(in crate::registry) fn with_placeholders<'a>(
        &self,
        request: &'a SignIn,
        known: Option<Serial>,
    ) -> Cow<'a, SignIn> {
        let is_taken = |(holder, _): (Serial, Part)| {
            Some(holder) != known && !self.yields_sockets_to(holder, request.source)
        };
        let is_unusable = |socket: &Socket| {
            socket.is_placeholder() || self.find(socket.endpoint()).is_some_and(is_taken)
        };
        let mut result = Cow::Borrowed(request);
        if !request.profile.has_ice {
            return result;
        }
        let id = request.secret.0[..8].iter().fold(0, |id, byte| id << 8 | u64::from(*byte));
        if is_unusable(&request.head.0) {
            result.to_mut().head.0 = Socket::placeholder(id, Part::Head);
        }
        if is_unusable(&request.tail.0) {
            result.to_mut().tail.0 = Socket::placeholder(id, Part::Tail);
        }
        result
    }

    /// Forwards a signal to the partner's session. Nothing is stored, because clients resend lost
    /// signals.
    pub(in crate::registry) fn signal(&mut self, signal: &LinkSignal) {
        self.applied.deferred.extend(self.route_signal(signal.clone()).map(Effect::Signal));
    }

    /// Readdresses a signal to the sender's partner. Returns `None` if the signal does not name the
    /// current encrypted link, or if the partner has no session.
    pub(crate) fn route_signal(&self, signal: LinkSignal) -> Option<LinkSignal> {
        let LinkSignal { session, part, link, data, .. } = signal;
        let [_, partner] = self.ice_link(session, part, link)?;
        Some(LinkSignal::new(self.session_of(partner)?, part.opposite(), link, data))
    }

    /// Brings a routed signal up to date. Returns whether it names the current, encrypted link of
    /// its session.
    pub(crate) fn refresh_signal(&self, signal: &mut LinkSignal) -> bool {
        let ends = self.ice_link(signal.session, signal.part, signal.link);
        ends.map(|ends| signal.vicinity = self.vicinity(ends)).is_some()
    }

    /// Returns where two clients connect from, if a placeholder hides that from either of them.
    pub(in crate::registry) fn vicinity(&self, ends: [Serial; 2]) -> Vicinity {
        let [Some(one), Some(other)] = ends.map(|it| self.client(it)) else {
            return Vicinity::Unknown;
        };
        match one.head.0.is_placeholder() || other.head.0.is_placeholder() {
            true => Vicinity::between(one.source, other.source),
            false => Vicinity::Unknown,
        }
    }

    /// Records at both ends whether a link is relayed. The value is stored with the link's number,
    /// so the next update of the socket clears it.
    pub(in crate::registry) fn report_path(&mut self, report: PathReport) {
        let PathReport { session, part, link, is_relayed } = report;
        let Some(ends) = self.ice_link(session, part, link) else { return };
        for (client, part) in ends.into_iter().zip([part, part.opposite()]) {
            self.edit_account(client, |it| it.word_mut(part).is_relayed = Some(is_relayed));
        }
    }
}
