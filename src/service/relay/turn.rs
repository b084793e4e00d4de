//! [`TurnServer`]: dispatches each message, and forwards data between the two ends of a grant.

use std::{net::SocketAddr, sync::Arc, time::Instant};

use turn_client_proto::types::{
    attribute::{Data, XorPeerAddress},
    channel::ChannelData,
    message::{DATA, SEND},
    stun::{
        message::{BINDING, Message, MessageClass, MessageHeader, MessageType, MessageWriteVec},
        prelude::*,
    },
};

use super::{
    counters::{DropReason, TurnCounters},
    credentials::{CredentialIssuer, GrantKind},
    framing::TURN_MESSAGE_BYTES_MAX,
    options::{RelayMode, RelayOptions},
    quota::FairQuota,
    requests::TurnExchange,
    table::{AllocationTable, ClientTransport, FiveTuple},
};
use crate::{base::ids::MemberId, net::ratelimit::Rate, telemetry::metrics::Metrics};

/// The requests per second of an allocation, and their burst. A client needs a few a minute.
const REQUEST_RATE: (u32, u32) = (10, 50);

/// Where the relay's messages go.
pub(crate) trait TurnOutput {
    /// Returns whether a request that no allocation accounts for may be answered. Its source
    /// address may be forged.
    fn may_answer(&mut self, to: &FiveTuple) -> bool;

    /// Sends the concatenation of `parts` as one message, or drops it.
    fn send(&mut self, to: &FiveTuple, parts: &[&[u8]]) -> Result<(), DropReason>;
}

/// How a client addresses its peer.
#[derive(Clone, Copy)]
enum PeerAddressing {
    Channel(u16),
    Address(SocketAddr),
}

/// The state of the relay.
#[derive(Debug)]
pub(crate) struct TurnServer {
    issuer: Arc<CredentialIssuer>,
    options: RelayOptions,
    table: AllocationTable,
    quota: FairQuota,
    counters: TurnCounters,
    /// Data indications so far, which gives each its transaction id.
    indications: u128,
}

impl TurnServer {
    pub(crate) fn new(
        issuer: Arc<CredentialIssuer>,
        options: RelayOptions,
        metrics: &Metrics,
        now: Instant,
    ) -> Self {
        let (table, counters) = (AllocationTable::new(metrics), TurnCounters::new(metrics.clone()));
        counters.export_limits(&options);
        Self { issuer, options, table, quota: FairQuota::new(now), counters, indications: 0 }
    }

    /// Applies new settings. Switching the built-in relay off ends its allocations.
    pub(crate) fn configure(&mut self, options: RelayOptions) {
        self.table.remove_if(|_| options.mode != RelayMode::BuiltIn);
        self.counters.export_limits(&options);
        self.options = options;
    }

    /// Returns whether the built-in relay is switched on.
    pub(crate) fn is_on(&self) -> bool {
        self.options.mode == RelayMode::BuiltIn
    }

    /// Returns what the allocation at a 5-tuple is for, if there is one.
    pub(crate) fn kind_at(&self, tuple: &FiveTuple) -> Option<GrantKind> {
        self.table.end_at(tuple).map(|end| end.kind)
    }

    pub(crate) fn has_allocation(&self, tuple: &FiveTuple) -> bool {
        self.table.end_at(tuple).is_some()
    }

    /// Frees the allocation of a connection that has closed.
    pub(crate) fn close(&mut self, tuple: &FiveTuple) {
        if let Some(end) = self.table.end_at(tuple) {
            self.table.remove(end);
        }
    }

    /// Frees the allocations that were not refreshed. To be called every few seconds.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.table.remove_if(|allocation| allocation.expires <= now);
    }

    /// Returns the client of each allocation.
    pub(crate) fn holders(&self) -> Vec<MemberId> {
        self.table.holders()
    }

    /// Ends the allocations and credentials of those [holders](Self::holders) that have departed,
    /// after a grace. To be called every few seconds.
    pub(crate) fn revoke(&mut self, departed: &[MemberId], now: Instant) {
        self.table.revoke(departed, self.options.credential_ttl, now);
    }

    /// Counts a packet that the caller had to drop.
    pub(crate) fn count_drop(&self, reason: DropReason) {
        self.counters.dropped(reason);
    }

    /// Handles one datagram, or one message of a stream. Returns why it was dropped, if it was.
    pub(crate) fn handle(
        &mut self,
        from: &FiveTuple,
        message: &[u8],
        now: Instant,
        output: &mut impl TurnOutput,
    ) -> Result<(), DropReason> {
        self.dispatch(from, message, now, output).inspect_err(|why| self.counters.dropped(*why))
    }

    fn dispatch(
        &mut self,
        from: &FiveTuple,
        bytes: &[u8],
        now: Instant,
        output: &mut impl TurnOutput,
    ) -> Result<(), DropReason> {
        if bytes.len() > TURN_MESSAGE_BYTES_MAX {
            return Err(DropReason::Malformed);
        }
        if let Ok(data) = ChannelData::parse(bytes) {
            return self.forward(
                from,
                PeerAddressing::Channel(data.id()),
                data.data(),
                now,
                output,
            );
        }
        let message = parse(bytes).ok_or(DropReason::Malformed)?;
        match message.class() {
            MessageClass::Request => self.answer(from, &message, now, output),
            MessageClass::Indication if message.has_method(SEND) => {
                let (Ok(peer), Ok(data)) =
                    (message.attribute::<XorPeerAddress>(), message.attribute::<Data<'_>>())
                else {
                    return Err(DropReason::Malformed);
                };
                let peer = PeerAddressing::Address(peer.addr(message.transaction_id()));
                self.forward(from, peer, data.data(), now, output)
            }
            // A keepalive.
            MessageClass::Indication if message.has_method(BINDING) => Ok(()),
            MessageClass::Indication | MessageClass::Success | MessageClass::Error => {
                Err(DropReason::Malformed)
            }
        }
    }

    fn answer(
        &mut self,
        from: &FiveTuple,
        request: &Message<'_>,
        now: Instant,
        output: &mut impl TurnOutput,
    ) -> Result<(), DropReason> {
        let Self { issuer, options, counters, table, .. } = self;
        let exchange = TurnExchange { request, from, now, issuer, options, counters };
        let client = exchange.authenticate(table);
        // An allocation has a limit of its own, so a flood of forged requests cannot end it.
        let own = client.as_ref().ok().map(|client| client.end);
        let own = own.filter(|end| table.end_at(from) == Some(*end));
        let rate = Rate::per_second(REQUEST_RATE.0, REQUEST_RATE.1);
        match own.and_then(|end| table.get_mut(end)) {
            Some(own) if own.requests.wait(rate, now).is_zero() => own.requests.charge(rate, now),
            None if output.may_answer(from) => {}
            Some(_) | None => return Err(DropReason::Rate),
        }
        let response = match client {
            _ if request.has_method(BINDING) => exchange.reflect(),
            Ok(client) => exchange.execute(&client, table),
            Err(failure) => exchange.challenge(failure),
        };
        output.send(from, &[&response])
    }

    /// Sends a payload to the other end of the sender's grant. The destination comes from the
    /// table; what the client names is only compared with it.
    fn forward(
        &mut self,
        from: &FiveTuple,
        peer: PeerAddressing,
        payload: &[u8],
        now: Instant,
        output: &mut impl TurnOutput,
    ) -> Result<(), DropReason> {
        let end = self.table.end_at(from).ok_or(DropReason::NoAllocation)?;
        let receiver = self.table.get(end.other());
        let receiver = receiver.map(|it| (it.tuple, it.has_permission, it.channel));
        let (sender, bucket) = self.table.with_bucket(end).ok_or(DropReason::NoAllocation)?;
        let may_send = match peer {
            PeerAddressing::Channel(channel) => sender.channel == Some(channel),
            PeerAddressing::Address(peer) if peer == end.other().relayed() => sender.has_permission,
            PeerAddressing::Address(_) => return Err(DropReason::ForbiddenPeer),
        };
        let (to, may_receive, channel) = receiver.ok_or(DropReason::NoPeer)?;
        if !may_send || !may_receive {
            return Err(DropReason::NoPermission);
        }
        if !bucket.has_tokens(now) {
            return Err(DropReason::LinkQuota);
        }
        let quota = self.options.instance_bits_per_second;
        if !self.quota.allow(from.network(), payload.len(), quota, now) {
            return Err(DropReason::InstanceQuota);
        }
        bucket.charge(payload.len(), self.options.link_bits_per_second, now);
        match channel {
            Some(channel) => send_channel_data(&to, channel, payload, output)?,
            None => output.send(&to, &[&self.data_indication(end.relayed(), payload)])?,
        }
        self.counters.forwarded(payload.len());
        Ok(())
    }

    fn data_indication(&mut self, peer: SocketAddr, payload: &[u8]) -> Vec<u8> {
        self.indications += 1;
        let kind = MessageType::from_class_method(MessageClass::Indication, DATA);
        let transaction = self.indications.into();
        let buffer = MessageWriteVec::with_capacity(payload.len() + 40);
        let mut indication = Message::builder(kind, transaction, buffer);
        indication.push_attribute_unchecked(&XorPeerAddress::new(peer, transaction));
        indication.push_attribute_unchecked(&Data::new(payload));
        indication.finish()
    }
}

/// Parses a STUN message. The library would also read attributes beyond the stated length.
fn parse(bytes: &[u8]) -> Option<Message<'_>> {
    let stated = usize::from(MessageHeader::from_bytes(bytes).ok()?.data_length());
    (MessageHeader::LENGTH + stated == bytes.len()).then(|| Message::from_bytes(bytes).ok())?
}

fn send_channel_data(
    to: &FiveTuple,
    channel: u16,
    payload: &[u8],
    output: &mut impl TurnOutput,
) -> Result<(), DropReason> {
    let length = u16::try_from(payload.len()).map_err(|_| DropReason::Malformed)?;
    let padding = match to.transport {
        ClientTransport::Udp => 0,
        ClientTransport::Tcp | ClientTransport::Tls => {
            payload.len().next_multiple_of(4) - payload.len()
        }
    };
    output.send(to, &[&channel.to_be_bytes(), &length.to_be_bytes(), payload, &[0; 3][..padding]])
}
