//! The WebSocket handshake of a session on the chain port.

use std::time::Duration;

use tokio::time::timeout;
use tungstenite::{
    handshake::{
        machine::TryParse as _,
        server::{Request, create_response, write_response},
    },
    http::{
        HeaderValue,
        header::{CONNECTION, ORIGIN},
    },
};

use super::{Protocol, Rejection, reader::RequestReader, session::Session, web::WebRefusal};
use crate::{base::limits::WEBSOCKET_HANDSHAKE_TIMEOUT, wire::WireError};

/// How long a refused page has for its CONNECT, which tells the operator who it is.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The most bytes of an origin that are kept for the record of a refusal.
const ORIGIN_BYTES_MAX: usize = 128;

/// The response to an HTTP request without a valid upgrade, such as from a misconfigured proxy or
/// from a person who opens the port in a browser.
const UPGRADE_REQUIRED: &[u8] = b"HTTP/1.1 426 Upgrade Required\r\n\
    upgrade: websocket\r\nsec-websocket-version: 13\r\nconnection: upgrade, close\r\n\
    content-type: text/plain\r\n\r\n\
    This is the chain port of EMNetChain, where pages connect by WebSocket.\n\
    A proxy must use HTTP/1.1, and pass the headers Upgrade and Connection on.\n";

impl Session {
    /// Completes the handshake that begins with the `first` bytes. Returns whether the session goes
    /// on, inside the WebSocket.
    pub(super) async fn upgrade(&mut self, first: Vec<u8>) -> bool {
        let mut reader = RequestReader::new(Protocol::Chain);
        reader.push(&first);
        let deadline = self.server.options.borrow().first_message_deadline;
        let mut searched = 0_usize;
        let head = self.read_until(&mut reader, deadline.min(WEBSOCKET_HANDSHAKE_TIMEOUT), |it| {
            // Search only the new bytes. Searching the whole buffer each time would take quadratic
            // time.
            let new = &it.unread()[searched.saturating_sub(3)..];
            searched = it.unread().len();
            new.windows(4).any(|bytes| bytes == b"\r\n\r\n").then_some(())
        });
        if head.await.is_none() {
            return false;
        }
        let Some((length, request, response)) = accept(reader.unread()) else {
            self.reject(Rejection::Wire(WireError::Http));
            self.connection.send_local(UPGRADE_REQUIRED);
            self.close(&mut |_| {}).await;
            return false;
        };
        if !self.connection.send_local(&response) || !self.flushed().await {
            return false;
        }
        let peer = self.permit.from();
        let (admitted, client) = {
            let web = self.server.web.borrow();
            let admitted = web.admit(request.headers(), peer);
            (admitted, admitted.or_else(|_| web.client_address(request.headers(), peer)))
        };
        let origin = request.headers().get(ORIGIN).map(|origin| {
            let text = String::from_utf8_lossy(origin.as_bytes());
            text[..text.floor_char_boundary(ORIGIN_BYTES_MAX)].into()
        });
        let (stream, is_proxied) = (self.connection.web(), admitted.is_ok_and(|it| it != peer));
        stream.upgrade(&reader.unread()[length..], is_proxied, origin, &self.server.metrics);
        if let Ok(client) = client {
            self.permit.set_source(client);
        }
        // Refuse after the upgrade: a page's script cannot see the status of a failed handshake,
        // but it sees a close frame.
        if let Err(refusal) = admitted {
            self.refuse_web_page(refusal).await;
        }
        admitted.is_ok()
    }

    /// Reads the page's first message for the record only, and then sends the close frame. A
    /// browser that has the close frame sends nothing more.
    async fn refuse_web_page(&self, refusal: WebRefusal) {
        let mut reader = RequestReader::new(Protocol::Chain);
        // The outer timeout ends the wait, because it counts as no rejection of its own.
        let first = self.read_until(&mut reader, Duration::MAX, RequestReader::next_object);
        if let Ok(Some(Ok(message))) = timeout(INTRODUCTION_TIMEOUT, first).await {
            self.note_applicant(&message);
        }
        self.reject(Rejection::Web(refusal));
        self.connection.web().refuse(refusal);
        if self.permit.is_held() {
            self.close(&mut |_| {}).await;
        }
    }
}

/// Returns the length of a valid handshake, its request, and the response.
fn accept(bytes: &[u8]) -> Option<(usize, Request, Vec<u8>)> {
    let (length, mut request) = Request::try_parse(bytes).ok()??;
    // A list may span several lines (RFC 9110, 5.3), of which the library reads only the first.
    let lines = request.headers().get_all(CONNECTION).iter().map(HeaderValue::as_bytes);
    let options = HeaderValue::from_bytes(&Vec::from_iter(lines).join(&b',')).ok()?;
    request.headers_mut().insert(CONNECTION, options);
    let mut response = Vec::new();
    write_response(&mut response, &create_response(&request).ok()?).ok()?;
    Some((length, request, response))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fuzz::Target, server::web::WebOptions};

    #[test]
    fn the_connection_header_may_span_lines() {
        for (second, is_valid) in [("Upgrade", true), ("close", false)] {
            let request = format!(
                "GET / HTTP/1.1\r\nHost: a\r\nConnection: keep-alive\r\nConnection: {second}\r\n\
                 Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                 Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
            );
            assert_eq!(accept(request.as_bytes()).is_some(), is_valid);
        }
    }

    #[test]
    fn fuzz_handshakes() {
        let valid = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
            Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
            Origin: http://[::1]:80\r\nX-Forwarded-For: 192.0.2.1, [::1]:7\r\n\r\n";
        let options = WebOptions { proxies: vec!["::1".parse().unwrap()], ..Default::default() };
        Target::new("handshake", 1 << 20).with([valid.to_vec()]).run(3000, |input, _| {
            let Some((length, request, response)) = accept(input) else { return false };
            assert!(length <= input.len() && response.starts_with(b"HTTP/1.1 101 "));
            options.admit(request.headers(), "::1".parse().unwrap()).is_ok()
        });
    }
}
