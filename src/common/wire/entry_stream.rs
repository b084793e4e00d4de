//! All frames that the entry stream of a link can carry, as specified in
//! `proto-docs/protocol/delivery.md`.

use bytes::{Buf as _, BufMut as _};

use super::{
    certificate::{CERTIFICATE_BYTES, MemberCertificate},
    delivery::{EntryFrame, MessageLogId, take_counter},
    frames::put_frame,
    mesh::{FAN_OUT_BYTES_MAX, FanOutFrame},
    signed::{BATCH_CHUNKS_MAX, SERVED_MAX, SignedBatch, put_served, take_served},
};
use crate::base::ids::MemberId;

/// A frame of the entry stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryStreamFrame {
    Entry(EntryFrame),
    /// A chunk that has taken a shortcut, and the members that have already been sent this chunk.
    Early(EntryFrame, Vec<MemberId>),
    FanOut(FanOutFrame),
    /// A broadcast that has a batch to itself. It stands for a `Clock`, a `Batch`, and an `Entry`
    /// or an `Early` without served members, in a third of their header bytes.
    Short {
        log: MessageLogId,
        is_early: bool,
        frame: FanOutFrame,
    },
    /// A sender's certificate. It precedes the first batch of that sender's log.
    Certificate(MemberCertificate),
    Batch(SignedBatch),
    /// The writer's uptime in milliseconds, to which the ages of the next entries refer.
    Clock(u64),
}

impl EntryStreamFrame {
    pub fn length_max(kind: u8) -> Option<usize> {
        match kind {
            b'b' | b's' | b'S' => Some(FAN_OUT_BYTES_MAX),
            b'e' => Some(1 + 8 * SERVED_MAX + EntryFrame::length_max(b'c')?),
            b'g' => Some(96 + 32 * BATCH_CHUNKS_MAX),
            b'i' => Some(CERTIFICATE_BYTES),
            b't' => Some(8),
            _ => EntryFrame::length_max(kind),
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Entry(frame) => frame.encode(out),
            Self::Early(frame, served) => put_frame(out, b'e', |out| {
                put_served(out, served);
                frame.encode_body(out);
            }),
            Self::Certificate(certificate) => put_frame(out, b'i', |out| certificate.encode(out)),
            Self::FanOut(frame) => frame.encode(out),
            Self::Short { log, is_early, frame } => {
                put_frame(out, if *is_early { b'S' } else { b's' }, |out| {
                    out.put_u64(log.0);
                    frame.encode_body(out);
                });
            }
            Self::Batch(batch) => batch.encode(out),
            Self::Clock(uptime) => put_frame(out, b't', |out| out.put_u64(*uptime)),
        }
    }

    pub fn parse(kind: u8, mut body: &[u8]) -> Option<Self> {
        match kind {
            b'b' => FanOutFrame::parse(&mut body).map(Self::FanOut),
            b's' | b'S' => {
                let log = MessageLogId(body.try_get_u64().ok()?);
                let frame = FanOutFrame::parse(&mut body).filter(FanOutFrame::is_single)?;
                Some(Self::Short { log, is_early: kind == b'S', frame })
            }
            b'e' => {
                let served = take_served(&mut body)?;
                Some(Self::Early(EntryFrame::parse(b'c', body)?, served))
            }
            b'g' => SignedBatch::parse(&mut body).map(Self::Batch),
            b'i' => MemberCertificate::take(&mut body).map(Self::Certificate),
            b't' => take_counter(&mut body).map(Self::Clock),
            _ => EntryFrame::parse(kind, body).map(Self::Entry),
        }
    }
}
