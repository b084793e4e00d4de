//! Tests of TLS clients, which share their port with plaintext clients.

use std::{fs, path::Path};

use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, ClientConnection, HandshakeKind, NamedGroup, RootCertStore, StreamOwned,
        crypto::{
            CryptoProvider, SupportedKxGroup,
            ring::kx_group::{SECP256R1, SECP384R1, X25519},
        },
        version::TLS13,
    },
};

use super::*;
use crate::{
    net::certificates::read_certificates,
    platform::{files::set_mode, tls_provider::tls_provider},
};

/// Writes a certificate for `localhost` and its key.
fn make_certificate(dir: &Path) -> ClientTls {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| dir.join(name));
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    assert!(ClientTls::read(&certificate, &dir.join("none")).is_err());
    set_mode(&key, 0o600);
    ClientTls::read(&certificate, &key).unwrap()
}

/// Starts servers with a certificate, and returns them with a connector that trusts it.
pub(super) fn start(options: ServerOptions) -> (Bench, TlsConnector) {
    start_with(options, |_| {})
}

pub(super) fn start_with(
    options: ServerOptions,
    prepare: impl FnOnce(&mut Servers),
) -> (Bench, TlsConnector) {
    let (bench, roots) = start_with_roots(options, prepare);
    (bench, trusting(&roots))
}

pub(super) async fn secure(connector: &TlsConnector, stream: TcpStream) -> TlsStream<TcpStream> {
    let connecting = connector.connect("localhost".try_into().unwrap(), stream);
    timeout(PATIENCE, connecting).await.expect("in time").expect("a handshake")
}

/// Starts servers with a certificate, and returns them with the roots that trust it.
fn start_with_roots(
    options: ServerOptions,
    prepare: impl FnOnce(&mut Servers),
) -> (Bench, RootCertStore) {
    let dir = tempfile::tempdir().unwrap();
    let tls = Some(Arc::new(make_certificate(dir.path())));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_certificates(&dir.path().join("cert.pem")).unwrap());
    (Bench::start_with(ServerOptions { tls, ..options }, prepare), roots)
}

fn trusting(roots: &RootCertStore) -> TlsConnector {
    TlsConnector::from(Arc::new(offering(tls_provider().kx_groups, roots)))
}

fn offering(kx_groups: Vec<&'static dyn SupportedKxGroup>, roots: &RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(CryptoProvider { kx_groups, ..tls_provider() }))
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(roots.clone())
        .with_no_client_auth()
}

/// Returns a client's connection and the records of its hello, which are not sent yet.
fn hello(config: ClientConfig) -> (ClientConnection, Vec<u8>) {
    let mut client =
        ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let mut records = Vec::new();
    while client.write_tls(&mut records).unwrap() > 0 {}
    (client, records)
}

#[tokio::test]
async fn the_slow_key_exchange_is_only_for_clients_that_offer_no_other() {
    let (bench, roots) = start_with_roots(ServerOptions::default(), |_| {});
    for (kx_groups, group, kind) in [
        (tls_provider().kx_groups, NamedGroup::X25519, HandshakeKind::Full),
        (vec![SECP256R1, SECP384R1], NamedGroup::secp256r1, HandshakeKind::Full),
        (vec![SECP384R1, X25519], NamedGroup::X25519, HandshakeKind::FullWithHelloRetryRequest),
        (vec![SECP384R1], NamedGroup::secp384r1, HandshakeKind::Full),
    ] {
        let connector = TlsConnector::from(Arc::new(offering(kx_groups, &roots)));
        let client = secure(&connector, bench.chain().await).await;
        let (_, connection) = client.get_ref();
        let chosen = connection.negotiated_key_exchange_group().unwrap().name();
        assert_eq!((chosen, connection.handshake_kind()), (group, Some(kind)));
    }
}

#[tokio::test]
async fn a_hello_may_arrive_in_several_segments_and_records() {
    let (mut bench, roots) = start_with_roots(ServerOptions::default(), |_| {});
    for group in [X25519, SECP384R1] {
        for max_fragment_size in [None, Some(64)] {
            let mut config = offering(vec![group], &roots);
            config.max_fragment_size = max_fragment_size;
            let (client, records) = hello(config);
            let mut tcp = bench.chain().await;
            tcp.set_nodelay(true).unwrap();
            for segment in records.chunks(100) {
                tcp.write_all(segment).await.unwrap();
                sleep(Duration::from_millis(20)).await;
            }
            let tcp = tcp.into_std().unwrap();
            tcp.set_nonblocking(false).unwrap();
            tcp.set_read_timeout(Some(PATIENCE)).unwrap();
            let mut client = StreamOwned::new(client, tcp);
            let client = tokio::task::spawn_blocking(move || {
                io::Write::write_all(&mut client, CONNECT).map(|()| client)
            });
            let client = client.await.unwrap().expect("a handshake");
            assert_eq!(client.conn.negotiated_key_exchange_group().unwrap().name(), group.name());
            let session = bench.connected().await;
            drop(client);
            assert_eq!(bench.command().await, Command::HalfClose { session });
        }
    }
}

#[tokio::test]
async fn a_client_that_closes_within_its_hello_is_let_go_at_once() {
    let first_message_deadline = 10 * PATIENCE;
    let (bench, connector) = start(ServerOptions { first_message_deadline, ..Default::default() });
    let (_, records) = hello(ClientConfig::clone(connector.config()));
    let mut tcp = bench.chain().await;
    tcp.write_all(&records[..100]).await.unwrap();
    sleep(Duration::from_millis(20)).await;
    tcp.shutdown().await.unwrap();
    assert!(rest(&mut tcp).await.is_empty());
    bench.all_gone().await;
    assert_eq!(bench.rejected("tls"), 0);
}

#[tokio::test]
async fn a_hello_without_a_common_key_exchange_gets_an_alert() {
    const ALERT: u8 = 21;
    let (bench, roots) = start_with_roots(ServerOptions::default(), |_| {});
    let (_, mut records) = hello(offering(vec![X25519], &roots));
    // The extension that lists the groups: its type, two lengths, and X25519. It gets X448.
    let groups = records.windows(8).position(|bytes| bytes == [0, 10, 0, 4, 0, 2, 0, 29]).unwrap();
    records[groups + 7] = 30;
    let mut tcp = bench.chain().await;
    tcp.write_all(&records).await.unwrap();
    assert_eq!(timeout(PATIENCE, tcp.read_u8()).await.unwrap().unwrap(), ALERT);
    eventually("it is counted", || bench.rejected("tls") == 1).await;
}

#[tokio::test]
async fn tls_and_plaintext_clients_share_a_port() {
    let (mut bench, connector) = start(ServerOptions::default());
    let mut client = secure(&connector, bench.chain().await).await;
    client.write_all(CONNECT).await.unwrap();
    let session = bench.connected().await;
    let (_plain, other) = bench.waiting().await;
    bench.tell(session, Part::Tail, AfterSend::Stay);
    bench.tell(other, Part::Tail, AfterSend::Stay);
    let mut told = vec![0; TAIL.len()];
    client.read_exact(&mut told).await.unwrap();
    assert_eq!(told, TAIL);
    // TLS's `close_notify` counts as a half-close, so the legacy client still gets its answer.
    client.shutdown().await.unwrap();
    assert_eq!(bench.command().await, Command::HalfClose { session });
    bench.tell(session, Part::Head, AfterSend::Close);
    told.clear();
    timeout(PATIENCE, client.read_to_end(&mut told)).await.unwrap().expect("a goodbye, no cut");
    assert_eq!(told, HEAD);
}

/// A TLS record that is larger than the read buffer is handled fully, without waiting for more
/// input.
#[tokio::test]
async fn a_long_record_is_read_to_its_end() {
    const COUNT: usize = 15;
    let (bench, connector) = start(ServerOptions::default());
    let mut client = secure(&connector, bench.chain().await).await;
    let ping = format!("{{\"msg\":\"PING\",\"v\":2,\"pad\":\"{}\"}}\n", "x".repeat(600));
    client.write_all(ping.repeat(COUNT).as_bytes()).await.unwrap();
    let mut heard = Vec::new();
    while String::from_utf8_lossy(&heard).matches("PONG").count() < COUNT {
        let count = timeout(PATIENCE, client.read_buf(&mut heard)).await.unwrap().unwrap();
        assert!(count > 0, "the connection was closed");
    }
    client.shutdown().await.unwrap();
    bench.all_gone().await;
}

/// Writing the first PONG fails while most of the input, including the LEAVE, is still encrypted.
#[tokio::test]
async fn a_leave_over_tls_applies_after_the_client_has_closed() {
    let (mut bench, connector) = start(ServerOptions::default());
    let mut client = secure(&connector, bench.chain().await).await;
    let mut told = Vec::new();
    client.write_all(protocol_2::sign_in().as_bytes()).await.unwrap();
    let request = protocol_2::next_sign_in(&mut bench).await;
    // Read HELLO first. Closing a socket with unread input makes the kernel discard its unsent
    // output.
    while !String::from_utf8_lossy(&told).contains('}') {
        client.read_buf(&mut told).await.unwrap();
    }
    let ping = format!("{{\"msg\":\"PING\",\"pad\":\"{}\"}}\n", "x".repeat(3900));
    client.write_all((ping.repeat(6) + "{\"msg\":\"LEAVE\"}").as_bytes()).await.unwrap();
    drop(client);
    let session = request.session;
    assert_eq!(bench.command().await, Command::Leave { session });
    assert_eq!(bench.command().await, Command::Disconnect { session });
}

#[tokio::test]
async fn a_stalled_tls_handshake_times_out_and_counts_as_silent() {
    let first_message_deadline = Duration::from_millis(300);
    let options = ServerOptions { first_message_deadline, silent_max: 2, ..Default::default() };
    let (bench, connector) = start(options);
    let mut crowd = Vec::new();
    for _ in 0..3 {
        let mut client = bench.chain().await;
        client.write_all(&[22, 3, 1]).await.unwrap(); // an incomplete TLS record header
        crowd.push(client);
    }
    for client in &mut crowd {
        rest(client).await;
    }
    assert_eq!((bench.rejected("silent"), bench.rejected("overdue")), (1, 2));

    // Input that only begins like a TLS handshake gets an alert, and is counted.
    let mut client = bench.chain().await;
    client.write_all(&[22; 64]).await.unwrap();
    let _ = client.read(&mut [0; 64]).await;
    eventually("it is counted", || bench.rejected("tls") == 1).await;

    // A client that does not trust the certificate aborts its handshake. The next client is served.
    let strict = trusting(&RootCertStore::empty());
    let refused = strict.connect("localhost".try_into().unwrap(), bench.chain().await).await;
    assert!(refused.is_err());
    drop(secure(&connector, bench.chain().await).await);
    bench.all_gone().await;
}

#[tokio::test]
async fn close_notify_in_one_segment_with_a_message_is_noticed() {
    let (mut bench, connector) = start(ServerOptions::default());
    let (mut tcp, mut tls) = secure(&connector, bench.chain().await).await.into_inner();
    io::Write::write_all(&mut tls.writer(), CONNECT).unwrap();
    tls.send_close_notify();
    let mut segment = Vec::new();
    while tls.write_tls(&mut segment).unwrap() > 0 {}
    tcp.write_all(&segment).await.unwrap();
    let session = bench.connected().await;
    assert_eq!(bench.command().await, Command::HalfClose { session });
}

#[tokio::test]
async fn a_proxy_header_before_the_handshake_is_skipped_and_not_trusted() {
    for header in proxy::tests::HEADERS {
        for is_read_alone in [false, true] {
            let (mut bench, connector) = start(ServerOptions::default());
            let mut tcp = bench.chain().await;
            tcp.write_all(header).await.unwrap();
            if is_read_alone {
                sleep(Duration::from_millis(20)).await;
            }
            let mut client = secure(&connector, tcp).await;
            client.write_all(CONNECT).await.unwrap();
            let Command::Connect { source, .. } = bench.command().await else { panic!() };
            assert_eq!(source, Source::of([127, 0, 0, 1].into()));
        }
    }
}
