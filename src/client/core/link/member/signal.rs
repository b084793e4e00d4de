//! What the two ends of a member link tell each other through the service, as specified in
//! `proto-docs/protocol/encrypted-links.md`.

use serde::{Deserialize, Serialize};

use crate::wire::description::LinkDescription;

/// The number of one end's attempt at a link. A process counts up from a random start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AttemptId(u64);

impl AttemptId {
    /// Leaves room to count within the integers that every JSON parser keeps exact.
    pub(super) fn first(random: u64) -> Self {
        Self(random >> 12)
    }

    pub(super) fn take_next(&mut self) -> Self {
        std::mem::replace(self, Self(self.0 + 1))
    }

    /// Returns whether the same process has made this attempt before the other.
    pub(super) fn precedes(self, other: Self) -> bool {
        other.0.checked_sub(self.0).is_some_and(|distance| (1..1 << 24).contains(&distance))
    }
}

/// What an end says about the link's use as a shortcut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ShortcutWord {
    Ask,
    Yes,
    No,
}

/// One signal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum PairingSignal {
    Describe(Box<MemberDescription>),
    /// The sender has no link for this attempt of the receiver's, and opens none.
    Refuse {
        refuses: AttemptId,
    },
}

/// One end of a member link. Without `answers`, it is an *offer*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberDescription {
    pub(super) attempt: AttemptId,
    /// The receiver's attempt that this one is paired with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) answers: Option<AttemptId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shortcut: Option<ShortcutWord>,
    #[serde(flatten)]
    pub(super) link: LinkDescription,
}

impl PairingSignal {
    /// Returns `None` if the text is malformed.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut this = serde_json::from_str(text).ok()?;
        if let Self::Describe(description) = &mut this {
            // Only this parser applies the limits.
            description.link = LinkDescription::parse(text)?;
        }
        Some(this)
    }

    pub(super) fn encode(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers encode")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::limits::SIGNAL_BYTES_MAX,
        fuzz::Target,
        wire::description::{
            ALLOCATIONS_MAX, HOSTS_MAX, RELAY_ADDRESSES_MAX, RelayTicket, RelayedCandidate,
        },
    };

    fn longest() -> PairingSignal {
        let address = "[1111:2222:3333:4444:5555:6666:7777:8888]:65535".parse().unwrap();
        let [udp, tcp] = [0, 1].map(|_| vec![address; RELAY_ADDRESSES_MAX]);
        let [user, pass] = [0, 1].map(|_| "x".repeat(64));
        // Relayed addresses are IPv4.
        let relayed = RelayedCandidate { id: u32::MAX, address: ([255; 4], 65535).into() };
        let link = LinkDescription {
            identity: [7; 32],
            ufrag: "u".repeat(16),
            pwd: "p".repeat(32),
            public: Some(address),
            hosts: vec![address; HOSTS_MAX],
            opened: Some(address),
            relay: Some(RelayTicket {
                id: u32::MAX,
                udp,
                tcp,
                builtin: true,
                presign: true,
                user,
                pass,
            }),
            allocations: vec![relayed; ALLOCATIONS_MAX],
            rtt: 2000,
            round: u32::MAX,
            rtc: None,
            grace: true,
            uptime: 1 << 40,
        };
        let (attempt, shortcut) = (AttemptId::first(u64::MAX), Some(ShortcutWord::Ask));
        let description = MemberDescription { attempt, answers: Some(attempt), shortcut, link };
        PairingSignal::Describe(Box::new(description))
    }

    #[test]
    fn the_longest_signal_fits() {
        let text = longest().encode();
        assert!(text.len() <= SIGNAL_BYTES_MAX, "{}", text.len());
        assert_eq!(PairingSignal::parse(&text), Some(longest()));

        let PairingSignal::Describe(mut page) = longest() else { unreachable!() };
        (page.link.public, page.link.opened, page.link.hosts) = (None, None, Vec::new());
        page.link.rtc = Some(crate::wire::pipe::longest());
        let page = PairingSignal::Describe(page);
        assert!(page.encode().len() <= SIGNAL_BYTES_MAX, "{}", page.encode().len());
        assert_eq!(PairingSignal::parse(&page.encode()), Some(page));
    }

    #[test]
    fn fuzz_member_signals() {
        let valid = [longest().encode().into_bytes(), br#"{"refuses":7}"#.to_vec()];
        Target::new("member_signal", 1 << 20).with(valid).run(3000, |input, _| {
            PairingSignal::parse(&String::from_utf8_lossy(input)).is_some_and(|signal| {
                if let PairingSignal::Describe(description) = &signal {
                    assert!(description.link.hosts.len() <= HOSTS_MAX);
                }
                assert_eq!(PairingSignal::parse(&signal.encode()), Some(signal));
                true
            })
        });
    }
}
