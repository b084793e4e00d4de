//! Third-party signalling servers as comparisons for the job `pages`: two peers connect, exchange
//! two signals each way, and disconnect. These servers persist nothing, and do not verify keys.

use std::{net::SocketAddr, process::Command};

use emnetchain_common::base::clock;
use serde_json::{Value, json};
use tokio::{task::LocalSet, try_join};

use super::{
    ledger::Wrong,
    load::{Outcome, Plan, Turn, each},
    nodes::{Entrance, SIGNAL_BYTES},
    socket::LineSocket,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignallingServer {
    Matchbox,
    PeerJs,
}

impl SignallingServer {
    pub(crate) const ALL: [Self; 2] = [Self::PeerJs, Self::Matchbox];

    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::Matchbox => "matchbox_server",
            Self::PeerJs => "peerjs",
        }
    }

    /// Returns the flags for a certificate and its key. matchbox needs a proxy for TLS.
    pub(crate) fn tls_flags(self) -> Option<[&'static str; 2]> {
        (self == Self::PeerJs).then_some(["--sslcert", "--sslkey"])
    }

    pub(crate) fn command(self, at: SocketAddr) -> Command {
        let mut command = Command::new(self.program());
        match self {
            Self::Matchbox => command.arg(at.to_string()).env("RUST_LOG", "error"),
            Self::PeerJs => command.args(["--host", "127.0.0.1", "--port", &at.port().to_string()]),
        };
        command
    }

    /// Runs rooms, as [`super::nodes::rooms`] does.
    pub(crate) async fn rooms(
        self,
        plan: &Plan,
        entrance: &Entrance,
        edge: &mut dyn FnMut(),
    ) -> Outcome {
        let plan = plan.in_pairs();
        let running = each(&plan, edge, |room, Turn { place, due }, meter| {
            let entrance = entrance.clone();
            async move {
                let begun = due.unwrap_or_else(clock::now);
                let ((mut one, first), (mut other, second)) =
                    try_join!(self.enter(&entrance, room, 0), self.enter(&entrance, room, 1))?;
                try_join!(
                    self.swap(&mut one, &first, &second),
                    self.swap(&mut other, &second, &first)
                )?;
                let took = clock::now() - begun;
                for mut socket in [one, other] {
                    socket.close();
                    // matchbox_server ends the connection without a close frame.
                    while socket.read(&mut Vec::new()).await.is_ok() {}
                    meter.borrow_mut().record(took);
                }
                Ok(place)
            }
        });
        LocalSet::new().run_until(running).await
    }

    /// Returns a peer's connection and its id.
    async fn enter(
        self,
        entrance: &Entrance,
        room: usize,
        seat: u8,
    ) -> Result<(LineSocket, String), Wrong> {
        let (at, tls) = (entrance.doors.at(0), entrance.tls.as_ref());
        if self == Self::Matchbox {
            let mut socket = LineSocket::open_web(at, &format!("room-{room}"), tls).await?;
            let id = next_field(&mut socket, "/IdAssigned").await?;
            return Ok((socket, id));
        }
        let id = format!("p{room}-{seat}");
        let mut socket =
            LineSocket::open_web(at, &format!("peerjs?key=peerjs&id={id}&token=t"), tls).await?;
        let is_open = next_field(&mut socket, "/type").await? == "OPEN";
        is_open.then_some((socket, id)).ok_or(Wrong::Bytes)
    }

    async fn swap(self, socket: &mut LineSocket, own: &str, other: &str) -> Result<(), Wrong> {
        for step in 0..2 {
            let data = |from: &str| format!("{step}{from:0>SIGNAL_BYTES$}");
            let (signal, field) = match self {
                Self::Matchbox => {
                    (json!({"Signal": {"receiver": other, "data": data(own)}}), "/Signal/data")
                }
                Self::PeerJs => {
                    (json!({"type": "OFFER", "dst": other, "payload": data(own)}), "/payload")
                }
            };
            socket.send(&signal.to_string()).await?;
            if next_field(socket, field).await? != data(other) {
                return Err(Wrong::Bytes);
            }
        }
        Ok(())
    }
}

/// Skips messages until one has a string at this JSON pointer, and returns the string.
async fn next_field(socket: &mut LineSocket, pointer: &str) -> Result<String, Wrong> {
    let mut line = Vec::new();
    loop {
        socket.read(&mut line).await?;
        let message: Value = serde_json::from_slice(&line).map_err(|_| Wrong::Bytes)?;
        if let Some(text) = message.pointer(pointer).and_then(Value::as_str) {
            return Ok(text.to_owned());
        }
    }
}
