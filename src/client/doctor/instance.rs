//! Greets one instance without joining: TCP, TLS, HELLO and a round trip.

use std::{io::ErrorKind, net::IpAddr};

use serde_json::json;
use tokio_rustls::rustls::{self, CertificateError, pki_types::CertificateDer};

use super::{
    connection::{DoctorConnection, InstanceAddress, STEP_TIMEOUT, StepError},
    finding::{Diagnosis, DoctorCheck},
};
use crate::{
    base::clock,
    client::{io::tls::TlsConnectError, url::HostPort},
    wire::v2::client::strings,
};

/// The most entries that are taken from each list in HELLO.
const ADVERTISED_MAX: usize = 16;

/// A certificate with fewer days left gets a warning. Automatic renewal usually happens earlier.
const EXPIRY_WARNING_DAYS: i64 = 14;

const PORT_ADVICE: &str = "check that the URL has the port of --chain-addr";

/// An instance that has answered.
#[derive(Clone, Debug)]
pub(super) struct GreetedInstance {
    pub(super) address: InstanceAddress,
    /// This host's address on the connection, and the one that the instance sees.
    pub(super) local_ip: IpAddr,
    pub(super) seen_ip: Option<IpAddr>,
    pub(super) has_ice: bool,
    pub(super) servers: Vec<HostPort>,
    pub(super) reflectors: Vec<HostPort>,
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

/// Returns the finding about an instance, and what it said if it answered. A legacy service is only
/// connected to: it has no request that changes nothing.
pub(super) async fn greet(
    address: InstanceAddress,
    is_legacy: bool,
) -> (Diagnosis, Option<GreetedInstance>) {
    let topic = DoctorCheck::Instance.of(address.at);
    let attempt = async {
        let mut connection = DoctorConnection::open(&address).await?;
        let mut instance = GreetedInstance {
            address: address.clone(),
            local_ip: connection.local_ip,
            seen_ip: None,
            has_ice: false,
            servers: Vec::new(),
            reflectors: Vec::new(),
            certificates: connection.certificates.clone(),
        };
        if is_legacy {
            return Ok((topic.ok("accepts connections"), Some(instance)));
        }
        let first = json!({"msg": "PING", "v": 2, "caps": ["ice"]});
        let hello = connection.ask(&first, "HELLO", STEP_TIMEOUT).await?;
        connection.expect("PONG").await?;
        let sent_at = clock::now();
        connection.ask(&json!({"msg": "PING"}), "PONG", STEP_TIMEOUT).await?;
        let millis = clock::now().duration_since(sent_at).as_secs_f64() * 1e3;
        [instance.servers, instance.reflectors] = ["servers", "udp"].map(|key| {
            let listed = strings(&hello, key).iter().take(ADVERTISED_MAX);
            listed.filter_map(|text| HostPort::parse(text, "", 0).ok()).collect()
        });
        instance.seen_ip = hello.text("seen").and_then(|ip| ip.parse().ok());
        instance.has_ice = strings(&hello, "caps").iter().any(|name| name == "ice");
        let offer = if instance.has_ice { "offers ICE" } else { "does not offer ICE" };
        Ok((topic.ok(format!("protocol 2, round trip {millis:.1} ms, {offer}")), Some(instance)))
    };
    attempt.await.unwrap_or_else(|error| (explain(&address, &error), None))
}

/// Returns the finding for a connection that failed.
pub(super) fn explain(address: &InstanceAddress, error: &StepError) -> Diagnosis {
    let advice = match error {
        StepError::Connect(error) if error.kind() == ErrorKind::ConnectionRefused => {
            format!("start the instance, and {PORT_ADVICE}")
        }
        StepError::Connect(error) if error.kind() == ErrorKind::NetworkUnreachable => {
            "this host has no route there: connect it, or use an address of the other family".into()
        }
        StepError::Connect(_) => format!(
            "check that the host is up; allow TCP port {} in its firewall and in this network's",
            address.at.port()
        ),
        StepError::Tls(error) => return explain_tls(address, error),
        StepError::Silent { .. } | StepError::Closed { .. } | StepError::Refused { .. } => format!(
            "{PORT_ADVICE}, and read the instance's log; a legacy service needs emnet+seed://"
        ),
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
            "give the instance --client-tls-cert and --client-tls-key, or use emnet://; \
             {PORT_ADVICE}"
        );
        return topic.fail(format!("the handshake failed: {source}"), advice);
    };
    let advice = if matches!(fault, CertificateError::NotValidForNameContext { .. }) {
        "write the URL with a name that the certificate is for, or reissue it for this name"
    } else if matches!(fault, CertificateError::ExpiredContext { .. }) {
        "renew the certificate and send the instance SIGHUP; check this host's clock"
    } else if matches!(fault, CertificateError::NotValidYetContext { .. }) {
        "check the clocks of this host and of the one that issued the certificate"
    } else {
        "pass a private CA's certificate with --ca; --client-tls-cert must hold an end-entity \
         certificate, followed by its intermediates"
    };
    topic.fail(source, advice)
}

impl GreetedInstance {
    /// Returns the finding about a certificate that the handshake has accepted.
    pub(super) fn check_certificate(&self) -> Option<Diagnosis> {
        let (_, host) = self.address.tls.as_ref()?;
        // Only the leaf: a chain may carry an expired cross-signature that no client needs.
        let (_, leaf) = x509_parser::parse_x509_certificate(self.certificates.first()?).ok()?;
        let days = (leaf.validity().not_after.timestamp() - clock::unix_seconds() as i64) / 86_400;
        let topic = DoctorCheck::Tls.of(self.address.at);
        let detail = format!("trusted, valid for {host}, expires in {days} days");
        Some(if days < EXPIRY_WARNING_DAYS {
            topic.warn(detail, "renew the certificate and send the instance SIGHUP")
        } else {
            topic.ok(detail)
        })
    }
}
