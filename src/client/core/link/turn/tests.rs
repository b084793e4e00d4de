//! The allocation against a scripted server, in virtual time.

use turn_client_proto::types::{
    message::{ALLOCATE, CHANNEL_BIND, REFRESH, SEND},
    stun::{
        attribute::{ErrorCode, Nonce, RawAttribute, Realm},
        message::{IntegrityAlgorithm, MessageType, MessageWriteVec, Method},
        prelude::{
            Attribute as _, AttributeStaticType as _, MessageWrite as _, MessageWriteExt as _,
        },
    },
};

use super::*;
use crate::{
    base::clock,
    fuzz::{Target, pieces},
};

const SECOND: Duration = Duration::from_secs(1);

fn address(port: u16) -> SocketAddr {
    ([192, 0, 2, 1], port).into()
}

/// An allocation, and the time.
struct Bench {
    client: Allocation,
    now: Instant,
}

impl Bench {
    fn new(transport: RelayTransport) -> Self {
        let now = clock::now();
        Self { client: Allocation::new(address(3478), transport, "user", "pass", now), now }
    }

    /// Has an allocation of 600 s.
    fn allocated(transport: RelayTransport) -> Self {
        let mut bench = Self::new(transport);
        bench.answer(ALLOCATE, |request| error(request, 401, "one"));
        bench.answer(ALLOCATE, |request| sign(success(request), "pass"));
        assert_eq!(bench.client.relayed(), Some(address(1)));
        bench
    }

    /// Has a channel to port 2.
    fn bound(transport: RelayTransport) -> Self {
        let mut bench = Self::allocated(transport);
        bench.client.set_peer(address(2), bench.now);
        bench.answer(CHANNEL_BIND, |request| sign(success(request), "pass"));
        bench
    }

    fn sent(&mut self) -> Option<Vec<u8>> {
        self.client.poll_transmit(self.now)
    }

    fn receive(&mut self, bytes: &[u8]) -> Vec<Vec<u8>> {
        let mut payloads = Vec::new();
        self.client.handle_bytes(bytes, self.now, |payload| payloads.push(payload.to_vec()));
        payloads
    }

    #[track_caller]
    fn answer(&mut self, method: Method, with: impl FnOnce(&Message<'_>) -> Vec<u8>) {
        let request = self.sent().unwrap();
        let request = Message::from_bytes(&request).unwrap();
        assert_eq!(request.method(), method);
        self.receive(&with(&request));
    }

    fn wait(&mut self) {
        let deadline = self.client.poll_timeout().unwrap();
        assert!(deadline > self.now, "a deadline in the past makes the caller spin");
        self.now = deadline;
        self.client.handle_timeout(deadline);
    }

    #[track_caller]
    fn assert_failed(&self, words: &str) {
        assert!(self.client.failure().is_some_and(|why| why.contains(words)), "{:?}", self.client);
        assert!(!self.client.can_send() && self.client.poll_timeout().is_none());
    }
}

fn error(request: &Message<'_>, code: u16, nonce: &str) -> Vec<u8> {
    let mut response = Message::builder_error(request, MessageWriteVec::new());
    response.add_attribute(&ErrorCode::new(code, "\x1b[2J").unwrap()).unwrap();
    response.add_attribute(&Realm::new("realm").unwrap()).unwrap();
    response.add_attribute(&Nonce::new(nonce).unwrap()).unwrap();
    response.finish()
}

fn success(request: &Message<'_>) -> MessageWriteVec {
    let mut response = Message::builder_success(request, MessageWriteVec::new());
    response.add_attribute(&XorRelayedAddress::new(address(1), request.transaction_id())).unwrap();
    response.add_attribute(&Lifetime::new(600)).unwrap();
    response
}

fn sign(mut message: MessageWriteVec, pass: &str) -> Vec<u8> {
    let key = TurnCredentials::new("user", pass).into_long_term_credentials("realm");
    message.add_message_integrity(&key.into(), IntegrityAlgorithm::Sha1).unwrap();
    message.finish()
}

fn data_indication(from: SocketAddr, payload: &[u8]) -> Vec<u8> {
    let kind = MessageType::from_class_method(MessageClass::Indication, DATA);
    let mut message = Message::builder(kind, 7.into(), MessageWriteVec::new());
    message.add_attribute(&XorPeerAddress::new(from, 7.into())).unwrap();
    message.add_attribute(&Data::new(payload)).unwrap();
    message.finish()
}

/// Returns an allocation at the built-in relay, whose peer is known from the start.
fn with_ticket(transport: RelayTransport, presign: bool) -> Bench {
    let (user, pass, udp, tcp) = ("user".into(), "pass".into(), Vec::new(), Vec::new());
    let ticket = RelayTicket { id: 1, udp, tcp, builtin: true, presign, user, pass };
    let now = clock::now();
    let mut client = Allocation::for_ticket(address(3478), transport, &ticket, now);
    client.set_peer(address(2), now);
    Bench { client, now }
}

#[test]
fn only_a_stream_to_a_relay_that_allows_it_skips_the_challenge() {
    use RelayTransport::{Tcp, Udp};
    for (transport, presign, is_signed) in
        [(Tcp, true, true), (Tcp, false, false), (Udp, true, false)]
    {
        let mut bench = with_ticket(transport, presign);
        let request = bench.sent().unwrap();
        let has_nonce = Message::from_bytes(&request).unwrap().has_attribute(Nonce::TYPE);
        assert_eq!((has_nonce, bench.client.can_send()), (is_signed, is_signed), "{transport}");
    }
}

#[test]
fn a_channel_request_that_overtakes_the_allocation_is_repeated_once() {
    let mut bench = with_ticket(RelayTransport::Udp, true);
    bench.answer(ALLOCATE, |request| error(request, 401, "one"));
    let allocate = bench.sent().unwrap();
    bench.answer(CHANNEL_BIND, |request| error(request, 437, "one"));
    assert_eq!((bench.sent(), bench.client.failure()), (None, None));
    bench.receive(&sign(success(&Message::from_bytes(&allocate).unwrap()), "pass"));
    bench.answer(CHANNEL_BIND, |request| error(request, 437, "one"));
    bench.assert_failed("437");
}

#[test]
fn data_follows_the_channel_request_without_waiting_for_its_response() {
    let mut bench = Bench::new(RelayTransport::Udp);
    bench.client.set_peer(address(2), bench.now);
    bench.client.send(b"too early", bench.now);
    bench.answer(ALLOCATE, |request| error(request, 401, "one"));
    bench.answer(ALLOCATE, |request| sign(success(request), "pass"));
    bench.client.send(b"first", bench.now);
    bench.answer(CHANNEL_BIND, |request| sign(success(request), "pass"));
    assert!(Message::from_bytes(&bench.sent().unwrap()).unwrap().has_method(SEND));
    bench.client.set_peer(address(2), bench.now);
    bench.client.send(b"later", bench.now);
    assert_eq!(bench.sent().unwrap(), b"\x40\0\0\x05later");
    assert_eq!(bench.sent(), None);
}

#[test]
fn only_the_current_peer_is_heard_and_an_earlier_one_keeps_its_channel() {
    let mut bench = Bench::bound(RelayTransport::Udp);
    assert_eq!(bench.receive(&data_indication(address(2), b"a")), [b"a"]);
    assert!(bench.receive(&data_indication(address(3), b"a")).is_empty());
    bench.client.set_peer(address(3), bench.now);
    assert!(bench.receive(b"\x40\0\0\x01a").is_empty());
    assert_eq!(bench.receive(b"\x40\x01\0\x01a"), [b"a"]);
    bench.client.set_peer(address(2), bench.now);
    bench.answer(CHANNEL_BIND, |request| error(request, 403, "one"));
    assert_eq!(bench.receive(b"\x40\0\0\x01a"), [b"a"], "the refusal was for the old peer");
    (10..100).for_each(|port| bench.client.set_peer(address(port), bench.now));
    bench.assert_failed("too many peer addresses");
}

#[test]
fn a_stream_is_padded_and_may_be_cut_anywhere() {
    let mut bench = Bench::bound(RelayTransport::Tcp);
    bench.client.send(b"a", bench.now);
    let stream = [bench.sent().unwrap(), data_indication(address(2), b"b")].concat().repeat(2);
    assert!(stream.starts_with(b"\x40\0\0\x01a\0\0\0"));
    for size in 1..=stream.len() {
        let payloads: Vec<_> = stream.chunks(size).flat_map(|it| bench.receive(it)).collect();
        assert_eq!(payloads.concat(), b"abab");
    }
    bench.receive(b"HTTP/1.1 400");
    bench.assert_failed("does not speak TURN");
}

#[test]
fn refreshes_keep_it_for_a_day_despite_stale_nonces_and_an_outage() {
    let mut bench = Bench::bound(RelayTransport::Udp);
    let start = bench.now;
    let (mut bound_at, mut refreshed_at) = (start, start);
    while bench.now < start + 86_400 * SECOND {
        bench.wait();
        let elapsed = bench.now.duration_since(start).as_secs();
        let nonce = (elapsed / 1000).to_string();
        while let Some(request) = bench.sent() {
            let request = Message::from_bytes(&request).unwrap();
            if (3590..3690).contains(&elapsed) {
                continue;
            } else if request.attribute::<Nonce>().unwrap().nonce() != nonce {
                bench.receive(&error(&request, 438, &nonce));
                continue;
            }
            *(if request.has_method(REFRESH) { &mut refreshed_at } else { &mut bound_at }) =
                bench.now;
            bench.receive(&sign(success(&request), "pass"));
        }
        assert!(bench.now < (bound_at + 300 * SECOND).min(refreshed_at + 600 * SECOND));
        assert!(bench.client.can_send());
    }
}

#[test]
fn a_silent_server_is_given_up() {
    for (transport, transmissions) in [(RelayTransport::Udp, 7), (RelayTransport::Tcp, 1)] {
        let mut bench = Bench::new(transport);
        let (start, mut sent) = (bench.now, 0);
        while bench.client.failure().is_none() {
            sent += std::iter::from_fn(|| bench.sent()).count();
            bench.wait();
        }
        bench.assert_failed("does not answer");
        assert_eq!((sent, bench.now.duration_since(start).as_secs()), (transmissions, 9));

        let mut bench = Bench::bound(transport);
        let start = bench.now;
        while bench.client.failure().is_none() {
            bench.wait();
        }
        bench.assert_failed("expired");
        assert_eq!(bench.now, start + 600 * SECOND);
    }
}

#[test]
fn a_refusal_is_explained_without_the_servers_text() {
    for (code, words) in [(401, "wrong or expired"), (486, "quota"), (599, "TURN error 599")] {
        let mut bench = Bench::new(RelayTransport::Udp);
        bench.answer(ALLOCATE, |request| error(request, 401, "one"));
        bench.answer(ALLOCATE, |request| error(request, code, "two"));
        bench.assert_failed(words);
        assert!(!bench.client.failure().unwrap().contains('\x1b') && bench.sent().is_none());
    }
    let mut bench = Bench::new(RelayTransport::Udp);
    for code in [401, 438, 438, 438] {
        bench.answer(ALLOCATE, |request| error(request, code, "one"));
    }
    bench.assert_failed("its own nonce");
}

#[test]
fn a_success_needs_the_right_signature() {
    let mut bench = Bench::new(RelayTransport::Udp);
    bench.answer(ALLOCATE, |request| error(request, 401, "one"));
    bench.answer(ALLOCATE, |request| sign(success(request), "other"));
    bench.wait();
    bench.answer(ALLOCATE, |request| success(request).finish());
    assert_eq!((bench.client.relayed(), bench.client.failure()), (None, None));
    bench.wait();
    bench.answer(ALLOCATE, |request| sign(success(request), "pass"));
    assert!(bench.client.relayed().is_some());
    assert!(!format!("{:?}", bench.client).contains("pass"));
}

#[test]
fn a_release_asks_for_no_lifetime_and_ends_the_timers() {
    let mut bench = Bench::bound(RelayTransport::Udp);
    bench.client.release(bench.now);
    assert!(!bench.client.can_send());
    bench.answer(REFRESH, |request| error(request, 438, "two"));
    bench.answer(REFRESH, |request| {
        assert_eq!(request.attribute::<Lifetime>().unwrap().seconds(), 0);
        sign(success(request), "pass")
    });
    assert_eq!((bench.client.poll_timeout(), bench.client.failure()), (None, None));
}

/// The library slices this nonce within a character.
#[test]
fn a_nonce_that_is_not_ascii_is_ignored() {
    let mut bench = Bench::new(RelayTransport::Udp);
    bench.answer(ALLOCATE, |request| error(request, 401, "obMatJos2abcé"));
    assert_eq!((bench.sent(), bench.client.failure()), (None, None));
}

/// Mutated messages reach every state with the right transaction id. Half of them get a correct
/// length and signature, so that they pass the first checks.
#[test]
fn fuzz_turn_client() {
    let request = Message::builder_request(ALLOCATE, MessageWriteVec::new()).finish();
    let request = Message::from_bytes(&request).unwrap();
    let mut algorithms = error(&request, 401, "obMatJos2wAAAnonce");
    algorithms.extend(RawAttribute::new(0x8002.into(), &[0, 1, 0, 0, 0, 2, 0, 0]).to_bytes());
    let corpus = [
        algorithms,
        error(&request, 401, "one"),
        error(&request, 438, "two"),
        success(&request).finish(),
        sign(success(&request), "pass"),
        data_indication(address(2), b"payload"),
        data_indication("[2001:db8::1]:2".parse().unwrap(), b""),
        b"\x40\0\0\x03abc\0".to_vec(),
    ];
    Target::new("turn_client", 1 << 20).with(corpus).run(3000, |input, chance| {
        let transport = chance.pick(&[RelayTransport::Udp, RelayTransport::Tcp]);
        let mut bench = Bench::new(transport);
        match chance.below(4) {
            0 => {}
            1 => bench.answer(ALLOCATE, |request| error(request, 401, "one")),
            2 => bench = Bench::allocated(transport),
            _ => {
                bench = Bench::bound(transport);
                bench.now += 300 * SECOND;
            }
        }
        bench.client.set_peer(address(2), bench.now);
        let (request, mut input) = (bench.sent().unwrap(), input.to_vec());
        if input.len() >= 20 {
            input[8..20].copy_from_slice(&request[8..20]);
            if chance.percent(50) {
                input.truncate(input.len() / 4 * 4);
                let length = input.len() as u16 - 20;
                input[2..4].copy_from_slice(&length.to_be_bytes());
                input = signed_again(&input).unwrap_or(input);
            }
        }
        let is_stream = transport == RelayTransport::Tcp;
        for piece in if is_stream { pieces(&input, chance) } else { vec![&input[..]] } {
            bench.receive(piece);
        }
        for _ in 0..3 {
            bench.client.send(b"payload", bench.now);
            if bench.client.poll_timeout().is_some() {
                bench.wait();
            }
        }
        bench.client.release(bench.now);
        framing::parse_stun(&input).is_some()
    });
}

/// Signs a success response that has no signature yet.
fn signed_again(bytes: &[u8]) -> Option<Vec<u8>> {
    let message = framing::parse_stun(bytes).filter(|it| it.has_class(MessageClass::Success))?;
    let mut copy =
        Message::builder(message.get_type(), message.transaction_id(), MessageWriteVec::new());
    for (_, attribute) in message.iter_attributes() {
        let is_last = [0x0008, 0x001c, 0x8028].contains(&attribute.get_type().value());
        (!is_last).then(|| copy.add_attribute(&attribute).ok())??;
    }
    Some(sign(copy, "pass"))
}
