//! Newtypes for identifiers, addresses and timestamps, so that a head cannot be passed for a tail
//! or a session for a client.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::{Index, IndexMut},
    str::FromStr,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::seated_name::SeatedName;

/// One server process of the cluster; the same number as its raft node id.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct InstanceId(pub u64);

/// Raft ids of replacements. An instance that lost its data must not vote under its old id, so
/// instance 2 returns as 1000002, then as 2000002. The relation is arithmetic so that a
/// configuration and a certificate for 2 stay valid without any stored mapping.
impl InstanceId {
    const REPLACEMENT_STEP: u64 = 1_000_000;

    /// The most replacements of an instance. This limits the names that a certificate check tries.
    const REPLACEMENTS_MAX: u64 = 999;
}

impl InstanceId {
    /// Returns this id, then the ids of its replacements in order.
    pub fn and_successors(self) -> impl Iterator<Item = Self> {
        (0..=Self::REPLACEMENTS_MAX)
            .map_while(move |count| self.0.checked_add(count * Self::REPLACEMENT_STEP).map(Self))
    }

    /// Returns this id, then the ids that it may replace, latest first.
    pub fn and_predecessors(self) -> impl Iterator<Item = Self> {
        (0..=Self::REPLACEMENTS_MAX)
            .map_while(move |count| self.0.checked_sub(count * Self::REPLACEMENT_STEP).map(Self))
    }

    /// Returns whether this is the id of a replacement of `older`, direct or not.
    pub fn replaces(self, older: Self) -> bool {
        self.and_predecessors().skip(1).any(|id| id == older)
    }
}

/// Numbers an instance's periods of service. The number rises when the instance restarts, is
/// presumed dead, or installs a snapshot from the leader.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// Returns the next incarnation.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A cluster's unique id. It is random, or derived from the list of the initial members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Hashes a text into an id (FNV-1a), so instances that start from the same text get the same
    /// id.
    pub fn derived_from(text: &str) -> Self {
        const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
        let step = |hash: u128, byte: &u8| (hash ^ u128::from(*byte)).wrapping_mul(PRIME);
        Self(text.as_bytes().iter().fold(OFFSET, step))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Identifies a store: the Raft log and the votes in a data directory. The id is chosen at random
/// when the log is created, so an emptied or restored directory gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreId(pub u128);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Identifies a cluster's lineage since its bootstrap or restore. The first leader picks it at
/// random, so two clusters differ even if their member lists are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HistoryId(pub u128);

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// One client's TCP connection to one incarnation of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId {
    /// The instance that accepted the connection.
    pub instance: InstanceId,
    /// The incarnation that accepted it.
    pub incarnation: Incarnation,
    /// The connection's sequence number within that incarnation.
    pub connection: u64,
}

/// The request id in logs: instance, incarnation and connection.
impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.instance.0, self.incarnation.0, self.connection)
    }
}

/// Milliseconds of *log time*, which advances only while a leader stamps entries, never decreases,
/// and ignores the wall clock.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns this time plus `ms` milliseconds.
    pub fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds since `earlier`, or zero if `earlier` is after this time.
    pub fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Formats milliseconds for people, in the two largest units.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Age(pub u64);

impl fmt::Display for Age {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0 / 1000;
        match seconds {
            0 => write!(f, "{} ms", self.0),
            1..60 => write!(f, "{seconds} s"),
            60..3600 => write!(f, "{} min {} s", seconds / 60, seconds % 60),
            3600..86_400 => write!(f, "{} h {} min", seconds / 3600, seconds / 60 % 60),
            _ => write!(f, "{} d {} h", seconds / 86_400, seconds / 3600 % 24),
        }
    }
}

/// A UDP socket in canonical form, for comparing: an IPv4-mapped IPv6 address is its IPv4 address,
/// and the spelling that a client chose does not count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Endpoint {
    /// The address, never IPv4-mapped.
    pub ip: IpAddr,
    /// The port.
    pub port: u16,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        SocketAddr::new(self.ip, self.port).fmt(f)
    }
}

/// A socket address as the client wrote it. Neighbours get that exact text, as in the original
/// implementation; comparisons use the [`Endpoint`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "SpelledSocket", into = "SpelledSocket")]
pub struct Socket(Spelling);

/// How a client wrote a socket address. Only a non-canonical spelling, which is rare, allocates.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Spelling {
    Canonical(Endpoint),
    Other(Arc<SpelledSocket>),
}

/// The serialised form of a `Socket`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct SpelledSocket {
    endpoint: Endpoint,
    /// The client's spelling, if it is not canonical.
    spelling: Option<Arc<str>>,
}

impl From<SpelledSocket> for Socket {
    fn from(spelled: SpelledSocket) -> Self {
        Self(match spelled.spelling {
            None => Spelling::Canonical(spelled.endpoint),
            Some(_) => Spelling::Other(Arc::new(spelled)),
        })
    }
}

impl From<Socket> for SpelledSocket {
    fn from(socket: Socket) -> Self {
        match socket.0 {
            Spelling::Canonical(endpoint) => Self { endpoint, spelling: None },
            Spelling::Other(spelled) => Self::clone(&spelled),
        }
    }
}

impl Socket {
    /// Reads `ip:port` or `[ip]:port`; `None` for anything else (names, zones, spaces).
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > crate::base::limits::SOCKET_TEXT_BYTES_MAX {
            return None;
        }
        let parsed: SocketAddr = text.parse().ok()?;
        if matches!(parsed, SocketAddr::V6(v6) if v6.scope_id() != 0) {
            return None;
        }
        let endpoint = Endpoint { ip: parsed.ip().to_canonical(), port: parsed.port() };
        // Formatting an address is slower than parsing it, so skip that for IPv4 if possible. The
        // only non-canonical IPv4 spelling that the parser accepts has leading zeros in the port.
        let is_canonical =
            (parsed.is_ipv4() && !text.contains(":0")) || endpoint.to_string() == text;
        let spelling = (!is_canonical).then(|| Arc::from(text));
        Some(SpelledSocket { endpoint, spelling }.into())
    }

    /// Returns the canonical form.
    pub fn endpoint(&self) -> Endpoint {
        match &self.0 {
            Spelling::Canonical(endpoint) => *endpoint,
            Spelling::Other(spelled) => spelled.endpoint,
        }
    }

    /// Returns the stand-in for a socket whose address must not be passed on. It is in the
    /// discard-only prefix 100::/64 (RFC 6666), so packets that are sent to it reach no host.
    pub fn placeholder(id: u64, part: Part) -> Self {
        let ip = IpAddr::V6((u128::from(DISCARD_PREFIX) << 64 | u128::from(id)).into());
        let port = match part {
            Part::Tail => 1,
            Part::Head => 2,
        };
        Self(Spelling::Canonical(Endpoint { ip, port }))
    }

    /// Returns whether the address is in the prefix of [`Self::placeholder`].
    pub fn is_placeholder(&self) -> bool {
        is_discard_only(self.endpoint().ip)
    }
}

impl fmt::Display for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Spelling::Canonical(endpoint) => endpoint.fmt(f),
            Spelling::Other(spelled) => {
                f.write_str(spelled.spelling.as_deref().unwrap_or_default())
            }
        }
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The socket of a client that faces the *later* neighbour.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HeadAddr(pub Socket);

/// The socket of a client that faces the *earlier* neighbour.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TailAddr(pub Socket);

/// The socket named in a RECONNECT: its partner is gone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OrphanAddr(pub Socket);

/// Which of a client's two sockets. `Tail` sorts first, because it faces the earlier neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Part {
    /// Faces the earlier neighbour.
    Tail,
    /// Faces the later neighbour.
    Head,
}

impl Part {
    /// Returns the other socket of the same client; also the part that a link's far end has.
    pub fn opposite(self) -> Self {
        match self {
            Self::Tail => Self::Head,
            Self::Head => Self::Tail,
        }
    }

    /// Returns the side's name in the protocols.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tail => "tail",
            Self::Head => "head",
        }
    }
}

/// The part of [`Part`] that the other crates use, but that is not public API.
pub trait PartExt: Sized {
    const BOTH: [Self; 2];
}

impl PartExt for Part {
    const BOTH: [Self; 2] = [Self::Tail, Self::Head];
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A value for each of a client's two sockets: the tail's, then the head's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sides<T>(pub [T; 2]);

impl<T> Sides<T> {
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut()
    }

    pub fn map<U>(&self, convert: impl FnMut(&T) -> U) -> Sides<U> {
        Sides(self.0.each_ref().map(convert))
    }
}

impl<T> Index<Part> for Sides<T> {
    type Output = T;

    fn index(&self, part: Part) -> &T {
        &self.0[part as usize]
    }
}

impl<T> IndexMut<Part> for Sides<T> {
    fn index_mut(&mut self, part: Part) -> &mut T {
        &mut self.0[part as usize]
    }
}

/// The id that the service assigns to a member of a chain, written like `n17`. It lasts as long as
/// the node keeps its secret, and no other node ever gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub(crate) u64);

impl MemberId {
    /// Returns the id `n17` for 17, and `None` for `u64::MAX`, which stands for all members on the
    /// wire.
    pub fn from_number(number: u64) -> Option<Self> {
        (number < u64::MAX).then_some(Self(number))
    }

    /// Returns 17 for the id `n17`.
    pub fn number(self) -> u64 {
        self.0
    }
}

/// The part of [`MemberId`] that the other crates use, but that is not public API.
pub trait MemberIdExt: Sized {
    /// Wraps a number from the registry or the wire, without checking it.
    fn from_raw(number: u64) -> Self;
}

impl MemberIdExt for MemberId {
    fn from_raw(number: u64) -> Self {
        Self(number)
    }
}

/// The text is not a [`MemberId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a member's id is the letter n and a number, such as n17")]
#[non_exhaustive]
pub struct InvalidMemberId;

impl FromStr for MemberId {
    type Err = InvalidMemberId;

    fn from_str(text: &str) -> Result<Self, InvalidMemberId> {
        let digits = text.strip_prefix('n').filter(|rest| !rest.starts_with('+'));
        digits.and_then(|digits| Self::from_number(digits.parse().ok()?)).ok_or(InvalidMemberId)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// The name of a chain. Legacy clients are all in the chain with the empty name, which is displayed
/// as [`ChainName::DEFAULT`] and needs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Box<str>")]
pub struct ChainName(pub Arc<str>);

impl ChainName {
    /// The rule for valid names, as the rest of an error message that begins with a field's name.
    pub const FORM: &str = "must have 1 to 64 ASCII letters, digits, dots, dashes and underscores, \
                            or have seats as in duel~4, duel~4~ or duel~4~17, or be left out";

    /// The display name of the unnamed chain. No other chain can have this name.
    pub const DEFAULT: &str = "default";

    /// Parses a name from a client or an operator. Returns `None` if the name is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-~".contains(&byte);
        let is_name = text.len() <= crate::base::limits::CHAIN_NAME_BYTES_MAX
            && text.bytes().all(is_allowed)
            && (!text.contains('~') || SeatedName::parse(text).is_some());
        is_name.then(|| Self(if text == Self::DEFAULT { "" } else { text }.into()))
    }

    /// Returns the display name, which is `default` for the unnamed chain.
    pub fn shown(&self) -> &str {
        if self.0.is_empty() { Self::DEFAULT } else { &self.0 }
    }
}

impl From<Box<str>> for ChainName {
    fn from(name: Box<str>) -> Self {
        if name.is_empty() { Self::default() } else { Self(name.into()) }
    }
}

/// The id by which the service pairs two RECONNECT requests. The clients choose it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RepairId(pub Arc<str>);

/// The id under which EMNet stores an address: 0 to 999,999, as in the original implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PeerId(pub u32);

impl PeerId {
    /// The number of ids, as in the original implementation.
    pub const COUNT: u32 = 1_000_000;
}

/// A source of requests: an IPv4 address, or an IPv6 /64, which is a customer's usual allocation.
/// Per-source limits and the ownership of clients are keyed by this type. Wider limits are keyed by
/// the source's [`Network`].
///
/// The value is the first 64 bits of the IPv6 address. An IPv4 address is stored under the prefix
/// `0:ffff::/32`, which is reserved (RFC 4291, 2.4) and so cannot be a real source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "IpAddr", into = "IpAddr")]
pub struct Source(u64);

/// The upper half of a [`Source`] that is an IPv4 address.
const IPV4: u64 = 0xffff;

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        Self::of(address)
    }
}

impl From<Source> for IpAddr {
    fn from(source: Source) -> Self {
        match source.0 >> 32 {
            IPV4 => Self::V4(Ipv4Addr::from_bits(source.0 as u32)),
            _ => Self::V6(Ipv6Addr::from_bits(u128::from(source.0) << 64)),
        }
    }
}

impl Source {
    /// Returns the source that an address belongs to.
    pub fn of(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V4(v4) => IPV4 << 32 | u64::from(v4.to_bits()),
            IpAddr::V6(v6) => (v6.to_bits() >> 64) as u64,
        })
    }

    /// Returns whether the source is in the operator's own networks; see [`is_local`]. `::/64`
    /// counts as local, because its only address that sends packets is the loopback address `::1`.
    pub fn is_local(self) -> bool {
        let address = IpAddr::from(self);
        address.is_unspecified() || is_local(address)
    }

    /// Returns the /48 of an IPv6 source, or `None` for an IPv4 source.
    pub fn site(self) -> Option<Network> {
        IpAddr::from(self).is_ipv6().then(|| self.network())
    }

    /// Returns the keys of the quotas that this source counts against: itself and, for IPv6, its
    /// /48.
    pub fn holders(self) -> impl Iterator<Item = QuotaKey> {
        let site = self.site().map(QuotaKey::Network);
        [Some(QuotaKey::Source(self)), site].into_iter().flatten()
    }
}

/// A network that many sources may share: an IPv6 /48, the usual allocation for a site. A single
/// customer can obtain a /48, and with it 65,536 sources. An IPv4 address is a network of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Network(Source);

impl Source {
    /// Returns the network that this source belongs to.
    pub fn network(self) -> Network {
        Network(match self.0 >> 32 {
            IPV4 => self,
            _ => Self(self.0 >> 16 << 16),
        })
    }
}

/// The key of a quota or rate limit. A limit per source alone would not restrict an IPv6 /48.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    /// One source.
    Source(Source),
    /// All sources of one network.
    Network(Network),
}

impl QuotaKey {
    /// Returns a unique number for this key. An IPv6 network is mapped into `1::/16`, which is
    /// reserved, so its number cannot collide with a source's number.
    pub fn number(self) -> u64 {
        match self {
            Self::Source(Source(bits)) => bits,
            Self::Network(Network(Source(bits))) if bits >> 32 == IPV4 => bits,
            Self::Network(Network(Source(bits))) => 1 << 48 | bits >> 16,
        }
    }

    /// Returns whether the key is in the operator's own networks; see [`Source::is_local`].
    pub fn is_local(self) -> bool {
        match self {
            Self::Source(source) => source.is_local(),
            Self::Network(Network(first)) => first.is_local(),
        }
    }
}

/// Formats the source as an IPv4 address or an IPv6 prefix.
impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match IpAddr::from(*self) {
            IpAddr::V4(v4) => write!(f, "{v4}"),
            IpAddr::V6(v6) => write!(f, "{v6}/64"),
        }
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The upper half of the addresses in 100::/64.
const DISCARD_PREFIX: u64 = 0x0100 << 48;

/// Returns whether an address is in the discard-only prefix 100::/64 (RFC 6666).
pub fn is_discard_only(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.to_bits() >> 64 == u128::from(DISCARD_PREFIX))
}

/// Returns whether an address is loopback, private, shared (RFC 6598), link-local or unique local:
/// a host of the operator's own networks rather than of the public internet.
pub fn is_local(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(v4) => {
            let shared = v4.octets()[0] == 100 && v4.octets()[1] & 0xc0 == 64;
            v4.is_loopback() || v4.is_private() || v4.is_link_local() || shared
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_socket_is_written_as_it_was_read(
            text in r"([0+ ]?[019]\.2\.3\.4|\[::(ffff:1\.2\.3\.4|0?[aA])\]):[0+]?[0-2]{1,3}",
        ) {
            if let Some(socket) = Socket::parse(&text) {
                assert_eq!(socket.to_string(), text);
                let is_canonical = matches!(socket.0, Spelling::Canonical(_));
                assert_eq!(is_canonical, socket.endpoint().to_string() == text);
            }
        }
    }

    #[test]
    fn ipv6_sources_in_the_same_48_share_a_site() {
        let of = |address: &str| Source::of(address.parse().unwrap());
        let (one, other) = (of("2001:db8:7:1::1"), of("2001:db8:7:2::1"));
        assert!(one != other && one.site() == other.site());
        assert_ne!(one.site(), of("2001:db8:8:1::1").site());
        assert_eq!(one.holders().count(), 2);
        let v4 = of("::ffff:203.0.113.7");
        assert_eq!(v4.holders().collect::<Vec<_>>(), [QuotaKey::Source(of("203.0.113.7"))]);
    }

    #[test]
    fn loopback_and_private_sources_are_local_with_their_sites() {
        for address in ["127.0.0.1", "10.1.2.3", "100.64.0.1", "::1", "fd00:1:2:3::4", "fe80::1"] {
            let source = Source::of(address.parse().unwrap());
            assert!(source.is_local() && source.holders().all(QuotaKey::is_local), "{address}");
        }
        for address in ["203.0.113.7", "2001:db8::1"] {
            let source = Source::of(address.parse().unwrap());
            assert!(!source.holders().any(QuotaKey::is_local), "{address}");
        }
    }
}
