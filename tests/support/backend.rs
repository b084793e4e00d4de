//! An application's back end and its players. They follow the manual, not the service's code.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    path::Path,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use emnetchain_common::base::clock;
use ring::hmac;
use serde_json::{Value, json};

use super::{PATIENCE, Service, proofs::write_token};

const SECRET: &str = "the secret of a back end, in a test";

/// Writes the file of access keys into a directory, and returns its path.
pub fn keys_file(dir: &Path) -> String {
    let path = dir.join("access.keys");
    write_token(&path, SECRET);
    path.display().to_string()
}

/// Returns an access token with these claims. It expires in an hour unless they set `exp`.
pub fn sign(mut claims: Value) -> String {
    claims.as_object_mut().unwrap().entry("exp").or_insert(json!(clock::unix_seconds() + 3600));
    let parts = [json!({"alg": "HS256"}), claims];
    let message = parts.map(|it| BASE64_URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), message.as_bytes());
    format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(tag))
}

/// Returns a token of exactly this length, which a claim of padding fills.
pub fn sign_padded(mut claims: Value, bytes: usize) -> String {
    claims["groups"] = json!("");
    let least = (bytes - sign(claims.clone()).len()) * 3 / 4 - 3;
    let mut tokens = (least..least + 8).map(|length| {
        claims["groups"] = json!("g".repeat(length));
        sign(claims.clone())
    });
    tokens.find(|token| token.len() == bytes).expect("base64 can have this length")
}

/// Returns a back end's token for managing a chain, or all chains with `*`.
pub fn manage(chain: &str) -> String {
    sign(json!({"chain": chain, "emnet": {"manage": true}}))
}

fn dial(address: SocketAddr, text: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    BufReader::new(stream)
}

/// Returns the next whole line; `None` once the other side has closed or reset.
fn read_line(reader: &mut BufReader<TcpStream>) -> Option<String> {
    let mut line = String::new();
    let error = reader.read_line(&mut line).err().map(|error| error.kind());
    assert_ne!(error, Some(io::ErrorKind::WouldBlock), "nothing has come");
    line.ends_with('\n').then(|| line.trim_end().to_owned())
}

/// An HTTP response whose body has yet to be read.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    body: BufReader<TcpStream>,
}

impl Reply {
    /// Sends a request with a foreign `Host` header, as a remote back end does. It uses HTTP/1.0,
    /// so that a stream arrives without chunked encoding.
    pub fn to(at: SocketAddr, request: &str, token: &str, last_id: &str, body: &Value) -> Self {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let bearer = if token.is_empty() { "x-none:" } else { "authorization: Bearer" };
        let text = format!(
            "{request} HTTP/1.0\r\nhost: rooms.example\r\n{bearer} {token}\r\n\
             last-event-id: {last_id}\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut body = dial(at, &text);
        let status = read_line(&mut body).unwrap()[9..12].parse().unwrap();
        while !read_line(&mut body).unwrap().is_empty() {}
        Self { status, body }
    }

    pub fn json(mut self) -> (u16, Value) {
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        (self.status, text.parse().unwrap())
    }

    /// Reads and discards the body, until the connection closes or is reset.
    pub fn discard(mut self) {
        drop(io::copy(&mut self.body, &mut io::sink()));
    }

    /// Returns the id, if any, and the data of the next event; `None` once the stream has ended.
    pub fn event(&mut self) -> Option<(Option<String>, Value)> {
        let (mut id, mut name, mut data) = (None, String::new(), Value::Null);
        loop {
            let line = read_line(&mut self.body)?;
            assert_eq!(emnetchain_common::base::sanitise::plain(&line), line);
            match line.split_once(':').map(|(field, text)| (field, text.trim().to_owned())) {
                Some(("id", text)) => id = Some(text),
                Some(("event", text)) => name = text,
                Some(("data", text)) if data.is_null() => data = text.parse().unwrap(),
                None if line.is_empty() && data["event"] == name => return Some((id, data)),
                _ => panic!("{line:?} after {data}"),
            }
        }
    }

    /// Returns the next event other than a heartbeat, and asserts that it has this name.
    #[track_caller]
    pub fn expect(&mut self, name: &str) -> Value {
        let events = std::iter::from_fn(|| self.event()).take(15);
        let data = events.map(|(_, data)| data).find(|it| it["event"] != "heartbeat").expect(name);
        assert_eq!(data["event"], name, "{data}");
        data
    }
}

pub fn watch(service: &Service, chain: &str, last_id: &str) -> Reply {
    Reply::to(service.address("HTTP"), "GET /api/v1/watch", &manage(chain), last_id, &Value::Null)
}

/// Calls a route below `/api/v1/room`, by POST if there is a body.
pub fn call(service: &Service, path: &str, body: &Value) -> (u16, Value) {
    let request = format!("{} /api/v1/room{path}", if body.is_null() { "GET" } else { "POST" });
    Reply::to(service.address("HTTP"), &request, &manage("*"), "", body).json()
}

/// A keep-alive connection, as in a back end's pool. Its methods return an error if the connection
/// is lost, instead of panicking.
#[derive(Debug)]
pub struct HttpConnection {
    stream: BufReader<TcpStream>,
    /// Whether the last response had `Connection: close`.
    pub is_closing: bool,
}

impl HttpConnection {
    pub fn open(at: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(at)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), is_closing: false })
    }

    /// Sends the headers and the body in separate writes, as most libraries do.
    pub fn send(&mut self, request: &str, token: &str, body: &Value) -> io::Result<()> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let bearer = if token.is_empty() { "x-none:" } else { "authorization: Bearer" };
        let head = format!(
            "{request} HTTP/1.1\r\nhost: localhost\r\n{bearer} {token}\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        [head, body].iter().try_for_each(|text| self.stream.get_mut().write_all(text.as_bytes()))
    }

    pub fn receive(&mut self) -> io::Result<(u16, Value)> {
        let mut head = Vec::new();
        while head.last().is_none_or(|line: &String| !line.is_empty()) {
            head.push(read_line(&mut self.stream).ok_or(io::ErrorKind::UnexpectedEof)?);
        }
        self.is_closing = head.iter().any(|line| line == "connection: close");
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        self.stream.read_exact(&mut body)?;
        Ok((head[0][9..12].parse().unwrap(), serde_json::from_slice(&body).unwrap()))
    }

    /// As [`call`], on this connection.
    pub fn call(&mut self, path: &str, body: &Value) -> io::Result<(u16, Value)> {
        let method = if body.is_null() { "GET" } else { "POST" };
        self.send(&format!("{method} /api/v1/room{path}"), &manage("*"), body)?;
        self.receive()
    }
}

/// A protocol 2 client with an access token. Its secret and sockets are derived from a number.
#[derive(Debug)]
pub struct Player {
    pub id: String,
    stream: BufReader<TcpStream>,
}

impl Player {
    /// Joins or resumes with these claims, or returns the code of the error.
    pub fn join(at: SocketAddr, number: u32, claims: Value) -> Result<Self, String> {
        let socket = |port| format!("{}:{port}", std::net::Ipv4Addr::from_bits(127 << 24 | number));
        let connect = json!({
            "msg": "CONNECT", "v": 2, "head": socket(1), "tail": socket(2), "key": "one-run",
            "secret": format!("{number:022}"), "seq": clock::unix_milliseconds(),
            "chain": claims["chain"], "caps": ["access"],
            "name": claims["name"].as_str().unwrap_or("player"),
        });
        let access = json!({"msg": "ACCESS", "token": sign(claims)});
        let mut player = Self {
            id: String::new(),
            stream: dial(at, &format!("{}{access}\n", crate::identity::identified(&connect))),
        };
        player.id = player.hear("WELCOME")?["node"].as_str().unwrap().to_owned();
        Ok(player)
    }

    /// Returns the next message of this kind, or the code of an ERROR that arrives first.
    pub fn hear(&mut self, kind: &str) -> Result<Value, String> {
        loop {
            let message: Value = read_line(&mut self.stream).ok_or("closed")?.parse().unwrap();
            if message["msg"] == kind {
                return Ok(message);
            } else if message["msg"] == "ERROR" {
                return Err(message["code"].as_str().unwrap().to_owned());
            }
        }
    }

    /// Sends a request that concerns the room, and returns the DONE response or the error code.
    pub fn ask(&mut self, mut request: Value) -> Result<Value, String> {
        request["id"] = json!(1);
        self.exchange(&request, "DONE")
    }

    pub fn exchange(&mut self, request: &Value, answer: &str) -> Result<Value, String> {
        let sent = self.stream.get_mut().write_all(format!("{request}\n").as_bytes());
        sent.map_err(|_| "closed")?;
        self.hear(answer)
    }

    pub fn leave(mut self) -> Result<Value, String> {
        self.exchange(&json!({"msg": "LEAVE"}), "BYE")
    }
}
