//! The node's keys and access token in its session, and its requests about other members
//! (`proto-docs/protocol/identity.md`).

#[cfg(test)]
mod tests;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};

use super::{ServiceClient, ServiceEvent};
use crate::{
    base::{
        clock::Instant,
        ids::{ChainName, MemberId},
        limits::{KEYS_ASKED_MAX, MEMBER_REQUEST_RATE, MESSAGE_BYTES_MAX},
        log::debug,
    },
    client::{
        core::{
            channel::LinkRequest,
            keys::{Certified, KeyAnswer, NodeKeys},
        },
        event::Trouble,
    },
    wire::{
        certificate::MemberCertificate,
        identity::{NoCertificate, Welcome},
        room::BAD_ACCESS_TOKEN,
        v2::{ClientMessage, Code, client::Credentials},
    },
};

/// The burst of requests about members. It is below the service's, which the network may compress
/// them into, because one beyond that would delay PING and LOST.
const REQUEST_BURST: u32 = MEMBER_REQUEST_RATE.1 / 4 * 3;

/// What the session knows about the node's keys.
pub(super) struct SessionIdentity {
    keys: Arc<NodeKeys>,
    has_direct_links: bool,
    /// Whether the node asks for parcels, and whether the last WELCOME has agreed.
    wants_parcels: bool,
    has_parcels: bool,
    /// The grace that the node asks for.
    grace_ms: u16,
    /// When each unanswered CONNECT of this connection was made, oldest first.
    requested_at: VecDeque<Instant>,
    /// The node's first token, while it waits for the next connection. The current one was opened
    /// without regard for a token, so it may cross a public network in plaintext.
    first_token: Option<String>,
    /// Whether this connection has carried an ACCESS that is longer than other messages may be.
    has_sent_large_token: bool,
    /// When a whole burst of requests is available again.
    rested_at: Instant,
}

impl SessionIdentity {
    pub(super) fn new(
        keys: Arc<NodeKeys>,
        has_direct_links: bool,
        grace: Duration,
        now: Instant,
    ) -> Self {
        Self {
            keys,
            has_direct_links,
            wants_parcels: false,
            has_parcels: false,
            grace_ms: u16::try_from(grace.as_millis()).unwrap_or(u16::MAX),
            requested_at: VecDeque::new(),
            first_token: None,
            has_sent_large_token: false,
            rested_at: now,
        }
    }

    /// Forgets the requests of the previous connection, and completes the credentials of the next.
    pub(super) fn restart(&mut self, credentials: &mut Credentials) {
        self.requested_at.clear();
        self.has_sent_large_token = false;
        if let Some(token) = self.first_token.take() {
            credentials.access_token = token;
        }
    }

    /// Returns whether a token waits for the next connection.
    pub(super) fn has_first_token(&self) -> bool {
        self.first_token.is_some()
    }

    /// Turns a TOO_LARGE that the access token has caused into a refusal of that token, which a
    /// member survives. An instance of 0.7.0 limits ACCESS like any other message.
    pub(super) fn attribute(&self, trouble: Trouble) -> Trouble {
        if !self.has_sent_large_token || Code::parse(&trouble.code) != Some(Code::TooLarge) {
            return trouble;
        }
        let text = format!(
            "the access token is too large for this instance ({}); its operator must upgrade it, \
             or the back end must issue a shorter token",
            trouble.text
        );
        Trouble { code: BAD_ACCESS_TOKEN.to_owned(), text, ..trouble }
    }
}

impl ServiceClient {
    /// Appends IDENTIFY and any ACCESS to the CONNECT that was just made.
    pub(super) fn with_identify(&mut self, connect: String) -> String {
        let SessionIdentity { keys, has_direct_links, .. } = &self.identity;
        let credentials = &self.session.credentials;
        let seq = self.session.seq;
        let mut identify =
            credentials.identify(seq, keys.public, *has_direct_links, |it| keys.sign(it));
        identify.grace_ms = self.identity.grace_ms;
        identify.has_parcels = self.identity.wants_parcels;
        identify.is_newcomer = !self.session.was_established
            && ChainName::parse(&credentials.chain).is_some_and(|it| it.seats().is_some());
        self.identity.requested_at.push_back(self.now);
        let access = credentials.access();
        self.identity.has_sent_large_token |= access.trim_end().len() > MESSAGE_BYTES_MAX;
        connect + &ClientMessage::Identify(identify).encode() + &access
    }

    /// Takes the token for the next CONNECT, which is due at once if the last one was refused.
    pub(crate) fn set_access_token(&mut self, token: String) {
        if self.session.credentials.has_token() {
            self.session.credentials.access_token = token;
        } else {
            self.identity.first_token = Some(token);
        }
        if self.trouble.as_ref().is_some_and(|trouble| trouble.is_about_access_token()) {
            self.connector.skip_backoff();
        }
    }

    /// Returns what a WELCOME certifies, if it is valid and about this node.
    pub(super) fn take_certificate(&mut self, welcome: Welcome<'_>) -> Option<Certified> {
        let requested_at = self.identity.requested_at.pop_front()?;
        let (chain, issuer, certificate) = (welcome.chain, welcome.issuer?, welcome.certificate?);
        self.identity.has_parcels = welcome.parcels;
        let is_valid = certificate.member == welcome.node
            && certificate.keys == self.identity.keys.public
            && certificate.is_issued_by(issuer, chain);
        is_valid.then(|| Certified { issuer, chain: chain.to_owned(), certificate, requested_at })
    }

    pub(crate) fn has_grace(&self) -> bool {
        self.identity.grace_ms > 0
    }

    /// Asks for the certificates of members. Each gets a [`ServiceEvent::Key`], or no answer.
    pub(crate) fn ask_keys(&mut self, members: &[MemberId]) {
        for part in members.chunks(KEYS_ASKED_MAX) {
            self.send_paced(&ClientMessage::Keys { nodes: part.to_vec() });
        }
    }

    /// Asks for random members, which [`ServiceEvent::Peers`] names. There may be no answer.
    pub(crate) fn ask_peers(&mut self) {
        self.send_paced(&ClientMessage::Peers);
    }

    /// Sends a request of the link with a member. It may be lost.
    pub(in crate::client::core) fn send_member_request(
        &mut self,
        to: MemberId,
        request: &LinkRequest,
    ) {
        match request {
            LinkRequest::Signal(data) => {
                self.send_paced(&ClientMessage::MemberSignal { node: to, data: data.clone() });
            }
            LinkRequest::Relay => self.send_paced(&ClientMessage::MemberRelay { node: to }),
            LinkRequest::Path(_) => {}
        }
    }

    /// Asks the service for parcels, which only a node with messaging can use.
    pub(crate) fn with_parcels(mut self) -> Self {
        self.identity.wants_parcels = true;
        self
    }

    /// Returns whether the session passes on parcels. An instance that does not know them would
    /// count them against the session's own messages.
    pub(crate) fn takes_parcels(&self) -> bool {
        self.is_established() && self.identity.has_parcels
    }

    /// Sends a sealed parcel to a member. It may be lost.
    pub(crate) fn send_parcel(&mut self, to: MemberId, sealed: &[u8]) {
        let data = BASE64_URL_SAFE_NO_PAD.encode(sealed);
        self.send_paced(&ClientMessage::Parcel { node: to, data });
    }

    pub(super) fn handle_parcel(&mut self, data: &str) {
        if let Ok(sealed) = BASE64_URL_SAFE_NO_PAD.decode(data) {
            self.emit(ServiceEvent::Parcel(sealed));
        }
    }

    /// Sends a request, or drops it if the service would.
    fn send_paced(&mut self, request: &ClientMessage) {
        let (interval, _) = MEMBER_REQUEST_RATE;
        let rested_at = self.identity.rested_at.max(self.now) + interval;
        if !self.is_established() || rested_at > self.now + interval * REQUEST_BURST {
            return debug!("a request about members is dropped");
        }
        self.identity.rested_at = rested_at;
        self.send_request(request.encode());
    }

    pub(super) fn handle_key(
        &mut self,
        member: MemberId,
        answer: Result<MemberCertificate, NoCertificate>,
    ) {
        let answer = match answer {
            Ok(certificate) if certificate.member != member => return,
            Ok(certificate) => KeyAnswer::Certified(Box::new(certificate)),
            Err(NoCertificate::Gone) => KeyAnswer::Gone,
            Err(NoCertificate::Keyless) => KeyAnswer::Keyless,
            Err(NoCertificate::Unassigned) => KeyAnswer::Unassigned,
        };
        self.emit(ServiceEvent::Key { member, answer });
    }
}

#[cfg(test)]
impl ServiceClient {
    /// Returns a WELCOME that admits this node as `n1`.
    pub(in crate::client::core) fn welcome(&self) -> String {
        tests::welcome_line((1, self.identity.keys.public, ""))
    }
}
