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
    finding::{Diagnosis, DoctorCheck},
    instance::GreetedInstance,
};
use crate::{
    base::clock,
    wire::{
        reflector,
        stun::client::{binding_request, parse_response},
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

/// What the STUN servers of one address family answered.
#[derive(Debug)]
pub(super) struct StunSurvey {
    local: SocketAddr,
    /// The source address of the TCP connection, as the instance sees it.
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
        Ok(Self { local, seen_ip: instance.seen_ip, asked, mapped })
    }

    /// Returns a finding for each server, and those about the NAT.
    pub(super) fn findings(&self, has_relay: bool) -> Vec<Diagnosis> {
        let servers = self.asked.iter().filter_map(|(at, source)| self.check_server(*at, *source));
        servers.chain(self.check_nat(has_relay)).collect()
    }

    fn is_offered(&self) -> bool {
        self.asked.values().any(|source| *source == ReflectorSource::Advertised)
    }

    fn check_server(&self, server: SocketAddr, source: ReflectorSource) -> Option<Diagnosis> {
        let topic = DoctorCheck::Stun.of(server);
        if let Some(mapped) = self.mapped.get(&server) {
            return Some(topic.ok(format!("sees this host as {mapped}")));
        }
        let firewall = format!("allow UDP port {} in the server's firewall", server.port());
        Some(match (source, self.mapped.keys().next()) {
            (ReflectorSource::Guessed, _) => return None,
            (ReflectorSource::Url, Some(working)) => topic.warn(
                "no answer from the URL's STUN server, which delays joining",
                format!("add ?udp={working} to the URL, or {firewall}"),
            ),
            (ReflectorSource::Url, None) if !self.is_offered() => topic.warn(
                "no answer, and the service advertises no STUN server",
                "start the instances with --udp-addr 0.0.0.0:3478, or name a server with ?udp=",
            ),
            (ReflectorSource::Url | ReflectorSource::Advertised, _) => {
                topic.warn("no answer", firewall)
            }
        })
    }

    fn check_nat(&self, has_relay: bool) -> Vec<Diagnosis> {
        let topic = DoctorCheck::Nat.of(if self.local.is_ipv4() { "IPv4" } else { "IPv6" });
        let fallback =
            if has_relay { "use the relay" } else { "fail, as no relay was found to work" };
        let Some(mapped) = self.mapped.values().next() else {
            let advice = "allow outgoing UDP in this network, and the STUN port at the server";
            let detail = format!("UDP seems to be blocked, so links {fallback}");
            let is_translated = self.seen_ip.is_some_and(|ip| ip != self.local.ip());
            return vec![match (self.is_offered(), has_relay) {
                (true, true) => topic.warn(detail, advice),
                (true, false) => topic.fail(detail, advice),
                (false, false) if is_translated => topic.fail(
                    "this host is behind a NAT, and found neither STUN nor a relay",
                    "turn on STUN and the relay at the instances",
                ),
                (false, _) => topic.skip("not checked: it needs STUN", "turn on STUN"),
            }];
        };
        let port = if mapped.port() == self.local.port() { "preserved" } else { "changed" };
        let distinct: BTreeSet<_> = self.mapped.values().collect();
        let mut findings = vec![if *mapped == self.local {
            topic.ok("no NAT between this host and the service")
        } else if distinct.len() > 1 {
            topic.warn(
                format!("symmetric NAT (a mapping per destination), so most links {fallback}"),
                "for direct links, use IPv6 or set the router to endpoint-independent mapping",
            )
        } else if self.mapped.len() > 1 {
            topic.ok(format!("NAT with endpoint-independent mapping, port {port}"))
        } else {
            topic.skip(
                format!("NAT, port {port}; one STUN server cannot show whether it is symmetric"),
                "name a second STUN server with ?udp=HOST:PORT",
            )
        }];
        if let Some(seen) = self.seen_ip.filter(|ip| distinct.iter().all(|it| it.ip() != *ip)) {
            findings.push(topic.warn(
                format!(
                    "TCP arrives from {seen} but UDP from {}, so neighbours without ICE may not \
                     be told this host's address",
                    mapped.ip()
                ),
                "upgrade those neighbours, or run the instances with --address-policy any",
            ));
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::{super::finding::CheckStatus, *};

    /// Returns the NAT findings of a host at 10.0.0.2:4000 that asked two advertised servers.
    fn nat(answers: &[&str], seen: &str, has_relay: bool) -> Vec<(CheckStatus, String)> {
        let servers = ["192.0.2.1:3478", "192.0.2.2:3478"].map(|it| it.parse().unwrap());
        let survey = StunSurvey {
            local: "10.0.0.2:4000".parse().unwrap(),
            seen_ip: seen.parse().ok(),
            asked: servers.map(|at| (at, ReflectorSource::Advertised)).into(),
            mapped: servers.into_iter().zip(answers.iter().map(|it| it.parse().unwrap())).collect(),
        };
        survey.check_nat(has_relay).into_iter().map(|it| (it.status, it.detail)).collect()
    }

    #[test]
    fn the_answers_tell_the_kind_of_nat() {
        use CheckStatus::{Fail, Ok, Skip, Warn};
        let (kept, changed, ip) = ("203.0.113.5:4000", "203.0.113.5:17", "203.0.113.5");
        for (found, status, words) in [
            (nat(&["10.0.0.2:4000"], "10.0.0.2", true), Ok, "no NAT"),
            (nat(&[kept, kept], ip, true), Ok, "independent mapping, port preserved"),
            (nat(&[changed, changed], ip, true), Ok, "independent mapping, port changed"),
            (nat(&[kept, changed], ip, true), Warn, "so most links use the relay"),
            (nat(&[kept, changed], ip, false), Warn, "so most links fail"),
            (nat(&[kept], ip, true), Skip, "one STUN server"),
            (nat(&[kept, kept], "203.0.113.6", true), Warn, "TCP arrives from 203.0.113.6"),
            (nat(&[], ip, true), Warn, "blocked"),
            (nat(&[], ip, false), Fail, "blocked"),
        ] {
            let last = found.last().unwrap();
            assert!(last.0 == status && last.1.contains(words), "{words}: {found:?}");
        }
    }
}
