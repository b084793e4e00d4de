//! A blocking TURN client, and a session that asks for grants. The benchmark shares this file.

#![allow(dead_code, reason = "each of them uses a part")]

use std::{
    assert_matches,
    io::{Read, Write},
    net::{SocketAddr, TcpStream, UdpSocket},
    sync::atomic::{AtomicU16, Ordering},
};

use serde_json::{Value, json};

use super::messages::{Ask, CHANNEL, SUCCESS, Signer, channel_data, code, payload, relayed};
use crate::support::{Client, PATIENCE, Service, identity::identified};

/// A protocol 2 client that is alone in its chain, and requests relay grants.
pub(crate) struct Asker(pub(crate) Client);

impl Asker {
    pub(crate) fn join(service: &Service) -> Self {
        static NUMBER: AtomicU16 = AtomicU16::new(1000);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let connect = json!({
            "msg": "CONNECT", "v": 2, "seq": 1, "secret": format!("{number:022}"),
            "chain": format!("c{number}"),
            "head": format!("127.0.0.2:{number}"), "tail": format!("127.0.0.3:{number}"),
        });
        let mut asker = Self(Client::say(service.chain(), identified(&connect)));
        asker.next("WELCOME");
        asker
    }

    /// Sends a RELAY request, and returns the response.
    pub(crate) fn ask(&mut self) -> Value {
        self.0.send("{\"msg\":\"RELAY\",\"part\":\"tail\",\"link\":23}\n");
        self.next("RELAY")
    }

    /// Skips to the next message of a kind.
    pub(crate) fn next(&mut self, kind: &str) -> Value {
        let messages = std::iter::repeat_with(|| self.0.object());
        let mut messages = messages.map(|it| serde_json::from_str::<Value>(&it).unwrap());
        messages.find(|it| it["msg"] == kind).unwrap()
    }
}

/// Returns the credentials of both ends of a grant.
pub(crate) fn signers(grant: &Value) -> [Signer; 2] {
    let text = |field: &str| grant[field].as_str().unwrap_or_else(|| panic!("{grant}"));
    [Signer::new(text("user"), text("pass")), Signer::new(text("peeruser"), text("peerpass"))]
}

/// Returns the first address of a grant for `udp` or `tcp`.
pub(crate) fn address(grant: &Value, transport: &str) -> SocketAddr {
    grant[transport][0].as_str().unwrap().parse().unwrap()
}

pub(crate) trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// How a client reaches the relay.
pub(crate) enum Wire {
    Udp(UdpSocket),
    Stream(Box<dyn Stream>),
}

impl Wire {
    pub(crate) fn udp(server: SocketAddr) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.connect(server).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self::Udp(socket)
    }

    pub(crate) fn tcp(server: SocketAddr) -> Self {
        Self::Stream(Box::new(connect(server)))
    }

    pub(crate) fn send(&mut self, message: &[u8]) {
        match self {
            Self::Udp(socket) => _ = socket.send(message).unwrap(),
            Self::Stream(stream) => {
                stream.write_all(message).and_then(|()| stream.flush()).unwrap()
            }
        }
    }

    pub(crate) fn receive(&mut self) -> Vec<u8> {
        let mut message = vec![0; 4096];
        let length = match self {
            Self::Udp(socket) => socket.recv(&mut message).unwrap(),
            Self::Stream(stream) => {
                stream.read_exact(&mut message[..4]).unwrap();
                let header = if message[0] < 0x40 { 20 } else { 4 };
                let length = header + usize::from(u16::from_be_bytes([message[2], message[3]]));
                stream.read_exact(&mut message[4..length.next_multiple_of(4)]).unwrap();
                length
            }
        };
        message.truncate(length);
        message
    }

    /// Waits until the relay has closed the connection.
    pub(crate) fn expect_end(&mut self) {
        let Self::Stream(stream) = self else { panic!("datagrams have no end") };
        let ended = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert_matches!(ended, Ok(_) | Err(std::io::ErrorKind::ConnectionReset));
    }
}

pub(crate) fn connect(server: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(server).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// One end of a link.
pub(crate) struct End {
    pub(crate) wire: Wire,
    pub(crate) signer: Signer,
    /// The payloads that arrived before a response.
    pub(crate) received: Vec<Vec<u8>>,
}

impl End {
    pub(crate) fn new(wire: Wire, signer: Signer) -> Self {
        Self { wire, signer, received: Vec::new() }
    }

    /// Returns the response to a request.
    pub(crate) fn ask(&mut self, ask: Ask) -> Vec<u8> {
        self.signer.ask(ask, |request| {
            self.wire.send(request);
            loop {
                let message = self.wire.receive();
                let Some(payload) = payload(&message) else { return message };
                self.received.push(payload);
            }
        })
    }

    /// Makes a Refresh round trip, after which the relay has handled this end's earlier packets.
    pub(crate) fn sync(&mut self) {
        assert_eq!(code(&self.ask(Ask::Refresh(600))), SUCCESS);
    }

    pub(crate) fn send(&mut self, payload: &[u8]) {
        self.wire.send(&channel_data(payload));
    }

    pub(crate) fn receive(&mut self) -> Vec<u8> {
        payload(&self.wire.receive()).unwrap()
    }
}

/// Allocates for both ends, and binds a channel between them.
pub(crate) fn link([a, b]: [Wire; 2], [first, second]: [Signer; 2]) -> [End; 2] {
    let mut ends = [End::new(a, first), End::new(b, second)];
    let [first, second] = ends.each_mut().map(|end| relayed(&end.ask(Ask::Allocate)));
    for (end, peer) in ends.iter_mut().zip([second, first]) {
        assert_eq!(code(&end.ask(Ask::Bind(CHANNEL, peer))), SUCCESS);
    }
    ends
}
