//! The relay forwards between the two allocations of a link, and to nobody else.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpStream, UdpSocket},
    thread,
};

use serde_json::{Value, json};
use turn_client_proto::types::{
    attribute::{ChannelNumber, RequestedTransport, XorPeerAddress, XorRelayedAddress},
    message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION},
    prelude::DelayedTransmitBuild as _,
    stun::{
        attribute::{ErrorCode, Nonce, Realm, Username},
        message::{IntegrityAlgorithm, LongTermCredentials, Message, MessageWriteVec, Method},
        prelude::{MessageWrite as _, MessageWriteExt as _},
    },
    transmit::DelayedMessage,
};

use super::{FIRST_SITE, start_service};
use crate::{
    hosted::Hosted,
    support::{PATIENCE, SILENCE, eventually, identity::identified, net::Access},
};

const THIRD_SITE: u8 = FIRST_SITE + 1;
const CHANNEL: u16 = 0x4000;

/// A protocol 2 session.
struct Session(BufReader<TcpStream>);

impl Session {
    fn join(hosted: &Hosted, number: u16) -> Self {
        let connect = || TcpStream::connect((hosted.net.ip(1), 8081));
        let stream = hosted.net.host(FIRST_SITE).within(connect).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let socket = |port| SocketAddr::new(hosted.net.ip(FIRST_SITE), port + 2 * number);
        let mut session = Self(BufReader::new(stream));
        let connect = json!({
            "msg": "CONNECT", "v": 2, "head": socket(4000), "tail": socket(4001),
            "secret": format!("{number:022}"), "seq": 1,
        });
        session.0.get_mut().write_all(identified(&connect).as_bytes()).unwrap();
        session.expect("WELCOME");
        session
    }

    fn send(&mut self, message: &Value) {
        self.0.get_mut().write_all(format!("{message}\n").as_bytes()).unwrap();
    }

    fn expect(&mut self, kind: &str) -> Value {
        let mut messages = (&mut self.0).lines().map(|line| line.unwrap().parse().unwrap());
        messages.find(|message: &Value| message["msg"] == kind).expect(kind)
    }
}

/// A TURN client that sends to any peer, whether or not the relay has granted a permission.
struct TurnClient {
    socket: UdpSocket,
    user: String,
    password: String,
    challenge: Option<(Realm, Nonce)>,
}

impl TurnClient {
    /// Returns a client and its relayed address.
    fn allocate(hosted: &Hosted, user: &Value, password: &Value) -> (Self, SocketAddr) {
        let socket = hosted.net.host(FIRST_SITE).within(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        socket.connect((hosted.net.ip(1), 3478)).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let [user, password] = [user, password].map(|it| it.as_str().expect("granted").to_owned());
        let mut client = Self { socket, user, password, challenge: None };
        let bytes = client.request(ALLOCATE, None);
        let challenge = Message::from_bytes(&bytes).unwrap();
        client.challenge = Some((challenge.attribute().unwrap(), challenge.attribute().unwrap()));
        let bytes = client.request(ALLOCATE, None);
        let response = Message::from_bytes(&bytes).unwrap();
        let relayed = response.attribute::<XorRelayedAddress>().unwrap();
        (client, relayed.addr(response.transaction_id()))
    }

    fn request(&self, method: Method, peer: Option<SocketAddr>) -> Vec<u8> {
        let mut message = Message::builder_request(method, MessageWriteVec::new());
        let id = message.transaction_id();
        match peer {
            Some(peer) => message.add_attribute(&XorPeerAddress::new(peer, id)).unwrap(),
            None => message.add_attribute(&RequestedTransport::new(17)).unwrap(),
        }
        if method == CHANNEL_BIND {
            message.add_attribute(&ChannelNumber::new(CHANNEL)).unwrap();
        }
        if let Some((realm, nonce)) = &self.challenge {
            message.add_attribute(&Username::new(&self.user).unwrap()).unwrap();
            message.add_attribute(realm).unwrap();
            message.add_attribute(nonce).unwrap();
            let credentials = LongTermCredentials::new(self.user.clone(), self.password.clone());
            let key = credentials.to_key(realm.realm().to_owned());
            message.add_message_integrity(&key.into(), IntegrityAlgorithm::Sha1).unwrap();
        }
        self.socket.send(&message.finish()).unwrap();
        self.receive()
    }

    /// Asks for a permission or a channel, and returns the error code if it is refused.
    fn ask(&self, method: Method, peer: SocketAddr) -> Option<u16> {
        let bytes = self.request(method, Some(peer));
        Message::from_bytes(&bytes).unwrap().attribute::<ErrorCode>().ok().map(|it| it.code())
    }

    /// Sends four bytes as a Send indication, and as ChannelData.
    fn send(&self, peer: SocketAddr, payload: &[u8; 4]) {
        self.socket.send(&DelayedMessage::for_server(peer, &payload[..]).build()).unwrap();
        self.socket.send(&[&CHANNEL.to_be_bytes()[..], &[0, 4], payload].concat()).unwrap();
    }

    fn receive(&self) -> Vec<u8> {
        let mut buffer = [0; 1500];
        let length = self.socket.recv(&mut buffer).unwrap();
        buffer[..length].to_vec()
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_relay_sends_nothing_to_a_third_host() {
    let mut hosted = start_service(&[]);
    hosted.add_client(FIRST_SITE, Access::Home);
    hosted.add_client(THIRD_SITE, Access::Server);
    let capture = hosted.net.capture(THIRD_SITE);
    let [_first, mut second] = [0, 1].map(|number| Session::join(&hosted, number));
    let link = second.expect("CONNECT")["link"].clone();
    second.send(&json!({"msg": "RELAY", "part": "tail", "link": link}));
    let grant = second.expect("RELAY");
    let (own, own_address) = TurnClient::allocate(&hosted, &grant["user"], &grant["pass"]);
    let (peer, peer_address) =
        TurnClient::allocate(&hosted, &grant["peeruser"], &grant["peerpass"]);
    assert_eq!(peer.ask(CHANNEL_BIND, own_address), None);

    let third = [
        (hosted.net.ip(THIRD_SITE), ErrorCode::FORBIDDEN),
        (hosted.net.ipv6(THIRD_SITE), ErrorCode::PEER_ADDRESS_FAMILY_MISMATCH),
    ];
    for (ip, code) in third {
        let address = SocketAddr::new(ip, peer_address.port());
        assert_eq!(own.ask(CREATE_PERMISSION, address), Some(code));
        assert_eq!(own.ask(CHANNEL_BIND, address), Some(code));
        own.send(address, b"lost");
    }
    // A permission for the link's other allocation does not extend to the third host.
    assert_eq!(own.ask(CREATE_PERMISSION, peer_address), None);
    third.iter().for_each(|(ip, _)| own.send((*ip, peer_address.port()).into(), b"lost"));
    own.send(peer_address, b"sent");
    assert!(peer.receive().ends_with(b"sent"), "the partner gets its own data, and only that");
    thread::sleep(SILENCE);
    assert_eq!(capture.bytes_to(THIRD_SITE), 0);

    own.socket.send_to(b"seen", (hosted.net.ip(THIRD_SITE), 9)).unwrap();
    eventually("the capture works", || capture.contains("seen").then_some(()));
}
