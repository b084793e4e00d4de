//! Long-term credentials and nonces (RFC 8489, 9.2), derived from a secret of this process.
//!
//! A user name is `EXPIRY:GRANT:END`, and its password is a MAC of it. So issuing a grant stores
//! nothing, and a credential is worthless at any other instance and after a restart. `END` is 0 or
//! 1 between neighbours, and 2 or 3 between other members. `:HOLDER` follows, the id of the client
//! that the credential ends with.

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use ring::hmac;
use subtle::ConstantTimeEq as _;

use super::options::SharedSecret;
use crate::base::ids::MemberId;

/// The IPv4 dummy address (RFC 7600). Nothing that is sent there directly reaches a host.
pub(super) const RELAYED_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// The lowest relayed port.
const FIRST_PORT: u16 = 1024;

/// A nonce is valid in its own period and in the next. It must not change with every response:
/// clients take a 401 for final only if it repeats their nonce.
const NONCE_PERIOD_SECONDS: u64 = 1800;

/// The bytes of the MAC in a password, and in a nonce.
const PASSWORD_BYTES: usize = 18;
const NONCE_BYTES: usize = 9;

/// What a grant is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GrantKind {
    Neighbours,
    /// A link between any two members. The chain works without it, so it yields to the others.
    Members,
}

impl GrantKind {
    /// Returns the part of a limit on allocations or connections that such links may use.
    pub(crate) fn share_of(self, limit: usize) -> usize {
        match self {
            Self::Neighbours => limit,
            Self::Members => limit - limit.div_ceil(4),
        }
    }
}

/// One end of one grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GrantEnd {
    grant: u64,
    pub(super) kind: GrantKind,
    /// Whether it is the neighbour of the node that asked, or the head end of a shared grant.
    is_peer: bool,
}

impl GrantEnd {
    pub(super) fn other(self) -> Self {
        Self { is_peer: !self.is_peer, ..self }
    }

    /// Returns its relayed address. It need not be unique: only the other end can reach it.
    pub(super) fn relayed(self) -> SocketAddr {
        let pairs = u64::from((u16::MAX - FIRST_PORT).div_ceil(2));
        let pair = (self.grant % pairs) as u16;
        (RELAYED_IP, FIRST_PORT + 2 * pair + u16::from(self.is_peer)).into()
    }
}

/// A user name and its password, which is redacted in `Debug` output.
#[derive(Clone)]
pub(crate) struct TurnCredential {
    pub(crate) user: String,
    pub(crate) pass: String,
}

impl fmt::Debug for TurnCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TurnCredential").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Issues and verifies the credentials and nonces of one process.
#[derive(Debug)]
pub(crate) struct CredentialIssuer {
    key: hmac::Key,
    /// Times count from here, so a change of the wall clock expires nothing.
    began: Instant,
    next_grant: AtomicU64,
}

impl CredentialIssuer {
    /// Both `secret` and `first_grant` must be random.
    pub(crate) fn new(secret: &[u8], first_grant: u64, now: Instant) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        Self { key, began: now, next_grant: AtomicU64::new(first_grant) }
    }

    /// Returns the number of a new grant.
    pub(crate) fn next_grant(&self) -> u64 {
        self.next_grant.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the number of a link's shared grant, which both ends get without a signal.
    pub(crate) fn shared_grant(&self, link: impl fmt::Display) -> u64 {
        number(&self.key, &format!("link {link}"))
    }

    /// Returns the credentials of both ends of a grant.
    pub(crate) fn issue(
        &self,
        grant: u64,
        kind: GrantKind,
        holders: Option<[MemberId; 2]>,
        ttl: Duration,
        now: Instant,
    ) -> [TurnCredential; 2] {
        let mut users = users(self.seconds(now + ttl), grant, kind);
        for (user, holder) in users.iter_mut().zip(holders.into_iter().flatten()) {
            *user += &format!(":{holder}");
        }
        users.map(|user| TurnCredential { pass: self.password(&user), user })
    }

    pub(super) fn password(&self, user: &str) -> String {
        self.mac(&format!("user {user}"), PASSWORD_BYTES)
    }

    /// Returns the end that a user name stands for, and whether it has expired. The name is genuine
    /// only if the request's integrity verifies with its [password](Self::password).
    pub(super) fn parse(&self, user: &str, now: Instant) -> Option<(GrantEnd, bool)> {
        let mut parts = user.split(':');
        let (expiry, grant, end) = (parts.next()?, parts.next()?, parts.next()?);
        let kind =
            if matches!(end, "2" | "3") { GrantKind::Members } else { GrantKind::Neighbours };
        let is_peer = matches!(end, "1" | "3");
        let end = GrantEnd { grant: u64::from_str_radix(grant, 16).ok()?, kind, is_peer };
        Some((end, self.seconds(now) > expiry.parse().ok()?))
    }

    /// Returns the current nonce of a client. Only a client that receives at this address knows it,
    /// so a captured request cannot be replayed from another one.
    pub(super) fn nonce(&self, client: SocketAddr, now: Instant) -> String {
        self.nonce_of(client, self.seconds(now) / NONCE_PERIOD_SECONDS)
    }

    pub(super) fn is_fresh(&self, nonce: &str, client: SocketAddr, now: Instant) -> bool {
        let period = self.seconds(now) / NONCE_PERIOD_SECONDS;
        let matches = |it| self.nonce_of(client, it).as_bytes().ct_eq(nonce.as_bytes()).into();
        (period.saturating_sub(1)..=period).rev().any(matches)
    }

    fn nonce_of(&self, client: SocketAddr, period: u64) -> String {
        self.mac(&format!("nonce {period} {client}"), NONCE_BYTES)
    }

    fn mac(&self, text: &str, bytes: usize) -> String {
        URL_SAFE_NO_PAD.encode(&hmac::sign(&self.key, text.as_bytes()).as_ref()[..bytes])
    }

    fn seconds(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_secs()
    }
}

/// Returns the credentials of a grant on an external server, in the TURN REST scheme that coturn
/// calls `use-auth-secret`. `expiry` is a Unix time.
pub(crate) fn rest_credentials(
    secret: &SharedSecret,
    expiry: u64,
    grant: u64,
    kind: GrantKind,
) -> [TurnCredential; 2] {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.0.as_bytes());
    users(expiry, grant, kind).map(|user| TurnCredential {
        pass: STANDARD.encode(hmac::sign(&key, user.as_bytes())),
        user,
    })
}

/// Returns the client that a user name was issued for.
pub(super) fn holder_of(user: &str) -> Option<MemberId> {
    user.split(':').nth(3)?.parse().ok()
}

/// Returns the relayed addresses of both ends of a grant.
pub(crate) fn relayed_addresses(grant: u64) -> [SocketAddr; 2] {
    [false, true].map(|is_peer| GrantEnd { grant, kind: GrantKind::Neighbours, is_peer }.relayed())
}

/// Returns the number of a link's shared grant on an external server. It is the same at all
/// instances that list the same addresses.
pub(crate) fn external_shared_grant(link: &str, addresses: [&[SocketAddr]; 2]) -> u64 {
    number(&hmac::Key::new(hmac::HMAC_SHA256, &[]), &format!("link {link} {addresses:?}"))
}

fn number(key: &hmac::Key, text: &str) -> u64 {
    let mac = hmac::sign(key, text.as_bytes());
    u64::from_be_bytes(*mac.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

fn users(expiry: u64, grant: u64, kind: GrantKind) -> [String; 2] {
    let ends = match kind {
        GrantKind::Neighbours => [0, 1],
        GrantKind::Members => [2, 3],
    };
    ends.map(|end| format!("{expiry}:{grant:x}:{end}"))
}
