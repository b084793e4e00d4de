//! DTLS 1.2 by dimpl, with the peer's certificate pinned to its signalled fingerprint.

use std::{
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use dimpl::{Config, Dtls, Output};

use super::{
    DATAGRAM_BYTES_MAX, DataChannelError, RECEIVED_BYTES_MAX,
    certificate::{DtlsIdentity, fingerprint},
    crypto::PROVIDER,
    fragments::HandshakeFragments,
};

/// The header, the explicit nonce and the tag of a record.
pub(super) const RECORD_OVERHEAD: usize = 13 + 8 + 16;

/// All that a peer may send until the handshake is complete. A browser needs 3 kB without losses.
const HANDSHAKE_BYTES_MAX: usize = 32 * 1024;

/// The datagrams that wait for the caller. Further ones are lost.
const OUTBOX_MAX: usize = 1024;

static CONFIG: LazyLock<Arc<Config>> = LazyLock::new(|| {
    let builder = Config::builder()
        .with_crypto_provider(PROVIDER)
        .mtu(DATAGRAM_BYTES_MAX)
        // ICE has authenticated the peer, so the cookie would only cost a round trip.
        .use_server_cookie(false)
        // A link without a relay has 4 s to come up, so the usual second would be too long.
        .flight_start_rto(Duration::from_millis(250))
        .flight_retries(6);
    Arc::new(builder.build().expect("the provider passes the library's self-test"))
});

/// One end of a DTLS connection.
#[derive(Debug)]
pub(super) struct DtlsSession {
    inner: Dtls,
    fingerprint: String,
    is_verified: bool,
    is_connected: bool,
    handshake_bytes: usize,
    fragments: HandshakeFragments,
    /// Takes the library's output: a datagram, a payload, or the peer's certificate.
    buffer: Vec<u8>,
    outbox: Vec<Vec<u8>>,
    due_at: Instant,
}

impl DtlsSession {
    pub(super) fn new(
        own: &DtlsIdentity,
        fingerprint: &str,
        is_client: bool,
        now: Instant,
    ) -> Result<Self, DataChannelError> {
        let mut inner = Dtls::new_12(Arc::clone(&CONFIG), own.0.clone(), now);
        inner.set_active(is_client);
        let mut this = Self {
            inner,
            fingerprint: fingerprint.to_ascii_lowercase(),
            is_verified: false,
            is_connected: false,
            handshake_bytes: 0,
            fragments: HandshakeFragments::default(),
            buffer: vec![0; RECEIVED_BYTES_MAX],
            outbox: Vec::new(),
            due_at: now,
        };
        this.handle_timeout(now)?;
        Ok(this)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Returns the payloads of the datagram's authentic records.
    pub(super) fn handle_datagram(
        &mut self,
        datagram: &[u8],
        now: Instant,
    ) -> Result<Vec<Vec<u8>>, DataChannelError> {
        if datagram.len() > RECEIVED_BYTES_MAX {
            return Ok(Vec::new());
        }
        self.inner.handle_timeout(now)?;
        if self.is_connected {
            self.inner.handle_packet(datagram)?;
            return self.poll();
        }
        self.handshake_bytes += datagram.len();
        if self.handshake_bytes > HANDSHAKE_BYTES_MAX {
            return Err(DataChannelError::Limit);
        }
        for record in self.fragments.reassemble(datagram) {
            self.inner.handle_packet(&record)?;
        }
        self.poll()
    }

    pub(super) fn send(&mut self, payload: &[u8]) -> Result<(), DataChannelError> {
        self.inner.send_application_data(payload)?;
        self.poll().map(drop)
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) -> Result<(), DataChannelError> {
        self.inner.handle_timeout(now)?;
        self.poll().map(drop)
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        self.due_at
    }

    pub(super) fn drain_datagrams(&mut self) -> impl Iterator<Item = Vec<u8>> {
        self.outbox.drain(..)
    }

    /// Takes all of the library's output, and returns the payloads among it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the library's enum is not exhaustive")]
    fn poll(&mut self) -> Result<Vec<Vec<u8>>, DataChannelError> {
        let mut payloads = Vec::new();
        loop {
            match self.inner.poll_output(&mut self.buffer) {
                Output::Packet(datagram) if self.outbox.len() < OUTBOX_MAX => {
                    self.outbox.push(datagram.to_vec());
                }
                Output::PeerCert(it) if fingerprint(it) == self.fingerprint => {
                    self.is_verified = true;
                }
                Output::Connected if self.is_verified => {
                    self.is_connected = true;
                    self.fragments = HandshakeFragments::default();
                }
                Output::PeerCert(_) | Output::Connected => {
                    return Err(DataChannelError::Fingerprint);
                }
                Output::ApplicationData(it) if self.is_connected => payloads.push(it.to_vec()),
                // Only a certificate can exceed a datagram. The handshake's limit bounds it.
                Output::BufferTooSmall { needed } => self.buffer.resize(needed, 0),
                Output::CloseNotify => return Err(DataChannelError::Closed),
                Output::Timeout(at) => {
                    self.due_at = at;
                    return Ok(payloads);
                }
                _ => {}
            }
        }
    }
}
