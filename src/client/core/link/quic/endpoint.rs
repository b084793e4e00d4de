//! Configures the library, and creates connections.
//!
//! Connection ids are empty, which leaves room for a full-size unreliable message in every packet.
//! An endpoint then cannot tell connections apart, so each connection has an endpoint of its own.

use std::{
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use noq_proto::{
    ClientConfig, Connection, ConnectionHandle, ConnectionId, DatagramEvent, Endpoint,
    EndpointConfig, RandomConnectionIdGenerator, ServerConfig, TransportConfig,
};
use ring::hmac;

use super::{
    congestion::{INITIAL_ROUND_TRIP, PACKET_BYTES_MAX, SharedController},
    identity::IdentityKey,
    streams::{STREAM_COUNT, WINDOW_BYTES},
    unreliable::SEND_BUFFER_BYTES,
};
use crate::base::clock::Instant;

/// The peer's address as QUIC sees it, whichever path carries the packets. Nothing is sent to it.
const PEER: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 1));

const VERSION: u32 = 1;

/// The limit on unreliable messages that have arrived and are unread.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;

/// How long the library delays the acknowledgement of a single packet (RFC 9000, 18.2).
const ACK_DELAY: Duration = Duration::from_millis(25);

/// Returns false for a datagram with a long-header packet that a neighbour never sends: other
/// versions, Version Negotiation and Retry. Anyone can forge those, also behind another packet, and
/// they would disrupt a handshake.
pub(super) fn is_expected(mut datagram: &[u8]) -> bool {
    while let [first, rest @ ..] = datagram
        && first & 0x80 != 0
    {
        let header = rest.strip_prefix(&VERSION.to_be_bytes()).filter(|_| first & 0x30 != 0x30);
        let Some(next) = header.and_then(|it| skip_long_packet(it, first & 0x30 == 0)) else {
            return false;
        };
        datagram = next;
    }
    true
}

/// Returns what follows a packet, given its bytes after the version (RFC 9000, 17.2).
fn skip_long_packet(mut bytes: &[u8], has_token: bool) -> Option<&[u8]> {
    for _connection_id in 0..2 {
        let (length, rest) = bytes.split_first()?;
        bytes = rest.get(usize::from(*length)..)?;
    }
    // The token and the payload each have a length of variable size.
    for _field in 0..=u8::from(has_token) {
        let (first, rest) = bytes.split_first()?;
        let (low, rest) = rest.split_at_checked((1 << (first >> 6)) - 1)?;
        let length = low.iter().fold(u64::from(first & 0x3f), |it, low| it << 8 | u64::from(*low));
        bytes = rest.get(usize::try_from(length).ok()?..)?;
    }
    Some(bytes)
}

/// A connection with its endpoint and its congestion controller.
#[derive(Debug)]
pub(super) struct QuicConnection {
    endpoint: Endpoint,
    handle: ConnectionHandle,
    pub(super) inner: Connection,
    pub(super) controller: SharedController,
    /// When the library's latest timer for a delayed acknowledgement expires.
    ack_due_at: Option<Instant>,
}

impl QuicConnection {
    /// Passes a packet to the connection. Returns false if it is addressed to another.
    pub(super) fn handle_packet(&mut self, bytes: &[u8], now: Instant) -> bool {
        match self.endpoint.handle(now, PEER.into(), None, bytes.into(), &mut Vec::new()) {
            Some(DatagramEvent::ConnectionEvent(_, event)) => self.inner.handle_event(event),
            Some(DatagramEvent::NewConnection(incoming)) => {
                self.endpoint.ignore(incoming);
                return false;
            }
            Some(DatagramEvent::Response(_)) | None => return false,
        }
        self.drive_endpoint();
        let due_at = self.inner.poll_timeout().filter(|at| *at == now + ACK_DELAY);
        self.ack_due_at = due_at.or(self.ack_due_at);
        true
    }

    /// Puts a delayed acknowledgement into the next packet, by expiring its timer early.
    ///
    /// The library adds an acknowledgement to a packet only when it is due. Each message of a game
    /// would therefore be answered by a packet of its own, which wakes both ends once more. The
    /// library does not name its timers, so this timer is recognised by its time.
    pub(super) fn hasten_ack(&mut self) {
        if let Some(at) = self.ack_due_at.take_if(|at| self.inner.poll_timeout() == Some(*at)) {
            self.inner.handle_timeout(at);
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.inner.handle_timeout(now);
        self.drive_endpoint();
    }

    /// Returns a number that grows with every packet that is authentic and not a duplicate.
    pub(super) fn frames_received(&mut self) -> u64 {
        let frames = self.inner.stats().frame_rx;
        let data = frames.stream + frames.datagram + frames.max_data + frames.max_stream_data;
        data + frames.acks + frames.ping + frames.immediate_ack + frames.connection_close
    }

    fn drive_endpoint(&mut self) {
        while let Some(event) = self.inner.poll_endpoint_events() {
            if let Some(event) = self.endpoint.handle_event(self.handle, event) {
                self.inner.handle_event(event);
            }
        }
    }
}

/// Starts a client's handshake.
pub(super) fn connect(
    own: &IdentityKey,
    peer: [u8; 32],
    controller: SharedController,
    seed: [u8; 32],
    now: Instant,
) -> QuicConnection {
    let mut config = ClientConfig::new(Arc::new(own.client_tls(peer)));
    let initial_id = ConnectionId::new(&derive(seed, "initial id")[..16]);
    config.initial_dst_cid_provider(Arc::new(move || initial_id));
    config.transport_config(transport_config(&controller)).version(VERSION);
    let mut endpoint = Endpoint::new(endpoint_config(seed), None, false);
    let (handle, inner) =
        endpoint.connect(now, config, PEER, "link").expect("the address and name are valid");
    QuicConnection { endpoint, handle, inner, controller, ack_due_at: None }
}

/// Answers clients' handshakes.
#[derive(Debug)]
pub(super) struct QuicAcceptor {
    endpoint: Arc<EndpointConfig>,
    server: ServerConfig,
}

impl QuicAcceptor {
    pub(super) fn new(own: &IdentityKey, peer: [u8; 32], seed: [u8; 32]) -> Self {
        let mut server = ServerConfig::with_crypto(Arc::new(own.server_tls(peer)));
        server.migration(false);
        Self { endpoint: endpoint_config(seed), server }
    }

    /// Returns a new connection if the packet is a valid Initial.
    pub(super) fn accept(
        &self,
        bytes: &[u8],
        controller: SharedController,
        now: Instant,
    ) -> Option<QuicConnection> {
        let mut server = self.server.clone();
        server.transport_config(transport_config(&controller));
        let mut endpoint = Endpoint::new(Arc::clone(&self.endpoint), Some(Arc::new(server)), false);
        let event = endpoint.handle(now, PEER.into(), None, bytes.into(), &mut Vec::new())?;
        let DatagramEvent::NewConnection(incoming) = event else { return None };
        let (handle, inner) = endpoint.accept(incoming, now, &mut Vec::new(), None).ok()?;
        Some(QuicConnection { endpoint, handle, inner, controller, ack_due_at: None })
    }
}

/// Derives an independent secret for each purpose.
fn derive(seed: [u8; 32], purpose: &str) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &seed), purpose.as_bytes());
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn endpoint_config(seed: [u8; 32]) -> Arc<EndpointConfig> {
    let reset_key = hmac::Key::new(hmac::HMAC_SHA256, &derive(seed, "stateless reset"));
    let mut config = EndpointConfig::new(Arc::new(reset_key));
    config
        .cid_generator(Arc::new(|| Box::new(RandomConnectionIdGenerator::new(0))))
        .supported_versions(vec![VERSION])
        // The fixed bit tells QUIC from STUN (RFC 9443).
        .grease_quic_bit(false)
        .rng_seed(Some(derive(seed, "generator")));
    Arc::new(config)
}

fn transport_config(controller: &SharedController) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(0_u8.into())
        .max_concurrent_uni_streams(STREAM_COUNT.into())
        .stream_receive_window(WINDOW_BYTES.into())
        .send_window(WINDOW_BYTES.into())
        .datagram_receive_buffer_size(Some(RECEIVE_BUFFER_BYTES))
        .datagram_send_buffer_size(SEND_BUFFER_BYTES)
        // The link detects failure, and may move the connection to another path instead.
        .max_idle_timeout(None)
        .initial_rtt(INITIAL_ROUND_TRIP)
        .initial_mtu(PACKET_BYTES_MAX)
        .min_mtu(PACKET_BYTES_MAX)
        .mtu_discovery_config(None)
        .allow_spin(false)
        .congestion_controller_factory(Arc::new(controller.clone()));
    Arc::new(config)
}
