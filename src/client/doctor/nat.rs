//! Queries every STUN server from one socket, and infers the NAT's mapping behaviour (RFC 4787)
//! from the answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{net::UdpSocket, time::timeout_at};

use super::{
    finding::{CheckStatus, Diagnosis, DoctorCheck, SERVER_FILTERS, Topic},
    instance::{GreetedInstance, PROXY_ADVICE, is_hidden},
    relay::RelaySurvey,
};
use crate::{
    base::clock,
    wire::{
        reflector,
        stun::{binding_request, parse_response},
    },
};

/// The waits after each round of requests.
const ROUND_MILLIS: [u64; 4] = [250, 500, 1000, 2000];

/// How a STUN server is known, which decides what its silence means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReflectorSource {
    /// An advertised port at a dialled address, for an instance behind a 1:1 NAT.
    Guessed,
    Url,
    Advertised,
}

/// What the relay checks have shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct RelayEvidence {
    /// Whether some relay works; `None` if none does, but some were not checked.
    works: Option<bool>,
    carries_udp: bool,
    /// Whether some instance runs STUN, which it does not advertise on a private address. `None`
    /// if none has told.
    has_stun: Option<bool>,
}

impl RelayEvidence {
    pub(super) fn of(relays: &[RelaySurvey]) -> Self {
        let [works, is_skipped] = [CheckStatus::Ok, CheckStatus::Skip]
            .map(|status| relays.iter().any(|it| it.has(status)));
        Self {
            works: (works || !is_skipped).then_some(works),
            carries_udp: relays.iter().any(|it| it.carries_udp),
            has_stun: relays.iter().filter_map(|it| it.stun_port).map(|port| port != 0).max(),
        }
    }

    /// Says what becomes of links without a direct path.
    fn fallback(self) -> &'static str {
        match self.works {
            Some(true) => "use the relay",
            Some(false) => "fail, as no relay was found to work",
            None => "need the relay, which was not checked",
        }
    }
}

/// What the STUN servers of one address family answered.
#[derive(Debug)]
pub(super) struct StunSurvey {
    local: SocketAddr,
    /// The source address of the TCP connection, as the instance sees it, unless a proxy hides it.
    seen_ip: Option<IpAddr>,
    asked: BTreeMap<SocketAddr, ReflectorSource>,
    /// The reflexive address, by the server that reported it.
    mapped: BTreeMap<SocketAddr, SocketAddr>,
}

impl StunSurvey {
    /// Queries `asked` from the address that reached `instance`.
    pub(super) async fn run(
        instance: &GreetedInstance,
        asked: BTreeMap<SocketAddr, ReflectorSource>,
    ) -> io::Result<Self> {
        let any = if instance.local_ip.is_ipv4() { [0; 4].into() } else { IpAddr::from([0; 16]) };
        let socket = UdpSocket::bind((any, 0)).await?;
        let local = SocketAddr::new(instance.local_ip, socket.local_addr()?.port());
        let (mut transaction, mut buffer) = ([0; 12], vec![0; 1500]);
        getrandom::fill(&mut transaction)?;
        let mut mapped = BTreeMap::new();
        for wait in ROUND_MILLIS.map(Duration::from_millis) {
            for server in asked.keys().filter(|server| !mapped.contains_key(*server)) {
                // A server that cannot be sent to is reported as silent.
                let _ = socket.send_to(&binding_request(transaction), server).await;
            }
            let deadline = clock::now() + wait;
            while mapped.len() < asked.len()
                && clock::now() < deadline
                && let Ok(read) = timeout_at(deadline.into(), socket.recv_from(&mut buffer)).await
            {
                let Some((count, from)) = read.ok().filter(|it| asked.contains_key(&it.1)) else {
                    continue;
                };
                let answer = parse_response(&buffer[..count], transaction)
                    .or_else(|| reflector::parse_text(&buffer[..count]));
                mapped.extend(answer.map(|address| (from, address)));
            }
        }
        let seen_ip =
            instance.seen_ip.filter(|_| !instance.is_behind_proxy() && !instance.is_tunnelled);
        Ok(Self { local, seen_ip, asked, mapped })
    }

    /// Returns a finding for each server, and those about the NAT.
    pub(super) fn findings(&self, relay: RelayEvidence) -> Vec<Diagnosis> {
        let servers = self.asked.iter().filter_map(|(at, by)| self.check_server(*at, *by, relay));
        servers.chain(self.check_nat(relay)).collect()
    }

    /// Returns whether the service runs STUN, if that is known.
    fn has_stun(&self, relay: RelayEvidence) -> Option<bool> {
        let is_advertised = self.asked.values().any(|it| *it == ReflectorSource::Advertised);
        is_advertised.then_some(true).or(relay.has_stun)
    }

    fn is_hidden(&self, server: SocketAddr, mapped: SocketAddr) -> bool {
        is_hidden(self.local.ip(), server.ip(), mapped.ip())
    }

    fn check_server(
        &self,
        server: SocketAddr,
        source: ReflectorSource,
        relay: RelayEvidence,
    ) -> Option<Diagnosis> {
        let topic = DoctorCheck::Stun.of(server);
        if let Some(mapped) = self.mapped.get(&server) {
            let detail = format!("sees this host as {mapped}");
            return Some(match self.is_hidden(server, *mapped) {
                true => topic.warn(format!("{detail}, where no neighbour finds it"), PROXY_ADVICE),
                false => topic.ok(detail),
            });
        }
        let firewall = format!("allow UDP port {} in {SERVER_FILTERS}", server.port());
        let mapping = "if the port is mapped, name the public one in --relay-addresses";
        Some(match (source, self.mapped.keys().next(), self.has_stun(relay)) {
            (ReflectorSource::Guessed, ..) => return None,
            (ReflectorSource::Url, Some(working), _) => topic.warn(
                "no answer from the URL's STUN server, which delays joining",
                format!("add ?udp={working} to the URL, or {firewall}"),
            ),
            (ReflectorSource::Url, None, Some(false)) => topic.warn(
                "no answer, and the instances say that they run no STUN server",
                "start the instances with --udp-addr 0.0.0.0:3478, or name a server with ?udp=",
            ),
            (ReflectorSource::Url, None, None) => topic.warn(
                "no answer",
                format!("{firewall}; {mapping}; check that --udp-addr is not off"),
            ),
            (ReflectorSource::Url | ReflectorSource::Advertised, ..) => {
                topic.warn("no answer", format!("{firewall}; {mapping}"))
            }
        })
    }

    fn check_nat(&self, relay: RelayEvidence) -> Vec<Diagnosis> {
        let topic = DoctorCheck::Nat.of(if self.local.is_ipv4() { "IPv4" } else { "IPv6" });
        if self.mapped.is_empty() {
            return vec![self.explain_silence(&topic, relay)];
        }
        let mut answers = self.mapped.clone();
        answers.retain(|server, mapped| !self.is_hidden(*server, *mapped));
        if answers.is_empty() {
            let detail = "not checked: no STUN server sees this host's address";
            return vec![topic.skip(detail, "name another STUN server with ?udp=HOST:PORT")];
        }
        let udp_ips: BTreeSet<_> = answers.values().map(SocketAddr::ip).collect();
        // A server on this side of the NAT says nothing about it.
        answers.retain(|_, mapped| *mapped != self.local);
        let mut findings = vec![self.classify(&topic, &answers, relay)];
        if let Some(seen) = self.seen_ip.filter(|ip| !udp_ips.contains(ip))
            && let Some(udp_ip) = udp_ips.first()
        {
            findings.push(topic.warn(
                format!(
                    "TCP arrives from {seen} but UDP from {udp_ip}, so neighbours may not be told \
                     this host's address"
                ),
                format!(
                    "if {seen} is a proxy or load balancer of the service, make it keep source \
                     addresses; otherwise only neighbours without ICE are affected: upgrade them, \
                     or run the instances with --address-policy any"
                ),
            ));
        }
        findings
    }

    /// Infers the mapping behaviour from the answers of the servers beyond the NAT.
    fn classify(
        &self,
        topic: &Topic,
        answers: &BTreeMap<SocketAddr, SocketAddr>,
        relay: RelayEvidence,
    ) -> Diagnosis {
        let Some(mapped) = answers.values().next() else {
            return topic.ok("no NAT between this host and the service");
        };
        let port = if mapped.port() == self.local.port() { "preserved" } else { "changed" };
        // Two ports of one host would not expose a mapping that depends on the address alone, and
        // if a NAT there leads both to one socket, it changes the source port of the second.
        let hosts: BTreeSet<_> = answers.keys().map(SocketAddr::ip).collect();
        if hosts.len() > 1 && answers.values().any(|other| other != mapped) {
            let fallback = relay.fallback();
            topic.warn(
                format!("symmetric NAT (a mapping per destination), so most links {fallback}"),
                "for direct links, use IPv6 or a public address, or set the NAT to \
                 endpoint-independent mapping",
            )
        } else if hosts.len() > 1 {
            topic.ok(format!("NAT with endpoint-independent mapping, port {port}"))
        } else {
            topic.skip(
                format!("NAT, port {port}; one STUN server cannot show whether it is symmetric"),
                "name a STUN server on a second host with ?udp=HOST:PORT",
            )
        }
    }

    /// Returns the finding for when no server has answered.
    fn explain_silence(&self, topic: &Topic, relay: RelayEvidence) -> Diagnosis {
        let has_stun = self.has_stun(relay);
        let is_translated = self.seen_ip.is_some_and(|ip| ip != self.local.ip());
        if has_stun == Some(true) && !relay.carries_udp {
            let fallback = relay.fallback();
            let detail = format!(
                "no STUN server answers: UDP is blocked here or at the server, or not forwarded, \
                 so links {fallback}"
            );
            let advice = format!("allow outgoing UDP here, and the STUN port in {SERVER_FILTERS}");
            return match relay.works {
                Some(false) => topic.fail(detail, advice),
                Some(true) | None => topic.warn(detail, advice),
            };
        }
        let advice = "follow the advice of the stun check";
        if is_translated && relay.works == Some(false) {
            let detail = "this host's address is translated, and neither STUN nor a relay works";
            return topic.fail(detail, format!("{advice}, or that of the relay check"));
        }
        topic.skip("not checked: it needs STUN", advice)
    }
}

#[cfg(test)]
mod tests {
    use CheckStatus::{Fail, Ok, Skip, Warn};

    use super::*;

    const SERVERS: [&str; 2] = ["192.0.2.1:3478", "192.0.2.2:3478"];
    const PUBLIC_IP: &str = "203.0.113.5";
    const KEPT: &str = "203.0.113.5:4000";
    const WORKS: RelayEvidence =
        RelayEvidence { works: Some(true), carries_udp: false, has_stun: None };

    /// Returns the survey of a host at 10.0.0.2:4000 that asked two advertised servers.
    fn survey(servers: [&str; 2], answers: &[&str], seen: &str) -> StunSurvey {
        let servers = servers.map(|it| it.parse().unwrap());
        StunSurvey {
            local: "10.0.0.2:4000".parse().unwrap(),
            seen_ip: seen.parse().ok(),
            asked: servers.map(|at| (at, ReflectorSource::Advertised)).into(),
            mapped: servers.into_iter().zip(answers.iter().map(|it| it.parse().unwrap())).collect(),
        }
    }

    fn nat(answers: &[&str], seen: &str, works: Option<bool>) -> Vec<Diagnosis> {
        survey(SERVERS, answers, seen).check_nat(RelayEvidence { works, ..WORKS })
    }

    #[track_caller]
    fn expect(found: &[Diagnosis], status: CheckStatus, words: &str) {
        let last = found.last().unwrap();
        assert!(last.status == status && last.detail.contains(words), "{words}: {found:?}");
    }

    #[test]
    fn the_answers_tell_the_kind_of_nat() {
        let (kept, changed, ip) = (KEPT, "203.0.113.5:17", PUBLIC_IP);
        let (yes, no) = (Some(true), Some(false));
        for (found, status, words) in [
            (nat(&["10.0.0.2:4000"], "10.0.0.2", yes), Ok, "no NAT"),
            (nat(&[kept, kept], ip, yes), Ok, "independent mapping, port preserved"),
            (nat(&[changed, changed], ip, yes), Ok, "independent mapping, port changed"),
            (nat(&[kept, changed], ip, yes), Warn, "so most links use the relay"),
            (nat(&[kept, changed], ip, no), Warn, "so most links fail"),
            (nat(&[kept], ip, yes), Skip, "one STUN server"),
            (nat(&[kept, kept], "203.0.113.6", yes), Warn, "TCP arrives from 203.0.113.6"),
            (nat(&[], ip, yes), Warn, "blocked"),
            (nat(&[], ip, no), Fail, "blocked"),
        ] {
            expect(&found, status, words);
        }
    }

    #[test]
    fn nothing_is_inferred_without_evidence() {
        expect(&nat(&[], PUBLIC_IP, None), Warn, "which was not checked");
        expect(&nat(&["172.17.0.1:5", "172.17.0.1:6"], "", Some(true)), Skip, "not checked");
        let one_host = survey([SERVERS[0], "192.0.2.1:3479"], &[KEPT, KEPT], PUBLIC_IP);
        expect(&one_host.check_nat(WORKS), Skip, "one STUN server");
        let mapped = survey([SERVERS[0], "192.0.2.1:30478"], &[KEPT, "203.0.113.5:17"], PUBLIC_IP);
        expect(&mapped.check_nat(WORKS), Skip, "one STUN server");
        let inside = survey(["10.0.0.9:3478", SERVERS[0]], &["10.0.0.2:4000", KEPT], PUBLIC_IP);
        expect(&inside.check_nat(WORKS), Skip, "NAT, port preserved");
        let over_udp = RelayEvidence { carries_udp: true, ..WORKS };
        expect(&survey(SERVERS, &[], PUBLIC_IP).check_nat(over_udp), Skip, "needs STUN");
    }
}
