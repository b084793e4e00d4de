//! Paths and names of earlier releases. Code in `src` uses the current ones.

#[cfg(feature = "server")]
frozen! {
    metrics = telemetry::metrics: All Declaration GaugeGuard Metrics show;
    queue = registry::queue: Claim Queued;
    raft = storage::raft_types: Entry LeaderId LogId Member MemberError Membership SnapshotMeta
        TypeConfig Vote;
    sockets = net::listen: Batch Datagrams Ends listen;
}

/// The binary encoding of log entries, records and snapshots.
#[cfg(feature = "server")]
pub mod codec {
    pub use emnetchain_common::base::codec::{
        FIRST, NEWEST, Newer, Only, Since, Undecodable, append, decode, encode, take,
    };
}

/// The adapter between openraft and tokio.
#[cfg(feature = "server")]
pub mod runtime {
    pub use emnetchain_common::base::runtime::{
        Process, ProcessTask, Runtime, VOTE_MAX, VOTE_TTL, follow_seed, follows_seed, random,
        serving_threads, spawn, spawn_blocking,
    };

    /// A watch channel that wakes its receivers in a fixed order.
    pub mod watch {
        pub use emnetchain_common::base::runtime::watch::{OrderedWatch, Receiver, Sender};
    }
}

/// The only place that reads the system clocks, so that tests can control time.
pub mod clock {
    pub use emnetchain_common::base::clock::{now, unix_milliseconds, unix_seconds};
}

/// Sanitises untrusted text for display, so that it cannot inject terminal escapes or
/// bidirectional overrides, or flood a log.
pub mod plain {
    pub use emnetchain_common::base::sanitise::{escaped, plain};
}

/// Newtypes for identifiers, addresses and timestamps, so that a head cannot be passed
/// for a tail or a session for a client.
pub mod ids {
    pub use emnetchain_common::base::ids::{
        Age, ChainName, ClusterId, Endpoint, HeadAddr, HistoryId, Incarnation, InstanceId,
        InvalidMemberId, MemberId, Network, OrphanAddr, Part, PeerId, QuotaKey, QuotaKey as Holder,
        RepairId, SessionId, Socket, Source, StoreId, TailAddr, Timestamp, is_local,
    };
}

/// The fixed limits of the service, each with the reason for its value.
pub mod limits {
    pub use emnetchain_common::base::limits::{
        ABANDONED_RETENTION, ALTERNATIVES_MAX, CHAIN_LABELS_MAX, CHAIN_NAME_BYTES_MAX, CLOSING_MAX,
        DISCARDED_BYTES_MAX, DISK_WAIT_MAX, ENTRY_COMMANDS_MAX, GRACE_MAX, HISTORY_EVENTS,
        JUNK_BYTES_MAX, LINK_MESSAGE_BYTES_MAX, LOCAL_PLACES, LOCAL_RATE_FACTOR, LOG_ENTRIES_KEPT,
        MESSAGE_BYTES_MAX, MESSAGE_DEPTH_MAX, MOVE_WITHIN, NETWORK_SHARE, NETWORK_SOURCES,
        PEER_GUESS_INTERVAL, PEER_GUESSES_BURST, PEER_GUESSES_WAITING_MAX, PEER_TEXT_BYTES_MAX,
        PROFILE_DATA_BYTES_MAX, PROFILE_KEY_BYTES_MAX, PROFILE_NAME_BYTES_MAX,
        PROPOSALS_IN_FLIGHT_MAX, PROPOSER_QUEUE_MAX, RELIABLE_BYTES_MAX, REPAIR_ID_BYTES_MAX,
        RPC_CONNECTIONS_MAX, RPC_FRAME_BYTES_MAX, RPC_STRANGERS_MAX, SECRET_CHARACTERS,
        SESSION_MESSAGE_BURST, SESSION_MESSAGE_BURST as TALK_BURST, SESSION_MESSAGE_INTERVAL,
        SESSION_MESSAGE_INTERVAL as TALK_INTERVAL, SESSION_PINGS_MISSED,
        SESSION_PINGS_MISSED as TALK_PINGS_MISSED, SESSION_READY_TIMEOUT,
        SESSION_READY_TIMEOUT as TALK_READY_WAIT, SIGNAL_BURST, SIGNAL_BYTES_MAX, SIGNAL_INTERVAL,
        SILENT_SHARE, SNAPSHOT_AFTER_ENTRIES, SNAPSHOT_AFTER_LOG_BYTES, SNAPSHOT_BYTES_MAX,
        SOCKET_TEXT_BYTES_MAX, TERMS_MAX, TOKEN_BYTES, TOKEN_GUESS_INTERVAL, TOKEN_GUESSES_BURST,
        UNRELIABLE_BYTES_MAX, UNSEEN_MAX, UNSENT_BYTES_MAX, VIEW_ITEMS_MAX,
    };
}

/// Command output on standard output and standard error, outside the logs, and the exit
/// codes of the process.
#[cfg(feature = "server")]
pub mod console {
    pub use emnetchain_common::platform::console::{
        Exit, OutputError, OutputError as Unsaid, complain, say, say_on, try_say,
    };
}

/// Checks the permissions of files that hold secrets, and reads the admin token.
#[cfg(feature = "server")]
pub mod secrets {
    pub use emnetchain_common::platform::secrets::{
        Exposed, TokenError, TokenError as TokenFault, expect_private, exposure, read_token,
    };
}

/// Loads TLS certificates and private keys, for raft and for client connections, and
/// warns before certificates expire.
#[cfg(feature = "server")]
pub mod certificates {
    pub use emnetchain_service::net::certificates::{
        CertificateFileError, CertificateFileError as CertificateFault, Dates, Notice, Reminder,
        Stage, now, read_certificates, read_key,
    };
}

/// Sets up logging to stderr, as text or JSON lines, with a filter that can change at run
/// time.
#[cfg(feature = "server")]
pub mod logging {
    pub use emnetchain_service::telemetry::logging::{
        LogFormat, LogHandle, LogLevel, LoggingError, LoggingError as LogsFault, OtlpEndpoint,
        lines_dropped, start,
    };
}
