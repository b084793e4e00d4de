//! Checks the relay of one instance as a link uses it: two allocations of one grant exchange a
//! full-sized packet in both directions, over each transport.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use serde_json::json;
use tokio::{sync::mpsc, time::timeout_at};

use super::{
    connection::{DoctorConnection, STEP_TIMEOUT},
    finding::{Diagnosis, DoctorCheck, excuse_if_any_works, quote},
    instance::GreetedInstance,
};
use crate::{
    base::clock,
    client::{
        core::link::turn::{Allocation, RelayTransport},
        io::relay::{RelayChannel, RelayReport},
    },
    wire::{Object, v2::client::strings},
};

/// The payload has the size of QUIC's first packets.
const PAYLOAD: [u8; 1200] = [0x5a; 1200];

/// The first payload is lost if it overtakes the other end's ChannelBind.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for the server to confirm that the allocations are free.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The addresses that are tried for each transport.
const ADDRESSES_MAX: usize = 2;

/// Returns a finding for UDP and one for TCP or TLS, or one that says why there is no relay.
pub(super) async fn check(
    instance: &GreetedInstance,
    connection: &mut DoctorConnection,
) -> Vec<Diagnosis> {
    let topic = DoctorCheck::Relay.of(instance.address.at);
    let mut findings = Vec::new();
    // A grant has only two allocations, so each transport gets its own.
    for (link, is_udp) in [(1, true), (2, false)] {
        let request = json!({"msg": "RELAY", "part": "tail", "link": link});
        let grant = match connection.ask(&request, "RELAY", STEP_TIMEOUT).await {
            Ok(grant) => grant,
            Err(error) => {
                findings.push(topic.fail(error, "read the instance's log"));
                break;
            }
        };
        let Some(why) = grant.text("why") else {
            findings.push(check_transport(instance, &grant, is_udp).await);
            continue;
        };
        let (detail, advice) = match why {
            "off" => ("the relay is off", "remove --relay off from the instance's settings"),
            "full" => ("the relay is full", "raise --relay-allocations-max, or add instances"),
            "draining" => ("the instance is draining", "restart it, or remove it from DNS"),
            "rate" => ("this address has asked for the relay too often", "try again later"),
            _ => ("the relay was refused", "read the instance's log"),
        };
        let detail = format!("{detail} ({}): neighbours need a direct path", quote(why));
        findings.push(topic.warn(detail, advice));
        break;
    }
    excuse_if_any_works(&mut findings);
    findings
}

async fn check_transport(instance: &GreetedInstance, grant: &Object, is_udp: bool) -> Diagnosis {
    let dialled = instance.address.at;
    let topic = DoctorCheck::Relay.of(dialled);
    // Only the built-in relay names its port. It shares the chain port, and so its TLS.
    let port = grant.number("port").map(|port| port as u16);
    let (transport, key, own) = if is_udp {
        let own = port.filter(|port| *port != 0).map(|port| SocketAddr::new(dialled.ip(), port));
        (RelayTransport::Udp, "udp", own)
    } else if port.is_some() && instance.address.tls.is_some() {
        (RelayTransport::Tls, "tcp", Some(dialled))
    } else {
        (RelayTransport::Tcp, "tcp", port.map(|_| dialled))
    };
    let listed = strings(grant, key).iter().filter_map(|text| text.parse::<SocketAddr>().ok());
    let mut servers: Vec<_> = listed.filter(|server| Some(*server) != own).collect();
    servers.sort_by_key(|server| server.is_ipv4() != dialled.is_ipv4());
    let mut failure = None;
    for server in own.into_iter().chain(servers).take(ADDRESSES_MAX) {
        let mut trial = RelayTrial::start(instance, grant, server, transport);
        let outcome = trial.exchange().await;
        trial.release().await;
        let advice = match outcome {
            TrialOutcome::Echoed => {
                return topic.ok(format!("{transport} at {server} carries data"));
            }
            TrialOutcome::Unreachable(_) => format!(
                "allow {} port {} in the relay's firewall and in this network's",
                key.to_uppercase(),
                server.port()
            ),
            TrialOutcome::Refused(_) if port.is_some() => {
                "read the instance's log; a load balancer must keep a client on one instance".into()
            }
            TrialOutcome::Refused(_) => "give the TURN server the service's shared secret and the \
                                         right time, and let it relay to its own addresses"
                .into(),
        };
        if let TrialOutcome::Unreachable(why) | TrialOutcome::Refused(why) = outcome {
            failure.get_or_insert(topic.fail(why, advice));
        }
    }
    failure.unwrap_or_else(|| {
        let advice = if is_udp && port.is_some() {
            "set --udp-addr; relaying over TCP adds delay when packets are lost".to_owned()
        } else {
            format!("add a {key}:// address to --relay-addresses")
        };
        topic.warn(format!("not offered over {transport}"), advice)
    })
}

enum TrialOutcome {
    /// Data went there and back.
    Echoed,
    Unreachable(String),
    /// The server answered, but refused or did not forward.
    Refused(String),
}

/// Both ends of a relayed link.
struct RelayTrial {
    ends: [(Allocation, RelayChannel); 2],
    reports: mpsc::Receiver<RelayReport>,
    name: String,
    is_echoed: bool,
    closed: Option<String>,
}

impl RelayTrial {
    fn start(
        instance: &GreetedInstance,
        grant: &Object,
        server: SocketAddr,
        transport: RelayTransport,
    ) -> Self {
        let (sender, reports) = mpsc::channel(16);
        let ends = [(0, "user", "pass"), (1, "peeruser", "peerpass")].map(|(id, user, pass)| {
            let [user, pass] = [user, pass].map(|key| grant.text(key).unwrap_or_default());
            let tls = instance.address.tls.clone();
            let channel = RelayChannel::open(server, transport, tls, id, sender.clone());
            (Allocation::new(server, transport, user, pass, clock::now()), channel)
        });
        let name = format!("the relay at {server} ({transport})");
        Self { ends, reports, name, is_echoed: false, closed: None }
    }

    async fn exchange(&mut self) -> TrialOutcome {
        let started_at = clock::now();
        let mut send_at = started_at;
        loop {
            let now = clock::now();
            let relayed = self.ends.each_ref().map(|(allocation, _)| allocation.relayed());
            if self.is_echoed {
                return TrialOutcome::Echoed;
            } else if let Some(why) = self.ends.iter().find_map(|(end, _)| end.failure()) {
                return TrialOutcome::Refused(why.to_owned());
            } else if let Some(why) = self.closed.take() {
                return TrialOutcome::Unreachable(why);
            } else if now >= started_at + STEP_TIMEOUT {
                return match relayed {
                    [None, None] => {
                        TrialOutcome::Unreachable(self.name.clone() + " does not answer")
                    }
                    _ => TrialOutcome::Refused(self.name.clone() + " forwards no data"),
                };
            }
            if let [Some(first), Some(second)] = relayed {
                self.ends[0].0.set_peer(second, now);
                self.ends[1].0.set_peer(first, now);
                if now >= send_at {
                    self.ends[0].0.send(&PAYLOAD, now);
                    send_at = now + RESEND_INTERVAL;
                }
            }
            self.step(now + RESEND_INTERVAL).await;
        }
    }

    /// Frees the allocations, so that they do not count against a quota until they expire.
    async fn release(mut self) {
        let deadline = clock::now() + RELEASE_TIMEOUT;
        self.ends.iter_mut().for_each(|(allocation, _)| allocation.release(clock::now()));
        loop {
            self.transmit();
            let next = self.ends.iter().filter_map(|(end, _)| end.poll_timeout()).min();
            let Some(next) = next.filter(|_| clock::now() < deadline && self.closed.is_none())
            else {
                return;
            };
            self.step(next.min(deadline)).await;
        }
    }

    fn transmit(&mut self) {
        for (allocation, channel) in &mut self.ends {
            while let Some(message) = allocation.poll_transmit(clock::now()) {
                channel.send(message);
            }
        }
    }

    /// Sends what is due, and handles one report. The second end echoes the payload.
    async fn step(&mut self, until: Instant) {
        self.transmit();
        match timeout_at(until.into(), self.reports.recv()).await {
            Ok(Some(RelayReport::Received { id, bytes })) => {
                let (allocation, _) = &mut self.ends[id as usize];
                let mut has_arrived = false;
                allocation.handle_bytes(&bytes, clock::now(), |it| has_arrived |= it == PAYLOAD);
                if has_arrived && id == 1 {
                    allocation.send(&PAYLOAD, clock::now());
                }
                self.is_echoed |= has_arrived && id == 0;
            }
            Ok(Some(RelayReport::Closed { why, .. })) => self.closed = Some(why),
            Ok(None) => self.closed = Some(self.name.clone() + " closed the connection"),
            Err(_) => {}
        }
    }
}
