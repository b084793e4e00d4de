//! The node's keys and access token in its session, and its requests about other members
//! (`proto-docs/protocol/identity.md`).

#[cfg(test)]
mod tests;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use super::{LinkMessage, ServiceClient, ServiceEvent};
use crate::{
    base::{
        clock::Instant,
        ids::MemberId,
        limits::{KEYS_ASKED_MAX, MEMBER_REQUEST_RATE},
        log::{debug, warn},
    },
    client::{
        core::{
            channel::LinkRequest,
            keys::{Certified, KeyAnswer, NodeKeys},
        },
        event::Trouble,
        url::Scheme,
    },
    wire::{
        Object,
        identity::{MemberRequest, MemberUpdate, NoCertificate, WelcomeIdentity},
        v2::client::FIRST_WRITE_BYTES_MAX,
    },
};

/// The burst of requests about members. It is below the service's, which the network may compress
/// them into, because one beyond that would delay PING and LOST.
const REQUEST_BURST: u32 = MEMBER_REQUEST_RATE.1 / 4 * 3;

/// What the session knows about the node's keys.
pub(super) struct SessionIdentity {
    keys: Arc<NodeKeys>,
    has_direct_links: bool,
    pub(super) is_strict: bool,
    /// The grace that the node asks for, and whether the last WELCOME has granted it.
    grace_ms: u16,
    has_grace: bool,
    /// The IDENTIFY and the ACCESS that wait for HELLO.
    unsent: Option<[String; 2]>,
    /// When each unanswered CONNECT of this connection was made, oldest first.
    requested_at: VecDeque<Instant>,
    /// Whether the last WELCOME had a valid certificate.
    is_certified: bool,
    /// Whether the node has given up, because it is strict and gets no certificate.
    pub(super) is_refused: bool,
    /// When a whole burst of requests is available again.
    rested_at: Instant,
}

impl SessionIdentity {
    pub(super) fn new(
        keys: Arc<NodeKeys>,
        has_direct_links: bool,
        is_strict: bool,
        grace: Duration,
        now: Instant,
    ) -> Self {
        Self {
            keys,
            has_direct_links,
            is_strict,
            grace_ms: u16::try_from(grace.as_millis()).unwrap_or(u16::MAX),
            has_grace: false,
            unsent: None,
            requested_at: VecDeque::new(),
            is_certified: false,
            is_refused: false,
            rested_at: now,
        }
    }

    /// Forgets the requests of the previous connection.
    pub(super) fn restart(&mut self) {
        self.unsent = None;
        self.requested_at.clear();
    }
}

impl ServiceClient {
    /// Appends IDENTIFY to the CONNECT that was just made, which saves a round trip. An instance
    /// that does not know it ignores it, and the original implementation discards the rest of its
    /// one read. Where more would be left unread, it waits for HELLO. So does ACCESS, until the
    /// service is known to speak protocol 2.
    pub(super) fn with_identify(&mut self, connect: String) -> String {
        let SessionIdentity { keys, has_direct_links, .. } = &self.identity;
        let credentials = &self.session.credentials;
        let seq = self.session.seq;
        let mut identify =
            credentials.identify(seq, keys.public, *has_direct_links, |it| keys.sign(it));
        identify.grace_ms = self.identity.grace_ms;
        let identify = identify.encode();
        self.identity.requested_at.push_back(self.now);
        let is_v2 = self.session.is_v2 || self.url.scheme == Scheme::Secure;
        let access = credentials.access();
        if is_v2 {
            return connect + &identify + &access;
        }
        if connect.len() + identify.len() <= FIRST_WRITE_BYTES_MAX {
            self.identity.unsent = Some([String::new(), access]);
            return connect + &identify;
        }
        self.identity.unsent = Some([identify, access]);
        connect
    }

    /// Sends what has waited for HELLO: IDENTIFY only if that has confirmed the capability.
    pub(super) fn identify_after_hello(&mut self, is_confirmed: bool) {
        let [identify, access] = self.identity.unsent.take().unwrap_or_default();
        let request = if is_confirmed { identify + &access } else { access };
        if !request.is_empty() {
            self.send_request(request);
        }
    }

    /// Takes the token for the next CONNECT, which is due at once if the last one was refused.
    pub(crate) fn set_access_token(&mut self, token: String) {
        self.session.credentials.access_token = token;
        if self.trouble.as_ref().is_some_and(|trouble| trouble.is_about_access_token()) {
            self.connector.skip_backoff();
        }
    }

    /// Returns what a WELCOME certifies, if it is valid and about this node.
    pub(super) fn take_certificate(&mut self, welcome: &Object, id: &str) -> Option<Certified> {
        let requested_at = self.identity.requested_at.pop_front();
        let chain = welcome.text("chain").unwrap_or_default();
        let said = WelcomeIdentity::parse(welcome).filter(|it| {
            let is_valid = id.parse() == Ok(it.certificate.member)
                && it.certificate.keys == self.identity.keys.public
                && it.certificate.is_issued_by(it.issuer, chain);
            if !is_valid {
                warn!("the service has sent an invalid certificate");
            }
            is_valid
        });
        self.identity.has_grace = said.as_ref().is_some_and(|it| it.has_grace);
        if self.identity.grace_ms > 0 && !self.identity.has_grace && !self.session.was_established {
            warn!("the service ignores this node's grace, which needs server 0.5.0");
        }
        let certified = said.zip(requested_at).map(|(said, requested_at)| {
            let WelcomeIdentity { issuer, certificate, is_strict, .. } = said;
            Certified { issuer, chain: chain.to_owned(), certificate, requested_at, is_strict }
        });
        self.identity.is_certified = certified.is_some();
        certified
    }

    /// Ends a strict node whose service gives no certificate.
    pub(super) fn refuse_uncertified(&mut self) {
        let text = match self.url.scheme {
            Scheme::Legacy => "strict mode needs protocol 2; use emnet:// or emnets://".to_owned(),
            Scheme::Plain | Scheme::Secure => format!(
                "{} is too old for strict mode: it certifies no keys; its operator must upgrade it \
                 to 0.4.0 or later, and run `EMNetChain cluster upgrade`",
                self.url.chain
            ),
        };
        self.identity.is_refused = true;
        self.emit(ServiceEvent::Refused(Trouble::new(text)));
    }

    /// Returns whether the session is established and certified, so that it takes requests about
    /// other members.
    pub(crate) fn has_identity(&self) -> bool {
        self.is_established() && self.identity.is_certified
    }

    /// Returns whether the service has granted this node a grace.
    pub(crate) fn has_grace(&self) -> bool {
        self.identity.has_grace
    }

    /// Asks for the certificates of members. Each gets a [`ServiceEvent::Key`], or no answer.
    pub(crate) fn ask_keys(&mut self, members: &[MemberId]) {
        for part in members.chunks(KEYS_ASKED_MAX) {
            self.send_paced(&MemberRequest::Keys(part.to_vec()));
        }
    }

    /// Asks for random members, which [`ServiceEvent::Peers`] names. There may be no answer.
    pub(crate) fn ask_peers(&mut self) {
        self.send_paced(&MemberRequest::Peers);
    }

    /// Sends a request of the link with a member. It may be lost.
    pub(in crate::client::core) fn send_member_request(
        &mut self,
        to: MemberId,
        request: &LinkRequest,
    ) {
        match request {
            LinkRequest::Signal(data) => {
                self.send_paced(&MemberRequest::Signal { to, data: data.clone() });
            }
            LinkRequest::Relay => self.send_paced(&MemberRequest::Relay(to)),
            LinkRequest::Path(_) => {}
        }
    }

    /// Sends a request, or drops it if the service would.
    fn send_paced(&mut self, request: &MemberRequest) {
        let (interval, _) = MEMBER_REQUEST_RATE;
        let rested_at = self.identity.rested_at.max(self.now) + interval;
        if !self.has_identity() || rested_at > self.now + interval * REQUEST_BURST {
            return debug!("a request about members is dropped");
        }
        self.identity.rested_at = rested_at;
        self.send_request(request.encode());
    }

    pub(super) fn handle_member_update<'a>(
        &mut self,
        update: MemberUpdate<'a>,
    ) -> Option<LinkMessage<'a>> {
        match update {
            MemberUpdate::Key { member, answer } => {
                let answer = match answer {
                    Ok(certificate) if certificate.member != member => return None,
                    Ok(certificate) => KeyAnswer::Certified(certificate),
                    Err(NoCertificate::Gone) => KeyAnswer::Gone,
                    Err(NoCertificate::Keyless) => KeyAnswer::Keyless,
                    Err(NoCertificate::Unassigned) => KeyAnswer::Unassigned,
                };
                self.emit(ServiceEvent::Key { member, answer });
            }
            MemberUpdate::Peers { members, count } => {
                self.emit(ServiceEvent::Peers { members, count });
            }
            MemberUpdate::Relay { member, offer } => {
                return Some(LinkMessage::MemberRelay { member, offer });
            }
            MemberUpdate::Signal { from, socket, data, vicinity } => {
                return Some(LinkMessage::MemberSignal { from, socket, data, vicinity });
            }
        }
        None
    }
}
