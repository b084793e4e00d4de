//! The public items of the service.

pub use emnetchain_service::{instance, registry};

/// Replication by raft, on top of openraft.
pub mod cluster {
    pub use emnetchain_service::cluster::{
        ClientSessions, Cluster, ClusterError, ClusterMember, ClusterOptions, ClusterStatus,
        LogBounds, MainLoop, RulesOptions, Started, accord, admin, backup, change, clock, compare,
        contact, election, found, gate, greeted, greeter, keeper, lives, looks, network, patience,
        peers, progress, proposer, rpc, service, tcp, transport, turned, upgrade, watchdog, writer,
    };
}

/// The configuration of an instance.
pub mod config {
    pub use emnetchain_service::config::{
        ChainAddrs, ChainsOpen, Changes, Config, ConfigError, ConfigErrors, ConfigFault, Fault,
        Faults, HostPorts, InitialCluster, Key, Origin, Place, Preset, Setting, Sources, UdpAddrs,
        Value, ValueError, ValueFault, near, parse_member,
    };
}

/// Operating an instance: the admin HTTP API, the status page, health checks and metrics.
pub mod ops {
    pub use emnetchain_service::ops::{
        Backend, BackupFile, NoBackup, ReadAt, Readiness, Running, counters, events, gauges,
        readiness,
    };

    /// Request and response types of the admin API, shared by the HTTP server and the command
    /// line.
    pub mod api {
        pub use emnetchain_service::ops::api::{
            Account, AnyMember, ApiMessage, Ask, BanReport, Chain, ChainList, ChainReport, Chains,
            Client, Digest, EventLogStats, Explanation, HistoryEvent, JoinPolicy, JoinPolicyReport,
            JoinPolicyRequest, KeyReport, Label, LastSent, LastWord, List, Member, NewJoinPolicy,
            NewMember, NewTerms, Nothing, OneChain, OneMember, PendingRequest, Remembered,
            RemovalRequest, RoomReport, Run, Sentence, Side, SocketReport, Status, Terms, Told,
            Totals, TransportReport, UserReport, Window, Word,
        };
    }

    /// The admin HTTP server: its listener, connection limits, route table and health checks.
    pub mod http {
        pub use emnetchain_service::ops::http::{
            DEFAULT_ADDR, HttpAddr, HttpOptions, HttpServer, HttpSources, admin, backup, gate,
        };

        /// Access control for the admin HTTP API: the one middleware that authorises every
        /// request.
        pub mod access {
            pub use emnetchain_service::ops::http::access::{AdminToken, Open};
        }
    }
}

/// The client-facing servers: the chain, repair and EMNet TCP listeners and the STUN
/// reflector.
pub mod server {
    pub use emnetchain_service::server::{
        Addresses, ClientStream, ClientTls, Doors, LiveOptions, Outbox, Phase, Protocol,
        ServerError, ServerOptions, Servers, SessionFactory, hash_of, http,
    };
}

/// Persistence and recovery: the raft log, snapshots, and the sled image of the registry.
pub mod storage {
    pub use emnetchain_service::storage::{
        Access, Backup, BackupDraft, Beat, CheckReport, ClusterId, DataDir, DigestPoint, Digests,
        Disk, DiskFile, DiskLock, ErrorSource, FeedId, FeedReader, Finding, FoundImage, Identity,
        ImagePage, ImageProgress, ImageStore, Intact, LogEnds, LogError, LogGuard, LogOptions,
        LogReader, LogStore, LogSummary, OpenImage, PendingList, Point, Pulse, Pulses, RealDisk,
        RegistryView, ResetCause, Restoration, RunningDigest, SnapshotBuilder, SnapshotDraft,
        SnapshotFile, SnapshotInbox, StallGuard, StallMonitor, StallMonitors, Stamp, StateMachine,
        StateMachineOptions, StorageError, Stores, Tally, backup, check, digest, fault, raft_types,
        refuse, remove_scratch, restore,
    };
}
