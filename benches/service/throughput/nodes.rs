//! Simulated nodes that speak protocol 2 as the client libraries do, in rooms of two. Each node
//! joins with a key, sends and receives two signalling messages, reports its path, and leaves.
//! Every message from the server is verified.

use std::{cell::RefCell, io, path::Path, rc::Rc, sync::Arc};

use emnetchain_common::{base::clock, platform::tls_provider::tls_provider};
use emnetchain_test_support::proofs::self_signed;
use serde::Deserialize;
use tokio::{task::LocalSet, try_join};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, RootCertStore, client::Resumption},
};

use super::{
    identity::TestKeys,
    ledger::Wrong,
    load::{Doors, Outcome, Plan, Turn, each},
    protocol,
    socket::LineSocket,
    tokens::{Signer, write_private},
};

/// The size of a typical signalling message, with a few ICE candidates and a relay ticket.
pub(crate) const SIGNAL_BYTES: usize = 300;

/// Where nodes connect, and how.
#[derive(Clone)]
pub(crate) struct Entrance {
    pub(crate) doors: Doors,
    pub(crate) tls: Option<TlsConnector>,
    pub(crate) is_web: bool,
    pub(crate) signer: Option<Signer>,
}

/// Writes a TLS certificate and its key. Returns the server's arguments for these files, and a
/// connector that trusts the certificate.
pub(crate) fn certificate(
    directory: &Path,
    [cert_flag, key_flag]: [&str; 2],
) -> io::Result<(Vec<String>, TlsConnector)> {
    let made = self_signed(["localhost".to_owned()]);
    let mut arguments = Vec::new();
    for (flag, pem) in [(cert_flag, made.cert.pem()), (key_flag, made.signing_key.serialize_pem())]
    {
        let path = directory.join(flag.trim_start_matches('-'));
        write_private(&path, &pem)?;
        arguments.extend([flag.to_owned(), path.display().to_string()]);
    }
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).map_err(io::Error::other)?;
    let config = ClientConfig::builder_with_provider(Arc::new(tls_provider()));
    let config = config.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    // Every connection stands for another user, so it must not resume the previous user's session.
    config.resumption = Resumption::disabled();
    Ok((arguments, TlsConnector::from(Arc::new(config))))
}

/// Runs two-node rooms, from room number `first`. The plan and the outcome count nodes, not rooms.
/// If `held` is given, the nodes are stored there and stay connected instead of leaving. `edge` is
/// called at the start and at the end of the measurement.
pub(crate) async fn rooms(
    plan: &Plan,
    entrance: &Entrance,
    first: usize,
    held: Option<&Rc<RefCell<Vec<Node>>>>,
    edge: &mut dyn FnMut(),
) -> Outcome {
    let plan = plan.in_pairs();
    let running = each(&plan, edge, |number, Turn { place, due }, meter| {
        let (entrance, held) = (entrance.clone(), held.cloned());
        async move {
            let begun = due.unwrap_or_else(clock::now);
            let room = first + number;
            let (one, other) =
                try_join!(Node::link(&entrance, room, 0), Node::link(&entrance, room, 1))?;
            let took = clock::now() - begun;
            if one.link != other.link || one.part == other.part {
                return Err(Wrong::Contradiction);
            }
            match held {
                Some(held) => held.borrow_mut().extend([one, other]),
                None => try_join!(one.leave(), other.leave()).map(drop)?,
            }
            (0..2).for_each(|_| meter.borrow_mut().record(took));
            Ok(place)
        }
    });
    LocalSet::new().run_until(running).await
}

/// A node's session.
pub(crate) struct Node {
    socket: LineSocket,
    line: Vec<u8>,
    /// The side (`head` or `tail`) that faces the other node. `link` is their link's number.
    part: String,
    link: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Message<'a> {
    msg: &'a str,
    part: &'a str,
    link: u64,
    key: &'a str,
    data: &'a str,
}

impl Node {
    /// Joins as one of the two nodes of a room, and sets the link up.
    async fn link(entrance: &Entrance, room: usize, side: usize) -> Result<Self, Wrong> {
        let (own, other) = (2 * room + side, 2 * room + 1 - side);
        let mut node = Self::open(entrance, own).await?;
        let legacy = protocol::connect(own);
        let sockets = legacy.trim_end_matches('}');
        let token = entrance.signer.as_ref().map(|it| it.token(&format!("room-{room}"), own));
        let (capability, access) = token.map_or_default(|token| {
            (r#","access""#, format!("\n{{\"msg\":\"ACCESS\",\"token\":\"{token}\"}}"))
        });
        let version = format!(r#""v":2,"seq":1,"caps":["probe","ice","members","id"{capability}]"#);
        let (secret, chain) = (format!("{own:022}"), format!("room-{room}"));
        let identity = format!(r#""secret":"{secret}","chain":"{chain}","key":"{own:043}""#);
        let identify = TestKeys::new(own as u64, true).identify(&chain, &secret, 1);
        node.socket.send(&format!("{sockets},{version},{identity}}}\n{identify}{access}")).await?;
        let introduction = node.expect("CONNECT", &["HELLO", "WELCOME", "NONE"]).await?;
        if introduction.key.parse() != Ok(other) {
            return Err(Wrong::Unknown);
        }
        let (part, link) = (introduction.part.to_owned(), introduction.link);
        let on_link = format!(r#""part":"{part}","link":{link}"#);
        for step in 0..2 {
            let data = |from: usize| format!("{step}{from:0SIGNAL_BYTES$}");
            node.socket
                .send(&format!(r#"{{"msg":"SIGNAL",{on_link},"data":"{}"}}"#, data(own)))
                .await?;
            let signal = node.expect("SIGNAL", &["NONE"]).await?;
            if (signal.part, signal.link, signal.data) != (&part, link, &data(other)) {
                return Err(Wrong::Bytes);
            }
        }
        node.socket.send(&format!(r#"{{"msg":"PATH",{on_link},"relayed":false}}"#)).await?;
        Ok(Self { part, link, ..node })
    }

    async fn open(entrance: &Entrance, number: usize) -> Result<Self, Wrong> {
        let (at, tls) = (entrance.doors.at(number), entrance.tls.as_ref());
        let socket = match entrance.is_web {
            true => LineSocket::open_web(at, "", tls).await?,
            false => LineSocket::open(at, tls).await?,
        };
        Ok(Self { socket, line: Vec::new(), part: String::new(), link: 0 })
    }

    /// Checks that the session is still alive. Fails unless the next message is PONG.
    pub(crate) async fn ping(&mut self) -> Result<(), Wrong> {
        self.socket.send(r#"{"msg":"PING"}"#).await?;
        self.expect("PONG", &[]).await.map(drop)
    }

    async fn leave(mut self) -> Result<(), Wrong> {
        self.socket.send(r#"{"msg":"LEAVE"}"#).await?;
        self.expect("BYE", &["NONE"]).await?;
        match self.socket.read(&mut self.line).await {
            Err(Wrong::ClosedEarly) => Ok(()),
            other => other.and(Err(Wrong::Bytes)),
        }
    }

    /// Reads up to a message of the wanted kind. Only the `skipped` kinds may precede it.
    async fn expect(&mut self, wanted: &str, skipped: &[&str]) -> Result<Message<'_>, Wrong> {
        loop {
            self.socket.read(&mut self.line).await?;
            let kind = self.line.split(|byte| *byte == b'"').nth(3).unwrap_or_default();
            if !skipped.iter().any(|it| it.as_bytes() == kind) {
                let message = serde_json::from_slice(&self.line).ok();
                return message.filter(|it: &Message<'_>| it.msg == wanted).ok_or_else(|| {
                    eprintln!("  instead of {wanted}: {}", self.line.escape_ascii());
                    Wrong::Bytes
                });
            }
        }
    }
}
