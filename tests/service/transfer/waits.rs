//! A sender waits for no heartbeat, and still misses no receiver.

use std::time::Duration;

use emnetchain_common::base::clock;

use super::*;

/// Half of a heartbeat, and many times what a step takes.
const AT_ONCE: Duration = Duration::from_millis(500);

/// Expects that one of several tries is quick. A busy machine may delay the others.
fn assert_is_quick(mut measure: impl FnMut(&Scene) -> Duration) {
    assert!((0..8).any(|_| measure(&Scene::new()) < AT_ONCE));
}

#[test]
fn a_sender_ends_as_soon_as_every_member_has_confirmed() {
    assert_is_quick(|scene| {
        let (sender, mut peer) = (scene.start("send abc"), scene.peer());
        let (id, start, _) = next_message(&mut peer);
        let confirmed_at = clock::now();
        peer.send_to(id, [&start[..], b"\x03\x01r\x01"].concat()).unwrap();
        sender.exits(0, &["1 of 1 receiver confirmed"]);
        clock::now() - confirmed_at
    });
}

#[test]
fn a_newcomer_gets_an_offer_at_once() {
    assert_is_quick(|scene| {
        let (_sender, mut first) = (scene.start("send abc --receivers 2"), scene.peer());
        next_message(&mut first);
        // A node may also get a message that is slightly older than itself.
        std::thread::sleep(AT_ONCE / 2);
        let (joined_at, mut second) = (clock::now(), scene.peer());
        next_message(&mut second);
        clock::now() - joined_at
    });
}

#[test]
fn every_waiting_receiver_is_served_although_one_is_enough() {
    let scene = Scene::new();
    fs::write(scene.path("empty"), "").unwrap();
    let receivers = ["a", "b", "c"].map(|dir| scene.receiver(dir));
    for name in ["empty", "abc", "abc"] {
        scene.start(&format!("send {name}")).exits(0, &["3 of 3 receivers confirmed"]);
    }
    receivers.iter().for_each(|receiver| _ = receiver.expect("already have abc"));
}
