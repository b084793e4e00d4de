//! Converts a registry client and its two sockets to the types of [`crate::ops::api`].

use super::access::Reader;
use crate::{
    base::ids::{Part, SessionId, Timestamp},
    ops::api::{Account, Client, LastSent, PendingRequest, Side, TransportReport},
    registry::{self, Cause, ConnectionState, Past, RegistryAndLog, Request, Serial},
};

impl Client {
    /// Returns the client with this serial, if there is one.
    pub(super) fn of(look: RegistryAndLog<'_>, serial: Serial, reader: Reader) -> Option<Self> {
        let client = look.registry.client(serial)?;
        let side = |part| Side::of(look, serial, client.side(part), part, reader);
        Some(Self {
            serial: serial.0,
            chain: client.chain.0.to_string(),
            head: client.head.0.to_string(),
            tail: client.tail.0.to_string(),
            source: client.source.to_string(),
            standing: match (look.registry.is_path(serial), client.is_marked) {
                (true, false) => "member",
                (true, true) => "counts as first",
                (false, _) => "cut off",
            }
            .into(),
            instance: client.session.instance,
            request: client.session.to_string(),
            joined_ms: look.now.ms_since(client.joined),
            refreshed_ms: look.now.ms_since(client.refreshed),
            head_side: side(Part::Head),
            tail_side: side(Part::Tail),
            account: Account::of(look, serial),
        })
    }
}

impl Account {
    fn of(look: RegistryAndLog<'_>, serial: Serial) -> Option<Self> {
        let account = look.registry.account_of(serial)?;
        let word = |part| LastSent {
            link: account.word(part).link.0,
            why: look.registry.lack(serial, part).map(|lack| lack.as_str().into()),
        };
        Some(Self {
            name: account.profile.name.clone(),
            session: account.session.map(|session| session.instance),
            head: word(Part::Head),
            tail: word(Part::Tail),
        })
    }
}

impl Side {
    fn of(
        look: RegistryAndLog<'_>,
        serial: Serial,
        side: &registry::Side,
        part: Part,
        reader: Reader,
    ) -> Self {
        let since = |at| look.now.ms_since(at);
        let partner = || look.registry.partner(serial, part).map_or_default(ToString::to_string);
        match side {
            registry::Side::Asking(ask) => Self::Asking(PendingRequest::of(look.now, ask, reader)),
            registry::Side::Linked { since: at, by } => {
                Self::Linked { partner: partner(), since_ms: since(*at), by: by.as_str().into() }
            }
            registry::Side::Open(Past::Parted(parting)) if parting.is_reported => {
                Self::Reported { since_ms: since(parting.since) }
            }
            registry::Side::Open(_) => Self::Open,
            registry::Side::Paired { since: at, .. } => {
                Self::Paired { partner: partner(), since_ms: since(*at) }
            }
        }
    }
}

impl TransportReport {
    /// Returns the links of consecutive clients, in chain order.
    pub(super) fn of_clients(look: RegistryAndLog<'_>, clients: &[Serial]) -> Vec<Self> {
        let before = clients.first().and_then(|first| look.registry.neighbour(*first, Part::Tail));
        before.iter().chain(clients).filter_map(|serial| Self::at_head(look, *serial)).collect()
    }

    fn at_head(look: RegistryAndLog<'_>, serial: Serial) -> Option<Self> {
        // A socket that a repair id paired has a partner too, but not its neighbour.
        if !look.registry.client(serial)?.side(Part::Head).is_linked() {
            return None;
        }
        let transport = look.registry.link_transport(serial, Part::Head)?;
        let is_relayed = if transport.is_encrypted { transport.is_relayed } else { Some(false) };
        Some(Self {
            head_serial: serial.0,
            tail_serial: look.registry.neighbour(serial, Part::Head)?.0,
            path: is_relayed.map(|is_relayed| if is_relayed { "relayed" } else { "direct" }.into()),
            encrypted: transport.is_encrypted,
        })
    }
}

impl PendingRequest {
    pub(super) fn of(now: Timestamp, ask: &registry::PendingRequest, reader: Reader) -> Self {
        let SessionId { instance, .. } = ask.session;
        let (by, id) = match &ask.request {
            Request::Connect => ("CONNECT", None),
            Request::Reconnect(id) => ("RECONNECT", reader.sees_ids.then(|| id.0.to_string())),
        };
        Self {
            since_ms: now.ms_since(ask.since),
            left_ms: ask.until.ms_since(now),
            instance,
            request: ask.session.to_string(),
            by: by.into(),
            id,
            line: match ask.line {
                ConnectionState::Open => "open",
                ConnectionState::HalfClosed => "half-closed",
                ConnectionState::Offered(_) => "offered",
                ConnectionState::Detached => "detached",
            }
            .into(),
        }
    }
}

/// Returns why a client was cut off.
pub(super) fn describe_cause(cause: Cause) -> &'static str {
    match cause {
        Cause::Forgotten | Cause::Left | Cause::MadeRoom | Cause::Replaced => "it was removed",
        Cause::Lost => "its neighbours reported it lost",
        Cause::Silent => {
            "it was unresponsive for the grace period (--gather) while clients on both sides \
             waited"
        }
    }
}
