//! The control frames with which nodes maintain the broadcast trees of a large room, as specified
//! in `proto-docs/protocol/mesh.md`.

use bytes::{Buf as _, BufMut as _};

use super::{delivery::MessageLogId, frames::put_frame};

/// The size in bytes of the longest frame's body.
pub(super) const TREE_FRAME_BYTES_MAX: usize = 16;

/// A frame about the broadcast trees. A log id names the sender whose tree is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeFrame {
    /// The number of nodes beyond the writer, if the reader is its neighbour and it knows that
    /// number. Every link gets this frame: a node of 0.7.0 prunes no peer that has not sent it.
    Beyond(Option<u8>),
    /// Asks the reader to stop forwarding the sender's broadcasts to the writer.
    Prune(MessageLogId),
    /// Cancels a `Prune`.
    Graft(MessageLogId),
    /// Says that the writer no longer forwards the sender's broadcasts to the reader.
    Stop(MessageLogId),
    /// Gives the number of an unreliable broadcast that the writer has had for a while.
    Announce(MessageLogId, u64),
}

impl TreeFrame {
    pub fn encode(self, out: &mut Vec<u8>) {
        let (kind, log, number) = match self {
            Self::Beyond(count) => return put_frame(out, b'y', |out| out.extend(count)),
            Self::Prune(log) => (b'm', log, None),
            Self::Graft(log) => (b'g', log, None),
            Self::Stop(log) => (b'x', log, None),
            Self::Announce(log, number) => (b'h', log, Some(number)),
        };
        put_frame(out, kind, |out| {
            out.put_u64(log.0);
            number.into_iter().for_each(|number| out.put_u64(number));
        });
    }

    pub(super) fn parse(kind: u8, body: &mut &[u8]) -> Option<Self> {
        if kind == b'y' {
            return Some(Self::Beyond(body.try_get_u8().ok()));
        }
        let log = MessageLogId(body.try_get_u64().ok()?);
        match kind {
            b'm' => Some(Self::Prune(log)),
            b'g' => Some(Self::Graft(log)),
            b'x' => Some(Self::Stop(log)),
            b'h' => Some(Self::Announce(log, body.try_get_u64().ok()?)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::direct::ControlStreamFrame;

    #[test]
    fn the_frames_have_the_specified_bytes() {
        let log = MessageLogId(7);
        for (frame, bytes) in [
            (TreeFrame::Beyond(None), &b"y\0\0\0\0"[..]),
            (TreeFrame::Beyond(Some(3)), b"y\0\0\0\x01\x03"),
            (TreeFrame::Prune(log), b"m\0\0\0\x08\0\0\0\0\0\0\0\x07"),
            (TreeFrame::Graft(log), b"g\0\0\0\x08\0\0\0\0\0\0\0\x07"),
            (TreeFrame::Stop(log), b"x\0\0\0\x08\0\0\0\0\0\0\0\x07"),
            (TreeFrame::Announce(log, 9), b"h\0\0\0\x10\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09"),
        ] {
            let mut out = Vec::new();
            frame.encode(&mut out);
            assert_eq!(out, bytes);
            assert!(ControlStreamFrame::length_max(out[0]) >= Some(out.len() - 5));
            let parsed = ControlStreamFrame::parse(out[0], &out[5..]);
            assert_eq!(parsed, Some(ControlStreamFrame::Tree(frame)));
        }
        assert_eq!(ControlStreamFrame::parse(b'h', &[0; 15]), None);
    }
}
