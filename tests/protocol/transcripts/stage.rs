//! The sockets that a client under test connects to: two servers, a reflector and its neighbours.
//! [`super::client_under_test`] decides what the servers send.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{ErrorKind, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
};

use emnetchain_common::{base::ids::Endpoint, wire::reflector};
use serde_json::{Deserializer, Value};

use super::transcript::Server;
use crate::support::process::Terminal;

/// A message of the client.
pub(crate) type Words = Value;

/// The original implementation reads at most this many bytes of a request.
const FIRST_BYTES_MAX: usize = 1000;

/// All sockets that the client may speak with.
pub(crate) struct Stage {
    listeners: [(Server, TcpListener); 2],
    reflector: UdpSocket,
    /// Sockets that listen and never answer, by their addresses in the transcript.
    neighbours: BTreeMap<String, UdpSocket>,
    /// Each neighbour that has received a datagram, paired with the datagram's source address.
    greeted: BTreeSet<(String, String)>,
    /// The client's connections.
    pub(crate) calls: Vec<Call>,
}

/// A connection of the client.
pub(crate) struct Call {
    pub(crate) server: Server,
    stream: TcpStream,
    unread: Vec<u8>,
    /// Messages that the transcript has not asked for yet.
    pub(crate) words: Vec<Words>,
    /// Whether any message has arrived.
    has_begun: bool,
    /// Whether the client has closed the connection.
    pub(crate) is_over: bool,
}

impl Stage {
    pub(crate) fn new() -> Self {
        let listener = |server| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            listener.set_nonblocking(true).unwrap();
            (server, listener)
        };
        Self {
            listeners: [Server::Chain, Server::Repair].map(listener),
            reflector: datagrams(),
            neighbours: BTreeMap::new(),
            greeted: BTreeSet::new(),
            calls: Vec::new(),
        }
    }

    /// Returns the service's addresses, by their placeholders in the client's command.
    pub(crate) fn addresses(&self) -> [(&'static str, SocketAddr); 3] {
        let [chain, repair] = self.listeners.each_ref().map(|(_, it)| it.local_addr().unwrap());
        [("chain", chain), ("repair", repair), ("udp", self.reflector.local_addr().unwrap())]
    }

    /// Returns the real address of the neighbour whose address in the transcript is `name`.
    pub(crate) fn neighbour(&mut self, name: &str) -> String {
        let neighbour = self.neighbours.entry(name.to_owned()).or_insert_with(datagrams);
        neighbour.local_addr().unwrap().to_string()
    }

    /// Returns whether a neighbour has received a datagram from this socket.
    pub(crate) fn is_greeted(&self, neighbour: &str, from: &str) -> bool {
        self.greeted.contains(&(neighbour.to_owned(), from.to_owned()))
    }

    /// Accepts new connections and reads all pending data, without blocking.
    pub(crate) fn listen(&mut self) -> Result<(), String> {
        for (server, listener) in &self.listeners {
            while let Ok((stream, _)) = listener.accept() {
                self.calls.push(Call::new(*server, stream));
            }
        }
        let mut datagram = [0; 2048];
        while let Ok((count, from)) = self.reflector.recv_from(&mut datagram) {
            let source = Endpoint { ip: from.ip(), port: from.port() };
            if let Ok(answer) = reflector::answer(&datagram[..count], source) {
                self.reflector.send_to(answer.as_bytes(), from).unwrap();
            }
        }
        for (name, neighbour) in &self.neighbours {
            while let Ok((_, from)) = neighbour.recv_from(&mut datagram) {
                self.greeted.insert((name.clone(), from.to_string()));
            }
        }
        self.calls.iter_mut().try_for_each(Call::listen)
    }
}

fn datagrams() -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

impl Call {
    fn new(server: Server, stream: TcpStream) -> Self {
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        Self {
            server,
            stream,
            unread: Vec::new(),
            words: Vec::new(),
            has_begun: false,
            is_over: false,
        }
    }

    fn listen(&mut self) -> Result<(), String> {
        let mut buffer = [0; 4096];
        loop {
            match self.stream.read(&mut buffer) {
                // A plain JSON client may half-close the connection and keep reading.
                Ok(0) => return Ok(()),
                Ok(count) => {
                    self.unread.extend_from_slice(&buffer[..count]);
                    self.read()?;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(_) => {
                    self.is_over = true;
                    return Ok(());
                }
            }
        }
    }

    /// Parses the complete messages in the buffer `unread`.
    fn read(&mut self) -> Result<(), String> {
        let mut objects = Deserializer::from_slice(&self.unread).into_iter::<Words>();
        let mut end = 0;
        while let Some(object) = objects.next() {
            let text = self.unread[end..].escape_ascii().to_string();
            match object {
                Ok(words) => {
                    let said = &self.unread[end..objects.byte_offset()];
                    if !std::mem::replace(&mut self.has_begun, true) {
                        suits_an_original(said)?;
                    }
                    end = objects.byte_offset();
                    self.words.push(words);
                }
                Err(error) if error.is_eof() && self.has_begun => break,
                Err(error) if error.is_eof() => {
                    return Err(format!(
                        "the first message came in pieces, which the original loses; send it in \
                         one write: {text}"
                    ));
                }
                Err(error) => {
                    return Err(format!("the client says what is no JSON ({error}): {text}"));
                }
            }
        }
        self.unread.drain(..end);
        Ok(())
    }

    /// Sends `text`. A failed write marks the connection as closed by the client.
    pub(crate) fn say(&mut self, text: &str) {
        self.is_over |= self.stream.write_all(text.as_bytes()).is_err();
    }

    /// Closes the connection gracefully, with a FIN.
    pub(crate) fn close(&self) {
        // The client may have closed the connection already.
        let _ = self.stream.shutdown(Shutdown::Write);
    }
}

/// Checks that the original implementation could parse this first message.
fn suits_an_original(said: &[u8]) -> Result<(), String> {
    let text = said.escape_ascii();
    if said.len() > FIRST_BYTES_MAX {
        return Err(format!("the first message has more than {FIRST_BYTES_MAX} bytes: {text}"));
    }
    match said.iter().position(|byte| *byte == b'}') {
        Some(end) if end + 1 < said.len() => {
            Err(format!("the original ends a message at its first }}, also in a string: {text}"))
        }
        _ => Ok(()),
    }
}

/// Starts a shell command, in which each `{name}` stands for that address.
pub(crate) fn start_program(command: &str, addresses: &[(&str, SocketAddr)]) -> Terminal {
    let fill = |text: String, (name, address): &(&str, SocketAddr)| {
        text.replace(&format!("{{{name}}}"), &address.to_string())
    };
    let mut shell = std::process::Command::new("/bin/sh");
    shell.args(["-c", &addresses.iter().fold(command.to_owned(), fill)]);
    Terminal::start(shell)
}
