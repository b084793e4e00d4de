//! Hostile bytes from a service, or from the network on the way to it.

use super::*;
use crate::fuzz::{Target, pieces};

/// Nothing that a service says makes a node panic, spin, or send datagrams to many hosts.
#[test]
fn service() {
    Target::new("service", 1 << 20).run(2000, |input, chance| {
        let mut now = clock::now();
        let mut draw = chance.fork();
        let own = (card("s", NodeKey::new([1; 32])), 0);
        let draws = Box::new(move || u128::from(draw.next()) << 64 | u128::from(draw.next()));
        let mut node = Core::new([1001, 1000], "127.0.0.1".parse().unwrap(), own, now, draws);
        let (mut decoder, mut call) = (Decoder::new(Dialect::Seed), CallId(0));
        let mut inputs = VecDeque::from([Input::Time]);
        let mut said = VecDeque::new();
        for mut piece in pieces(input, chance) {
            said.extend(std::iter::from_fn(|| decoder.next(&mut piece)));
        }
        let mut is_taken = false;
        for _ in 0..200 {
            let next = inputs.pop_front().or_else(|| {
                let said = said.pop_front()?;
                Some(Input::Said { call, said })
            });
            let next = next.unwrap_or_else(|| {
                assert!(node.wake_at() > now, "it spins");
                now = node.wake_at();
                Input::Time
            });
            for action in node.handle(next, now) {
                match action {
                    Action::Call { call: new, .. } => {
                        let at = SocketAddr::from(([127, 0, 0, 1], 8081));
                        call = new;
                        inputs.push_back(Input::Reached {
                            call,
                            at,
                            alternatives: Alternatives::None,
                        });
                    }
                    Action::Rebind(_) => {}
                    Action::Look { .. } => {
                        let local = [127, 0, 0, 1].into();
                        let around = Surroundings { local, reflectors: Vec::new() };
                        inputs.push_back(Input::Surroundings(Ok(around)));
                    }
                    Action::Send { to, .. } => {
                        assert!(!to.ip().is_multicast() && !to.ip().is_unspecified(), "{to}");
                        is_taken = true;
                    }
                    Action::HangUp(_) | Action::Say { .. } | Action::Tell(_) => {}
                }
            }
            if node.is_gone() {
                break;
            }
        }
        is_taken
    });
}
