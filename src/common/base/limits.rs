//! The fixed limits of the service, each with the reason for its value. Configurable limits are
//! keys of [`crate::config`]; those that replicas must agree on are replicated as
//! [`crate::registry::Policy`].

use std::time::Duration;

/// A message of a client, in bytes: four times what the seed's chain server reads.
pub const MESSAGE_BYTES_MAX: usize = 4096;

/// The deepest nesting of arrays and objects in a message; the protocols need one level.
pub const MESSAGE_DEPTH_MAX: usize = 32;

/// The text of a socket: `[` + 45 characters of IPv6 + `]:65535` is 53.
pub const SOCKET_TEXT_BYTES_MAX: usize = 64;

/// A repair id, in bytes: the seed reads 512 bytes for the whole message.
pub const REPAIR_ID_BYTES_MAX: usize = 512;

/// The secret of a client of protocol 2, in characters: 22 hold 128 random bits.
pub const SECRET_CHARACTERS: std::ops::RangeInclusive<usize> = 22..=64;

/// The token for a chain, in bytes.
pub const TOKEN_BYTES: std::ops::RangeInclusive<usize> = 8..=128;

/// Chains that operators have made. They are looked up by name, and listed as a whole.
pub const TERMS_MAX: usize = 1000;

/// The name of a chain, in bytes.
pub const CHAIN_NAME_BYTES_MAX: usize = 64;

/// The name that a client of protocol 2 shows to people, in bytes.
pub const PROFILE_NAME_BYTES_MAX: usize = 32;

/// The public key that a client of protocol 2 shows: 32 bytes in base64 are 44 characters.
pub const PROFILE_KEY_BYTES_MAX: usize = 44;

/// The text of a client of protocol 2 for its neighbours, in bytes: it travels through the log.
pub const PROFILE_DATA_BYTES_MAX: usize = 256;

/// Default time for which a protocol 2 client is kept without a session or a live neighbour: long
/// enough for a closed laptop, short enough that finished game rooms do not pile up.
pub const ABANDONED_RETENTION: Duration = Duration::from_secs(60 * 60);

/// The sustained message rate of a protocol 2 client. Beyond it reading pauses, so TCP applies
/// backpressure.
pub const SESSION_MESSAGE_INTERVAL: Duration = Duration::from_millis(100);

/// The burst of messages that a protocol 2 client may send.
pub const SESSION_MESSAGE_BURST: u32 = 20;

/// The data of one SIGNAL, in bytes: a key, ICE and relay credentials, and a dozen candidates.
pub const SIGNAL_BYTES_MAX: usize = 1536;

/// The sustained rate of a session's signals. Excess ones are dropped, so that they delay no other
/// message.
pub const SIGNAL_INTERVAL: Duration = Duration::from_millis(500);

/// The burst of signals that a session may send; setting up both links takes about eight.
pub const SIGNAL_BURST: u32 = 32;

/// The interval and the burst of a session's requests about other members: KEYS, PEERS, and SIGNAL
/// and RELAY with a `node`. Linking with 100 members at once takes about 600. Only those beyond
/// this count as ordinary messages.
pub const MEMBER_REQUEST_RATE: (Duration, u32) = (Duration::from_millis(20), 1024);

/// The same for a session's signals to one member; setting up a link takes about four.
pub const MEMBER_SIGNAL_RATE: (Duration, u32) = (SIGNAL_INTERVAL, 16);

/// The bytes of members' signals that wait for one recipient whose socket is full. One sender's
/// burst does not fill it.
pub const MEMBER_SIGNAL_BACKLOG_BYTES_MAX: usize = 64 * 1024;

/// The same for all recipients of an instance. Beyond it, each may have one signal waiting.
pub const INSTANCE_SIGNAL_BACKLOG_BYTES_MAX: i64 = 16 * 1024 * 1024;

/// The members that a session may have signalled so recently that their limits have not recovered.
pub const MEMBERS_SIGNALLED_MAX: usize = 256;

/// The interval and the burst of a session's relay grants for links with other members.
pub const MEMBER_GRANT_RATE: (Duration, u32) = (Duration::from_millis(100), 256);

/// The ids in one KEYS.
pub const KEYS_ASKED_MAX: usize = 32;

/// The interval and the burst of the certificates that one session may have signed by KEYS.
pub const SESSION_CERTIFICATE_RATE: (Duration, u32) = (Duration::from_millis(50), 512);

/// The same for all sessions of an instance: about an eighth of a processor.
pub const INSTANCE_CERTIFICATE_RATE: (Duration, u32) = (Duration::from_micros(200), 10_000);

/// The part of a session's certificates that does not count against that, so that strangers cannot
/// keep a node from the keys that it seals with. A CONNECT costs more, and may come more often.
pub const RESERVED_CERTIFICATE_RATE: (Duration, u32) = (Duration::from_secs(1), 32);

/// The interval and the burst of a session's PEERS.
pub const PEERS_RATE: (Duration, u32) = (Duration::from_millis(500), 16);

/// The members in an answer to PEERS: enough to link every pair of a small chain.
pub const PEERS_LISTED_MAX: usize = 9;

/// The members that one answer to PEERS looks at. Entries wait meanwhile.
pub const PEER_DRAWS_MAX: u64 = 64;

/// Longest time from a CONNECT to the IDENTIFY and ACCESS that it promises. It may take a round
/// trip.
pub const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest grace that a node may ask for. Messages are kept as long for an absent member.
pub const GRACE_MAX: Duration = Duration::from_secs(30);

/// The clients that one search for an answer to PRESENCE looks at. Entries wait meanwhile.
pub const PRESENCE_WALK_MAX: usize = 64;

/// The members in one page of a member list.
pub const MEMBER_PAGE_MAX: usize = 1000;

/// The size at which a page takes no further member, so that it delays a PONG only briefly on a
/// slow line.
pub const MEMBER_PAGE_BYTES_MAX: usize = 64 * 1024;

/// The members in one page while the instance is serving too many long ones.
pub const MEMBER_SHORT_PAGE_MAX: usize = 32;

/// The least time between two pages that are pushed to one subscriber. Changes in between are
/// combined.
pub const MEMBER_PUSH_INTERVAL: Duration = Duration::from_millis(100);

/// The departures that are kept for the subscribers of one chain, in 4 KiB. A subscriber that falls
/// further behind reads the list again.
pub const MEMBER_DEPARTURES_MAX: usize = 256;

/// The state of a room, in bytes.
pub const ROOM_STATE_BYTES_MAX: usize = 16 * 1024;

/// The bytes of state in one message. In base64 they stay below [`MESSAGE_BYTES_MAX`].
pub(crate) const ROOM_STATE_PART_BYTES: usize = 2048;

/// The interval and the burst of a session's messages that change its room.
pub const ROOM_MESSAGE_RATE: (Duration, u32) = (Duration::from_millis(100), 32);

/// The same for all sessions of an instance: 4 MB of log a second. A request's last message does
/// not count, so that strangers cannot keep a host from small changes.
pub const INSTANCE_ROOM_PART_RATE: (Duration, u32) = (Duration::from_micros(500), 4000);

/// What all rooms may hold together, in bytes. Replicas must agree on this limit and the next two.
pub const ROOM_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// What the rooms of one public address may hold, while all hold more than half of that.
pub const ROOM_BYTES_PER_SOURCE_MAX: u64 = 1024 * 1024;

/// The bans that a back end may have in one room. Replicas must agree on it, and on the next three.
pub const BANS_MAX: usize = 128;

/// The replaced nodes that are remembered, in all.
pub const REPLACED_MAX: usize = 100_000;

/// Those of one user in one chain, who so cannot push out those of others.
pub const REPLACED_PER_USER_MAX: usize = 16;

/// How long one is remembered: a laptop may wake on the next day.
pub const REPLACED_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;

/// The removals that a room remembers. A client that connects is sent their ids, and the ids of as
/// many replaced nodes: about 5 kB in all.
pub const REMOVALS_MAX: usize = 128;

/// The reason that a removed member is told, in bytes.
pub const REASON_BYTES_MAX: usize = 128;

/// The longest that a removed member is kept out. Beyond it, the back end denies it a token.
pub const BAN_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The user that an access token names, in bytes.
pub const USER_BYTES_MAX: usize = 128;

/// The keys for access tokens. A forged token is tried with each.
pub const ACCESS_KEYS_MAX: usize = 8;

/// Pings that a client of protocol 2 may leave out: networks lose packets for some seconds, and
/// phones sleep.
pub const SESSION_PINGS_MISSED: u32 = 3;

/// Longest time for a CONNECT of protocol 2 without a leader: an election takes half of it.
pub const SESSION_READY_TIMEOUT: Duration = Duration::from_secs(5);

/// The time over which the protocol 2 clients of a stopping instance are moved to others. Moving
/// all at once would make each wait longer.
pub const MOVE_WITHIN: Duration = Duration::from_secs(5);

/// Further sockets of one socket of a client: one of IPv4 and one of IPv6.
pub const ALTERNATIVES_MAX: usize = 2;

/// The address that EMNet keeps, in bytes; it is any text, as in the seed.
pub const PEER_TEXT_BYTES_MAX: usize = 256;

/// Commands in one raft entry: enough to hide the disk's sync, small enough for sled's batches. A
/// command is at most about 1700 bytes or counts as several, so an entry stays below 256 KiB.
pub const ENTRY_COMMANDS_MAX: usize = 128;

/// Raft entries in flight from one proposer.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 8;

/// Commands waiting for the proposer; beyond it, connections wait their turn.
pub const PROPOSER_QUEUE_MAX: usize = 8192;

/// Longest time for one operation on the disk before the instance ends. The kernel gives up on a
/// device after 30 s as well; a machine that is only slow has answered long before.
pub const DISK_WAIT_MAX: Duration = Duration::from_secs(30);

/// A frame between instances, in bytes, checked before anything is allocated for it: 64 entries of
/// the largest size, and room for their envelope.
pub const RPC_FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Raft entries after which a snapshot is made, so that the log can be cut.
pub const SNAPSHOT_AFTER_ENTRIES: u64 = 20_000;

/// Bytes of log after which a snapshot is made, with any number of entries.
pub const SNAPSHOT_AFTER_LOG_BYTES: u64 = 256 * 1024 * 1024;

/// Raft entries kept behind a snapshot, for members that lag a little.
pub const LOG_ENTRIES_KEPT: u64 = 10_000;

/// The bytes that a client may send without a valid request before it is disconnected.
pub const JUNK_BYTES_MAX: usize = 64 * 1024;

/// The longest WebSocket message in either direction.
pub const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// The time for the rest of a WebSocket handshake, which a browser sends in one write.
pub const WEBSOCKET_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The most bytes that are read and discarded behind a client's request; beyond it the client's
/// kernel keeps them.
pub const DISCARDED_BYTES_MAX: usize = 1024 * 1024;

/// The bytes buffered for a slow reader beyond its socket buffer. A response is below 400, and one
/// of protocol 2 below 2500.
pub const UNSENT_BYTES_MAX: usize = 8 * 1024;

/// A snapshot that is taken from another instance, in bytes: more than fits into memory as a
/// registry, so that none can fill the disk.
pub const SNAPSHOT_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;

/// Established connections from other instances. Each needs three, so this is enough for 21. The
/// file descriptor budget reserves this number for both directions, which is enough for ten.
pub const RPC_CONNECTIONS_MAX: usize = 64;

/// Connections on the raft port that have not completed the handshake; a quarter is for evicted
/// ones that are still closing. A legitimate handshake takes milliseconds, and these connections
/// evict each other, so few are enough.
pub const RPC_STRANGERS_MAX: usize = 32;

/// Chains that have metrics of their own. Clients name chains, so their number has no bound;
/// Prometheus pays for each label.
pub const CHAIN_LABELS_MAX: usize = 50;

/// The factor by which a source in the operator's own networks may exceed the rate of a public one,
/// where there is a rate: one such address often stands for many clients.
pub const LOCAL_RATE_FACTOR: u32 = 20;

/// The burst of wrong EMNet ids that a source may request. Typing errors need a few; with 5,000 of
/// a million ids in use, twenty guesses succeed one time in ten.
pub const PEER_GUESSES_BURST: u32 = 20;

/// The interval between further wrong ids of one source: 43,200 a day, so one source in 3,300 finds
/// an entry within its ten minutes. It is no longer because clients that share a guesser's address
/// queue behind each of its requests.
pub const PEER_GUESS_INTERVAL: Duration = Duration::from_secs(2);

/// Questions of one source that may wait at one time because of its wrong ids: the last of them is
/// answered after half a minute, before most clients give up.
pub const PEER_GUESSES_WAITING_MAX: usize = 16;

/// Wrong tokens that a source may show to the operators' HTTP at once.
pub const TOKEN_GUESSES_BURST: u32 = 5;

/// Between two further wrong tokens of one source: a token of 64 bits outlives that by far.
pub const TOKEN_GUESS_INTERVAL: Duration = Duration::from_secs(10);

/// Evicted connections that may still hold a descriptor when the next one is accepted. Each
/// listener may exceed it by one, which the file descriptor budget allows for.
pub const CLOSING_MAX: usize = 8;

/// Connections that were accepted and whose tasks have not run yet. The kernel keeps the others
/// until a busy processor has time for them.
pub const UNSEEN_MAX: usize = 32;

/// An IPv6 /48 gets the connection, datagram and guess limits of this many sources. It has 65,536,
/// often under one owner.
pub const NETWORK_SOURCES: u32 = 16;

/// For eviction, this many connections from a private address weigh as one from a public address:
/// such an address often serves many clients, or a supervisor.
pub const LOCAL_PLACES: usize = 8;

/// One IPv6 /48 may have all connections divided by this.
pub const NETWORK_SHARE: usize = 4;

/// One in this many connections is reserved for those that have sent no request yet, so that a new
/// client is not evicted during its first round trip.
pub const SILENT_SHARE: usize = 8;

/// Things that happened lately and are remembered for `explain`: at some 120 bytes each, 8 MiB. An
/// event of a waiting RECONNECT holds its id as well, so if each had one of
/// [`REPAIR_ID_BYTES_MAX`], it would be 42 MiB.
pub const HISTORY_EVENTS: usize = 65_536;

/// Clients, chains or events that one answer of the operators' HTTP holds at most.
pub const VIEW_ITEMS_MAX: usize = 1000;

/// A message between two neighbours, in bytes. With its head it fits into the smallest packet that
/// every IPv6 link carries, so no router cuts or drops it.
pub const LINK_MESSAGE_BYTES_MAX: usize = 1200;

/// A reliable message of a [`Node`](crate::client::Node), in bytes.
pub const RELIABLE_BYTES_MAX: usize = 16 << 20;

/// An unreliable message of a [`Node`](crate::client::Node), in bytes. With the ids of its sender
/// and addressee, it fits where a message between two neighbours does.
pub const UNRELIABLE_BYTES_MAX: usize = 1180;

/// The receivers that `EMNetChain send` keeps track of.
pub const TRANSFER_RECEIVERS_MAX: usize = 1000;

/// The messages that a node keeps for a neighbour that it does not have yet.
pub const LINK_QUEUED_MAX: usize = 128;

/// The time for which a node that is alone keeps its last messages for a newcomer.
pub const ALONE_LINGER: Duration = Duration::from_secs(2);

/// The time that a message waits for a neighbour while there is none: longer than the service takes
/// to close any gap.
pub const LINK_DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
