//! The field `near` of a forwarded SIGNAL, as specified in `proto-docs/protocol/websocket.md`. A
//! placeholder hides where a client is, so the service says whether the two ends are close. The
//! field is outside the signal's `data`, so the sender cannot set it.

use super::ids::Source;

/// Where the service sees the two ends of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Vicinity {
    /// They are apart, or the service has not said.
    #[default]
    Unknown,
    /// Both connect from one public IPv4 address or IPv6 /64.
    SameAddress,
    /// Both connect from private or loopback addresses.
    Private,
}

impl Vicinity {
    pub fn between(one: Source, other: Source) -> Self {
        if one.is_local() && other.is_local() {
            Self::Private
        } else if one == other {
            Self::SameAddress
        } else {
            Self::Unknown
        }
    }

    /// Decodes the value of the field.
    pub(crate) fn parse(near: &str) -> Self {
        let known = [Self::SameAddress, Self::Private];
        known.into_iter().find(|it| it.as_str() == near).unwrap_or_default()
    }

    /// Returns the value of the field, which is left out if it is empty.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "",
            Self::SameAddress => "address",
            Self::Private => "private",
        }
    }
}
