//! The wire format of the handshake between instances. The dialler names itself and the instance
//! that it expects, the listener responds, and the dialler sends a final verdict, because it may
//! know more about the listener than the listener itself. Integers are little-endian, and all three
//! messages have one layout:
//!
//! ```text
//! "EMNETRFT" | version u16 | refusal u8 | length u16 | body, in postcard
//! ```
//!
//! The first body is a [`Hello`], and the other two are [`PeerFacts`]. The first message carries
//! the highest version that the dialler supports; the response carries the lower of the two, which
//! both then use. A refusal of 0 means accepted; any other value ends the connection. Readers
//! ignore trailing fields, so later versions can add some. The hello and the response end with
//! such fields: a `HandshakeTrailer`.
//!
//! This module checks only the syntax.
//! `Handshaker` decides whether to accept the
//! peer.

use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::progress::Progress;
use crate::{
    base::ids::{HistoryId, InstanceId, StoreId},
    cluster::{
        liveness::timeline::TimelineReport,
        rpc::transport::{Lane, NodeName},
    },
    net::directory::ClientAddrs,
    registry::Rules,
    storage::ClusterId,
};

const MAGIC: [u8; 8] = *b"EMNETRFT";

/// The highest handshake version that this binary supports.
pub const VERSION: u16 = 2;

/// The lowest version that is still understood.
const VERSION_MIN: u16 = 2;

/// The oldest rules version under which an instance serves clients, and so the least that a peer
/// must support. Logs of older versions are only replayed and replicated.
pub(in crate::cluster) const OLDEST_SERVED: Rules = Rules::V13;

/// The size of the header: magic, version, refusal and length.
const HEAD_BYTES: usize = 13;

/// The size limit of a body. A hello without listeners has about 200 bytes.
const BODY_BYTES_MAX: usize = 1024;

/// The most bytes of a body that client listeners may take. A longer list could make the body
/// exceed `BODY_BYTES_MAX`, and the peer refuse the connection.
const CLIENT_ADDRS_BYTES_MAX: usize = 640;

/// Why a peer's connection is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerRefusal {
    /// The peer belongs to another cluster.
    Cluster,
    /// There are too many connections.
    Crowded,
    /// The peer has a different history id, so it was bootstrapped separately.
    History,
    /// The peer's certificate is not for the instance that it claims to be.
    Identity,
    /// The connection does not begin with a valid handshake.
    Preamble,
    /// The peer was removed from the cluster.
    Removed,
    /// The peer's store has lost votes or entries that it acknowledged.
    RolledBack,
    /// The peer's raft id belongs to another store.
    Store,
    /// The peer expects another instance at this address.
    Target,
    /// The handshake timed out.
    Timeout,
    /// The TLS handshake failed: the peer's certificate is missing, from another CA, or not valid
    /// at this time.
    Tls,
    /// The peer's handshake version, or the newest rules version that it supports, is too old.
    Version,
}

impl PeerRefusal {
    const ALL: [Self; 12] = [
        Self::Cluster,
        Self::Crowded,
        Self::History,
        Self::Identity,
        Self::Preamble,
        Self::Removed,
        Self::RolledBack,
        Self::Store,
        Self::Target,
        Self::Timeout,
        Self::Tls,
        Self::Version,
    ];

    /// Returns the refusal's label in metrics and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Crowded => "crowded",
            Self::History => "history",
            Self::Identity => "identity",
            Self::Preamble => "preamble",
            Self::Removed => "removed",
            Self::RolledBack => "rolled-back",
            Self::Store => "store",
            Self::Target => "target",
            Self::Timeout => "timeout",
            Self::Tls => "tls",
            Self::Version => "version",
        }
    }

    /// Returns the reason as a clause for operators, in which "it" is the refused instance.
    pub fn words(self) -> &'static str {
        match self {
            Self::Cluster => {
                "it has another cluster id: to join an existing cluster, set cluster_id to the id \
                 that `EMNetChain cluster status` shows there; to found one, give all instances \
                 the same initial_cluster"
            }
            Self::Crowded => "too many connections are open",
            Self::History => "it has another history under the same cluster id",
            Self::Identity => "its certificate is for another node id",
            Self::Preamble => "it sent an invalid handshake",
            Self::Removed => "it was removed from the cluster",
            Self::RolledBack => "its data directory is an older copy",
            Self::Store => {
                "its node id belongs to another store: the disk was lost or replaced, or a second \
                 host uses that id"
            }
            Self::Target => "it expects another instance at this address",
            Self::Timeout => "it did not complete the handshake in time",
            Self::Tls => "it has no certificate that is valid here",
            Self::Version => "it runs a release that is too old: upgrade EMNetChain there",
        }
    }

    /// Returns the refusal's code on the wire.
    pub fn code(self) -> u8 {
        match self {
            Self::Cluster => 1,
            Self::Crowded => 2,
            Self::Identity => 3,
            Self::Preamble => 4,
            Self::Target => 5,
            Self::Timeout => 6,
            Self::Tls => 7,
            Self::Version => 8,
            Self::History => 9,
            Self::Store => 10,
            Self::RolledBack => 11,
            Self::Removed => 12,
        }
    }

    fn of(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|refusal| refusal.code() == code)
    }
}

/// The status of a peer's raft id, according to an instance's own log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Known {
    /// No entry has ever named the id.
    #[default]
    Unknown,
    /// The id belongs to a member.
    Named {
        /// The store that is recorded for the id, if any.
        store: Option<StoreId>,
        /// Whether an instance with this id has begun an incarnation, and so may have served
        /// clients.
        lived: bool,
    },
    /// The entry with this index removed the id from the cluster.
    Removed(u64),
}

/// The claims that an instance sends in a handshake, about itself and about the recipient.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerFacts {
    /// The sender's history id; `None` if it has none yet.
    pub history: Option<HistoryId>,
    /// The id of the sender's store.
    pub store: StoreId,
    /// The id of the sender's process, chosen at random at startup.
    pub run: u64,
    /// The sender's vote and last log id: the higher of its log at startup and its acknowledgements
    /// since.
    pub progress: Progress,
    /// The highest vote and log id that the sender has acknowledged since its start.
    pub acknowledged: Option<Progress>,
    /// The newest rules version that the sender supports.
    pub rules: Rules,
    /// The status of the recipient's raft id, according to the sender.
    pub known: Known,
    /// The highest vote and log id that the recipient's store has acknowledged, as the sender
    /// remembers them.
    pub remembered: Option<Progress>,
}

/// The first message of a handshake, which the dialler sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The purpose of the connection.
    pub lane: Lane,
    /// The instance that connects.
    pub from: NodeName,
    /// The instance that the dialler expects to reach.
    pub to: InstanceId,
    /// The dialler's claims about itself and the listener.
    pub facts: PeerFacts,
}

/// The fields after the facts of a hello or its response. They play no part in the verdict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HandshakeTrailer {
    /// The addresses at which the sender listens for clients.
    pub(crate) addrs: ClientAddrs,
    /// When the sender started, and when the leader changed. Release 0.7.0 does not send it.
    pub(crate) timeline: Option<TimelineReport>,
}

impl HandshakeTrailer {
    fn fields(&self) -> impl Serialize {
        (truncated(&self.addrs), &self.timeline)
    }

    /// Decodes the fields that are there. The dialler's final verdict has none.
    fn decode(bytes: &[u8]) -> Self {
        let (addrs, rest) = postcard::take_from_bytes(bytes).unwrap_or_default();
        Self { addrs, timeline: postcard::from_bytes(rest).unwrap_or_default() }
    }
}

/// The wire format of a hello.
#[derive(Serialize, Deserialize)]
struct Body {
    lane: u8,
    cluster: [u8; 16],
    from: u64,
    to: u64,
    facts: PeerFacts,
}

impl Hello {
    /// Checks that the hello is meant for `me` and comes from the same cluster.
    ///
    /// # Errors
    /// If the hello is from another cluster, is for another instance, or claims this instance's id.
    pub fn check(&self, me: NodeName) -> Result<(), PeerRefusal> {
        if self.from.cluster != me.cluster {
            Err(PeerRefusal::Cluster)
        } else if self.to != me.node {
            Err(PeerRefusal::Target)
        } else if self.from.node == me.node {
            Err(PeerRefusal::Identity) // no other instance has this name
        } else {
            Ok(())
        }
    }

    /// Encodes the hello as the first message of a connection.
    pub(crate) fn encode(&self, trailer: &HandshakeTrailer) -> Vec<u8> {
        encode(VERSION, None, &(self.body(), trailer.fields()))
    }

    fn body(&self) -> Body {
        let lane = match self.lane {
            Lane::Append => 1,
            Lane::Calls => 2,
            Lane::Snapshot => 3,
            Lane::Probe => 4,
        };
        let cluster = self.from.cluster.0.to_le_bytes();
        let (from, to, facts) = (self.from.node.0, self.to.0, self.facts);
        Body { lane, cluster, from, to, facts }
    }

    fn decode(body: &[u8]) -> Option<(Self, HandshakeTrailer)> {
        let (body, rest): (Body, _) = postcard::take_from_bytes(body).ok()?;
        let lane = match body.lane {
            1 => Lane::Append,
            2 => Lane::Calls,
            3 => Lane::Snapshot,
            4 => Lane::Probe,
            _ => return None,
        };
        let cluster = ClusterId(u128::from_le_bytes(body.cluster));
        let from = NodeName { cluster, node: InstanceId(body.from) };
        let hello = Self { lane, from, to: InstanceId(body.to), facts: body.facts };
        Some((hello, HandshakeTrailer::decode(rest)))
    }

    /// Reads a hello from a new connection. Returns the sender's highest version, the hello, and
    /// its trailer.
    ///
    /// # Errors
    /// [`PeerRefusal::Preamble`] if reading fails or the bytes are not a hello,
    /// [`PeerRefusal::Version`] if its version is too old.
    pub(crate) async fn read(
        input: &mut (impl AsyncRead + Unpin),
    ) -> Result<(u16, Self, HandshakeTrailer), PeerRefusal> {
        // Check the version before reading the rest of the header. Version 1 has the same layout
        // only up to that field, and may send fewer bytes than this version expects.
        let mut begin = [0; 10];
        input.read_exact(&mut begin).await.map_err(|_| PeerRefusal::Preamble)?;
        let (magic, version) = begin.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(PeerRefusal::Preamble);
        }
        let version = u16::from_le_bytes([version[0], version[1]]);
        if version < VERSION_MIN {
            return Err(PeerRefusal::Version);
        }
        let (_, body) = read_rest(input).await.map_err(|_| PeerRefusal::Preamble)?;
        let (hello, trailer) = Self::decode(&body).ok_or(PeerRefusal::Preamble)?;
        Ok((version, hello, trailer))
    }
}

/// Sends the listener's response to a hello, or the dialler's final verdict on that response: an
/// optional refusal, and the facts.
///
/// # Errors
/// If the connection fails.
pub async fn send(
    output: &mut (impl AsyncWrite + Unpin),
    version: u16,
    refusal: Option<PeerRefusal>,
    facts: Option<&PeerFacts>,
) -> io::Result<()> {
    let bytes = match facts {
        Some(facts) => encode(version.min(VERSION), refusal, facts),
        None => encode(version.min(VERSION), refusal, &()),
    };
    output.write_all(&bytes).await?;
    output.flush().await
}

/// Encodes the listener's response to a hello.
pub(crate) fn encode_answer(
    version: u16,
    refusal: Option<PeerRefusal>,
    facts: &PeerFacts,
    trailer: &HandshakeTrailer,
) -> Vec<u8> {
    encode(version.min(VERSION), refusal, &(facts, trailer.fields()))
}

/// Shortens the lists of chain listeners and reflectors until they fit `CLIENT_ADDRS_BYTES_MAX`.
fn truncated(addrs: &ClientAddrs) -> ClientAddrs {
    let mut addrs = addrs.clone();
    while postcard::to_vec(&addrs).expect("it can be encoded").len() > CLIENT_ADDRS_BYTES_MAX {
        let most = addrs.chains.len().max(addrs.reflectors.len()) - 1;
        addrs.chains.truncate(most);
        addrs.reflectors.truncate(most);
    }
    addrs
}

/// Reads the listener's response to our hello, or the dialler's final verdict on our response: an
/// optional refusal, the peer's facts, and the trailer.
///
/// # Errors
/// If the connection fails, or carries an invalid message.
pub(crate) async fn receive(
    input: &mut (impl AsyncRead + Unpin),
) -> io::Result<(Option<PeerRefusal>, Option<PeerFacts>, HandshakeTrailer)> {
    let refused = |why: &str| io::Error::new(io::ErrorKind::PermissionDenied, why);
    let mut begin = [0; 10];
    input.read_exact(&mut begin).await?;
    let (magic, version) = begin.split_at(MAGIC.len());
    if magic != MAGIC {
        return Err(refused("no instance of EMNetChain answers there"));
    }
    let version = u16::from_le_bytes([version[0], version[1]]);
    if !(VERSION_MIN..=VERSION).contains(&version) {
        return Err(refused("it uses another protocol version of EMNetChain"));
    }
    let (code, body) = read_rest(input).await?;
    let (facts, rest) = postcard::take_from_bytes::<PeerFacts>(&body).ok().unzip();
    let trailer = HandshakeTrailer::decode(rest.unwrap_or_default());
    match (code, PeerRefusal::of(code)) {
        (0, _) if facts.is_none() => Err(refused("it sent no handshake")),
        (0, _) => Ok((None, facts, trailer)),
        (_, Some(refusal)) => Ok((Some(refusal), facts, trailer)),
        (_, None) => Err(refused("it refuses this instance, for a reason unknown to this version")),
    }
}

fn encode(version: u16, refusal: Option<PeerRefusal>, body: &impl Serialize) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(version.to_le_bytes());
    bytes.push(refusal.map_or_default(PeerRefusal::code));
    bytes.extend([0; 2]);
    postcard::to_extend(body, &mut bytes).expect("it can be encoded");
    let length = u16::try_from(bytes.len() - HEAD_BYTES).expect("it is short");
    bytes[HEAD_BYTES - 2..HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
    bytes
}

/// Reads the refusal code and the body, which follow the version.
async fn read_rest(input: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let mut head = [0; 3];
    input.read_exact(&mut head).await?;
    let [code, low, high] = head;
    let length = usize::from(u16::from_le_bytes([low, high]));
    if length > BODY_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; length];
    input.read_exact(&mut body).await?;
    Ok((code, body))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::storage::raft_types::Vote;

    fn name(cluster: u128, node: u64) -> NodeName {
        NodeName { cluster: ClusterId(cluster), node: InstanceId(node) }
    }

    fn facts(store: u128) -> PeerFacts {
        PeerFacts {
            history: Some(HistoryId(7)),
            store: StoreId(store),
            run: 1,
            progress: Progress::of_vote(Vote::new(3, 1)),
            acknowledged: None,
            rules: Rules::NEWEST,
            known: Known::Named { store: Some(StoreId(9)), lived: true },
            remembered: None,
        }
    }

    fn hello(cluster: u128, from: u64, to: u64) -> Hello {
        let (lane, from, to) = (Lane::Calls, name(cluster, from), InstanceId(to));
        Hello { lane, from, to, facts: facts(8) }
    }

    fn read(bytes: &[u8]) -> Result<(u16, Hello), PeerRefusal> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(Hello::read(&mut &*bytes)).map(|(version, hello, _)| (version, hello))
    }

    proptest! {
        #[test]
        fn a_hello_round_trips_and_ignores_trailing_fields(
            lane in 0_usize..4, cluster: u128, from: u64, to: u64, store: u128, later: Vec<u8>,
        ) {
            let lane = [Lane::Append, Lane::Calls, Lane::Snapshot, Lane::Probe][lane];
            let hello = Hello {
                lane, from: name(cluster, from), to: InstanceId(to), facts: facts(store),
            };
            let bytes = hello.encode(&HandshakeTrailer::default());
            prop_assert_eq!(read(&bytes), Ok((VERSION, hello)));
            // A later version may append fields, which this version ignores.
            let mut longer = bytes;
            let later = &later[..later.len().min(100)];
            longer.extend(later);
            let length = (longer.len() - HEAD_BYTES) as u16;
            longer[HEAD_BYTES - 2..HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
            prop_assert_eq!(read(&longer), Ok((VERSION, hello)));
        }

        #[test]
        fn a_hello_without_the_magic_is_refused(bytes: Vec<u8>) {
            prop_assert_eq!(read(&bytes), Err(PeerRefusal::Preamble));
        }

        #[test]
        fn arbitrary_bytes_after_the_magic_do_not_panic(rest: Vec<u8>) {
            let _ = read(&[MAGIC.as_slice(), &rest].concat());
        }
    }

    #[tokio::test]
    async fn client_listeners_are_optional_and_never_make_a_hello_too_long() {
        let read = async |bytes: Vec<u8>| {
            let (_, hello, trailer) = Hello::read(&mut &*bytes).await.unwrap();
            (hello, trailer)
        };
        let hello = hello(5, 2, 1);
        assert_eq!(
            read(hello.encode(&HandshakeTrailer::default())).await,
            (hello, HandshakeTrailer::default())
        );
        let address = "[2001:db8::1]:60000".parse().unwrap();
        let chain = (address, crate::base::ids::ChainName::parse(&"x".repeat(64)).unwrap());
        let changes = vec![((u64::MAX, InstanceId(u64::MAX)), u64::MAX); 5];
        let addrs = |n| HandshakeTrailer {
            addrs: ClientAddrs { chains: vec![chain.clone(); n], reflectors: vec![address; n] },
            timeline: Some(TimelineReport { started_ms: u64::MAX, changes: changes.clone() }),
        };
        assert_eq!(read(hello.encode(&addrs(2))).await, (hello, addrs(2)));
        assert_eq!(read(hello.encode(&addrs(50))).await, (hello, addrs(6)));
        // Release 0.7.0 ends its hello after the listeners.
        let released = encode(VERSION, None, &(hello.body(), addrs(2).addrs));
        assert_eq!(read(released).await, (hello, HandshakeTrailer { timeline: None, ..addrs(2) }));
    }

    #[test]
    fn a_hello_is_for_one_instance_of_one_cluster() {
        let check = |cluster, from, to| hello(cluster, from, to).check(name(5, 1));
        assert_eq!(check(5, 2, 1), Ok(()));
        assert_eq!(check(6, 2, 1), Err(PeerRefusal::Cluster));
        assert_eq!(check(5, 2, 3), Err(PeerRefusal::Target));
        assert_eq!(check(5, 1, 1), Err(PeerRefusal::Identity));
    }

    #[test]
    fn an_older_version_is_refused_by_its_first_bytes() {
        let old = [b"EMNETRFT".as_slice(), &1_u16.to_le_bytes(), &[2; 33]].concat();
        assert_eq!(read(&old), Err(PeerRefusal::Version));
    }

    #[test]
    fn every_peer_refusal_has_a_unique_code() {
        for refusal in PeerRefusal::ALL {
            assert_eq!(PeerRefusal::of(refusal.code()), Some(refusal));
        }
        assert_eq!(PeerRefusal::of(0), None);
    }

    #[tokio::test]
    async fn a_handshake_response_carries_the_lower_version_and_the_refusal() {
        for (version, refusal, expected) in [
            (VERSION, None, Ok(None)),
            (VERSION + 7, None, Ok(None)),
            (1, None, Err("it uses another protocol version of EMNetChain")),
            (VERSION, Some(PeerRefusal::Cluster), Ok(Some(PeerRefusal::Cluster))),
        ] {
            let mut bytes = Vec::new();
            send(&mut bytes, version, refusal, Some(&facts(8))).await.unwrap();
            let heard = receive(&mut bytes.as_slice()).await;
            let heard = heard.map(|(refusal, ..)| refusal).map_err(|error| error.to_string());
            assert_eq!(heard, expected.map_err(str::to_owned));
        }
        let mut bytes = Vec::new();
        send(&mut bytes, VERSION, None, None).await.unwrap();
        assert!(receive(&mut bytes.as_slice()).await.is_err(), "an answer has facts");
    }
}
