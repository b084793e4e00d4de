//! Sends the model's requests to a real instance, and translates the responses into the model's
//! answers. A response that the manual forbids fails the test.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::atomic::{AtomicU32, Ordering},
};

use serde_json::{Value, json};

use super::{
    lag::{ADMIN_TOKEN, Addresses},
    model::{Answer, Fields, Request, ShownPolicy},
};
use crate::support::{
    PATIENCE,
    backend::{HttpConnection, manage, sign},
    identity::identified,
};

/// Why a request has no answer (`deploy/http.md`, "The outcome of a change").
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    NothingHappened,
    Unknown,
}

impl From<io::Error> for Failure {
    fn from(_: io::Error) -> Self {
        Self::Unknown
    }
}

/// Sends a request about a chain, and waits for its answer.
pub(super) fn ask(at: Addresses, chain: &str, request: Request) -> Result<Answer, Failure> {
    let open = || HttpConnection::open(at.http).map_err(|_| Failure::NothingHappened);
    let post = |path: &str, body| exchange(&mut open()?, &format!("POST /api/v1/{path}"), &body);
    let room = format!("GET /api/v1/room?chain={chain}");
    let (status, body) = match request {
        Request::Create(fields) => post("chain/create", policy_request(chain, fields))?,
        Request::Change(fields) => post("chain/change", policy_request(chain, fields))?,
        Request::Delete => post("chain/delete", json!({"name": chain}))?,
        Request::Remove { member, bans } => {
            let (member, seconds) = (format!("n{member}"), if bans { 3600 } else { 0 });
            post("chain/remove", json!({"name": chain, "member": member, "ban_seconds": seconds}))?
        }
        Request::Ban { user } => {
            post("room/ban", json!({"chain": chain, "user": user.to_string(), "seconds": 3600}))?
        }
        Request::Unban { user } => {
            post("room/unban", json!({"chain": chain, "user": user.to_string()}))?
        }
        Request::Join { user } => return join(at.chain, chain, Some(user), None),
        Request::Visit { token } => return join(at.chain, chain, None, Some(token)),
        Request::ReadBans => {
            let (_, room) = exchange(&mut open()?, &room, &Value::Null)?;
            let user = |ban: &Value| ban["user"].as_str().unwrap().parse().unwrap();
            return Ok(Answer::Bans(room["bans"].as_array().unwrap().iter().map(user).collect()));
        }
        Request::ReadPolicy => {
            // The list of policies may be stale, but reading the room makes the instance catch up.
            let mut connection = open()?;
            exchange(&mut connection, &room, &Value::Null)?;
            let (_, list) = exchange(&mut connection, "GET /api/v1/chains?limit=1", &Value::Null)?;
            let listed = list["terms"].as_array().unwrap().iter().find(|it| it["name"] == chain);
            return Ok(listed.map_or(Answer::NoPolicy, listed_policy));
        }
    };
    Ok(answer_in(status, &body))
}

/// Sends one HTTP request. Only the routes of a back end get a back end's token.
pub(super) fn exchange(
    connection: &mut HttpConnection,
    request: &str,
    body: &Value,
) -> Result<(u16, Value), Failure> {
    let token = if request.contains("/room") { manage("*") } else { ADMIN_TOKEN.to_owned() };
    connection.send(request, &token, body)?;
    match connection.receive()? {
        (503, _) => Err(Failure::NothingHappened),
        (504, _) => Err(Failure::Unknown),
        response @ (200 | 409, _) => Ok(response),
        response => panic!("{request}: {response:?}"),
    }
}

pub(super) fn token_text(token: u64) -> String {
    if token == 0 { String::new() } else { format!("shared-token-{token}") }
}

fn policy_request(chain: &str, Fields { token, max, legacy, strict }: Fields) -> Value {
    let token = token.map(token_text);
    json!({"name": chain, "token": token, "max": max, "legacy": legacy, "strict": strict})
}

fn listed_policy(policy: &Value) -> Answer {
    Answer::Policy(ShownPolicy {
        has_token: policy["token"] == true,
        max: policy["max"].as_u64().unwrap_or(0),
        admits_legacy: policy["legacy"] == true,
        is_strict: policy["strict"] == true,
    })
}

/// Reads the answer from the message of a change, so that a wrong message fails the test too.
fn answer_in(status: u16, body: &Value) -> Answer {
    let text = body[if status == 200 { "done" } else { "error" }].as_str().unwrap();
    let says = |words| text.contains(words);
    match status {
        200 if says("accepts clients") => {
            let max = text.split_once("at most ").and_then(|(_, rest)| rest.split(' ').next());
            Answer::Policy(ShownPolicy {
                has_token: says("only with the token"),
                max: max.map_or_default(|max| max.parse().unwrap()),
                admits_legacy: says("legacy clients too"),
                is_strict: says("sign and seal"),
            })
        }
        200 if says("deleted the join policy") => Answer::Deleted { had_token: says("is public") },
        200 => Answer::Done,
        _ if says("already has a join policy") => Answer::PolicyExists,
        _ if says("has no join policy") => Answer::NoPolicy,
        _ if says("is private") => Answer::PrivateAndInUse,
        _ if says("legacy clients have no keys") => Answer::LegacyWithStrict,
        _ if says("has no such member") => Answer::NoSuchMember,
        _ => panic!("{status}: {text}"),
    }
}

/// Joins as a new protocol 2 client, and disconnects without leaving.
fn join(
    at: SocketAddr,
    chain: &str,
    user: Option<u64>,
    token: Option<u64>,
) -> Result<Answer, Failure> {
    static CLIENTS: AtomicU32 = AtomicU32::new(1);
    let number = CLIENTS.fetch_add(1, Ordering::Relaxed);
    let socket = |port| format!("{}:{port}", Ipv4Addr::from_bits(127 << 24 | number));
    let mut connect = json!({
        "msg": "CONNECT", "v": 2, "head": socket(1), "tail": socket(2), "key": "one-run",
        "secret": format!("{number:022}"), "seq": 1, "chain": chain,
    });
    let mut access = String::new();
    if let Some(token) = token {
        connect["token"] = json!(token_text(token));
    }
    if let Some(user) = user {
        connect["caps"] = json!(["access"]);
        let token = sign(json!({"chain": chain, "sub": user.to_string()}));
        access = format!("{}\n", json!({"msg": "ACCESS", "token": token}));
    }
    let mut stream = TcpStream::connect(at).map_err(|_| Failure::NothingHappened)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all((identified(&connect) + &access).as_bytes())?;
    for line in BufReader::new(stream).lines() {
        let message: Value = line?.parse().map_err(|_| Failure::Unknown)?;
        if let Some(id) = message["node"].as_str().filter(|_| message["msg"] == "WELCOME") {
            return Ok(Answer::Welcome { member: id[1..].parse().unwrap() });
        }
        match message["code"].as_str().filter(|_| message["msg"] == "ERROR") {
            Some("REMOVED") => return Ok(Answer::Banned),
            Some("BAD_TOKEN" | "BAD_ACCESS_TOKEN") => return Ok(Answer::BadToken),
            Some("NOT_READY" | "SHUTTING_DOWN") => break,
            Some(_) => panic!("{message}"),
            None => {}
        }
    }
    Err(Failure::Unknown)
}
