//! Authenticates and answers TURN requests: Allocate, Refresh, CreatePermission and ChannelBind.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use turn_client_proto::types::{
    AddressFamily,
    attribute::{
        ChannelNumber, DontFragment, Lifetime, RequestedAddressFamily, RequestedTransport,
        XorPeerAddress, XorRelayedAddress,
    },
    message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH},
    stun::{
        attribute::{
            AttributeType, ErrorCode, MessageIntegrity, MessageIntegritySha256, Nonce, Realm,
            UnknownAttributes, Username, XorMappedAddress,
        },
        message::{
            IntegrityAlgorithm, IntegrityKey, LongTermKeyCredentials, Message, MessageWriteVec,
        },
        prelude::*,
    },
};

use super::{
    counters::TurnCounters,
    credentials::{CredentialIssuer, GrantEnd, RELAYED_IP, holder_of},
    framing::CHANNELS,
    options::RelayOptions,
    table::{AllocationTable, ClientTransport, EndAllocation, FiveTuple},
};
use crate::{
    base::{
        ids::MemberId,
        turn::{REALM, STREAM_NONCE},
    },
    net::ratelimit::TokenBucket,
};

/// The lifetime of every allocation: the standard's default, which is also our maximum.
pub(super) const LIFETIME_SECONDS: u32 = 600;

/// The comprehension-required attributes that a request may have.
const KNOWN_ATTRIBUTES: [AttributeType; 11] = [
    ChannelNumber::TYPE,
    DontFragment::TYPE,
    Lifetime::TYPE,
    MessageIntegrity::TYPE,
    MessageIntegritySha256::TYPE,
    Nonce::TYPE,
    Realm::TYPE,
    RequestedAddressFamily::TYPE,
    RequestedTransport::TYPE,
    Username::TYPE,
    XorPeerAddress::TYPE,
];

/// A client that has proven its credential and its address.
pub(super) struct Authenticated {
    pub(super) end: GrantEnd,
    holder: Option<MemberId>,
    key: IntegrityKey,
}

/// Why a request is not authenticated.
#[derive(Clone, Copy)]
pub(super) enum AuthFailure {
    /// It has no credential, as the first request of every allocation.
    Unsigned,
    Malformed,
    /// This process has not issued the credential. A page cannot tell which instance a ticket is
    /// for, so it tries one after another.
    UnknownCredential,
    /// The credential is genuine, but has expired or was revoked.
    EndedCredential,
    /// The client must repeat the request with the current nonce, as it does about every hour.
    StaleNonce,
}

/// The attributes of a success response, or an error code.
type TurnVerdict = Result<Vec<Box<dyn AttributeWrite>>, u16>;

/// One request, and what answering it needs.
pub(super) struct TurnExchange<'a> {
    pub(super) request: &'a Message<'a>,
    pub(super) from: &'a FiveTuple,
    pub(super) now: Instant,
    pub(super) issuer: &'a CredentialIssuer,
    pub(super) options: &'a RelayOptions,
    pub(super) counters: &'a TurnCounters,
}

impl TurnExchange<'_> {
    /// Verifies the credential and the nonce (RFC 8489, 9.2.4).
    ///
    /// Expiry only keeps an end from starting to use its grant. A link may outlive its credentials
    /// by days, and its ends must be able to refresh and to change their address meanwhile.
    pub(super) fn authenticate(
        &self,
        table: &AllocationTable,
    ) -> Result<Authenticated, AuthFailure> {
        let request = self.request;
        if !request.has_attribute(MessageIntegrity::TYPE) {
            return Err(AuthFailure::Unsigned);
        }
        let (Ok(user), Ok(nonce), true) = (
            request.attribute::<Username>(),
            request.attribute::<Nonce>(),
            request.has_attribute(Realm::TYPE),
        ) else {
            return Err(AuthFailure::Malformed);
        };
        let user = user.username();
        let (end, has_expired) =
            self.issuer.parse(user, self.now).ok_or(AuthFailure::UnknownCredential)?;
        let key =
            LongTermKeyCredentials::new(user.into(), self.issuer.password(user), REALM.into())
                .make_key(IntegrityAlgorithm::Sha1);
        let holder = holder_of(user);
        request.validate_integrity_with_key(&key).map_err(|_| AuthFailure::UnknownCredential)?;
        if table.is_revoked(holder, self.now) || has_expired && !table.is_established(end) {
            return Err(AuthFailure::EndedCredential);
        }
        let is_presigned =
            self.from.transport != ClientTransport::Udp && nonce.nonce() == STREAM_NONCE;
        if !is_presigned && !self.issuer.is_fresh(nonce.nonce(), self.from.client, self.now) {
            return Err(AuthFailure::StaleNonce);
        }
        Ok(Authenticated { end, holder, key })
    }

    /// Returns the response to a request that failed [authentication](Self::authenticate). It may
    /// go to a forged address, so it has no optional attribute.
    pub(super) fn challenge(&self, failure: AuthFailure) -> Vec<u8> {
        let code = match failure {
            AuthFailure::Malformed => ErrorCode::BAD_REQUEST,
            AuthFailure::StaleNonce => ErrorCode::STALE_NONCE,
            AuthFailure::Unsigned
            | AuthFailure::UnknownCredential
            | AuthFailure::EndedCredential => ErrorCode::UNAUTHORIZED,
        };
        match failure {
            AuthFailure::Malformed | AuthFailure::EndedCredential => self.counters.error(code),
            AuthFailure::UnknownCredential => self.counters.unknown_credential(),
            AuthFailure::Unsigned | AuthFailure::StaleNonce => {}
        }
        let mut response = self.error(code);
        if code != ErrorCode::BAD_REQUEST {
            let nonce = self.issuer.nonce(self.from.client, self.now);
            response.push_attribute_unchecked(&Realm::new(REALM).expect("it is short"));
            response.push_attribute_unchecked(&Nonce::new(&nonce).expect("it is short"));
        }
        response.finish()
    }

    /// Returns the response to a Binding request, with which some clients keep a stream alive.
    pub(super) fn reflect(&self) -> Vec<u8> {
        let mut response = Message::builder_success(self.request, MessageWriteVec::new());
        response.push_attribute_unchecked(&self.mapped());
        response.finish()
    }

    /// Executes an authenticated request, and returns the signed response.
    pub(super) fn execute(&self, client: &Authenticated, table: &mut AllocationTable) -> Vec<u8> {
        let types = self.request.iter_attributes().map(|(_, attribute)| attribute.get_type());
        let unknown = types.filter(|it| it.comprehension_required());
        let unknown: Vec<_> = unknown.filter(|it| !KNOWN_ATTRIBUTES.contains(it)).collect();
        let verdict = match self.request.method() {
            _ if !unknown.is_empty() => Err(ErrorCode::UNKNOWN_ATTRIBUTE),
            ALLOCATE => self.allocate(client.end, client.holder, table),
            REFRESH => self.refresh(client.end, table),
            CREATE_PERMISSION => self.create_permission(client.end, table),
            CHANNEL_BIND => self.bind_channel(client.end, table),
            _ => Err(ErrorCode::BAD_REQUEST),
        };
        let mut response = match verdict {
            Ok(attributes) => {
                let mut response = Message::builder_success(self.request, MessageWriteVec::new());
                attributes.iter().for_each(|it| response.push_attribute_unchecked(&**it));
                response
            }
            Err(code) => {
                // Releasing an allocation that has ended is a success to the client.
                if !(code == ErrorCode::ALLOCATION_MISMATCH && self.is_release()) {
                    self.counters.error(code);
                }
                self.error(code)
            }
        };
        if !unknown.is_empty() {
            response.push_attribute_unchecked(&UnknownAttributes::new(&unknown));
        }
        response
            .add_message_integrity_with_key(&client.key, IntegrityAlgorithm::Sha1)
            .expect("it is not signed yet");
        response.finish()
    }

    fn allocate(
        &self,
        end: GrantEnd,
        holder: Option<MemberId>,
        table: &mut AllocationTable,
    ) -> TurnVerdict {
        let transaction = self.request.transaction_id();
        if table.end_at(self.from).is_none() {
            let transport = self.required::<RequestedTransport>()?;
            if transport.protocol() != RequestedTransport::UDP {
                return Err(ErrorCode::UNSUPPORTED_TRANSPORT_PROTOCOL);
            }
            if self.asks_for_ipv6() {
                return Err(ErrorCode::ADDRESS_FAMILY_NOT_SUPPORTED);
            }
            table.check_limits(end, self.from, self.options)?;
            let allocation = EndAllocation {
                tuple: *self.from,
                holder,
                transaction,
                expires: self.expiry(),
                has_permission: false,
                channel: None,
                requests: TokenBucket::new(self.now),
            };
            table.insert(end, allocation, self.now);
        } else if !self.own(end, table).is_ok_and(|own| own.transaction == transaction) {
            return Err(ErrorCode::ALLOCATION_MISMATCH);
        }
        Ok(vec![
            Box::new(XorRelayedAddress::new(end.relayed(), transaction)),
            Box::new(Lifetime::new(LIFETIME_SECONDS)),
            Box::new(self.mapped()),
        ])
    }

    fn refresh(&self, end: GrantEnd, table: &mut AllocationTable) -> TurnVerdict {
        let allocation = self.own(end, table)?;
        if self.asks_for_ipv6() {
            return Err(ErrorCode::PEER_ADDRESS_FAMILY_MISMATCH);
        }
        if self.is_release() {
            table.remove(end);
            return Ok(vec![Box::new(Lifetime::new(0))]);
        }
        allocation.expires = self.expiry();
        Ok(vec![Box::new(Lifetime::new(LIFETIME_SECONDS))])
    }

    fn create_permission(&self, end: GrantEnd, table: &mut AllocationTable) -> TurnVerdict {
        let allocation = self.own(end, table)?;
        self.required::<XorPeerAddress>()?;
        let attributes = self.request.iter_attributes().map(|(_, attribute)| attribute);
        for peer in attributes.filter(|it| it.get_type() == XorPeerAddress::TYPE) {
            let peer = XorPeerAddress::from_raw(peer).map_err(|_| ErrorCode::BAD_REQUEST)?;
            self.check_peer(&peer, |peer| peer.ip() == RELAYED_IP)?;
        }
        allocation.has_permission = true;
        Ok(Vec::new())
    }

    fn bind_channel(&self, end: GrantEnd, table: &mut AllocationTable) -> TurnVerdict {
        let allocation = self.own(end, table)?;
        let channel = self.required::<ChannelNumber>()?.channel();
        self.check_peer(&self.required()?, |peer| peer == end.other().relayed())?;
        if !CHANNELS.contains(&channel) || allocation.channel.is_some_and(|it| it != channel) {
            return Err(ErrorCode::BAD_REQUEST);
        }
        allocation.channel = Some(channel);
        allocation.has_permission = true;
        Ok(Vec::new())
    }

    /// Returns the allocation of the request's 5-tuple, if it belongs to `end`.
    fn own<'t>(
        &self,
        end: GrantEnd,
        table: &'t mut AllocationTable,
    ) -> Result<&'t mut EndAllocation, u16> {
        if table.end_at(self.from).ok_or(ErrorCode::ALLOCATION_MISMATCH)? != end {
            return Err(ErrorCode::WRONG_CREDENTIALS);
        }
        table.get_mut(end).ok_or(ErrorCode::ALLOCATION_MISMATCH)
    }

    fn check_peer(
        &self,
        peer: &XorPeerAddress,
        is_allowed: impl Fn(SocketAddr) -> bool,
    ) -> Result<(), u16> {
        match peer.addr(self.request.transaction_id()) {
            SocketAddr::V6(_) => Err(ErrorCode::PEER_ADDRESS_FAMILY_MISMATCH),
            peer @ SocketAddr::V4(_) => is_allowed(peer).ok_or(ErrorCode::FORBIDDEN),
        }
    }

    fn required<A: for<'m> AttributeFromRaw<'m> + AttributeStaticType>(&self) -> Result<A, u16> {
        self.request.attribute().map_err(|_| ErrorCode::BAD_REQUEST)
    }

    fn is_release(&self) -> bool {
        self.request.has_method(REFRESH)
            && self.request.attribute::<Lifetime>().is_ok_and(|it| it.seconds() == 0)
    }

    fn asks_for_ipv6(&self) -> bool {
        let requested = self.request.attribute::<RequestedAddressFamily>();
        requested.is_ok_and(|it| it.family() == AddressFamily::IPV6)
    }

    fn expiry(&self) -> Instant {
        self.now + Duration::from_secs(LIFETIME_SECONDS.into())
    }

    fn mapped(&self) -> XorMappedAddress {
        let client = SocketAddr::new(self.from.client.ip().to_canonical(), self.from.client.port());
        XorMappedAddress::new(client, self.request.transaction_id())
    }

    fn error(&self, code: u16) -> MessageWriteVec {
        let mut response = Message::builder_error(self.request, MessageWriteVec::new());
        let error = ErrorCode::builder(code).build().expect("it is a standard code");
        response.push_attribute_unchecked(&error);
        response
    }
}
