//! The fixed limits of the service, each with the reason for its value. Configurable limits are
//! keys of `config`. Limits that replicas must agree on are replicated as
//! `registry::Policy`.

use std::time::Duration;

/// The longest client message. It is four times the read size of the original chain server.
pub const MESSAGE_BYTES_MAX: usize = 4096;

/// The longest text that an application may pass to a node. It bounds a list of URLs, which takes
/// about 10 KiB with 32 of the longest host names. Most other texts have a far lower limit.
pub const ARGUMENT_BYTES_MAX: usize = 64 * 1024;

/// The deepest nesting of arrays and objects in a message; the protocols need one level.
pub const MESSAGE_DEPTH_MAX: usize = 32;

/// The longest socket address as text. `[`, 45 characters of IPv6 and `]:65535` take 53 bytes.
pub const SOCKET_TEXT_BYTES_MAX: usize = 64;

/// The longest repair id. The original implementation reads 512 bytes for the whole message.
pub const REPAIR_ID_BYTES_MAX: usize = 512;

/// The allowed lengths of a protocol 2 client's secret. 22 characters hold 128 random bits.
pub const SECRET_CHARACTERS: std::ops::RangeInclusive<usize> = 22..=64;

/// The allowed lengths of a chain's shared token.
pub const TOKEN_BYTES: std::ops::RangeInclusive<usize> = 8..=128;

/// The most chains with a join policy. Policies are looked up by name, and listed without paging.
pub const TERMS_MAX: usize = 1000;

/// The longest chain name.
pub const CHAIN_NAME_BYTES_MAX: usize = 64;

/// The longest name to which seats can be added. The rest of a chain name holds the seats and the
/// number of a pool's room.
pub const SEATED_NAME_BYTES_MAX: usize = 40;

/// The most seats of a room. A newcomer that displaces a former member visits every client.
pub const SEATS_MAX: u16 = 256;

/// The longest display name of a protocol 2 client.
pub const PROFILE_NAME_BYTES_MAX: usize = 32;

/// The longest public key in a protocol 2 client's profile. 32 bytes take 44 characters in base64.
pub const PROFILE_KEY_BYTES_MAX: usize = 44;

/// The most application data in a protocol 2 client's profile, which is written to the Raft log.
pub const PROFILE_DATA_BYTES_MAX: usize = 256;

/// Default time for which a protocol 2 client is kept without a session or a live neighbour: long
/// enough for a closed laptop, short enough that finished game rooms do not pile up.
pub const ABANDONED_RETENTION: Duration = Duration::from_secs(60 * 60);

/// The sustained message rate of a protocol 2 client. Beyond it reading pauses, so TCP applies
/// backpressure.
pub const SESSION_MESSAGE_INTERVAL: Duration = Duration::from_millis(100);

/// The burst of messages that a protocol 2 client may send.
pub const SESSION_MESSAGE_BURST: u32 = 20;

/// The most data in a SIGNAL: enough for a key, ICE and relay credentials, and a dozen candidates.
pub const SIGNAL_BYTES_MAX: usize = 1536;

/// The sustained rate of a session's signals. Excess signals are dropped, so that they delay no
/// other message.
pub const SIGNAL_INTERVAL: Duration = Duration::from_millis(500);

/// The burst of signals that a session may send; setting up both links takes about eight.
pub const SIGNAL_BURST: u32 = 32;

/// The interval and the burst of a session's requests about other members: KEYS, PEERS, PARCEL,
/// and SIGNAL and RELAY with a `node`. Linking with 100 members at once takes about 600. Only the
/// requests over this limit count as ordinary messages.
pub const MEMBER_REQUEST_RATE: (Duration, u32) = (Duration::from_millis(20), 1024);

/// The interval and the burst of a session's signals to one member. A link's setup takes about
/// four.
pub const MEMBER_SIGNAL_RATE: (Duration, u32) = (SIGNAL_INTERVAL, 16);

/// The most bytes of members' signals that are queued for a recipient whose socket is full. A
/// single sender's burst does not fill this queue.
pub const MEMBER_SIGNAL_BACKLOG_BYTES_MAX: usize = 64 * 1024;

/// The most bytes of members' signals that are queued for all recipients of an instance. Above this
/// limit, each recipient may still have a single signal queued.
pub const INSTANCE_SIGNAL_BACKLOG_BYTES_MAX: i64 = 16 * 1024 * 1024;

/// The most recipients for which a session tracks a rate limit of signals, or of parcels. A
/// recipient counts until its token bucket has refilled.
pub const MEMBERS_SIGNALLED_MAX: usize = 256;

/// The most data in a PARCEL, in characters of base64url. It holds a message of 1,700 bytes, and
/// leaves room within [`MESSAGE_BYTES_MAX`].
pub const PARCEL_CHARACTERS_MAX: usize = 3072;

/// The interval and the burst of a session's parcels to one member. Parcels only bridge the setup
/// of a link, so the sustained rate is too low to carry an application.
pub const PARCEL_RATE: (Duration, u32) = (Duration::from_secs(5), 8);

/// The interval and the burst of the parcels of one public source: enough for a classroom behind
/// one NAT to join at once.
pub const SOURCE_PARCEL_RATE: (Duration, u32) = (Duration::from_millis(50), 128);

/// The parcels that an instance accepts from all its clients in a second, at most 8 MB. Its burst
/// is a tenth of that.
pub const INSTANCE_PARCELS_PER_SECOND: u32 = 2500;

/// The interval and the burst of a session's relay grants for links with other members.
pub const MEMBER_GRANT_RATE: (Duration, u32) = (Duration::from_millis(100), 256);

/// The most member ids in a KEYS request.
pub const KEYS_ASKED_MAX: usize = 32;

/// The interval and the burst of the certificates that are signed for a session's KEYS requests.
pub const SESSION_CERTIFICATE_RATE: (Duration, u32) = (Duration::from_millis(50), 512);

/// The interval and the burst of the certificates that an instance signs for all KEYS requests.
/// This rate takes about an eighth of a CPU core.
pub const INSTANCE_CERTIFICATE_RATE: (Duration, u32) = (Duration::from_micros(200), 10_000);

/// The rate of a session's certificates that is exempt from the instance's limit, so that other
/// clients cannot stop a node from fetching its recipients' encryption keys. This adds little load:
/// a CONNECT costs more, and is allowed more often.
pub const RESERVED_CERTIFICATE_RATE: (Duration, u32) = (Duration::from_secs(1), 32);

/// The interval and the burst of a session's PEERS requests.
pub const PEERS_RATE: (Duration, u32) = (Duration::from_millis(500), 16);

/// The most members in an answer to PEERS: enough to link every pair of a small chain.
pub const PEERS_LISTED_MAX: usize = 9;

/// The most members that are sampled for an answer to PEERS. Reading the registry blocks Raft from
/// applying entries.
pub const PEER_DRAWS_MAX: u64 = 64;

/// The timeout for the IDENTIFY and ACCESS messages that a CONNECT has announced. They may arrive a
/// round trip after the CONNECT.
pub const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest time for which a node may ask to stay a member while it is absent. Messages are kept
/// as long for an absent member.
pub const GRACE_MAX: Duration = Duration::from_secs(30);

/// The most clients that a search visits to answer PRESENCE. Reading the registry blocks Raft from
/// applying entries.
pub const PRESENCE_WALK_MAX: usize = 64;

/// The most messages that the service remembers from the farewells of one room, one for each sender
/// and recipient. `deploy/sizing.md` counts them for each client.
pub const FAREWELL_MESSAGES_MAX: usize = 16;

/// The most members in one page of a member list.
pub const MEMBER_PAGE_MAX: usize = 1000;

/// The size at which a page of a member list takes no further member, so that it delays a PONG only
/// briefly on a slow line.
pub const MEMBER_PAGE_BYTES_MAX: usize = 64 * 1024;

/// The most members in a page of a member list while the instance's rate limit for long pages is
/// exceeded.
pub const MEMBER_SHORT_PAGE_MAX: usize = 32;

/// The least time between two pages of member changes that are pushed to one subscriber. Changes in
/// between are combined.
pub const MEMBER_PUSH_INTERVAL: Duration = Duration::from_millis(100);

/// The departures that an instance keeps for the subscribers of one chain: a base, and more for
/// each subscriber, because a room's members may be spread over five instances. A subscriber that
/// falls further behind reads the list again.
pub const MEMBER_DEPARTURES_KEPT: (usize, usize) = (256, 5);

/// The largest state of a room.
pub const ROOM_STATE_BYTES_MAX: usize = 16 * 1024;

/// The most bytes of room state in a message. In base64 they stay below [`MESSAGE_BYTES_MAX`].
pub(crate) const ROOM_STATE_PART_BYTES: usize = 2048;

/// The interval and the burst of a session's messages that change its room.
pub const ROOM_MESSAGE_RATE: (Duration, u32) = (Duration::from_millis(100), 32);

/// The interval and the burst of the parts of room state that an instance accepts from all
/// sessions: 4 MB of Raft log a second. A request's last message is exempt, so that other clients
/// cannot stop a host from making small changes.
pub const INSTANCE_ROOM_PART_RATE: (Duration, u32) = (Duration::from_micros(500), 4000);

/// The most bytes that all rooms may hold together. Replicas must agree on this limit and the next
/// two.
pub const ROOM_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The most bytes that the rooms of a public address may hold. This limit applies only while more
/// than half of `ROOM_BYTES_MAX` is in use.
pub const ROOM_BYTES_PER_SOURCE_MAX: u64 = 1024 * 1024;

/// How long an application's state outlasts the retention of its empty room, in milliseconds.
/// Replicas must agree on this time and the next limit.
pub const KEPT_STATE_MS: u64 = 30 * 24 * 60 * 60 * 1000;

/// The most bytes that such states may hold together. It is a part of `ROOM_BYTES_MAX`, whose rest
/// finished games can never take from running ones.
pub const KEPT_STATE_BYTES_MAX: u64 = ROOM_BYTES_MAX / 4;

/// The most bans that hosts, moderators, operators and a back end may each set in a room. Replicas
/// must agree on this limit and the next three.
pub const BANS_MAX: usize = 128;

/// The most replaced nodes that the registry remembers. A node is replaced when a newer node of the
/// same user takes its seat.
pub const REPLACED_MAX: usize = 100_000;

/// The most replaced nodes that are remembered per user and chain, so that a user cannot evict the
/// records of other users.
pub const REPLACED_PER_USER_MAX: usize = 16;

/// How long a replaced node is remembered: a laptop may wake on the next day.
pub const REPLACED_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;

/// The removals that a room remembers. A client that connects is sent their ids, and the ids of as
/// many replaced nodes: about 5 kB in all.
pub const REMOVALS_MAX: usize = 128;

/// The longest reason that can be given to a removed member.
pub const REASON_BYTES_MAX: usize = 128;

/// The longest ban. To keep a user out for longer, the back end stops issuing tokens to that user.
pub const BAN_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The longest user name in an access token.
pub const USER_BYTES_MAX: usize = 128;

/// The longest access token. A login provider's token with 90 groups has about 5 kB.
pub const ACCESS_TOKEN_BYTES_MAX: usize = 8 * 1024;

/// Replaces [`MESSAGE_BYTES_MAX`] while a CONNECT waits for its ACCESS. The JSON around the token
/// takes 27 bytes, and the rest allows for whitespace.
pub const ACCESS_MESSAGE_BYTES_MAX: usize = ACCESS_TOKEN_BYTES_MAX + 64;

/// The most keys for access tokens. A forged token can cost a signature check for each key.
pub const ACCESS_KEYS_MAX: usize = 8;

/// The number of pings that a protocol 2 client may miss. Networks can lose packets for several
/// seconds, and phones sleep.
pub const SESSION_PINGS_MISSED: u32 = 3;

/// How long a protocol 2 CONNECT may wait for its answer, for example while there is no leader. An
/// election takes half of this time.
pub const SESSION_READY_TIMEOUT: Duration = Duration::from_secs(5);

/// The time over which the protocol 2 clients of a stopping instance are moved to other instances.
/// Moving all at once would make each client wait longer.
pub const MOVE_WITHIN: Duration = Duration::from_secs(5);

/// The most alternative addresses for each socket of a client: enough for IPv4 and IPv6.
pub const ALTERNATIVES_MAX: usize = 2;

/// The longest address that EMNet stores. It may be any text, as in the original implementation.
pub const PEER_TEXT_BYTES_MAX: usize = 256;

/// The most commands in a Raft entry: enough to amortise the fsync, and few enough for sled's
/// batches. An entry of rooms' states ends sooner, at about 32 KiB.
pub const ENTRY_COMMANDS_MAX: usize = 128;

/// The most Raft entries that a proposer has in flight, or four times as many if they are full of
/// rooms' states.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 8;

/// The capacity of the proposer's command queue. While it is full, connections wait.
pub const PROPOSER_QUEUE_MAX: usize = 8192;

/// The timeout of a disk operation, after which the instance exits. The kernel also gives up on a
/// device after 30 s, and a disk that is merely slow answers much sooner.
pub const DISK_WAIT_MAX: Duration = Duration::from_secs(30);

/// The size of one step in a transfer between instances: a request ends with the entry that reaches
/// this size, and a snapshot's frames have this size. A step takes a second at 256 kbit/s.
pub const TRANSFER_STEP_BYTES: usize = 32 * 1024;

/// The largest frame between instances, checked before its buffer is allocated. It fits 64 entries
/// of the largest size and their envelope.
pub const RPC_FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The number of new Raft entries that triggers a snapshot, so that the log can be compacted. The
/// log must also be at least as large as the last snapshot.
pub const SNAPSHOT_AFTER_ENTRIES: u64 = 20_000;

/// The size of the Raft log that triggers a snapshot even after a single new entry. The log must
/// also be at least twice as large as the last snapshot.
pub const SNAPSHOT_AFTER_LOG_BYTES: u64 = 256 * 1024 * 1024;

/// The number of Raft entries that are kept although a snapshot includes them, so that a follower
/// that lags slightly can catch up from the log.
pub const LOG_ENTRIES_KEPT: u64 = 10_000;

/// The bytes that a client may send without a valid request before it is disconnected.
pub const JUNK_BYTES_MAX: usize = 64 * 1024;

/// The longest WebSocket message in either direction.
pub const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// The time for the rest of a WebSocket handshake, which a browser sends in one write.
pub const WEBSOCKET_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The most bytes that are read and discarded after a client's request. Reading then stops, so TCP
/// applies backpressure.
pub const DISCARDED_BYTES_MAX: usize = 1024 * 1024;

/// The most bytes that are buffered for a slow reader in addition to its socket buffer. A legacy
/// response is below 400 bytes, and a protocol 2 response is below 2500.
pub const UNSENT_BYTES_MAX: usize = 8 * 1024;

/// The largest snapshot that is accepted from another instance, so that a transfer cannot fill the
/// disk. A registry of this size would not fit into memory.
pub const SNAPSHOT_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;

/// The most established connections from other instances. Each instance needs three, so this is
/// enough for 21 instances. The file descriptor budget reserves this number for incoming and
/// outgoing connections together, which is enough for ten instances.
pub const RPC_CONNECTIONS_MAX: usize = 64;

/// The most connections on the Raft port that have not completed the handshake; a quarter is for
/// evicted connections that are still closing. A legitimate handshake takes milliseconds, and these
/// connections evict each other, so few are enough.
pub const RPC_STRANGERS_MAX: usize = 32;

/// The most chains that get their own metric label. Clients can name any number of chains, and each
/// label adds time series to Prometheus.
pub const CHAIN_LABELS_MAX: usize = 50;

/// The factor by which rate limits are higher for a source in the operator's own networks than for
/// a public source. A private address is often shared by many clients.
pub const LOCAL_RATE_FACTOR: u32 = 20;

/// The burst of wrong EMNet ids that a source may request. Typing errors need a few; with 5,000 of
/// a million ids in use, twenty guesses succeed one time in ten.
pub const PEER_GUESSES_BURST: u32 = 20;

/// The interval between a source's wrong ids after its burst. That allows 43,200 guesses a day, or
/// a chance of 1 in 3,300 to hit a given entry during its ten-minute lifetime. A longer interval
/// would hurt the clients that share a guesser's address, because they queue behind its requests.
pub const PEER_GUESS_INTERVAL: Duration = Duration::from_secs(2);

/// The most EMNet lookups of a rate-limited source that may wait at once. The last lookup in the
/// queue is answered after half a minute, before most clients give up.
pub const PEER_GUESSES_WAITING_MAX: usize = 16;

/// The burst of wrong tokens that a source may send to the HTTP API.
pub const TOKEN_GUESSES_BURST: u32 = 5;

/// The interval between a source's wrong tokens after its burst. At this rate, guessing a 64-bit
/// token is infeasible.
pub const TOKEN_GUESS_INTERVAL: Duration = Duration::from_secs(10);

/// The most evicted connections that may still hold a descriptor when the next connection is
/// accepted. Each listener may exceed this limit by 1, which the file descriptor budget allows for.
pub const CLOSING_MAX: usize = 8;

/// The most accepted connections whose tasks have not run yet. While the CPU is busy, further
/// connections stay in the kernel's backlog.
pub const UNSEEN_MAX: usize = 32;

/// An IPv6 /48 gets the connection, datagram and guess limits of this many sources. It contains
/// 65,536 sources, often under one owner.
pub const NETWORK_SOURCES: u32 = 16;

/// For eviction, this many connections from a private address count as a single connection from a
/// public address: such an address often serves many clients, or a supervisor.
pub const LOCAL_PLACES: usize = 8;

/// An IPv6 /48 may use at most `1 / NETWORK_SHARE` of the connection limit, but always as many
/// connections as a single source.
pub const NETWORK_SHARE: usize = 4;

/// `1 / SILENT_SHARE` of the connection limit is reserved for connections that have sent no request
/// yet, so that a new client is not evicted during its first round trip. The reserve is capped at
/// the limit for such connections.
pub const SILENT_SHARE: usize = 8;

/// The number of recent events that are kept for `explain`. At about 120 bytes each, they take 8
/// MiB. The event of a pending RECONNECT also holds its repair id, so the worst case, with
/// [`REPAIR_ID_BYTES_MAX`] in every event, is 42 MiB.
pub const HISTORY_EVENTS: usize = 65_536;

/// The most clients, chains or events in a response of the HTTP API.
pub const VIEW_ITEMS_MAX: usize = 1000;

/// The longest message between two neighbours. With its header it fits into the minimum MTU of
/// IPv6, so no router fragments or drops it.
pub const LINK_MESSAGE_BYTES_MAX: usize = 1200;

/// The longest reliable message of a `Node`, in bytes.
pub const RELIABLE_BYTES_MAX: usize = 16 << 20;

/// How long a call to another member waits for its answer: by default, and at most.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// The calls that a node may have pending, and the unanswered requests that it takes from one
/// member.
pub const REQUESTS_PENDING_MAX: usize = 1024;

/// The text with which a recipient rejects a request is cut to this many bytes.
pub const REJECTION_BYTES_MAX: usize = 256;

/// The longest unreliable message of a `Node`, in bytes. With the ids of its
/// sender and recipient, it fits into `LINK_MESSAGE_BYTES_MAX`.
pub const UNRELIABLE_BYTES_MAX: usize = 1180;

/// The most receivers that `EMNetChain send` keeps track of.
pub const TRANSFER_RECEIVERS_MAX: usize = 1000;

/// The most messages that a node queues for a side that has no neighbour yet.
pub const LINK_QUEUED_MAX: usize = 128;

/// The time for which a node that is alone keeps its last messages for a newcomer.
pub const ALONE_LINGER: Duration = Duration::from_secs(2);

/// How long a message waits on a side that has no neighbour. This is longer than the service takes
/// to repair any gap.
pub const LINK_DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
