//! The requests of one allocation. The library retransmits and signs them; this file matches the
//! responses, answers challenges, and words the errors.

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use turn_client_proto::{
    stun::{
        Instant as StunInstant,
        agent::{StunAgent, StunAgentPollRet},
        auth::{LongTermClientAuth, LongTermClientValidation},
    },
    types::{
        TransportType, TurnCredentials,
        attribute::{ChannelNumber, Lifetime, RequestedTransport, XorPeerAddress},
        message::{ALLOCATE, CHANNEL_BIND, REFRESH},
        stun::{
            attribute::{ErrorCode, Nonce, Realm},
            message::{Message, MessageClass, MessageWriteVec, StunWriteError, TransactionId},
            prelude::{MessageWrite as _, MessageWriteExt as _},
        },
    },
};

use crate::base::{
    clock::Instant,
    turn::{REALM, STREAM_NONCE},
};

/// The first and the longest retransmission timeout. With [`TRANSMISSIONS`], a request times out
/// after about 10 s, on a stream too.
const RTO: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];
const TRANSMISSIONS: u32 = 7;

/// How often one request is repeated with a new nonce.
const CHALLENGES_MAX: u8 = 3;

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TurnRequest {
    Allocate,
    Refresh,
    Release,
    Bind { channel: u16, peer: SocketAddr },
}

/// How a request ended.
#[derive(Debug)]
pub(super) enum TurnOutcome {
    /// An authenticated success response.
    Granted,
    Refused(String),
    TimedOut,
}

struct OpenTurnRequest {
    id: TransactionId,
    request: TurnRequest,
    challenges: u8,
}

/// The open requests to one server.
pub(super) struct TurnRequests {
    server: SocketAddr,
    agent: StunAgent,
    auth: LongTermClientAuth,
    /// Whether the server has sent its realm and nonce, so that requests are signed.
    is_challenged: bool,
    open: Vec<OpenTurnRequest>,
    /// The origin of the library's time scale.
    epoch: Instant,
    /// Messages to send, and requests that have ended. The caller takes both.
    pub(super) transmits: Vec<Vec<u8>>,
    pub(super) ended: Vec<(TurnRequest, TurnOutcome)>,
}

impl fmt::Debug for TurnRequests {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.open.iter().map(|open| open.request)).finish()
    }
}

impl TurnRequests {
    pub(super) fn new(
        server: SocketAddr,
        is_stream: bool,
        credentials: TurnCredentials,
        now: Instant,
    ) -> Self {
        let transport = if is_stream { TransportType::Tcp } else { TransportType::Udp };
        // The agent only copies the local address into what it returns.
        let agent = StunAgent::builder(transport, (Ipv4Addr::UNSPECIFIED, 0).into())
            .request_retransmits(RTO[0], RTO[1], TRANSMISSIONS, RTO[1])
            .build();
        let mut auth = LongTermClientAuth::new();
        auth.set_credentials(credentials.into());
        let (open, transmits, ended) = Default::default();
        Self { server, agent, auth, is_challenged: false, open, epoch: now, transmits, ended }
    }

    /// Signs even the first request, for a stream to the built-in relay. The library learns a nonce
    /// only from a challenge, so it is shown the one that the relay would send.
    pub(super) fn presign(&mut self) {
        let request = Message::builder_request(ALLOCATE, MessageWriteVec::new()).finish();
        let request = Message::from_bytes(&request).expect("it was just built");
        let mut challenge = Message::builder_error(&request, MessageWriteVec::new());
        let code = ErrorCode::builder(ErrorCode::UNAUTHORIZED).build().expect("it is standard");
        challenge.push_attribute_unchecked(&code);
        challenge.push_attribute_unchecked(&Realm::new(REALM).expect("it is short"));
        challenge.push_attribute_unchecked(&Nonce::new(STREAM_NONCE).expect("it is short"));
        let challenge = challenge.finish();
        let challenge = Message::from_bytes(&challenge).expect("it was just built");
        self.is_challenged = self.auth.validate_incoming_message(&challenge).is_ok();
    }

    pub(super) fn is_challenged(&self) -> bool {
        self.is_challenged
    }

    pub(super) fn start(&mut self, request: TurnRequest, now: Instant) {
        self.send(request, 0, now);
    }

    /// Abandons the open requests that `is_obsolete` selects.
    pub(super) fn cancel(&mut self, is_obsolete: impl Fn(TurnRequest) -> bool) {
        for open in self.open.extract_if(.., |open| is_obsolete(open.request)) {
            if let Some(mut transaction) = self.agent.mut_request_transaction(open.id) {
                transaction.cancel();
            }
        }
    }

    /// Handles a response. One that matches no open request is ignored.
    pub(super) fn handle_response(&mut self, message: &Message<'_>, now: Instant) {
        let id = message.transaction_id();
        let Some(index) = self.open.iter().position(|open| open.id == id) else { return };
        let validation = self.auth.validate_incoming_message(message);
        let is_success = message.has_class(MessageClass::Success);
        if is_success && self.is_challenged && validation.is_err() {
            return;
        }
        let OpenTurnRequest { request, challenges, .. } = self.open.remove(index);
        self.agent.handle_stun_message_with_time(message, self.server, self.time(now));
        let code = message.attribute::<ErrorCode>().ok().map(|error| error.code());
        // A 401 to a signed request means a wrong credential, even if it has a new nonce.
        let may_repeat = challenges < CHALLENGES_MAX
            && self.is_challenged != (code == Some(ErrorCode::UNAUTHORIZED));
        let outcome = match validation {
            Ok(LongTermClientValidation::ResendRequest(_)) if may_repeat => {
                self.is_challenged = true;
                return self.send(request, challenges + 1, now);
            }
            Ok(_) if is_success => TurnOutcome::Granted,
            Err(_) if is_success => TurnOutcome::Refused("does not check credentials".into()),
            // Servers cannot sign every error. Whoever knows the transaction id is on the path,
            // and could as well drop the traffic.
            Ok(_) | Err(_) => TurnOutcome::Refused(refusal(code)),
        };
        self.ended.push((request, outcome));
    }

    /// Retransmits and times out what is due, and returns the next deadline.
    pub(super) fn drive(&mut self, now: Instant) -> Option<Instant> {
        let time = self.time(now);
        while let Some(transmit) = self.agent.poll_transmit(time) {
            self.transmits.push(transmit.data.to_vec());
        }
        loop {
            match self.agent.poll(time) {
                StunAgentPollRet::WaitUntil(at) => {
                    return (!self.open.is_empty()).then(|| now + at.duration_since(time));
                }
                StunAgentPollRet::TransactionTimedOut(id) => {
                    let expired = self.open.extract_if(.., |open| open.id == id);
                    self.ended.extend(expired.map(|open| (open.request, TurnOutcome::TimedOut)));
                }
                StunAgentPollRet::TransactionCancelled(_) => {}
            }
        }
    }

    fn send(&mut self, request: TurnRequest, challenges: u8, now: Instant) {
        let time = self.time(now);
        let sent = self.encode(request).ok().and_then(|(id, bytes)| {
            self.agent.send_request(&bytes, self.server, time).ok()?;
            Some((id, bytes))
        });
        if let Some((id, bytes)) = sent {
            self.open.push(OpenTurnRequest { id, request, challenges });
            self.transmits.push(bytes);
        } else {
            let why = "uses an over-long realm, nonce or user name".into();
            self.ended.push((request, TurnOutcome::Refused(why)));
        }
    }

    fn encode(&mut self, request: TurnRequest) -> Result<(TransactionId, Vec<u8>), StunWriteError> {
        let method = match request {
            TurnRequest::Allocate => ALLOCATE,
            TurnRequest::Refresh | TurnRequest::Release => REFRESH,
            TurnRequest::Bind { .. } => CHANNEL_BIND,
        };
        let mut message = Message::builder_request(method, MessageWriteVec::new());
        let id = message.transaction_id();
        match request {
            // The defaults are an IPv4 relayed address and the server's own lifetime.
            TurnRequest::Allocate => {
                message.add_attribute(&RequestedTransport::new(RequestedTransport::UDP))?;
            }
            TurnRequest::Refresh => {}
            TurnRequest::Release => message.add_attribute(&Lifetime::new(0))?,
            TurnRequest::Bind { channel, peer } => {
                message.add_attribute(&ChannelNumber::new(channel))?;
                message.add_attribute(&XorPeerAddress::new(peer, id))?;
            }
        }
        Ok((id, self.auth.sign_outgoing_message(message)?.finish()))
    }

    fn time(&self, now: Instant) -> StunInstant {
        StunInstant::ZERO + now.saturating_duration_since(self.epoch)
    }
}

/// Words an error response. The server's own reason phrase is not shown, as it could be anything.
fn refusal(code: Option<u16>) -> String {
    let Some(code) = code else { return "sent an error without a code".into() };
    let what = match code {
        401 | 441 => "rejected the credential as wrong or expired",
        403 => "forbids the request or the peer's address",
        437 => "has lost the allocation, or has another for this address",
        438 => "keeps rejecting its own nonce",
        440 | 443 => "has no IPv4 relayed addresses",
        486 => "has reached its quota of allocations",
        508 => "is out of capacity",
        _ => "refused the request",
    };
    format!("{what} (TURN error {code})")
}
