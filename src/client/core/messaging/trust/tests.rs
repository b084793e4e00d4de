//! Signatures and seals against altered, replayed and random input.

use std::{
    assert_matches,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use ring::signature::{Ed25519KeyPair, KeyPair as _};

use super::*;
use crate::{
    base::{clock, ids::MemberIdExt as _, limits::UNRELIABLE_BYTES_MAX},
    fuzz::Target,
    wire::{
        delivery::{EntryFrame, HoleCause, LogOffset, MessageChunk, MessageKind, MessageLogId},
        direct::{
            ControlStreamFrame, DirectAck, DirectFrame, MessageNumber, MessageOrder,
            encode_barrier, number_in_barrier,
        },
        entry_stream::EntryStreamFrame,
        frames::FrameDecoder,
        routed::{DatagramPiece, RoutedDatagram, SignedDatagram},
        signed::{SignedBatch, chunk_digest},
    },
};

const NOW: LocalTime = LocalTime::START;
const TEXT: &[u8] = b"the authentic text";

/// Returns a process of a member that joined at a log time.
fn process(chain: &str, member: u64, issued_at: u64) -> Keyring {
    let issuer = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let keys = NodeKeys::new(NodeKeys::of_number(member).seed, issued_at);
    let certificate = MemberCertificate::issue(
        &issuer,
        chain,
        MemberId::from_raw(member),
        keys.public,
        issued_at,
    );
    let issuer = IssuerKey(issuer.public_key().as_ref().try_into().unwrap());
    let counter = AtomicU64::new(member);
    let mut keyring =
        Keyring::new(keys, Arc::new(move || counter.fetch_add(1, Ordering::Relaxed).into()));
    let (chain, requested_at) = (chain.into(), clock::now());
    keyring.certify(Certified { issuer, chain, certificate, requested_at }, NOW, NOW);
    keyring
}

fn pair() -> (Keyring, Keyring) {
    let (mut sender, addressee) = (process("a", 1, 0), process("a", 2, 0));
    sender.accept((**addressee.own().unwrap()).clone()).unwrap();
    (sender, addressee)
}

fn signed(sender: &mut Keyring, bytes: &[u8]) -> Vec<u8> {
    let certificate = Some((**sender.own().unwrap()).clone());
    let number = sender.next_datagram_number();
    SignedDatagram { certificate, ..sender.sign_datagram(number, bytes, NOW).unwrap() }.encode()
}

fn check(receiver: &mut Keyring, datagram: &[u8]) -> DatagramVerdict {
    receiver.check_datagram(
        MemberId::from_raw(1),
        &SignedDatagram::parse(datagram).unwrap(),
        None,
        NOW,
    )
}

fn frames<T>(
    stream: &[u8],
    length_max: fn(u8) -> Option<usize>,
    parse: fn(u8, &[u8]) -> Option<T>,
) -> Vec<T> {
    let mut decoder = FrameDecoder::default();
    decoder.push(stream);
    std::iter::from_fn(|| {
        decoder.next_raw(length_max).ok()?.and_then(|(kind, body)| parse(kind, body))
    })
    .collect()
}

#[test]
fn only_its_addressee_opens_an_envelope_and_only_for_its_purpose() {
    let (mut sender, mut addressee) = pair();
    let envelope = sender.seal_datagram(MemberId::from_raw(2), TEXT, NOW).unwrap();
    assert!(!envelope.windows(TEXT.len()).any(|it| it == TEXT));
    for mut other in [process("a", 3, 0), process("b", 2, 0)] {
        assert!(other.open_datagram(envelope.clone(), NOW).is_none() && other.rejected() == 1);
    }
    assert!(addressee.open(SealPurpose::Reliable, envelope.clone()).is_none());
    assert_eq!(addressee.open_datagram(envelope.clone(), NOW).unwrap().bytes, TEXT);
    assert!(addressee.open_datagram(envelope.clone(), NOW).is_none(), "a replay has passed");

    let mut restarted = process("a", 2, 5000);
    let time = restarted.open_datagram(envelope, NOW).unwrap().header.time;
    assert!(addressee.is_fresh_datagram(time) && !restarted.is_fresh_datagram(time));
}

#[test]
fn a_false_service_cannot_seal_or_open_for_a_known_key() {
    let ((mut sender, mut addressee), mut impostor) = (pair(), process("a", 3, 0));
    impostor.members.clone_from(&sender.members);
    impostor.own.clone_from(&sender.own);
    let forged = impostor.seal_datagram(MemberId::from_raw(2), TEXT, NOW).unwrap();
    assert!(addressee.open_datagram(forged, NOW).is_none());
    impostor.own.clone_from(&addressee.own);
    assert!(
        impostor
            .open_datagram(sender.seal_datagram(MemberId::from_raw(2), TEXT, NOW).unwrap(), NOW)
            .is_none()
    );
}

#[test]
fn a_signed_datagram_passes_once_and_only_in_its_chain_and_time() {
    let (mut sender, mut receiver) = pair();
    let datagrams = Vec::from_iter((0..600).map(|_| signed(&mut sender, TEXT)));
    assert_matches!(check(&mut process("b", 2, 0), &datagrams[0]), DatagramVerdict::Unverified);
    assert_matches!(check(&mut process("a", 2, 5000), &datagrams[0]), DatagramVerdict::Stale(_));
    for at in [2, 1].into_iter().chain(3..600) {
        assert_matches!(check(&mut receiver, &datagrams[at]), DatagramVerdict::Verified(_));
    }
    for at in [0, 1, 599] {
        assert_matches!(check(&mut receiver, &datagrams[at]), DatagramVerdict::Repeated(_));
    }
}

#[test]
fn a_datagram_needs_no_certificate_that_has_come_another_way() {
    let (mut receiver, sender) = (pair().0, process("a", 2, 0));
    let datagram = sender.sign_datagram(1, TEXT, NOW).unwrap();
    let verdict = receiver.check_datagram(MemberId::from_raw(2), &datagram, None, NOW);
    assert_matches!(verdict, DatagramVerdict::Verified(_));
}

#[test]
fn the_latest_news_of_a_member_decides_the_key_to_seal_for() {
    let ((mut keyring, addressee), id) = (pair(), MemberId::from_raw(2));
    let listed = NodeKeys::of_number(9).public.signing;
    keyring.list(id, listed);
    assert_eq!(keyring.key_of(id), Some(listed), "it has restarted with another key");
    keyring.set_list(std::iter::empty());
    assert_eq!(keyring.key_of(id), Some(listed), "it is absent, and may return");
    keyring.accept((**addressee.own().unwrap()).clone());
    assert_eq!(keyring.key_of(id), Some(addressee.own_key()));
    keyring.replace(id, None);
    assert_eq!(keyring.key_of(id), None, "the service says that it is gone");
}

#[test]
fn a_sender_that_was_forgotten_cannot_be_replayed() {
    let mut receiver = process("a", 2, 0);
    receiver.forget_until(400, NOW + Duration::from_secs(1));
    assert!(receiver.may_be_forgotten(400) && !receiver.may_be_forgotten(401));
    // A sender that signs with a time in the future blocks nobody.
    receiver.forget_until(u64::MAX, NOW + Duration::from_secs(1));
    assert!(!receiver.may_be_forgotten(1001));
}

fn at(millis: u64) -> LocalTime {
    NOW + Duration::from_millis(millis)
}

/// Returns a reading of the service's clock that has taken no time.
fn reading(time: u64, local: u64) -> ServiceReading {
    ServiceReading { time, requested_at: at(local), replied_at: at(local) }
}

/// Returns whether a process that starts at a log time takes a timestamp for a replay.
fn is_too_old(time: u64, start: u64) -> bool {
    process("a", 2, start).predates_start(time)
}

#[test]
fn a_parcel_needs_its_senders_signature_and_a_certificate_of_this_room() {
    let (mut sender, mut addressee) = pair();
    let to = (MemberId::from_raw(2), addressee.own_key());
    let messages = vec![(0, signed_entry(&sender).0.chunk.unwrap())];
    let sealed = sender.seal_parcel(to, (0, 0), messages.clone(), NOW).unwrap();
    assert!(addressee.open(SealPurpose::Reliable, sealed.clone()).is_none());
    let (mut parcel, proof) = addressee.open_parcel(sealed).unwrap();
    assert_eq!((&parcel.messages, Some(&proof.signer)), (&messages, sender.own()));

    let mut seal = |from: &mut Keyring, bytes: &[u8]| {
        let sealed = from.seal_with(to, SealPurpose::Parcel, MessageOrder::default(), bytes, NOW);
        addressee.open_parcel(sealed.unwrap()).is_some()
    };
    assert!(seal(&mut sender, &parcel.encode()));
    assert!(!seal(&mut process("a", 3, 0), &parcel.encode()), "another member");
    parcel.first = 1;
    assert!(!seal(&mut sender, &parcel.encode()), "another position");
    let foreign = process("b", 1, 0).seal_parcel(to, (0, 0), messages, NOW).unwrap();
    assert!(addressee.open_parcel(foreign).is_none());
}

#[test]
fn a_sender_does_not_stay_ahead_of_a_service_that_has_lost_time() {
    let mut sender = process("a", 1, 0);
    sender.handle_pong(reading(7000, 7000));
    sender.clock.handle_welcome(reading(100_000, 130_000));
    assert!(sender.clock.latest(at(131_000)) >= 130_000, "its time has gone back");
    let time = sender.sign_datagram(1, TEXT, at(200_000)).unwrap().time;
    assert!(!is_too_old(time, 170_000) && is_too_old(time, 171_100));
}

/// The service's clock counts `speed` thousandths of the sender's milliseconds.
#[test]
fn a_timestamp_is_fresh_for_a_newcomer_and_old_a_second_later_at_any_speed() {
    for speed in [1000, 1026, 1105] {
        let mut sender = process("a", 1, 100_000);
        for local in (0..3_600_000).step_by(1000) {
            let now = 100_000 + local * speed / 1000;
            let time = sender.clock.latest(at(local));
            assert!((now - 1000..now + 10).contains(&time), "{speed}: {time} at {now}");
            if local % 20_000 == 7000 {
                sender.handle_pong(reading(now, local));
            }
        }
    }
}

/// The service is down for an hour. Then more visitors come than the table of windows holds.
#[test]
fn forgetting_visitors_after_an_outage_distrusts_no_newcomer_and_admits_no_replay() {
    const HOUR: u64 = 3_600_000;
    let (mut resident, mut receiver) = pair();
    receiver.handle_pong(reading(7000, 7000));
    let certificate = Some((**resident.own().unwrap()).clone());
    let number = resident.next_datagram_number();
    let early = resident.sign_datagram(number, TEXT, at(HOUR)).unwrap();
    let early = SignedDatagram { certificate, ..early };
    let from = MemberId::from_raw(1);
    let verdict = receiver.check_datagram(from, &early, None, at(HOUR));
    assert_matches!(verdict, DatagramVerdict::Verified(_));
    receiver.clock.handle_welcome(reading(10_000, HOUR));
    let visitor = MemberCertificate::clone(process("a", 3, 11_000).own().unwrap());
    for log in 1..1100 {
        let mut visitor = visitor.clone();
        visitor.log = MessageLogId(log);
        assert!(receiver.accept_direct_datagram(&Arc::new(visitor), 1, at(HOUR + 100 * log)));
    }
    assert!(receiver.is_fresh_datagram(120_000) && !receiver.is_fresh_datagram(11_000));
    assert!(!receiver.may_be_forgotten(11_000), "reliable messages have their own state");
    let verdict = receiver.check_datagram(from, &early, None, at(HOUR + 110_000));
    assert_matches!(verdict, DatagramVerdict::Repeated(_));
}

#[test]
fn the_longest_datagrams_fit_two_pieces() {
    let ((mut sender, _), longest) = (pair(), [0; UNRELIABLE_BYTES_MAX]);
    let certificate = Some((**sender.own().unwrap()).clone());
    let served = Some(vec![MemberId::from_raw(1); 100]);
    let early =
        SignedDatagram { served, certificate, ..sender.sign_datagram(1, &longest, NOW).unwrap() };
    for message in
        [early.encode(), sender.seal_datagram(MemberId::from_raw(2), &longest, NOW).unwrap()]
    {
        assert!(DatagramPiece::cut(1, &message).iter().all(|it| it.len() <= UNRELIABLE_BYTES_MAX));
    }
}

/// Returns a log's first entry, and its signature.
fn signed_entry(sender: &Keyring) -> (EntryFrame, Arc<BatchProof>) {
    let span = LogOffset::default()..LogOffset::of_message(1);
    let (kind, length, bytes) = (MessageKind::Plain, TEXT.len(), TEXT.into());
    let chunk = MessageChunk { to: None, kind, length, stamp: 0, is_received: false, bytes };
    let proof =
        sender.sign_batch(span.clone(), vec![chunk_digest(span.start, &chunk)], NOW).unwrap();
    let (log, cause, chunk) = (proof.batch.log, HoleCause::Evicted, Some(chunk));
    (EntryFrame { log, sender: None, span, age: 0, chunk, cause, is_fetched: false }, proof)
}

#[test]
fn a_link_vouches_only_for_the_entries_of_its_own_peer() {
    let (sender, mut receiver) = pair();
    let (entry, proof) = signed_entry(&sender);
    let mut altered = entry.clone();
    altered.chunk.as_mut().unwrap().bytes = TEXT.to_ascii_uppercase().into();
    let unsigned = SignedBatch { signature: [0; 64], ..proof.batch.clone() };
    // Another member, and a later process of the sender, only forward the log.
    let (other, restarted) = (process("a", 3, 0), process("a", 1, 5));
    for (batch, entry) in [(&unsigned, &entry), (&proof.batch, &altered)] {
        let verdicts = [sender.own(), other.own(), restarted.own(), None].map(|peer| {
            let mut reader = ProofReader::default();
            let mut read = |frame| reader.read(frame, peer.map(|it| &**it), &mut receiver);
            read(EntryStreamFrame::Certificate((*proof.signer).clone()));
            read(EntryStreamFrame::Batch(batch.clone()));
            read(EntryStreamFrame::Entry(entry.clone())).map(|it| it.proof.is_some())
        });
        assert_eq!(verdicts, [Some(true), None, None, None]);
    }
}

/// No change of an entry stream has another text verified, and what is decoded encodes to itself.
#[test]
fn fuzz_entry_stream() {
    let (sender, mut receiver) = pair();
    let (frame, proof) = signed_entry(&sender);
    let sent = frame.chunk.clone();
    let corpus = [
        EntryStreamFrame::Entry(frame.clone()),
        EntryStreamFrame::Early(frame, vec![MemberId::from_raw(3)]),
    ];
    let corpus = corpus.map(|frame| {
        let mut stream = Vec::new();
        ProofWriter::default().write(&proof, &mut stream);
        frame.encode(&mut stream);
        stream
    });
    let parse =
        |stream: &[u8]| frames(stream, EntryStreamFrame::length_max, EntryStreamFrame::parse);
    Target::new("signed", 1 << 20).with(corpus).run(2000, |input, _| {
        let (found, mut again, mut reader) = (parse(input), Vec::new(), ProofReader::default());
        found.iter().for_each(|frame| frame.encode(&mut again));
        assert_eq!(parse(&again), found);
        let checked = found.into_iter().filter_map(|frame| reader.read(frame, None, &mut receiver));
        let verified =
            checked.filter(|it| it.proof.is_some()).inspect(|CheckedFrame { frame, .. }| {
                let chunk = frame.chunk.clone().map(|chunk| MessageChunk { stamp: 0, ..chunk });
                assert_eq!(
                    (frame.sender, frame.span.start.message(), &chunk),
                    (Some(MemberId::from_raw(1)), 0, &sent)
                );
            });
        verified.count() > 0
    });
}

/// No change of an envelope or a signed datagram has another text verified.
#[test]
fn fuzz_datagrams() {
    let (mut sender, mut receiver) = pair();
    let messages = [
        signed(&mut sender, TEXT),
        sender.seal_datagram(MemberId::from_raw(2), TEXT, NOW).unwrap(),
    ];
    let corpus = messages.map(|message| {
        let (from, kind, bytes) =
            (MemberId::from_raw(1), MessageKind::Signed, &DatagramPiece::cut(1, &message)[0]);
        RoutedDatagram { from, to: None, kind, hops_left: 9, bytes }.encode()
    });
    Target::new("routed", 1 << 20).with(corpus).run(2000, |input, _| {
        let Some(routed) = RoutedDatagram::parse(input) else { return false };
        assert_eq!(routed.encode(), input);
        let Some(DatagramPiece { bytes, .. }) = DatagramPiece::parse(routed.bytes) else {
            return false;
        };
        receiver.datagrams = DatagramSenders::default();
        let opened = receiver.open_datagram(bytes.to_vec(), NOW).map(|it| (it.sender, it.bytes));
        let verified = opened.or_else(|| {
            let signed = SignedDatagram::parse(bytes)?;
            let verdict = receiver.check_datagram(routed.from, &signed, None, NOW);
            let DatagramVerdict::Verified(signer) = verdict else { return None };
            Some((signer, signed.bytes.to_vec()))
        });
        verified
            .inspect(|(signer, text)| {
                assert_eq!((signer.member, &text[..]), (MemberId::from_raw(1), TEXT))
            })
            .is_some()
    });
}

/// What is decoded of the direct stream and its control frames encodes to itself.
#[test]
fn fuzz_direct_stream() {
    let (mut direct, mut control) = (Vec::new(), Vec::new());
    DirectFrame { start: Some((MessageOrder::default(), 40, false)), bytes: TEXT }
        .encode(&mut direct);
    DirectFrame { start: None, bytes: TEXT }.encode(&mut direct);
    ControlStreamFrame::Hello((**process("a", 1, 0).own().unwrap()).clone()).encode(&mut control);
    ControlStreamFrame::Ack(DirectAck { next: MessageNumber(3), lost: 1 }).encode(&mut control);
    let parse = |direct: &[u8], control: &[u8]| {
        let control = frames(control, ControlStreamFrame::length_max, ControlStreamFrame::parse);
        (frames(direct, DirectFrame::length_max, DirectFrame::parse), control)
    };
    let corpus = [
        direct,
        control,
        encode_barrier(&[
            (MemberId::from_raw(1), MessageNumber(7)),
            (MemberId::from_raw(2), MessageNumber(9)),
        ]),
    ];
    Target::new("direct", 1 << 20).with(corpus).run(5000, |input, _| {
        let (found, mut direct, mut control) = (parse(input, input), Vec::new(), Vec::new());
        found.0.iter().for_each(|frame| frame.encode(&mut direct));
        found.1.iter().for_each(|frame| frame.encode(&mut control));
        assert_eq!(parse(&direct, &control), found);
        number_in_barrier(input, MemberId::from_raw(2)).is_some()
            || !direct.is_empty()
            || !control.is_empty()
    });
}
