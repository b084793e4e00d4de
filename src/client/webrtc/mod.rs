//! The native end of a WebRTC data channel: SCTP inside DTLS, without IO and without ICE. A link
//! uses such a channel as a *pipe* to a web page (`proto-docs/protocol/websocket.md`).
//!
//! The caller supplies the time. The libraries draw their own random numbers, as TLS does in QUIC.
//!
//! - [`dtls`]: the handshake and the records, with a [`certificate`], ring's [`crypto`], and the
//!   reassembly of [`fragments`].
//! - [`sctp`]: the messages, with [`limits`] on what a peer can make the library hold, and a filter
//!   for [`losses`]. Both read the packets' [`chunks`].

mod certificate;
mod chunks;
mod crypto;
mod dtls;
mod fragments;
mod limits;
mod losses;
mod sctp;
#[cfg(test)]
pub(crate) mod tests;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Instant,
};

pub(crate) use self::certificate::DtlsIdentity;
use self::{dtls::DtlsSession, sctp::SctpSession};

/// The largest datagram that is sent. It passes a path MTU of 1,280, as a link's own packets do.
const DATAGRAM_BYTES_MAX: usize = 1232;

/// Longer datagrams and messages are not received. A browser's are far shorter.
const RECEIVED_BYTES_MAX: usize = 2048;

/// Why a channel has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataChannelError {
    #[error("DTLS failed: {0}")]
    Dtls(#[from] dimpl::Error),
    #[error("SCTP failed: {0}")]
    Sctp(#[from] sctp_proto::AssociationError),
    #[error("the peer's certificate does not have the signalled fingerprint")]
    Fingerprint,
    #[error("the peer has exceeded a limit")]
    Limit,
    #[error("the peer has closed it")]
    Closed,
    #[error("the DTLS or SCTP library has panicked")]
    Panic,
}

/// Turns a panic of the libraries into an error, so that it ends one channel and not the node. For
/// example, a counter of sctp-proto overflows after 4 GiB, which panics in a program that is built
/// with overflow checks. The channel is dropped after any error, so its state does not matter.
fn contain<T>(work: impl FnOnce() -> Result<T, DataChannelError>) -> Result<T, DataChannelError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(DataChannelError::Panic))
}

/// Tells DTLS from STUN and QUIC by the first byte (RFC 9443).
pub(crate) fn is_dtls(datagram: &[u8]) -> bool {
    matches!(datagram.first(), Some(20..=63))
}

/// A data channel that neither orders nor retransmits. After an error it must be dropped.
#[derive(Debug)]
pub(crate) struct DataChannel {
    dtls: DtlsSession,
    sctp: SctpSession,
}

impl DataChannel {
    /// Starts the handshake with the peer whose certificate has this hexadecimal SHA-256.
    pub(crate) fn new(
        own: &DtlsIdentity,
        fingerprint: &str,
        is_client: bool,
        now: Instant,
    ) -> Result<Self, DataChannelError> {
        let dtls = contain(|| DtlsSession::new(own, fingerprint, is_client, now))?;
        Ok(Self { dtls, sctp: SctpSession::listen() })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.sctp.is_open()
    }

    /// Handles a DTLS datagram, and returns the messages that it has completed.
    pub(crate) fn handle_datagram(
        &mut self,
        datagram: &[u8],
        now: Instant,
    ) -> Result<Vec<Vec<u8>>, DataChannelError> {
        contain(|| {
            let mut messages = Vec::new();
            for packet in self.dtls.handle_datagram(datagram, now)? {
                self.sctp.handle_packet(packet, now, &mut messages)?;
            }
            self.flush(now)?;
            Ok(messages)
        })
    }

    /// Sends messages. They are dropped if the channel is not open, or is congested.
    pub(crate) fn send<'a>(
        &mut self,
        messages: impl IntoIterator<Item = &'a [u8]>,
        now: Instant,
    ) -> Result<(), DataChannelError> {
        contain(|| {
            messages.into_iter().for_each(|message| self.sctp.send(message));
            self.flush(now)
        })
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Result<(), DataChannelError> {
        if now < self.poll_timeout() {
            return Ok(());
        }
        contain(|| {
            self.dtls.handle_timeout(now)?;
            self.sctp.handle_timeout(now);
            self.flush(now)
        })
    }

    pub(crate) fn poll_timeout(&self) -> Instant {
        self.sctp.poll_timeout().into_iter().fold(self.dtls.poll_timeout(), Instant::min)
    }

    /// Takes the datagrams to send.
    pub(crate) fn drain_datagrams(&mut self) -> impl Iterator<Item = Vec<u8>> {
        self.dtls.drain_datagrams()
    }

    fn flush(&mut self, now: Instant) -> Result<(), DataChannelError> {
        #[cfg(test)]
        assert!(!tests::PANICS_NEXT.take(), "a planted fault of the libraries");
        if !self.dtls.is_connected() {
            return Ok(());
        }
        self.sctp.poll_packets(now).iter().try_for_each(|packet| self.dtls.send(packet))
    }
}
