//! Protocol 2 over plain sockets, against three instances that run as real processes. Every
//! instance identifies a client by its secret.

mod churn;
mod defaults;
mod identity;
mod joins;
mod members;
mod parcels;
mod signals;
mod websocket;

use std::{
    fs::{self, Permissions},
    io::{self, Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::Arc,
};

use serde_json::{Value, json};
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    crypto::ring,
    pki_types::{CertificateDer, pem::PemObject as _},
};

use crate::support::{
    Client, Member, PATIENCE, Service,
    cluster::Cluster,
    eventually,
    identity::identified,
    operator::run,
    proofs::{make_certificate, write_token},
};

/// A protocol 2 client that keeps its secret across connections.
struct Talker {
    secret: String,
    seq: u64,
    client: Client,
}

impl Talker {
    /// Joins, and reads HELLO and WELCOME.
    fn join(service: &Service, member: Member) -> Self {
        let secret = format!("{:022}", member.0);
        let mut talker = Self { secret, seq: 0, client: Client::connect(service.chain()) };
        talker.connect(member);
        assert_eq!(talker.hear("HELLO")["v"], 2);
        assert_eq!(talker.hear("WELCOME")["resumed"], false);
        talker
    }

    /// Sends CONNECT with the socket addresses of `member`.
    fn connect(&mut self, member: Member) {
        self.seq += 1;
        let (head, tail) = (member.head(), member.tail());
        self.client.send(identified(&json!({
            "msg": "CONNECT", "head": head, "tail": tail, "v": 2, "secret": self.secret,
            "seq": self.seq,
        })));
    }

    /// Resumes the session at `service`, and returns the previous connection.
    fn go_to(&mut self, service: &Service, member: Member) -> Client {
        let before = std::mem::replace(&mut self.client, Client::connect(service.chain()));
        self.connect(member);
        self.hear("HELLO");
        assert_eq!(self.hear("WELCOME")["resumed"], true);
        before
    }

    fn say(&mut self, message: &Value) {
        self.client.send(format!("{message}\n"));
    }

    /// Skips the MOVE that only brings addresses, which a young cluster may still be learning.
    fn hear_any(&mut self) -> Value {
        loop {
            let object: Value = serde_json::from_str(&self.client.object()).unwrap();
            if object["msg"] != "MOVE" || object["within"] != 3600 {
                return object;
            }
        }
    }

    /// The next message, which must be of this kind.
    fn hear(&mut self, msg: &str) -> Value {
        let object = self.hear_any();
        assert_eq!(object["msg"], msg, "{object}");
        object
    }

    /// Expects the message that gives socket `part` the partner `ip`. Returns the link number.
    fn hear_partner(&mut self, part: &str, ip: &str) -> u64 {
        let object = self.hear("CONNECT");
        assert_eq!((&object["part"], &object["ip"]), (&json!(part), &json!(ip)));
        object["link"].as_u64().unwrap()
    }

    /// Expects NONE for socket `part` with the reason `why`. Returns the link number.
    fn hear_none(&mut self, part: &str, why: &str) -> u64 {
        let object = self.hear("NONE");
        assert_eq!((&object["part"], &object["why"]), (&json!(part), &json!(why)));
        object["link"].as_u64().unwrap()
    }

    fn lose(&mut self, part: &str, link: u64) {
        self.say(&json!({"msg": "LOST", "part": part, "link": link}));
    }
}

/// Reads until the instance closes the connection, and returns the code of its final ERROR.
fn error_of(mut client: Client) -> String {
    let error: Value = serde_json::from_str(&client.rest()).unwrap();
    assert_eq!(error["msg"], "ERROR");
    error["code"].as_str().unwrap().to_owned()
}

/// Joins two clients at different instances. Returns both clients and the number of their link.
fn first_and_second(cluster: &Cluster) -> (Talker, Talker, u64) {
    let [a, b] = [0, 1].map(Member);
    let mut first = Talker::join(cluster.at(1), a);
    first.hear_none("tail", "first");
    first.hear_none("head", "tip");
    let mut second = Talker::join(cluster.at(2), b);
    let link = second.hear_partner("tail", &a.head());
    second.hear_none("head", "tip");
    assert_eq!(first.hear_partner("head", &b.tail()), link, "both ends have one number");
    (first, second, link)
}

#[test]
fn every_instance_recognises_a_client_by_its_secret() {
    let cluster = Cluster::start(&[]);
    let [a, b, c, d] = [0, 1, 2, 3].map(Member);
    let (mut first, mut second, link) = first_and_second(&cluster);

    // The second client resumes at another instance, and gets the same link.
    let before = second.go_to(cluster.at(3), b);
    assert_eq!(second.hear_partner("tail", &a.head()), link);
    second.hear_none("head", "tip");
    assert_eq!(error_of(before), "TAKEN_OVER");

    // The second client changes its socket addresses, and its neighbour is notified.
    let before = second.go_to(cluster.at(1), c);
    let moved = second.hear_partner("tail", &a.head());
    second.hear_none("head", "tip");
    assert!(moved > link);
    assert_eq!(first.hear_partner("head", &c.tail()), moved);
    assert_eq!(error_of(before), "TAKEN_OVER");

    eventually("another instance knows where it is", || {
        let (_, explained) = cluster.at(2).get(&format!("/api/v1/explain?address={}", c.head()));
        explained.contains("protocol 2. It is connected to instance 1").then_some(())
    });

    // A third client joins at another instance, and is linked to the first when the second leaves.
    let mut last = Talker::join(cluster.at(3), d);
    last.hear_partner("tail", &c.head());
    last.hear_none("head", "tip");
    second.hear_partner("head", &d.tail());
    second.say(&json!({"msg": "LEAVE"}));
    second.hear("BYE");
    assert_eq!(first.hear_partner("head", &d.tail()), last.hear_partner("tail", &a.head()));
    cluster.assert_equal_registries();
}

#[test]
fn a_client_resumes_elsewhere_after_its_instance_is_killed() {
    let mut cluster = Cluster::start(&["--resume-grace", "1s", "--gather", "1s"]);
    let [a, b, c] = [0, 1, 2].map(Member);
    let (mut first, mut second, link) = first_and_second(&cluster);
    cluster.kill(2);
    second.go_to(cluster.at(3), b);
    assert_eq!(second.hear_partner("tail", &a.head()), link);
    second.hear_none("head", "tip");

    // A lost connection only makes the client a suspect. Its neighbours' reports then cut it off.
    let mut third = Talker::join(cluster.at(1), c);
    let of_third = third.hear_partner("tail", &b.head());
    third.hear_none("head", "tip");
    second.hear_partner("head", &c.tail());
    drop(second);
    assert_eq!(first.hear("SUSPECT")["link"], link);
    assert_eq!(third.hear("SUSPECT")["link"], of_third);
    first.lose("head", link);
    first.hear_none("head", "lost");
    third.lose("tail", of_third);
    // The dead client had just resumed, so the repair may wait for the resume grace (rule 29).
    let mut update = third.hear_any();
    if update["msg"] == "NONE" {
        update = third.hear("CONNECT");
    }
    assert_eq!((&update["part"], &update["ip"]), (&json!("tail"), &json!(a.head())));
    assert_eq!(update["link"], first.hear_partner("head", &c.tail()));
    cluster.assert_equal_registries();
}

#[test]
fn an_instance_that_stops_sends_its_clients_elsewhere() {
    let servers = "a.example:8081,b.example:8081";
    let mut cluster = Cluster::start(&["--client-servers", servers, "--shutdown-deadline", "1min"]);
    let [a, b] = [0, 1].map(Member);
    let (_first, mut second, link) = first_and_second(&cluster);
    let mut leaving = cluster.take(2);
    leaving.signal("TERM");
    let told = second.hear("MOVE");
    assert_eq!(told["servers"], json!(servers.split(',').collect::<Vec<_>>()));
    let before = second.go_to(cluster.at(3), b);
    assert_eq!(second.hear_partner("tail", &a.head()), link);
    second.hear_none("head", "tip");
    assert_eq!(error_of(before), "TAKEN_OVER");
    // The instance has no clients left, so it exits before its shutdown deadline.
    let ended = leaving.wait_within(PATIENCE).expect("it ends");
    assert_eq!(ended.code(), Some(0), "{}", leaving.log());
}

/// Without a quorum an instance cannot store a join, so it tells the client to try elsewhere.
#[test]
fn a_client_gets_not_ready_without_a_quorum() {
    let mut cluster = Cluster::start(&[]);
    let last = cluster.leader();
    for other in cluster.followers() {
        cluster.kill(other);
    }
    let (secret, client) = ("A".repeat(22), Client::connect(cluster.at(last).chain()));
    let mut talker = Talker { secret, seq: 0, client };
    talker.connect(Member(0));
    talker.hear("HELLO");
    assert_eq!(error_of(talker.client), "NOT_READY");
}

/// Runs an operator command that must succeed, and returns its output.
fn rule(service: &Service, words: &[&str]) -> String {
    let (code, said) = run(service, words);
    assert_eq!(code, 0, "{words:?}: {said}");
    said
}

#[test]
fn a_join_policy_enforces_its_token_and_size_limit_at_every_instance() {
    let cluster = Cluster::start(&["--chains", "listed"]);
    let token = cluster.data_dir(1).join("token");
    write_token(&token, "open-sesame");
    let told = rule(
        cluster.at(2),
        &["chain", "create", "blue", "--token-file", token.to_str().unwrap(), "--max", "1"],
    );
    assert!(told.contains("only with the token, at most 1 at a time, and no legacy"), "{told}");
    let sign_in = |id: usize, chain: &str, token: &str, seq: u16| {
        let mut client = Client::connect(cluster.at(id).chain());
        let connect = json!({
            "msg": "CONNECT", "head": Member(seq).head(), "tail": Member(seq).tail(),
            "v": 2, "secret": format!("{seq:022}"), "seq": seq, "chain": chain, "token": token,
        });
        client.send(identified(&connect));
        let answers = [client.object(), client.object()];
        assert!(answers[0].contains("HELLO"), "{answers:?}");
        (client, answers[1].clone())
    };
    for (chain, token) in [("blue", "open-says-me"), ("blue", ""), ("red", "open-sesame")] {
        let (_, answer) = sign_in(3, chain, token, 1);
        assert!(answer.contains("BAD_TOKEN") && !answer.contains(chain), "{answer}");
    }
    let (_first, answer) = sign_in(3, "blue", "open-sesame", 2);
    assert!(answer.contains("WELCOME"), "{answer}");
    let (_, answer) = sign_in(1, "blue", "open-sesame", 3);
    assert!(answer.contains("CHAIN_FULL"), "{answer}");
    rule(cluster.at(3), &["chain", "change", "blue", "--max", "0"]);
    let (_second, answer) = sign_in(1, "blue", "open-sesame", 3);
    assert!(answer.contains("WELCOME"), "{answer}");
    let listed = rule(cluster.at(1), &["chain", "list"]);
    assert!(listed.contains("blue         yes    no      2          -"), "{listed}");
    let (code, told) = run(cluster.at(1), &["chain", "create", "blue"]);
    assert!(code == 69 && told.contains("room change"), "{told}");
    rule(cluster.at(1), &["chain", "drop", "blue"]);
    rule(cluster.at(1), &["chain", "delete", "blue"]);
    let (_, answer) = sign_in(2, "blue", "open-sesame", 4);
    assert!(answer.contains("BAD_TOKEN"), "{answer}");
}

/// Returns a TLS client configuration that trusts only this certificate.
fn trust(certificate: &Path) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificate).unwrap()).unwrap();
    #[allow(deprecated, reason = "the product uses ring too")]
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    Arc::new(config.with_root_certificates(roots).with_no_client_auth())
}

/// Sends a request over TLS, and returns the beginning of the answer.
fn ask_with_tls(
    service: &Service,
    config: &Arc<ClientConfig>,
    request: &str,
) -> io::Result<String> {
    let session = ClientConnection::new(Arc::clone(config), "localhost".try_into().unwrap());
    let mut stream = StreamOwned::new(session.unwrap(), TcpStream::connect(service.chain())?);
    stream.write_all(request.as_bytes())?;
    let mut answer = [0; 64];
    let count = stream.read(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer[..count]).into_owned())
}

#[test]
fn sighup_reloads_the_tls_certificate_of_the_client_port() {
    let dir = tempfile::tempdir().unwrap();
    let [certificate, key] = make_certificate(dir.path());
    let old = trust(&certificate);
    let flags = ["--client-tls-cert", certificate.to_str().unwrap(), "--client-tls-key"];
    let service =
        Service::start(&dir.path().join("data"), &[&flags[..], &[key.to_str().unwrap()]].concat());
    let ping = "{\"msg\":\"PING\",\"v\":2}\n";
    assert!(ask_with_tls(&service, &old, ping).unwrap().contains("HELLO"));
    assert!(Client::say(service.chain(), ping).object().contains("HELLO"), "without TLS as well");
    let expiry = || service.metric("emnetchain_client_certificate_expiry_timestamp_seconds");
    eventually("the expiry is exported", || (expiry() > 0.0).then_some(()));

    // A key file that other users can read is refused, and the previous certificate stays in use.
    make_certificate(dir.path());
    let new = trust(&certificate);
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    service.signal("HUP");
    eventually("it says so", || service.log().contains("other users can read it").then_some(()));
    assert!(ask_with_tls(&service, &old, ping).is_ok());
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
    service.signal("HUP");
    eventually("the new one is shown", || ask_with_tls(&service, &new, ping).ok());
    assert!(ask_with_tls(&service, &old, ping).is_err());
}
