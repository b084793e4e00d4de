//! Greets one instance without joining: TCP, TLS, HELLO and a round trip.

use std::{io::ErrorKind, net::IpAddr, time::Duration};

use tokio_rustls::rustls::{self, CertificateError, pki_types::CertificateDer};

use super::{
    connection::{DoctorConnection, InstanceAddress, STEP_TIMEOUT, StepError},
    finding::{Diagnosis, DoctorCheck, SERVER_FILTERS},
};
use crate::{
    base::{clock, ids::is_local, x509},
    client::{io::tls::TlsConnectError, url::HostPort},
    wire::v2::{ClientMessage, ServerMessage, client::PREFLIGHT},
};

/// The most entries that are taken from each list in HELLO.
const ADVERTISED_MAX: usize = 16;

const PORT_ADVICE: &str =
    "check that the URL has the port of --chain-addr, or the one mapped to it";

const RENEWAL_ADVICE: &str = "renew the certificate; an instance reloads its own on SIGHUP";

/// An instance that has answered.
#[derive(Clone, Debug)]
pub(super) struct GreetedInstance {
    pub(super) address: InstanceAddress,
    /// This host's address on the connection, and the one that the instance sees.
    pub(super) local_ip: IpAddr,
    pub(super) seen_ip: Option<IpAddr>,
    pub(super) is_tunnelled: bool,
    pub(super) round_trip: Duration,
    pub(super) servers: Vec<HostPort>,
    pub(super) reflectors: Vec<HostPort>,
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

/// Returns the finding about an instance, and what it said if it answered.
pub(super) async fn greet(address: InstanceAddress) -> (Diagnosis, Option<GreetedInstance>) {
    let topic = DoctorCheck::Instance.of(address.at);
    let attempt = async {
        let mut connection = DoctorConnection::open(&address).await?;
        let mut instance = GreetedInstance {
            address: address.clone(),
            local_ip: connection.local_ip,
            seen_ip: None,
            is_tunnelled: connection.is_tunnelled,
            round_trip: Duration::ZERO,
            servers: Vec::new(),
            reflectors: Vec::new(),
            certificates: connection.certificates.clone(),
        };
        let hello = connection.ask(&PREFLIGHT, "HELLO", STEP_TIMEOUT).await?;
        connection.expect("PONG").await?;
        let sent_at = clock::now();
        connection.ask(&ClientMessage::Ping, "PONG", STEP_TIMEOUT).await?;
        instance.round_trip = clock::now().duration_since(sent_at);
        let millis = instance.round_trip.as_secs_f64() * 1e3;
        if let ServerMessage::Hello { seen, servers, udp, .. } = ServerMessage::decode(&hello) {
            [instance.servers, instance.reflectors] = [servers, udp].map(|listed| {
                let listed = listed.iter().take(ADVERTISED_MAX);
                listed.filter_map(|text| HostPort::parse(text, "", 0).ok()).collect()
            });
            instance.seen_ip = seen;
        }
        let way = if instance.is_tunnelled { ", only through HTTPS_PROXY" } else { "" };
        let detail = format!("protocol 2, round trip {millis:.1} ms{way}");
        Ok((topic.ok(detail), Some(instance)))
    };
    attempt.await.unwrap_or_else(|error| (explain(&address, &error), None))
}

/// Returns the finding for a connection that failed.
pub(super) fn explain(address: &InstanceAddress, error: &StepError) -> Diagnosis {
    let advice = match error {
        StepError::Connect(error) if error.kind() == ErrorKind::ConnectionRefused => {
            format!(
                "check that the instance runs and listens on this address, and that no firewall \
                 rejects the connection; {PORT_ADVICE}"
            )
        }
        StepError::Connect(error) if error.kind() == ErrorKind::NetworkUnreachable => {
            "check this network's connection, or use an address of the other family".into()
        }
        StepError::Connect(_) if address.proxy.is_some() => format!(
            "check that the host is up, and that this network or the proxy in HTTPS_PROXY admits \
             TCP port {}",
            address.at.port()
        ),
        StepError::Connect(_) => format!(
            "check that the host is up; allow TCP port {} in {SERVER_FILTERS}, and in this \
             network",
            address.at.port()
        ),
        StepError::Tls(error) => return explain_tls(address, error),
        StepError::Silent { .. } | StepError::Closed { .. } => format!(
            "{PORT_ADVICE}; a load balancer or proxy must pass plain TCP to a running instance"
        ),
        StepError::Refused { .. } => format!("{PORT_ADVICE}, and read the instance's log"),
    };
    DoctorCheck::Instance.of(address.at).fail(error, advice)
}

fn explain_tls(address: &InstanceAddress, error: &TlsConnectError) -> Diagnosis {
    let topic = DoctorCheck::Tls.of(address.at);
    let TlsConnectError::Handshake { source } = error else {
        return topic.fail(error, "write the URL with a name that the certificate is for");
    };
    let cause = source.get_ref().and_then(|inner| inner.downcast_ref());
    let Some(rustls::Error::InvalidCertificate(fault)) = cause else {
        let advice = format!(
            "check that the instance has --client-tls-cert and --client-tls-key, or use emnet://; \
             {PORT_ADVICE}; a load balancer or proxy must pass plain TCP to a running instance"
        );
        return topic.fail(format!("the handshake failed: {source}"), advice);
    };
    let advice = if matches!(fault, CertificateError::NotValidForNameContext { .. }) {
        "write the URL with a name that the certificate is for, or reissue it for this name"
    } else if matches!(fault, CertificateError::ExpiredContext { .. }) {
        &format!("check this host's clock, or {RENEWAL_ADVICE}")
    } else if matches!(fault, CertificateError::NotValidYetContext { .. }) {
        "check the clocks of this host and of the one that issued the certificate"
    } else {
        "pass a private CA's certificate with --ca; --client-tls-cert must hold an end-entity \
         certificate, followed by its intermediates"
    };
    topic.fail(source, advice)
}

/// Advice for a server that does not see its clients' addresses.
pub(super) const PROXY_ADVICE: &str = "unless this host shares the server's router, a proxy or \
    source NAT gives all clients one address, so they share its limits and lose direct paths; keep \
    source addresses, as host networking and externalTrafficPolicy: Local do";

/// Returns whether `server` sees this host under a private address that a NAT on this host's side
/// would not have: the server is public or on loopback, or the address is the server's own.
pub(super) fn is_hidden(local: IpAddr, server: IpAddr, seen: IpAddr) -> bool {
    let is_foreign = seen.is_loopback() || server.is_loopback() || !is_local(server);
    seen != local && is_local(seen) && (is_foreign || seen == server)
}

impl GreetedInstance {
    /// Returns whether the instance sees the address of something in front of it.
    pub(super) fn is_behind_proxy(&self) -> bool {
        let seen = self.seen_ip.filter(|_| !self.is_tunnelled);
        seen.is_some_and(|seen| is_hidden(self.local_ip, self.address.at.ip(), seen))
    }

    /// Returns a finding if the instance does not, or may not, see its clients' addresses.
    pub(super) fn check_source(&self) -> Option<Diagnosis> {
        let seen = self.seen_ip.filter(|seen| *seen != self.local_ip && !self.is_tunnelled)?;
        let topic = DoctorCheck::Instance.of(self.address.at);
        let detail = format!("sees this host as {seen}, not as {}", self.local_ip);
        if self.is_behind_proxy() {
            return Some(
                topic.warn(format!("{detail} or a public address of its own"), PROXY_ADVICE),
            );
        }
        // A host behind a 1:1 NAT that dials itself is seen under its public address.
        (is_local(seen) || seen == self.address.at.ip()).then(|| {
            topic.skip(
                format!("{detail}; a NAT here cannot be told from a proxy there"),
                "run the doctor in another network: behind a proxy, the address stays the same",
            )
        })
    }

    /// Returns the finding about a certificate that the handshake has accepted.
    pub(super) fn check_certificate(&self) -> Option<Diagnosis> {
        let (_, host) = self.address.tls.as_ref()?;
        // Only the leaf: a chain may carry an expired cross-signature that no client needs.
        let (from, until) = x509::validity(self.certificates.first()?)?;
        let now = clock::unix_seconds() as i64;
        let days = (until - now) / 86_400;
        let topic = DoctorCheck::Tls.of(self.address.at);
        let detail = format!("trusted, valid for {host}, expires in {days} days");
        Some(if now > x509::warning_time(from, until) {
            topic.warn(detail, RENEWAL_ADVICE)
        } else {
            topic.ok(detail)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_told_from_a_nat_on_the_clients_side() {
        for (local, server, seen, expected) in [
            ("192.168.1.2", "192.0.2.1", "203.0.113.5", false),
            ("192.168.1.2", "192.168.1.9", "192.168.1.2", false),
            ("127.0.0.1", "127.0.0.1", "127.0.0.1", false),
            ("10.0.2.15", "192.168.1.9", "192.168.1.2", false),
            ("192.168.1.2", "192.0.2.1", "172.17.0.1", true),
            ("192.168.1.2", "192.0.2.1", "192.0.2.1", false),
            ("192.168.1.2", "192.168.1.9", "192.168.1.9", true),
            ("192.168.1.2", "192.168.1.9", "127.0.0.1", true),
            ("127.0.0.1", "127.0.0.1", "172.17.0.1", true),
        ] {
            let [local, server, seen] = [local, server, seen].map(|ip| ip.parse().unwrap());
            assert_eq!(is_hidden(local, server, seen), expected, "{local} {server} {seen}");
        }
    }
}
