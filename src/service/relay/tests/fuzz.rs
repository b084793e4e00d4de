//! Fuzzes the TURN server: whatever one end sends, output goes only to it or to its partner.

use turn_client_proto::types::stun::attribute::RawAttribute;

use super::*;
use crate::fuzz::Target;

/// Signs a damaged request again, so that it gets past authentication.
fn signed_again(input: &[u8], signer: &Signer) -> Option<Vec<u8>> {
    let message = Message::from_bytes(input).ok()?;
    let mut request = Message::builder_request(message.method(), MessageWriteVec::new());
    let of_signer = [0x0006, 0x0008, 0x0014, 0x0015, 0x001c, 0x8028];
    for (_, attribute) in message.iter_attributes() {
        if !of_signer.contains(&attribute.get_type().value()) {
            request.push_attribute_unchecked(&RawAttribute::new(
                attribute.get_type(),
                &attribute.value,
            ));
        }
    }
    Some(signer.sign(request))
}

#[test]
fn fuzz_turn_server() {
    let mut rig = TurnRig::new(RelayOptions::default());
    let (([mut a, mut b], [of_a, of_b]), _bystanders) = (rig.link(ENDS), rig.link(OTHERS));
    let asks = [Ask::Allocate, Ask::Refresh(600), Ask::Permit(of_b), Ask::Bind(CHANNEL, of_b)];
    let requests = asks.map(|ask| {
        // A random transaction id would keep the seed from repeating a case.
        let mut request = ask.unsigned();
        request[8..20].fill(7);
        a.signer.sign(request)
    });
    let mut indication = send_indication(of_b, b"hello");
    indication[8..20].fill(7);
    let target = Target::new("turn_server", 256 << 10).with(requests);
    target.with([indication, channel_data(b"hello")]).run(5000, |input, chance| {
        rig.now += Duration::from_millis(100);
        // Now and then, a long run needs a new nonce.
        if !rig.server.has_allocation(&a.at) || chance.percent(1) {
            rig.now += Duration::from_secs(1);
            rig.ask(&mut a, Ask::Allocate);
            assert_eq!(rig.ask(&mut a, Ask::Bind(CHANNEL, of_b)), SUCCESS);
            assert_eq!(rig.ask(&mut b, Ask::Bind(CHANNEL, of_a)), SUCCESS);
        }
        let signed = signed_again(input, &a.signer).filter(|_| chance.percent(50));
        let mut stream = signed.as_deref().unwrap_or(input);
        let _ = (opens_turn(stream), is_turn_datagram(stream));
        let datagram = stream;
        let messages = std::iter::from_fn(|| split_message(&mut stream).ok()?);
        let mut is_taken = false;
        for message in messages.chain([datagram]) {
            is_taken |= rig.server.handle(&a.at, message, rig.now, &mut rig.sent).is_ok();
            for (to, output) in rig.sent.messages.drain(..) {
                assert_eq!(to, if payload(&output).is_some() { b.at } else { a.at });
            }
        }
        is_taken
    });
}
