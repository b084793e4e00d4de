//! Plain quinn on loopback with its default settings: one stream, written 16 KiB at a time.

use std::{
    future::pending,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
};

use quinn::{
    ClientConfig, Endpoint, EndpointConfig, ServerConfig, TokioRuntime,
    rustls::{RootCertStore, pki_types::PrivatePkcs8KeyDer},
};

use crate::meter::Meter;

const WRITE_BYTES: usize = 16 * 1024;

/// The buffer size that a node requests for its sockets, so that the comparison is fair.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// Returns the configurations of a server, and of a client that trusts it.
pub(crate) fn configs() -> (ServerConfig, ClientConfig) {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let server = ServerConfig::with_single_cert(vec![made.cert.der().clone()], key.into());
    (server.unwrap(), ClientConfig::with_root_certificates(Arc::new(roots)).unwrap())
}

fn endpoint(server: Option<ServerConfig>) -> Endpoint {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let options = socket2::SockRef::from(&socket);
    options.set_recv_buffer_size(SOCKET_BUFFER_BYTES).unwrap();
    options.set_send_buffer_size(SOCKET_BUFFER_BYTES).unwrap();
    Endpoint::new(EndpointConfig::default(), server, socket, Arc::new(TokioRuntime)).unwrap()
}

pub(crate) async fn send(config: ClientConfig, to: &OnceLock<SocketAddr>, meter: &Meter) {
    let endpoint = endpoint(None);
    let connection = endpoint.connect_with(config, *to.wait(), "localhost").unwrap().await.unwrap();
    let mut stream = connection.open_uni().await.unwrap();
    let bytes = vec![0; WRITE_BYTES];
    while !meter.is_over.load(Relaxed) {
        stream.write_all(&bytes).await.unwrap();
        meter.sent.fetch_add(WRITE_BYTES as u64, Relaxed);
    }
    pending().await
}

pub(crate) async fn receive(config: ServerConfig, at: &OnceLock<SocketAddr>, meter: &Meter) {
    let endpoint = endpoint(Some(config));
    at.set(endpoint.local_addr().unwrap()).unwrap();
    let connection = endpoint.accept().await.unwrap().await.unwrap();
    let mut stream = connection.accept_uni().await.unwrap();
    let mut buffer = vec![0; WRITE_BYTES];
    while let Ok(Some(count)) = stream.read(&mut buffer).await {
        meter.received.fetch_add(count as u64, Relaxed);
    }
}
