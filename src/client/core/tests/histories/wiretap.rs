//! Sees the frames that nodes write to their links, before QUIC encrypts them.

use std::cell::RefCell;

use super::forger::{FORGER, Forger};
use crate::{
    client::core::channel::{FRAME_HOOK, OutStream},
    wire::entry_stream::EntryStreamFrame,
};

thread_local! {
    pub(super) static WIRETAP: RefCell<Wiretap> = RefCell::default();
}

#[derive(Default)]
pub(super) struct Wiretap {
    /// The member whose turn it is.
    pub(super) writer: Option<char>,
    /// The bytes of all entry streams, and of all streams of addressed messages.
    pub(super) entry_bytes: usize,
    pub(super) direct_bytes: usize,
    pub(super) forger: Option<Forger>,
}

/// Starts a new wiretap on all links of this thread.
pub(super) fn install() {
    WIRETAP.take();
    FRAME_HOOK.set(|stream, out, start| {
        WIRETAP.with_borrow_mut(|tap| match stream {
            OutStream::Control => {}
            OutStream::Direct => tap.direct_bytes += out.len() - start,
            OutStream::Entries => tap.handle_entries(out, start),
        })
    });
}

impl Wiretap {
    fn handle_entries(&mut self, out: &mut Vec<u8>, start: usize) {
        self.entry_bytes += out.len() - start;
        let Some(forger) = &mut self.forger else { return };
        let mut rest = &out.split_off(start)[..];
        while let Some((&[kind, a, b, c, d], tail)) = rest.split_first_chunk() {
            let body;
            (body, rest) = tail.split_at(u32::from_be_bytes([a, b, c, d]) as usize);
            let frame = EntryStreamFrame::parse(kind, body).unwrap();
            forger.overhear(&frame);
            if self.writer == Some(FORGER) { forger.tamper(frame, out) } else { frame.encode(out) }
        }
    }
}
