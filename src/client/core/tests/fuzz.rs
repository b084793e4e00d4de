//! Fuzzes a node with hostile bytes from the service or from an attacker on the path to it.

use super::*;
use crate::fuzz::{Target, pieces};

/// Nothing that a service says makes a node panic, spin, or send datagrams to many hosts.
#[test]
#[ignore = "slow"]
fn service() {
    Target::new("service", 1 << 20).run(2000, |input, chance| {
        let mut now = clock::now();
        let settings = settings("127.0.0.1", [1001, 1000], "s");
        let mut node = Core::new(settings, now, seeded(chance.fork()));
        let (mut decoder, mut connection) = (Decoder::new(Dialect::Seed), ConnectionId(0));
        let mut inputs = VecDeque::from([Input::Timeout]);
        let mut decoded = VecDeque::new();
        for mut piece in pieces(input, chance) {
            decoded.extend(std::iter::from_fn(|| decoder.next(&mut piece)));
        }
        let mut is_taken = false;
        for _ in 0..200 {
            let next = inputs.pop_front().or_else(|| {
                let decoded = decoded.pop_front()?;
                Some(Input::Received { connection, decoded })
            });
            let next = next.unwrap_or_else(|| {
                assert!(node.poll_timeout() > now, "it spins");
                now = node.poll_timeout();
                Input::Timeout
            });
            for action in node.handle_input(next, now) {
                match action {
                    Action::Connect { connection: new, .. } => {
                        let at = SocketAddr::from(([127, 0, 0, 1], 8081));
                        connection = new;
                        inputs.push_back(Input::Connected {
                            connection,
                            handshake: Duration::ZERO,
                            at,
                            name: at.to_string(),
                            alternatives: Alternatives::None,
                        });
                    }
                    Action::Rebind(_) => {}
                    Action::Discover { .. } => {
                        let local = [127, 0, 0, 1].into();
                        let route = ServiceRoute { local, reflectors: Vec::new() };
                        inputs.push_back(Input::Discovered(Ok(route)));
                    }
                    Action::Transmit { to, .. } => {
                        assert!(!to.ip().is_multicast() && !to.ip().is_unspecified(), "{to}");
                        is_taken = true;
                    }
                    Action::Disconnect(_)
                    | Action::Write { .. }
                    | Action::Emit(_)
                    | Action::TransmitBatch { .. }
                    | Action::OpenNat { .. }
                    | Action::Pipe(..)
                    | Action::OpenRelay { .. }
                    | Action::WriteRelay { .. }
                    | Action::AnswerCall { .. }
                    | Action::AnswerQuery { .. }
                    | Action::CloseRelay(_) => {}
                }
            }
            if node.is_closed() {
                break;
            }
        }
        is_taken
    });
}
