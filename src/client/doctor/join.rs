//! Joins a room through one instance, which shows that it has a quorum; checks the relay, which
//! only members may use; and leaves.

use std::{io, net::UdpSocket, time::Duration};

use super::{
    connection::{DoctorConnection, STEP_TIMEOUT, StepError},
    finding::{Diagnosis, DoctorCheck},
    instance::{GreetedInstance, explain},
    relay::{self, RelaySurvey},
};
use crate::{
    base::{clock, plaintext::PlaintextSecret},
    client::options::{node_keys, random_bytes},
    wire::{
        room::{BAD_ACCESS_TOKEN, REMOVED, ROOM_CLOSED, ROOM_FULL, TOKEN_EXPIRED},
        v2::{ClientMessage, Code, client::Credentials},
    },
};

/// Longer than an instance without a leader takes to send NOT_READY.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(8);

const QUORUM_ADVICE: &str = "run `EMNetChain cluster status` there; a majority of the voters must \
                             be running, and reach each other's Raft port";

/// The room to join.
#[derive(Clone)]
pub(super) enum TrialChain {
    /// One with a random name, so that no member of a real room notices.
    Temporary,
    /// The URL's room. An empty name or token is omitted.
    Named { name: String, token: String, access_token: String, secret: Option<PlaintextSecret> },
}

/// Returns the findings about joining, and what is known of the relay.
pub(super) async fn check(
    instance: GreetedInstance,
    chain: TrialChain,
) -> (Vec<Diagnosis>, RelaySurvey) {
    let at = instance.address.at;
    let topic = DoctorCheck::Join.of(at);
    // Bound until the end, so that no real node on this host has the announced sockets.
    let (request, _sockets) = match prepare(&instance, &chain) {
        Ok(prepared) => prepared,
        Err(error) => {
            let advice = "check that this program may open UDP sockets";
            let finding = topic.fail(format!("cannot prepare the request: {error}"), advice);
            return (vec![finding], RelaySurvey::new(at));
        }
    };
    let mut connection = match DoctorConnection::open(&instance.address).await {
        Ok(connection) => connection,
        Err(error) => {
            let finding =
                Diagnosis { check: DoctorCheck::Join, ..explain(&instance.address, &error) };
            return (vec![finding], RelaySurvey::new(at));
        }
    };
    if let TrialChain::Named { secret: Some(secret), .. } = chain
        && let Err(refusal) = connection.check_route(secret)
    {
        let advice = "for emnets://, the instances need --client-tls-cert";
        return (vec![topic.fail(refusal, advice)], RelaySurvey::new(at));
    }
    let sent_at = clock::now();
    let welcome = connection.ask_lines(&request, "WELCOME", WELCOME_TIMEOUT).await;
    let millis = clock::now().duration_since(sent_at).as_millis();
    let mut findings = match &welcome {
        Ok(_) => vec![topic.ok(format!("ready, joined in {millis} ms"))],
        Err(error) => vec![explain_refusal(&instance, &chain, error)],
    };
    let (relay, mut survey) = (DoctorCheck::Relay.of(at), RelaySurvey::new(at));
    if welcome.is_ok() {
        survey = relay::check(&instance, &mut connection).await;
    } else {
        let advice = findings[0].advice.clone().unwrap_or_default();
        survey.findings.push(relay.skip("not checked: only a member of a room may use it", advice));
    }
    // Also after a timeout, because the join may still be stored.
    let left = connection.ask(&ClientMessage::Leave, "BYE", STEP_TIMEOUT).await;
    if let (Ok(_), Err(error)) = (welcome, left) {
        findings.push(topic.warn(
            format!("could not leave: {error}"),
            "check `EMNetChain cluster status`; the abandoned client expires by itself",
        ));
    }
    (findings, survey)
}

/// Returns CONNECT and IDENTIFY, and the sockets that they announce.
fn prepare(instance: &GreetedInstance, chain: &TrialChain) -> io::Result<(String, [UdpSocket; 2])> {
    let bind = || UdpSocket::bind((instance.local_ip, 0));
    let (tail, head) = (bind()?, bind()?);
    let (chain, [token, access_token]) = match chain {
        TrialChain::Temporary => (format!("doctor-{:016x}", getrandom::u64()?), Default::default()),
        TrialChain::Named { name, token, access_token, .. } => {
            (name.clone(), [token, access_token].map(String::clone))
        }
    };
    let secret = format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?);
    let name = "doctor".to_owned();
    let credentials =
        Credentials { secret, chain, token, name, access_token, ..Credentials::default() };
    let connect = credentials.connect([tail.local_addr()?, head.local_addr()?], 1, Vec::new());
    let keys = node_keys(random_bytes()?)?;
    let identify = credentials.identify(1, keys.public, false, |bytes| keys.sign(bytes));
    let identify = ClientMessage::Identify(identify).encode();
    Ok((connect.encode() + &identify + &credentials.access(), [tail, head]))
}

fn code(error: &StepError) -> Option<Code> {
    if let StepError::Refused { code, .. } = error { Code::parse(code) } else { None }
}

fn explain_refusal(instance: &GreetedInstance, chain: &TrialChain, error: &StepError) -> Diagnosis {
    let topic = DoctorCheck::Join.of(instance.address.at);
    let is = |it: &str| matches!(error, StepError::Refused { code, .. } if code == it);
    let lacks_access = is(BAD_ACCESS_TOKEN) || is(TOKEN_EXPIRED);
    let advice = match (code(error), chain) {
        (_, TrialChain::Temporary) if lacks_access => {
            return topic.skip(
                "it requires access tokens, so a temporary room was refused",
                "put an empty room in the URL, and add --join and --access-token-file",
            );
        }
        _ if lacks_access => {
            "make a token for this room with `EMNetChain token`, and add --access-token-file"
        }
        (Some(Code::TooLarge), TrialChain::Named { access_token, .. })
            if !access_token.is_empty() =>
        {
            "the access token is too large for this instance; upgrade it, or use a shorter token"
        }
        _ if is(ROOM_CLOSED) => "have the host open the room, or name another room",
        _ if is(ROOM_FULL) => "name a room that has a free seat",
        _ if is(REMOVED) => "wait for the end of the ban, or use the token of another user",
        (Some(Code::BadToken), TrialChain::Temporary) => {
            return topic.skip(
                "ready, but it admits only listed rooms, so a temporary one was refused",
                "create an empty room with `EMNetChain room create`, put it in the URL, and add \
                 --join",
            );
        }
        (Some(Code::BadToken), _) => "check the room's name, and pass its token with --token-file",
        (Some(Code::BadMessage), _) => {
            "check that the URL has the port of --chain-addr, and the token"
        }
        (Some(Code::ChainFull), _) => "raise the room's limit with `EMNetChain room change --max`",
        (Some(Code::TooMany), _) => {
            "the service, or this address's share of it, is full: raise its limits, or try later"
        }
        (Some(Code::NotReady), _) => {
            let advice = format!("{QUORUM_ADVICE}. If it is full, raise its connection limits");
            return topic.fail(error, &advice);
        }
        _ if matches!(error, StepError::Silent { .. }) => QUORUM_ADVICE,
        _ => "read the instance's log, and that of any load balancer or proxy in front of it",
    };
    topic.fail(error, advice)
}
