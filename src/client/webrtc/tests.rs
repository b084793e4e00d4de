//! A data channel against a stand-in for a browser, which may also misbehave.

use std::{assert_matches, sync::Arc, time::Duration};

use sctp_proto::{
    Association, ClientConfig, DatagramEvent, Endpoint, Event, Payload, ServerConfig,
};

use super::{
    limits::{CHUNKS_AHEAD_MAX, FRAGMENTS_MAX, STREAM, UNSENT_BYTES_MAX},
    sctp::{PEER, open_stream, transport_config},
    *,
};
use crate::{
    base::clock,
    fuzz::{Target, memory},
};

const TICK: Duration = Duration::from_millis(10);

thread_local! {
    /// Makes the next call into a channel on this thread panic.
    pub(crate) static PANICS_NEXT: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The end that begins the SCTP handshake, and has no limits.
pub(crate) struct BrowserChannel {
    dtls: DtlsSession,
    endpoint: Endpoint,
    association: Option<Association>,
    pub(crate) is_open: bool,
    /// The SCTP packets that it has sent.
    sent: Vec<Vec<u8>>,
}

impl BrowserChannel {
    pub(crate) fn new(own: &DtlsIdentity, peer: &str, is_client: bool, now: Instant) -> Self {
        Self {
            dtls: DtlsSession::new(own, peer, is_client, now).unwrap(),
            endpoint: Endpoint::new(Arc::default(), Some(Arc::new(ServerConfig::new()))),
            association: None,
            is_open: false,
            sent: Vec::new(),
        }
    }

    pub(crate) fn handle_datagram(&mut self, datagram: &[u8], now: Instant) -> Vec<Vec<u8>> {
        let mut messages = Vec::new();
        for packet in self.dtls.handle_datagram(datagram, now).unwrap_or_default() {
            let event = self.endpoint.handle(now, PEER, None, None, packet.into());
            let (Some((_, DatagramEvent::AssociationEvent(event))), Some(association)) =
                (event, &mut self.association)
            else {
                continue;
            };
            association.handle_event(event);
            while let Some(event) = association.poll() {
                if matches!(event, Event::Connected) {
                    self.is_open = open_stream(association).is_ok();
                }
            }
            while let Ok(Some(chunks)) = association.stream(STREAM).and_then(|mut it| it.read()) {
                let mut message = vec![0; chunks.len()];
                chunks.read(&mut message).unwrap();
                messages.push(message);
            }
        }
        messages
    }

    pub(crate) fn send(&mut self, message: &[u8]) {
        let stream = self.association.as_mut().and_then(|it| it.stream(STREAM).ok());
        stream.into_iter().for_each(|mut it| _ = it.write(message));
    }

    /// Runs the timers, and returns the datagrams to send.
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<Vec<u8>> {
        _ = self.dtls.handle_timeout(now);
        if self.dtls.is_connected() {
            let association = self.association.get_or_insert_with(|| {
                let mut config = ClientConfig::new();
                config.transport = transport_config();
                self.endpoint.connect(now, config, PEER).unwrap().1
            });
            association.handle_timeout(now);
            if let Some(Payload::RawEncode(all)) =
                association.poll_transmit(now).map(|it| it.payload)
            {
                all.iter().for_each(|packet| self.dtls.send(packet).unwrap());
                self.sent.extend(all.into_iter().map(Vec::from));
            }
        }
        self.dtls.drain_datagrams().collect()
    }
}

/// Both ends, a tick apart.
struct Pair {
    now: Instant,
    native: DataChannel,
    browser: BrowserChannel,
    /// The messages that the native end and the browser have received.
    heard: [Vec<Vec<u8>>; 2],
    /// The datagrams so far, and the numbers of those that are lost.
    count: usize,
    lost: std::ops::Range<usize>,
}

impl Pair {
    fn new(is_native_client: bool) -> Self {
        let identity = DtlsIdentity::generate().unwrap();
        Self::with(&identity, &identity.fingerprint().to_uppercase(), is_native_client)
    }

    fn with(browser: &DtlsIdentity, signalled: &str, is_native_client: bool) -> Self {
        let now = clock::now();
        let own = DtlsIdentity::generate().unwrap();
        Self {
            now,
            native: DataChannel::new(&own, signalled, is_native_client, now).unwrap(),
            browser: BrowserChannel::new(browser, &own.fingerprint(), !is_native_client, now),
            heard: Default::default(),
            count: 0,
            lost: 0..0,
        }
    }

    fn open(is_native_client: bool) -> Self {
        let mut pair = Self::new(is_native_client);
        pair.pass(10 * TICK).unwrap();
        assert!(pair.is_open());
        pair
    }

    fn is_open(&self) -> bool {
        self.native.is_open() && self.browser.is_open
    }

    fn passes(&mut self) -> bool {
        self.count += 1;
        !self.lost.contains(&(self.count - 1))
    }

    fn pass(&mut self, time: Duration) -> Result<(), DataChannelError> {
        let end = self.now + time;
        while self.now < end {
            self.now += TICK;
            self.native.handle_timeout(self.now)?;
            assert!(self.native.poll_timeout() > self.now, "the caller would spin");
            for datagram in Vec::from_iter(self.native.drain_datagrams()) {
                assert!(datagram.len() <= DATAGRAM_BYTES_MAX && is_dtls(&datagram));
                if self.passes() {
                    self.heard[1].extend(self.browser.handle_datagram(&datagram, self.now));
                }
            }
            for datagram in self.browser.poll(self.now) {
                if self.passes() {
                    self.heard[0].extend(self.native.handle_datagram(&datagram, self.now)?);
                }
            }
        }
        Ok(())
    }

    fn send_both_ways(&mut self, message: &[u8]) {
        self.native.send([message], self.now).unwrap();
        self.browser.send(message);
    }

    #[track_caller]
    fn assert_works(&mut self) {
        self.heard = Default::default();
        self.send_both_ways(b"still there");
        self.pass(3 * TICK).unwrap();
        assert_eq!(self.heard, [[b"still there"], [b"still there"]]);
    }

    /// Returns the TSN of the browser's first DATA chunk, from its INIT.
    fn first_tsn(&self) -> u32 {
        u32::from_be_bytes(*self.browser.sent[0][28..].first_chunk().unwrap())
    }

    /// Has the browser send any chunks, in an authentic packet. The replies are lost.
    fn inject(&mut self, chunks: &[u8]) -> Result<Vec<Vec<u8>>, DataChannelError> {
        let mut packet = [&self.browser.sent.last().unwrap()[..8], &[0; 4], chunks].concat();
        chunks::seal(&mut packet);
        self.inject_packet(&packet)
    }

    fn inject_packet(&mut self, packet: &[u8]) -> Result<Vec<Vec<u8>>, DataChannelError> {
        self.browser.dtls.send(packet).unwrap();
        let datagram = self.browser.dtls.drain_datagrams().next().unwrap();
        let messages = self.native.handle_datagram(&datagram, self.now);
        self.native.drain_datagrams().for_each(drop);
        messages
    }
}

fn chunk(kind: u8, flags: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = [&[kind, flags][..], &(4 + body.len() as u16).to_be_bytes(), body].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// The flags of an unordered DATA chunk.
const WHOLE: u8 = 0b111;
const FIRST_FRAGMENT: u8 = 0b110;
const LAST_FRAGMENT: u8 = 0b101;

fn data(tsn: u32, flags: u8, stream: u16) -> Vec<u8> {
    let fields = [&tsn.to_be_bytes()[..], &stream.to_be_bytes(), &[0, 0, 0, 0, 0, 53], b"x"];
    chunk(0, flags, &fields.concat())
}

#[test]
fn messages_of_every_size_pass_in_either_role() {
    for is_client in [true, false] {
        let mut pair = Pair::open(is_client);
        let messages = [1, 1164, 1165, 1232, 2048].map(|size| vec![size as u8; size]);
        messages.iter().for_each(|message| pair.send_both_ways(message));
        pair.pass(50 * TICK).unwrap();
        assert_eq!(pair.heard, [messages.clone(), messages]);
    }
}

#[test]
fn the_handshake_survives_the_loss_of_any_datagram() {
    for is_client in [true, false] {
        for lost in 0..Pair::open(is_client).count {
            let mut pair = Pair::new(is_client);
            pair.lost = lost..lost + 1;
            pair.pass(Duration::from_secs(2)).unwrap();
            assert!(pair.is_open(), "datagram {lost}, {is_client}");
            pair.assert_works();
        }
    }
}

/// Returns a datagram with a part of the one handshake message in another datagram.
fn fragment(datagram: &[u8], span: std::ops::Range<usize>) -> Vec<u8> {
    let (prefix, header, message) = (&datagram[..11], &datagram[13..19], &datagram[25..]);
    let [offset, length] = [span.start, span.len()].map(|it| (it as u32).to_be_bytes());
    let record_length = (12 + span.len() as u16).to_be_bytes();
    [prefix, &record_length, header, &offset[1..], &length[1..], &message[span]].concat()
}

/// The first fragment is lost, and the browser repeats its ClientHello in smaller pieces.
#[test]
fn a_hello_that_is_cut_anew_is_reassembled() {
    let mut pair = Pair::new(false);
    let hello = pair.browser.poll(pair.now).remove(0);
    let end = hello.len() - 25;
    for span in [60..end, 0..30, 25..70] {
        assert_eq!(pair.native.drain_datagrams().count(), 0);
        pair.native.handle_datagram(&fragment(&hello, span), pair.now).unwrap();
    }
    // This ends before the browser's first retransmission.
    pair.pass(10 * TICK).unwrap();
    assert!(pair.is_open());
}

#[test]
fn an_acknowledgement_of_many_gaps_fits_a_datagram() {
    let mut pair = Pair::open(false);
    (0..1000).for_each(|gap| {
        _ = pair.inject(&data(pair.first_tsn().wrapping_add(1 + 2 * gap), WHOLE, 0))
    });
    pair.browser.send(b"one more");
    for datagram in pair.browser.poll(pair.now) {
        pair.native.handle_datagram(&datagram, pair.now).unwrap();
    }
    let longest = pair.native.drain_datagrams().map(|it| it.len()).max().unwrap();
    assert!((DATAGRAM_BYTES_MAX - 4..=DATAGRAM_BYTES_MAX).contains(&longest), "{longest}");
}

#[test]
fn a_certificate_with_another_fingerprint_is_refused() {
    let [browser, other] = [0; 2].map(|_| DtlsIdentity::generate().unwrap());
    for is_client in [true, false] {
        let outcome = Pair::with(&browser, &other.fingerprint(), is_client).pass(10 * TICK);
        assert_matches!(outcome, Err(DataChannelError::Fingerprint));
    }
}

#[test]
fn a_certificate_without_its_private_key_is_refused() {
    let [mut thief, owner] = [0; 2].map(|_| DtlsIdentity::generate().unwrap());
    thief.0.certificate.clone_from(&owner.0.certificate);
    for is_client in [true, false] {
        let outcome = Pair::with(&thief, &owner.fingerprint(), is_client).pass(10 * TICK);
        assert_matches!(outcome, Err(DataChannelError::Dtls(_)));
    }
}

#[test]
fn a_certificate_that_exceeds_a_datagram_causes_no_panic() {
    let mut browser = DtlsIdentity::generate().unwrap();
    browser.0.certificate.resize(4 * RECEIVED_BYTES_MAX, 0);
    let mut pair = Pair::with(&browser, &browser.fingerprint(), false);
    pair.pass(10 * TICK).unwrap();
    pair.assert_works();
}

#[test]
fn an_endless_handshake_is_ended() {
    let mut pair = Pair::new(false);
    let noise = [22; 1024];
    let ended = (0..100).position(|_| pair.native.handle_datagram(&noise, pair.now).is_err());
    assert_eq!(ended, Some(32));
}

#[test]
fn lost_messages_are_not_repeated_and_block_nothing() {
    let mut pair = Pair::open(true);
    pair.lost = pair.count..usize::MAX;
    (0..3).for_each(|_| pair.send_both_ways(&[7; 1232]));
    pair.pass(Duration::from_secs(20)).unwrap();
    pair.lost = 0..0;
    pair.pass(Duration::from_secs(5)).unwrap();
    assert_eq!(pair.heard, [[[0_u8; 0]; 0]; 2]);
    pair.assert_works();
}

#[test]
fn a_congested_channel_drops_what_exceeds_its_queue() {
    let mut pair = Pair::open(true);
    (0..1000).for_each(|_| pair.native.send([&[7; 1024][..]], pair.now).unwrap());
    pair.pass(Duration::from_secs(2)).unwrap();
    // The first congestion window takes four.
    assert_eq!(pair.heard[1].len(), UNSENT_BYTES_MAX / 1024 + 4);
    pair.assert_works();
}

#[test]
fn a_loss_does_not_slow_later_messages_and_its_gap_is_closed() {
    const BURST: usize = 30;
    let burst = |pair: &mut Pair| {
        pair.heard[1].clear();
        pair.native.send([&[7; 1232][..]; BURST], pair.now).unwrap();
        pair.pass(TICK).unwrap();
        pair.heard[1].len()
    };
    let mut pair = Pair::open(true);
    let arrived = Vec::from_iter((0..12).map(|_| burst(&mut pair)));
    assert_eq!(arrived[10..], [BURST; 2], "the window has opened");
    // Either fragment of a message is lost, and in one case the FORWARD TSN too.
    for (first, is_skip_lost) in [(4, false), (5, false), (8, true), (9, false)].repeat(2) {
        pair.lost = pair.count + first..pair.count + first + 1;
        assert_eq!(burst(&mut pair), BURST - 1);
        pair.lost = pair.count..pair.count + usize::from(is_skip_lost);
        assert_eq!([0; 3].map(|_| burst(&mut pair)), [BURST; 3]);
        let sack = pair.browser.sent.last().unwrap();
        assert_eq!((sack[12], sack.len()), (chunks::SACK, 28), "it reports a gap");
        assert_eq!(sack[20..24], limits::RECEIVE_WINDOW_BYTES.to_be_bytes(), "a fragment is left");
    }
}

#[test]
#[ignore = "slow"]
fn a_long_transfer_with_losses_stays_within_the_limits() {
    let mut pair = Pair::open(true);
    let mut sent = 0;
    while pair.heard.iter().any(|it| it.len() < FRAGMENTS_MAX as usize) {
        if pair.count > pair.lost.end + 200 {
            pair.lost = pair.count..pair.count + 1;
        }
        (0..4).for_each(|_| pair.send_both_ways(&[7; 1232]));
        pair.pass(TICK).unwrap();
        sent += 4;
        assert!(sent < FRAGMENTS_MAX * 11 / 10, "{:?}", pair.heard.each_ref().map(Vec::len));
    }
}

#[test]
fn late_forged_and_unknown_packets_do_not_end_the_channel() {
    let mut pair = Pair::open(false);
    let init = pair.browser.sent[0].clone();
    pair.inject_packet(&init).unwrap();
    pair.inject(&chunk(9, 0, &[0, 6, 0, 4])).unwrap();
    for kind in 20..=23 {
        for epoch in 0..3 {
            let header = [kind, 0xfe, 0xfd, 0, epoch, 0, 0, 0, 0, 1, 0, 0, 40];
            let record = [&header[..], &[2; 40]].concat();
            (0..50).for_each(|_| _ = pair.native.handle_datagram(&record, pair.now).unwrap());
        }
    }
    pair.assert_works();
}

#[test]
fn an_abort_ends_the_channel() {
    let outcome = Pair::open(true).inject(&chunk(6, 0, &[]));
    assert_matches!(outcome, Err(DataChannelError::Sctp(_)));
}

#[test]
fn data_far_beyond_a_gap_or_for_another_stream_is_dropped() {
    let mut pair = Pair::open(true);
    let first = pair.first_tsn();
    let mut inject = |chunks: &[u8]| pair.inject(chunks).unwrap().len();
    assert_eq!(inject(&data(first.wrapping_add(CHUNKS_AHEAD_MAX - 1), WHOLE, 0)), 1);
    let too_far = data(first.wrapping_add(CHUNKS_AHEAD_MAX), WHOLE, 0);
    assert_eq!(inject(&too_far), 0);
    // The library would find the chunk at the end of a HEARTBEAT.
    assert_eq!(inject(&chunk(4, 0, &[&[0, 1, 0, 4], &too_far[..]].concat())), 0);
    assert_eq!(inject(&data(first, WHOLE, 1)), 0);
    assert_eq!(inject(&data(first, WHOLE, 0)), 1, "the other stream has not taken the number");
}

#[test]
#[ignore = "slow"]
fn fragments_that_never_complete_end_the_channel() {
    let mut pair = Pair::open(true);
    let first = pair.first_tsn();
    let before = memory::allocated();
    let is_refused = |index: &u32| {
        let tsns = (0..64).map(|it| first.wrapping_add(index * 64 + it));
        pair.inject(&Vec::from_iter(tsns.flat_map(|tsn| data(tsn, FIRST_FRAGMENT, 0)))).is_err()
    };
    assert_eq!((0..200).find(is_refused), Some(FRAGMENTS_MAX / 64));
    assert!(memory::allocated() - before < 4 << 20);
}

#[test]
fn fuzz_chunks() {
    let sack = chunk(3, 0, &[0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 1, 0, 2]);
    let forward = chunk(192, 0, &[0, 0, 0, 3, 0, 0, 0, 1]);
    let heartbeat = chunk(4, 0, &[0, 1, 0, 8, 1, 2, 3, 4]);
    let fragments = [data(1, FIRST_FRAGMENT, 0), data(2, LAST_FRAGMENT, 0)].concat();
    let corpus = [data(0, WHOLE, 0), fragments, sack, forward, heartbeat];
    let mut pair = Pair::open(true);
    Target::new("sctp", 1 << 20).with(corpus).inputs_below(1200).run(2000, |input, chance| {
        // The first chunk's TSN is relative, so that it is likely to be in the window.
        let mut input = input.to_vec();
        if let Some(tsn) = input.get_mut(4..).and_then(<[u8]>::first_chunk_mut) {
            *tsn = u32::from_be_bytes(*tsn).wrapping_add(pair.first_tsn()).to_be_bytes();
        }
        let outcome = pair.inject(&input);
        // A few inputs in a row build up state. In a long row, an early input uses up the TSNs of
        // the corpus, and all later data is dropped as a duplicate.
        if chance.percent(20) || !outcome.as_ref().is_ok_and(Vec::is_empty) {
            pair = Pair::open(true);
        }
        outcome.is_ok_and(|messages| !messages.is_empty())
    });
}

#[test]
fn fuzz_handshakes() {
    let now = clock::now();
    let own = DtlsIdentity::generate().unwrap();
    let start = |is_client| DataChannel::new(&own, &own.fingerprint(), is_client, now).unwrap();
    let [mut client, mut server] = [true, false].map(start);
    let answer = |end: &mut DataChannel, datagram: &[u8]| {
        end.drain_datagrams().for_each(drop);
        end.handle_datagram(datagram, now).ok().and_then(|_| end.drain_datagrams().next())
    };
    let hello = client.drain_datagrams().next().unwrap();
    let reply = answer(&mut server, &hello).unwrap();
    let keys = answer(&mut client, &reply).unwrap();
    let corpus = [hello.clone(), reply, keys];
    Target::new("dtls", 1 << 20).with(corpus).inputs_below(2048).run(1000, |input, _| {
        let mut greeted = start(false);
        answer(&mut greeted, &hello);
        let ends = [start(true), start(false), greeted];
        ends.map(|mut end| answer(&mut end, input)).iter().any(Option::is_some)
    });
}
