//! Checks the relay of one instance as a link uses it: two allocations of one grant exchange a
//! full-sized packet in both directions, over each transport.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use tokio::{sync::mpsc, time::timeout_at};

use super::{
    connection::{DoctorConnection, InstanceAddress, STEP_TIMEOUT},
    finding::{CheckStatus, Diagnosis, DoctorCheck, SERVER_FILTERS, excuse_if_any_works, quote},
    instance::GreetedInstance,
};
use crate::{
    base::{
        clock,
        ids::{Part, is_local},
    },
    client::{
        core::link::{
            quic::PACKET_BYTES_MAX,
            turn::{Allocation, RelayTransport},
        },
        io::relay::{RelayChannel, RelayReport},
    },
    wire::{
        relay::{GrantRefusal, RelayGrant},
        v2::{ClientMessage, ServerMessage},
    },
};

/// The largest packet of a link. With TURN's header it exceeds the smallest MTU of IPv6.
const PAYLOAD: [u8; PACKET_BYTES_MAX as usize] = [0x5a; _];

/// A payload that fits every path. If it passes alone, the MTU is at fault.
const SMALL_PAYLOAD: [u8; 64] = [0x5a; _];

/// The round trips that a trial may take, if that is more than the timeout of a step.
const ROUND_TRIPS_MAX: u32 = 10;

/// The first payload is lost if it overtakes the other end's ChannelBind.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for the server to confirm that the allocations are free.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The listed addresses that are tried for each transport, besides the dialled one.
const ADDRESSES_MAX: usize = 2;

const OWN_ADDRESS_ADVICE: &str = "behind a load balancer, a NAT or mapped ports, give each \
                                  instance its own public address in --relay-addresses";

/// What was observed of the relay at one address of the service.
#[derive(Debug)]
pub(super) struct RelaySurvey {
    dialled: SocketAddr,
    /// A finding for UDP and one for TCP or TLS, or one that says why there is none.
    pub(super) findings: Vec<Diagnosis>,
    /// The instance's STUN port, 0 if it has none. Only a grant of the built-in relay tells.
    pub(super) stun_port: Option<u16>,
    /// If a cluster's instance relays itself: its id, and the number of instances.
    issuer: Option<(u64, u64)>,
    /// Whether data has passed at an address that the grant lists.
    has_own_address: bool,
    pub(super) carries_udp: bool,
}

impl RelaySurvey {
    pub(super) fn new(dialled: SocketAddr) -> Self {
        Self {
            dialled,
            findings: Vec::new(),
            stun_port: None,
            issuer: None,
            has_own_address: false,
            carries_udp: false,
        }
    }

    pub(super) fn has(&self, status: CheckStatus) -> bool {
        self.findings.iter().any(|finding| finding.status == status)
    }

    async fn check_transport(
        &mut self,
        instance: &GreetedInstance,
        offer: &RelayGrant,
        is_udp: bool,
    ) -> Diagnosis {
        let (topic, dialled) = (DoctorCheck::Relay.of(self.dialled), self.dialled);
        // Only the built-in relay names its port. It shares the chain port, and so its TLS.
        let port = offer.port;
        let (transport, listed, guessed) = if is_udp {
            let guessed = port.filter(|it| *it != 0).map(|it| SocketAddr::new(dialled.ip(), it));
            (RelayTransport::Udp, &offer.udp, guessed)
        } else if port.is_some() && instance.address.tls.is_some() {
            (RelayTransport::Tls, &offer.tcp, Some(dialled))
        } else {
            (RelayTransport::Tcp, &offer.tcp, port.map(|_| dialled))
        };
        let mut listed = listed.clone();
        // As for a node, a private address is none of a public service.
        listed.retain(|it| is_local(dialled.ip()) || !is_local(it.ip()));
        listed.sort_by_key(|it| (Some(*it) != guessed, it.is_ipv4() != dialled.is_ipv4()));
        listed.truncate(ADDRESSES_MAX);
        let mut servers = listed.clone();
        servers.extend(guessed.filter(|it| !listed.contains(it)));
        // In a cluster the listed ones stay first: a node at another instance may have no other.
        servers.sort_by_key(|it| self.issuer.is_none() && Some(*it) != guessed);
        let mut failure = None;
        for server in servers {
            let mut trial = RelayTrial::start(instance, offer, server, transport);
            let patience = STEP_TIMEOUT.max(instance.round_trip * ROUND_TRIPS_MAX);
            let outcome = trial.exchange(patience).await;
            trial.release().await;
            let (why, advice) = match outcome {
                TrialOutcome::Echoed => {
                    self.has_own_address |= listed.contains(&server);
                    self.carries_udp |= is_udp;
                    return topic.ok(format!("{transport} at {server} carries data"));
                }
                TrialOutcome::Unreachable(why) => {
                    let (protocol, number) = (if is_udp { "UDP" } else { "TCP" }, server.port());
                    let address = port.map_or("check --relay-addresses", |_| OWN_ADDRESS_ADVICE);
                    let filters = format!("{SERVER_FILTERS}, and in this network");
                    (why, format!("allow {protocol} port {number} in {filters}; {address}"))
                }
                TrialOutcome::OnlySmall => (
                    format!("{transport} at {server} carries small packets, but no full-sized one"),
                    format!(
                        "the path MTU is small: allow IP fragments and ICMP \"packet too big\" in \
                         {SERVER_FILTERS}, and in this network; upgrade instances before 0.4"
                    ),
                ),
                TrialOutcome::Refused(why) if port.is_some() => {
                    let metrics = "otherwise see the relay's errors and drops in the metrics";
                    (why, format!("{OWN_ADDRESS_ADVICE}; {metrics}"))
                }
                TrialOutcome::Refused(why) => {
                    let advice = "check that the TURN server has the service's shared secret and \
                                  the right time, and may relay to its own addresses; behind a \
                                  1:1 NAT, coturn needs external-ip=PUBLIC/PRIVATE";
                    (why, advice.to_owned())
                }
            };
            failure.get_or_insert(topic.fail(why, advice));
        }
        failure.unwrap_or_else(|| {
            let advice = match (is_udp, port) {
                (true, Some(_)) => {
                    "set --udp-addr; relaying over TCP adds delay when packets are lost"
                }
                (true, None) => "add a udp:// address to --relay-addresses",
                (false, _) => "add a tcp:// address to --relay-addresses",
            };
            topic.warn(format!("not offered over {transport}"), advice)
        })
    }
}

/// Checks each transport of an instance's relay.
pub(super) async fn check(
    instance: &GreetedInstance,
    connection: &mut DoctorConnection,
) -> RelaySurvey {
    let mut survey = RelaySurvey::new(instance.address.at);
    let topic = DoctorCheck::Relay.of(instance.address.at);
    // A grant has only two allocations, so each transport gets its own.
    for (link, is_udp) in [(1, true), (2, false)] {
        let request = ClientMessage::Relay { part: Part::Tail, link, shared: false };
        let answer = match connection.ask(&request, "RELAY", STEP_TIMEOUT).await {
            Ok(answer) => answer,
            Err(error) => {
                survey.findings.push(topic.fail(error, "read the instance's log"));
                break;
            }
        };
        let answer = ServerMessage::decode(&answer);
        let ServerMessage::Relay(offer) = answer else {
            let why = if let ServerMessage::RelayRefused { why, .. } = answer { why } else { "" };
            let (detail, advice) = explain_refusal(why);
            survey.findings.push(topic.warn(detail, advice));
            break;
        };
        survey.stun_port = offer.port;
        survey.issuer = offer.port.and(offer.instance.zip(offer.instances));
        let finding = survey.check_transport(instance, &offer, is_udp).await;
        survey.findings.push(finding);
    }
    excuse_if_any_works(&mut survey.findings);
    survey
}

fn explain_refusal(why: &str) -> (String, &'static str) {
    let (detail, advice) = match GrantRefusal::parse(why) {
        Some(GrantRefusal::Off) => {
            ("the relay is off", "remove --relay off from the instance's settings")
        }
        Some(GrantRefusal::Full) => {
            ("the relay is full", "raise --relay-allocations-max, or add instances")
        }
        Some(GrantRefusal::Draining) => {
            ("the instance is draining", "restart it, or remove it from DNS or the load balancer")
        }
        Some(GrantRefusal::Rate | GrantRefusal::Unknown) | None => {
            return (format!("the relay was refused ({})", quote(why)), "try again later");
        }
    };
    (format!("{detail}, so it takes no new link"), advice)
}

/// Warns of relays that have no working address of their own, unless the dialled addresses lead to
/// every instance. With session affinity, a load balancer passes every other check.
pub(super) fn check_addresses(surveys: &[RelaySurvey]) -> Vec<Diagnosis> {
    let reached: BTreeSet<_> = surveys.iter().filter_map(|it| Some(it.issuer?.0)).collect();
    let reached = reached.len() as u64;
    let check = |survey: &RelaySurvey| {
        let (_, instances) = survey.issuer.filter(|_| !survey.has_own_address)?;
        let detail = format!(
            "{reached} of {instances} instances answered, and this one lists no relay address that \
             works: if a load balancer serves this address, nodes at two instances cannot meet"
        );
        let topic = DoctorCheck::Relay.of(survey.dialled);
        (reached < instances).then(|| topic.warn(detail, OWN_ADDRESS_ADVICE))
    };
    surveys.iter().filter_map(check).collect()
}

enum TrialOutcome {
    /// Data went there and back.
    Echoed,
    /// Only the small payload did.
    OnlySmall,
    Unreachable(String),
    /// The server answered, but refused or did not forward.
    Refused(String),
}

/// Both ends of a relayed link.
struct RelayTrial {
    ends: [(Allocation, RelayChannel); 2],
    reports: mpsc::Receiver<RelayReport>,
    name: String,
    /// The longest payload that has come back.
    echoed_bytes: usize,
    closed: Option<String>,
}

impl RelayTrial {
    fn start(
        instance: &GreetedInstance,
        offer: &RelayGrant,
        server: SocketAddr,
        transport: RelayTransport,
    ) -> Self {
        let (sender, reports) = mpsc::channel(16);
        let [own, peer] = offer.credentials();
        let ends = [(0, own), (1, peer)].map(|(id, [user, pass])| {
            let InstanceAddress { tls, proxy, .. } = instance.address.clone();
            let channel = RelayChannel::open(server, transport, tls, proxy, id, sender.clone());
            (Allocation::new(server, transport, user, pass, clock::now()), channel)
        });
        let name = format!("the relay at {server} ({transport})");
        Self { ends, reports, name, echoed_bytes: 0, closed: None }
    }

    async fn exchange(&mut self, patience: Duration) -> TrialOutcome {
        let started_at = clock::now();
        let mut send_at = started_at;
        loop {
            let now = clock::now();
            let relayed = self.ends.each_ref().map(|(allocation, _)| allocation.relayed());
            if self.echoed_bytes == PAYLOAD.len() {
                return TrialOutcome::Echoed;
            } else if let Some(why) = self.ends.iter().find_map(|(end, _)| end.failure()) {
                return TrialOutcome::Refused(why.to_owned());
            } else if let Some(why) = self.closed.take() {
                return TrialOutcome::Unreachable(why);
            } else if now >= started_at + patience {
                return match relayed {
                    _ if self.echoed_bytes > 0 => TrialOutcome::OnlySmall,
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
                    self.ends[0].0.send(&SMALL_PAYLOAD, now);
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
                let mut arrived = 0;
                allocation.handle_bytes(&bytes, clock::now(), |it| {
                    arrived = arrived.max(if PAYLOAD.starts_with(it) { it.len() } else { 0 });
                });
                if id == 0 {
                    self.echoed_bytes = self.echoed_bytes.max(arrived);
                } else if arrived > 0 {
                    allocation.send(&PAYLOAD[..arrived], clock::now());
                }
            }
            Ok(Some(RelayReport::Closed { why, .. })) => self.closed = Some(why),
            Ok(None) => self.closed = Some(self.name.clone() + " closed the connection"),
            Err(_) => {}
        }
    }
}
