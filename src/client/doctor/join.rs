//! Joins a chain through one instance, which shows that it has a quorum; checks the relay, which
//! only members may use; and leaves.

use std::{io, net::UdpSocket, time::Duration};

use serde_json::{Value, json};

use super::{
    connection::{DoctorConnection, STEP_TIMEOUT, StepError},
    finding::{CheckStatus, Diagnosis, DoctorCheck},
    instance::{GreetedInstance, explain},
    relay,
};
use crate::base::clock;

/// Longer than an instance without a leader takes to send NOT_READY.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(8);

/// The chain to join.
#[derive(Clone)]
pub(super) enum TrialChain {
    /// One with a random name, so that no member of a real chain notices.
    Temporary,
    /// The URL's chain. An empty name or token is omitted.
    Named { name: String, token: String },
}

/// Returns the findings about joining and about the relay.
pub(super) async fn check(instance: GreetedInstance, chain: TrialChain) -> Vec<Diagnosis> {
    let at = instance.address.at;
    let topic = DoctorCheck::Join.of(at);
    // Bound until the end, so that no real node on this host has the announced sockets.
    let (request, _sockets) = match connect_request(&instance, &chain) {
        Ok(prepared) => prepared,
        Err(error) => {
            let advice = "allow this program to open UDP sockets";
            return vec![topic.fail(format!("cannot prepare the request: {error}"), advice)];
        }
    };
    let mut connection = match DoctorConnection::open(&instance.address).await {
        Ok(connection) => connection,
        Err(error) => {
            return vec![Diagnosis {
                check: DoctorCheck::Join,
                ..explain(&instance.address, &error)
            }];
        }
    };
    let sent_at = clock::now();
    let welcome = connection.ask(&request, "WELCOME", WELCOME_TIMEOUT).await;
    let millis = clock::now().duration_since(sent_at).as_millis();
    let mut findings = match &welcome {
        Ok(_) => vec![topic.ok(format!("ready, joined in {millis} ms"))],
        Err(error) => vec![explain_refusal(&instance, &chain, error)],
    };
    let relay = DoctorCheck::Relay.of(at);
    if !instance.has_ice {
        findings.push(relay.warn(
            "no ICE and no relay: links are unencrypted, and fail behind many NATs",
            "upgrade every instance, then run `EMNetChain cluster upgrade`",
        ));
    } else if welcome.is_ok() {
        findings.extend(relay::check(&instance, &mut connection).await);
    } else {
        let advice = findings[0].advice.clone().unwrap_or_default();
        findings.push(relay.skip("not checked: only a member of a chain may use it", advice));
    }
    // Also after a timeout, because the join may still be stored.
    let left = connection.ask(&json!({"msg": "LEAVE"}), "BYE", STEP_TIMEOUT).await;
    if let (Ok(_), Err(error)) = (welcome, left) {
        findings.push(topic.warn(
            format!("could not leave: {error}"),
            "check `EMNetChain cluster status`; the abandoned client expires by itself",
        ));
    }
    findings
}

fn connect_request(
    instance: &GreetedInstance,
    chain: &TrialChain,
) -> io::Result<(Value, [UdpSocket; 2])> {
    let bind = || UdpSocket::bind((instance.local_ip, 0));
    let (head, tail) = (bind()?, bind()?);
    let mut request = json!({
        "msg": "CONNECT",
        "v": 2,
        "caps": ["ice"],
        "head": head.local_addr()?,
        "tail": tail.local_addr()?,
        "secret": format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?),
        "seq": 1,
        "name": "doctor",
    });
    match chain {
        TrialChain::Temporary => {
            request["chain"] = format!("doctor-{:016x}", getrandom::u64()?).into();
        }
        TrialChain::Named { name, token } => {
            for (key, value) in [("chain", name), ("token", token)] {
                if !value.is_empty() {
                    request[key] = value.as_str().into();
                }
            }
        }
    }
    Ok((request, [head, tail]))
}

fn explain_refusal(instance: &GreetedInstance, chain: &TrialChain, error: &StepError) -> Diagnosis {
    let topic = DoctorCheck::Join.of(instance.address.at);
    let code = if let StepError::Refused { code, .. } = error { code.as_str() } else { "" };
    let advice = match (code, chain) {
        ("BAD_TOKEN", TrialChain::Temporary) => {
            return topic.skip(
                "ready, but it admits only listed chains, so a temporary one was refused",
                "create an empty chain with `EMNetChain chain create`, put it in the URL, and add \
                 --join",
            );
        }
        // Without ICE the local address is refused behind a NAT, where a node would use STUN.
        ("BAD_ADDRESS", _) if !instance.has_ice => {
            let finding = topic.fail(error, "check readiness with `EMNetChain node URL`");
            return Diagnosis { status: CheckStatus::Skip, ..finding };
        }
        ("BAD_TOKEN", _) => "check the chain's name, and pass its token with --token-file",
        ("BAD_MESSAGE", _) => "check that the URL has the port of --chain-addr, and the token",
        ("CHAIN_FULL", _) => "raise the chain's limit with `EMNetChain chain change --max`",
        ("TOO_MANY", _) => "the service is full: raise its limits, or try again later",
        _ => "run `EMNetChain cluster status` there; a majority of the voters must be running",
    };
    topic.fail(error, advice)
}
