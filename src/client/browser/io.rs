//! What passes between a page's task and the browser.

#![expect(missing_docs, reason = "the variants explain their fields")]

use std::time::Duration;

/// Performs the actions of a page's task.
pub trait PageIo {
    /// It must not wait, and reports the results as [`PageInput`]s.
    fn perform(&self, action: PageAction<'_>);
}

/// An effect for the browser to perform.
#[derive(Debug)]
pub enum PageAction<'a> {
    /// Opens a WebSocket.
    OpenSocket { socket: u32, url: &'a str },
    /// Sends a binary message on one that is open. If `is_droppable`, congestion may drop it.
    Send { socket: u32, bytes: &'a [u8], is_droppable: bool },
    /// Closes one, which then reports nothing more.
    CloseSocket(u32),
    /// Creates a data channel that neither orders nor retransmits. `stun` has `host:port`s.
    OpenPipe { pipe: u32, is_client: bool, stun: &'a [String] },
    /// Applies the other end's description, in JSON.
    ConnectPipe { pipe: u32, remote: &'a str },
    /// Sends packets of `segment_size` bytes each, except for a shorter last one.
    SendPackets { pipe: u32, bytes: &'a [u8], segment_size: usize },
    /// Closes a pipe, which then reports nothing more.
    ClosePipe(u32),
    /// Replaces the timer that reports [`PageInput::Timeout`].
    SetTimer(Duration),
}

/// Something that has happened in the browser.
#[derive(Debug)]
pub enum PageInput {
    SocketOpened(u32),
    SocketReceived(u32, Vec<u8>),
    /// With the code and the reason of the close event.
    SocketClosed(u32, u16, String),
    /// With this end's description, in JSON.
    PipeDescribed(u32, String),
    PipeOpened(u32),
    PipeReceived(u32, Vec<u8>),
    Timeout,
}
