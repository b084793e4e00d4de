//! The TURN server without sockets, in virtual time.

mod fuzz;
#[path = "../../../../tests/service/relay/messages.rs"]
mod messages;

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use turn_client_proto::types::{
    AddressFamily,
    attribute::{EvenPort, RequestedAddressFamily, RequestedTransport},
    message::ALLOCATE,
    stun::{
        attribute::{Nonce, Realm, Username},
        message::{IntegrityAlgorithm, LongTermKeyCredentials, Message, MessageWriteVec},
        prelude::*,
    },
};

use self::messages::{
    Ask, CHANNEL, SUCCESS, Signer, channel_data, code, payload, relayed, send_indication,
};
use super::{framing::*, *};
use crate::{
    base::{
        clock,
        ids::{MemberId, MemberIdExt as _},
        turn::{REALM, STREAM_NONCE},
    },
    telemetry::metrics::{Metrics, labels::RELAY_DROP_REASONS},
};

/// Records what the server sends.
#[derive(Default)]
struct SentLog {
    messages: Vec<(FiveTuple, Vec<u8>)>,
    is_limited: bool,
}

impl TurnOutput for SentLog {
    fn may_answer(&mut self, _: &FiveTuple) -> bool {
        !self.is_limited
    }

    fn send(&mut self, to: &FiveTuple, parts: &[&[u8]]) -> Result<(), DropReason> {
        self.messages.push((*to, parts.concat()));
        Ok(())
    }
}

struct TurnRig {
    issuer: Arc<CredentialIssuer>,
    server: TurnServer,
    metrics: Metrics,
    sent: SentLog,
    now: Instant,
}

#[derive(Clone)]
struct TestEnd {
    at: FiveTuple,
    signer: Signer,
}

fn tuple(client: &str) -> FiveTuple {
    let client = client.parse().unwrap();
    FiveTuple { client, transport: ClientTransport::Udp, socket: 0, server: None }
}

impl TurnRig {
    fn new(options: RelayOptions) -> Self {
        let now = clock::now();
        let issuer = Arc::new(CredentialIssuer::new(b"secret", u64::MAX, now));
        let metrics = Metrics::new();
        let server = TurnServer::new(Arc::clone(&issuer), options, &metrics, now);
        Self { issuer, server, metrics, sent: SentLog::default(), now }
    }

    fn grant(&self, at: [&str; 2]) -> [TestEnd; 2] {
        self.grant_for(GrantKind::Neighbours, at)
    }

    fn grant_for(&self, kind: GrantKind, at: [&str; 2]) -> [TestEnd; 2] {
        let credentials = self.issuer.issue(
            self.issuer.next_grant(),
            kind,
            Some([MemberId::from_raw(1), MemberId::from_raw(2)]),
            Duration::from_secs(600),
            self.now,
        );
        [0, 1].map(|end| TestEnd {
            at: tuple(at[end]),
            signer: Signer::new(&credentials[end].user, &credentials[end].pass),
        })
    }

    /// Returns two ends with a channel between them, and their relayed addresses.
    fn link(&mut self, at: [&str; 2]) -> ([TestEnd; 2], [SocketAddr; 2]) {
        let mut ends = self.grant(at);
        let addresses = ends.each_mut().map(|end| relayed(&self.response(end, Ask::Allocate)));
        for (end, peer) in ends.iter_mut().zip(addresses.iter().rev()) {
            assert_eq!(self.ask(end, Ask::Bind(CHANNEL, *peer)), SUCCESS);
        }
        (ends, addresses)
    }

    /// Returns the one message that `bytes` cause, and its destination.
    fn send(&mut self, from: FiveTuple, bytes: &[u8]) -> Result<(FiveTuple, Vec<u8>), DropReason> {
        let handled = self.server.handle(&from, bytes, self.now, &mut self.sent);
        assert_eq!(self.sent.messages.len(), usize::from(handled.is_ok()));
        handled.map(|()| self.sent.messages.remove(0))
    }

    fn response(&mut self, TestEnd { at, signer }: &mut TestEnd, ask: Ask) -> Vec<u8> {
        signer.ask(ask, |request| {
            let (to, response) = self.send(*at, request).unwrap();
            assert_eq!(to, *at);
            response
        })
    }

    fn ask(&mut self, end: &mut TestEnd, ask: Ask) -> u16 {
        code(&self.response(end, ask))
    }

    fn wait(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        self.server.expire(self.now);
    }
}

const ENDS: [&str; 2] = ["203.0.113.1:5000", "[2001:db8::2]:5000"];
const OTHERS: [&str; 2] = ["203.0.113.3:5000", "203.0.113.4:5000"];

#[test]
fn data_needs_both_permissions_and_uses_a_channel_if_there_is_one() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let [mut a, mut b] = rig.grant(ENDS);
    assert_eq!(rig.send(a.at, &channel_data(b"x")), Err(DropReason::NoAllocation));
    let of_a = relayed(&rig.response(&mut a, Ask::Allocate));
    let of_b = relayed(&rig.response(&mut b, Ask::Allocate));
    assert!(of_b.is_ipv4() && of_a != of_b);
    let hello = send_indication(of_b, b"hello");
    for (end, peer) in [(&mut a, of_b), (&mut b, of_a)] {
        assert_eq!(rig.send(tuple(ENDS[0]), &hello), Err(DropReason::NoPermission));
        assert_eq!(rig.ask(end, Ask::Permit(peer)), SUCCESS);
    }
    let (to, indication) = rig.send(a.at, &hello).unwrap();
    assert_eq!((to, indication[1], payload(&indication).unwrap()), (b.at, 0x17, b"hello".into()));
    assert_eq!(rig.send(a.at, &channel_data(b"x")), Err(DropReason::NoPermission));
    assert_eq!(rig.ask(&mut b, Ask::Bind(CHANNEL, of_a)), SUCCESS);
    assert_eq!(rig.send(a.at, &hello), Ok((b.at, b"\x40\x01\0\x05hello".to_vec())));
    assert_eq!(rig.ask(&mut b, Ask::Refresh(0)), SUCCESS);
    assert_eq!(rig.send(a.at, &hello), Err(DropReason::NoPeer));
}

#[test]
fn two_grants_cannot_reach_each_other() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let (([mut a, _], own), ([c, _], others)) = (rig.link(ENDS), rig.link(OTHERS));
    for peer in [own[0], others[0], others[1], c.at.client] {
        assert_eq!(rig.ask(&mut a, Ask::Bind(CHANNEL + 1, peer)), 403);
        assert_eq!(rig.send(a.at, &send_indication(peer, b"x")), Err(DropReason::ForbiddenPeer));
    }
    assert_eq!(rig.ask(&mut TestEnd { at: a.at, ..c }, Ask::Refresh(0)), 441);
    assert!(rig.server.has_allocation(&a.at));
}

#[test]
fn invalid_requests_get_their_standard_errors() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let ([mut a, _], [_, peer]) = rig.link(ENDS);
    for (ask, expected) in [
        (Ask::Allocate, 437),
        (Ask::Bind(CHANNEL + 1, peer), 400),
        (Ask::Bind(0x3fff, peer), 400),
        (Ask::Permit("[2001:db8::9]:1".parse().unwrap()), 443),
    ] {
        assert_eq!(rig.ask(&mut a, ask), expected, "{ask:?}");
    }
    let [mut c, _] = rig.grant(OTHERS);
    assert_eq!(rig.ask(&mut c, Ask::Refresh(600)), 437);
    let (udp, tcp) = (RequestedTransport::new(17), RequestedTransport::new(6));
    let (ipv6, even) = (RequestedAddressFamily::new(AddressFamily::IPV6), EvenPort::new(false));
    let cases: [(&[&dyn AttributeWrite], u16); _] =
        [(&[], 400), (&[&tcp], 442), (&[&udp, &ipv6], 440), (&[&udp, &even], 420)];
    for (attributes, expected) in cases {
        let mut request = Message::builder_request(ALLOCATE, MessageWriteVec::new());
        attributes.iter().for_each(|it| request.add_attribute(*it).unwrap());
        assert_eq!(code(&rig.send(c.at, &c.signer.sign(request)).unwrap().1), expected);
        assert!(!rig.server.has_allocation(&c.at));
    }
}

#[test]
fn a_request_can_be_retransmitted_but_not_replayed_from_elsewhere() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let [mut a, _] = rig.grant(ENDS);
    rig.ask(&mut a, Ask::Refresh(0));
    let request = a.signer.sign(Ask::Allocate.unsigned());
    let first = rig.send(a.at, &request).unwrap();
    assert_eq!((code(&first.1), rig.send(a.at, &request).unwrap()), (SUCCESS, first));
    assert_eq!(code(&rig.send(tuple(OTHERS[0]), &request).unwrap().1), 438);
    assert!(rig.server.has_allocation(&a.at));
}

#[test]
fn only_a_stream_may_skip_the_challenge_and_it_still_needs_the_password() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let ttl = Duration::from_secs(600);
    let [own, _] = rig.issuer.issue(1, GrantKind::Neighbours, None, ttl, rig.now);
    for (transport, pass, expected) in [
        (ClientTransport::Udp, &own.pass[..], 438),
        (ClientTransport::Tcp, "wrong", 401),
        (ClientTransport::Tcp, &own.pass[..], SUCCESS),
    ] {
        let mut request = Ask::Allocate.unsigned();
        request.add_attribute(&Username::new(&own.user).unwrap()).unwrap();
        request.add_attribute(&Realm::new(REALM).unwrap()).unwrap();
        request.add_attribute(&Nonce::new(STREAM_NONCE).unwrap()).unwrap();
        let key = LongTermKeyCredentials::new(own.user.clone(), pass.into(), REALM.into());
        let key = key.make_key(IntegrityAlgorithm::Sha1);
        request.add_message_integrity_with_key(&key, IntegrityAlgorithm::Sha1).unwrap();
        let from = FiveTuple { transport, ..tuple(ENDS[0]) };
        assert_eq!(code(&rig.send(from, &request.finish()).unwrap().1), expected, "{transport:?}");
    }
}

#[test]
fn a_link_outlives_its_credentials_and_moves_to_a_new_address() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let ([mut a, mut b], [of_a, of_b]) = rig.link(ENDS);
    let [mut unused, _] = rig.grant(OTHERS);
    // Long enough for nonces to go stale.
    for _ in 0..20 {
        rig.wait(599);
        assert_eq!([&mut a, &mut b].map(|end| rig.ask(end, Ask::Refresh(600))), [SUCCESS; 2]);
    }
    assert_eq!(rig.ask(&mut unused, Ask::Allocate), 401);
    let mut moved = TestEnd { at: tuple(OTHERS[1]), ..a.clone() };
    assert_eq!(relayed(&rig.response(&mut moved, Ask::Allocate)), of_a);
    assert_eq!(rig.ask(&mut moved, Ask::Bind(CHANNEL, of_b)), SUCCESS);
    assert_eq!(rig.send(b.at, &channel_data(b"x")).unwrap().0, moved.at);
    assert_eq!(rig.ask(&mut a, Ask::Refresh(0)), 437, "the old address cannot end it");
    rig.wait(600);
    assert_eq!(rig.send(b.at, &channel_data(b"x")), Err(DropReason::NoAllocation));
    assert_eq!(rig.ask(&mut moved, Ask::Allocate), 401);
}

#[test]
fn routine_responses_are_not_counted_as_errors() {
    let errors = |rig: &TurnRig| {
        let text = rig.metrics.render();
        let lines = text.lines().filter_map(|it| it.strip_prefix("emnetchain_relay_errors_total"));
        Vec::from_iter(lines.filter(|it| !it.ends_with(" 0")).map(str::to_owned))
    };
    let mut rig = TurnRig::new(RelayOptions::default());
    let ([mut a, mut b], _) = rig.link(ENDS);
    let [mut unused, _] = rig.grant(OTHERS);

    // A page tries the ticket of another instance here.
    let elsewhere = CredentialIssuer::new(b"another", 0, rig.now);
    let [ticket, _] =
        elsewhere.issue(7, GrantKind::Neighbours, None, Duration::from_secs(600), rig.now);
    let mut page = TestEnd { at: unused.at, signer: Signer::new(&ticket.user, &ticket.pass) };
    assert_eq!(rig.ask(&mut page, Ask::Allocate), 401);
    assert_eq!(rig.metrics.relay_unknown_credentials.get(), 1);
    // The link lasts until its nonces are stale, and then one end repeats its release.
    for _ in 0..7 {
        rig.wait(599);
        assert_eq!([&mut a, &mut b].map(|end| rig.ask(end, Ask::Refresh(600))), [SUCCESS; 2]);
    }
    assert_eq!([(); 2].map(|()| rig.ask(&mut a, Ask::Refresh(0))), [SUCCESS, 437]);
    assert_eq!(errors(&rig), [""; 0]);

    assert_eq!(rig.ask(&mut unused, Ask::Allocate), 401);
    assert_eq!(rig.ask(&mut a, Ask::Refresh(600)), 437);
    assert_eq!(errors(&rig), ["{code=\"401\"} 1", "{code=\"437\"} 1"]);
}

#[test]
fn unauthenticated_requests_are_rate_limited_apart_from_allocations() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let ([a, _], _) = rig.link(ENDS);
    let bare = Message::builder_request(ALLOCATE, MessageWriteVec::new()).finish();
    assert_eq!((bare.len(), rig.send(a.at, &bare).unwrap().1.len()), (20, 72));
    rig.sent.is_limited = true;
    assert_eq!(rig.send(a.at, &bare), Err(DropReason::Rate));
    rig.wait(1);
    let refresh = a.signer.sign(Ask::Refresh(600).unsigned());
    assert_eq!((0..60).filter(|_| rig.send(a.at, &refresh).is_ok()).count(), 50);
}

#[test]
fn allocations_are_limited_per_source_once_they_are_scarce() {
    let limits = RelayOptions { allocations_max: 6, ..RelayOptions::default() };
    let mut rig = TurnRig::new(RelayOptions { allocations_per_source_max: 2, ..limits });
    let mut allocate = |at: &str| {
        let [mut end, _] = rig.grant([at, at]);
        (rig.ask(&mut end, Ask::Allocate), end)
    };
    let site = [1, 2, 3, 4].map(|net| allocate(&format!("[2001:db8:0:{net}::1]:5000")));
    assert_eq!(site.each_ref().map(|it| it.0), [SUCCESS, SUCCESS, SUCCESS, 486]);
    let local = [1, 2, 3, 4].map(|port| allocate(&format!("10.0.0.1:{port}")).0);
    assert_eq!(local, [SUCCESS, SUCCESS, SUCCESS, 508]);
    let mut moved = TestEnd { at: tuple("[2001:db8::1]:6000"), ..site[0].1.clone() };
    assert_eq!(rig.ask(&mut moved, Ask::Allocate), SUCCESS, "a replacement takes no room");
}

#[test]
fn member_links_leave_a_quarter_of_each_limit_to_neighbours() {
    use GrantKind::{Members, Neighbours};

    let limits = RelayOptions { allocations_max: 40, ..RelayOptions::default() };
    let mut rig = TurnRig::new(RelayOptions { allocations_per_source_max: 8, ..limits });
    let mut ports = 1000..;
    let mut fill = |kind, ip: &str| {
        let mut allocate = |port| {
            let at = format!("{ip}:{port}");
            let [mut end, _] = rig.grant_for(kind, [&at, &at]);
            rig.ask(&mut end, Ask::Allocate)
        };
        ports.by_ref().map(&mut allocate).enumerate().find(|(_, code)| *code != SUCCESS).unwrap()
    };
    assert_eq!(fill(Members, "203.0.113.1"), (20, 486), "no address is bound until half are used");
    assert_eq!(fill(Neighbours, "203.0.113.1"), (2, 486));
    assert_eq!(fill(Members, "203.0.113.2"), (6, 486));
    assert_eq!(fill(Members, "10.0.0.1"), (2, 508));
    assert_eq!(fill(Neighbours, "10.0.0.1"), (10, 508));
}

#[test]
fn each_direction_has_a_burst_and_then_its_rate() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let ([a, b], _) = rig.link(ENDS);
    let packet = channel_data(&[0; 1250]);
    let passed = |rig: &mut TurnRig, at| (0..300).filter(|_| rig.send(at, &packet).is_ok()).count();
    assert_eq!([a.at, b.at].map(|at| passed(&mut rig, at)), [250; 2]);
    assert_eq!(rig.send(a.at, &packet), Err(DropReason::LinkQuota));
    rig.now += Duration::from_millis(100);
    assert_eq!(passed(&mut rig, a.at), 100);
}

#[test]
fn other_protocols_are_not_taken_for_turn() {
    let allocate = Ask::Allocate.unsigned().finish();
    assert!((0..8).all(|cut| opens_turn(&allocate[..cut]).is_none()));
    assert_eq!(opens_turn(&allocate), Some(true));
    for other in [&b"{"[..], b"\x16\x03", b"GET /", b"\0{}", b"\0\0\0\0\0"] {
        assert_eq!(opens_turn(other), Some(false));
    }
    assert!(is_turn_datagram(&allocate) && is_turn_datagram(&channel_data(b"odd")));
    for other in [&b""[..], b"ping", b"HELLO", b"\0\x01\0\0\x21\x12\xa4\x42EMNetChain.."] {
        assert!(!is_turn_datagram(other));
    }
}

#[test]
fn drop_reasons_match_their_labels() {
    use DropReason::*;
    let reasons = [ForbiddenPeer, InstanceQuota, LinkQuota, Malformed, NoAllocation, NoPeer];
    for reason in reasons.into_iter().chain([NoPermission, QueueFull, Rate, SendError]) {
        let label = RELAY_DROP_REASONS[reason as usize].replace('_', "");
        assert_eq!(label, format!("{reason:?}").to_lowercase());
    }
}

#[test]
fn the_allocation_and_the_credential_of_a_departed_client_end() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let ([mut a, b], _) = rig.link(ENDS);
    assert_eq!(rig.server.holders(), [MemberId::from_raw(1), MemberId::from_raw(2)]);
    for _ in 0..3 {
        assert!(rig.send(a.at, &channel_data(b"goodbye")).is_ok());
        rig.wait(10);
        rig.server.revoke(&[MemberId::from_raw(1)], rig.now);
    }
    assert_eq!(rig.send(a.at, &channel_data(b"x")), Err(DropReason::NoAllocation));
    assert_eq!(rig.ask(&mut a, Ask::Allocate), 401);
    assert!(rig.server.has_allocation(&b.at));
}
