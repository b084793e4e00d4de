//! The SCTP association of a data channel, by sctp-proto. It has one stream, whose messages are
//! neither ordered nor retransmitted.
//!
//! A browser always sends INIT, whichever DTLS role it has, so this end only listens.

use std::{
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use sctp_proto::{
    Association, DatagramEvent, Endpoint, EndpointConfig, Event, Payload,
    PayloadProtocolIdentifier, ReliabilityType, ServerConfig, TransportConfig,
};

use super::{
    DATAGRAM_BYTES_MAX, DataChannelError, RECEIVED_BYTES_MAX,
    chunks::{DATA_OVERHEAD, shorten_sack},
    dtls::RECORD_OVERHEAD,
    limits::{RECEIVE_WINDOW_BYTES, STREAM, SctpLimits},
    losses::LossFilter,
};

/// The peer's address as the library sees it. Nothing is sent to it.
pub(super) const PEER: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 1));

const PACKET_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - RECORD_OVERHEAD;

/// The payload of a full packet, in which a chunk is padded to a multiple of four bytes.
const FRAGMENT_BYTES_MAX: usize = (PACKET_BYTES_MAX - DATA_OVERHEAD) / 4 * 4;

/// One end of the association.
#[derive(Debug)]
pub(super) struct SctpSession {
    endpoint: Endpoint,
    association: Option<Association>,
    limits: SctpLimits,
    losses: LossFilter,
    is_open: bool,
}

pub(super) fn transport_config() -> Arc<TransportConfig> {
    // Nothing is retransmitted, but a window of lost packets blocks the channel until the timeout.
    // The least timeout must exceed the 200 ms for which a browser delays its acknowledgements.
    let config = TransportConfig::default()
        .with_rto_min_ms(400)
        .with_rto_initial_ms(1000)
        .with_rto_max_ms(4000)
        .with_max_receive_buffer_size(RECEIVE_WINDOW_BYTES)
        .with_max_receive_message_size(RECEIVED_BYTES_MAX as u32);
    Arc::new(config)
}

/// Both ends open the stream without a word, as `negotiated` means in a page.
pub(super) fn open_stream(association: &mut Association) -> Result<(), sctp_proto::Error> {
    let mut stream = association.open_stream(STREAM, PayloadProtocolIdentifier::Binary)?;
    stream.set_reliability_params(true, ReliabilityType::Rexmit, 0)
}

impl SctpSession {
    pub(super) fn listen() -> Self {
        let mut config = EndpointConfig::new();
        config.max_payload_size(FRAGMENT_BYTES_MAX as u32);
        let mut server = ServerConfig::new();
        server.transport = transport_config();
        let endpoint = Endpoint::new(Arc::new(config), Some(Arc::new(server)));
        let (limits, losses) = Default::default();
        Self { endpoint, association: None, limits, losses, is_open: false }
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Handles a packet, and appends the messages that it completes.
    pub(super) fn handle_packet(
        &mut self,
        mut packet: Vec<u8>,
        now: Instant,
        messages: &mut Vec<Vec<u8>>,
    ) -> Result<(), DataChannelError> {
        self.losses.hide_gaps(&mut packet);
        if !self.limits.admit(&packet, self.is_open)? {
            return Ok(());
        }
        match (self.endpoint.handle(now, PEER, None, None, packet.into()), &mut self.association) {
            (Some((_, DatagramEvent::NewAssociation(new))), slot @ None) => {
                self.endpoint.reject_new_associations();
                *slot = Some(new);
            }
            (Some((_, DatagramEvent::AssociationEvent(event))), Some(association)) => {
                let sacks = association.stats().get_num_sacks();
                association.handle_event(event);
                if association.stats().get_num_sacks() > sacks {
                    self.limits.confirm_sack();
                }
            }
            _ => {}
        }
        let Some(association) = &mut self.association else { return Ok(()) };
        while let Some(event) = association.poll() {
            if let Event::AssociationLost { reason } | Event::HandshakeFailed { reason } = event {
                return Err(reason.into());
            }
            if matches!(event, Event::Connected) {
                self.is_open = open_stream(association).is_ok();
            }
        }
        let Ok(mut stream) = association.stream(STREAM) else { return Ok(()) };
        while let Ok(Some(chunks)) = stream.read() {
            let mut message = vec![0; chunks.len()];
            messages.extend(chunks.read(&mut message).is_ok().then_some(message));
        }
        Ok(())
    }

    /// Queues a message, unless too much is queued. QUIC takes such a loss for congestion.
    pub(super) fn send(&mut self, message: &[u8]) {
        let association = self.association.as_mut().filter(|_| self.is_open);
        let Some(mut stream) = association.and_then(|it| it.stream(STREAM).ok()) else { return };
        if self.limits.reserve(message.len(), stream.buffered_amount().unwrap_or_default()) {
            _ = stream.write(message);
        }
    }

    /// Takes the packets to send.
    pub(super) fn poll_packets(&mut self, now: Instant) -> Vec<Bytes> {
        let mut packets = Vec::from_iter(self.losses.poll_packet().map(Bytes::from));
        let transmit = self.association.as_mut().and_then(|it| it.poll_transmit(now));
        if let Some(Payload::RawEncode(more)) = transmit.map(|it| it.payload) {
            packets.extend(more.into_iter().map(|it| shorten_sack(it, PACKET_BYTES_MAX)));
        }
        for packet in &packets {
            self.limits.note_sent(packet);
            self.losses.note_sent(packet);
        }
        packets
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.association.iter_mut().for_each(|it| it.handle_timeout(now));
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.association.as_ref()?.poll_timeout()
    }
}
