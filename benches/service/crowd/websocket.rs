//! A minimal WebSocket client (RFC 6455), which presents its messages as a byte stream.

use std::io;

use emnetchain::client::linkless::SessionStream;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite,
    AsyncWriteExt as _, BufReader, copy_buf, duplex, split,
};
use tungstenite::protocol::frame::{
    Frame,
    coding::{Data, OpCode},
};

const REQUEST: &str = "GET / HTTP/1.1\r\nhost: localhost\r\norigin: http://localhost\r\n\
    connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
    sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

const BUFFER_BYTES: usize = 2048;

/// Performs the handshake. The connection closes when the returned stream is dropped.
pub(crate) async fn upgrade(stream: Box<dyn SessionStream>) -> io::Result<Box<dyn SessionStream>> {
    let (reader, mut writer) = split(stream);
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    writer.write_all(REQUEST.as_bytes()).await?;
    writer.flush().await?;
    let mut response = String::new();
    while !response.ends_with("\r\n\r\n") {
        if reader.read_line(&mut response).await? == 0 || !response.starts_with("HTTP/1.1 101") {
            return Err(io::Error::other("the WebSocket upgrade failed"));
        }
    }
    let (session, pump) = duplex(BUFFER_BYTES);
    let (requests, replies) = split(pump);
    tokio::spawn(async move {
        tokio::select! {
            _ = send_frames(requests, writer) => {}
            _ = receive_frames(reader, replies) => {}
        }
    });
    Ok(Box::new(session))
}

async fn send_frames(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut buffer = [0; BUFFER_BYTES];
    while let count @ 1.. = from.read(&mut buffer).await? {
        let mut frame = Frame::message(buffer[..count].to_vec(), OpCode::Data(Data::Binary), true);
        frame.header_mut().mask = Some([1, 2, 3, 4]);
        let mut bytes = Vec::new();
        frame.format(&mut bytes).map_err(io::Error::other)?;
        to.write_all(&bytes).await?;
        to.flush().await?;
    }
    Ok(())
}

/// Copies the payload of data frames. Stops at a control frame, since the service sends only Close.
async fn receive_frames(
    mut from: impl AsyncBufRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    while let OpCode::Data(_) = OpCode::from(from.read_u8().await? & 0x0f) {
        let length = match from.read_u8().await? {
            126 => from.read_u16().await?.into(),
            127 => from.read_u64().await?,
            short => short.into(),
        };
        copy_buf(&mut (&mut from).take(length), &mut to).await?;
    }
    Ok(())
}
