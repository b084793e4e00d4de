//! The public items of the service.

/// Runs an instance of the service inside a program.
pub mod instance {
    pub use emnetchain_service::instance::run;

    /// The commands that work on the data directory of a stopped instance.
    pub mod offline {
        pub use emnetchain_service::instance::offline::{backup, check, restore};
    }
}

/// The replicated state machine: chains, links and repairs.
pub mod registry {
    pub use emnetchain_service::registry::{
        Account, AfterSend, Answer, Applied, ApplyOutcome, Ask, AskRef, Asked, Attributes, Ban,
        BanTarget, BatchId, BoundKeys, Caller, Cause, Census, ChainMembership, ChainOperation,
        ChainOrder, ChainScope, ChainTotals, ChangeReceipt, CheckedSignIn, Client, CloseReason,
        Command, ConnectionState, Cut, CutOff, DepartureReason, Effect, Ended, Event, EventKind,
        EventLog, Expulsion, FeedChange, FeedEvent, Forgotten, Grace, Grants, History, IceEffect,
        IdentifiedSignIn, Image, Instance, IssuerSeed, JoinPolicy, Lack, LastSent, LastWord,
        LateRequest, Line, LinkSignal, LinkTransport, LinkedBy, Look, MemberChange, MemberFacts,
        Message, Meta, News, Note, Notification, OperationAction, OperationOutcome,
        OperationRefusal, OperationVerdict, Order, OrderAction, Parting, PartnerNews,
        PartnerUpdate, Past, PathReport, Peer, PendingRef, PendingRequest, Place, Policy,
        PolicyFields, ProbeState, Profile, ProgramRun, Proposal, Record, RecoveryProgress, Refusal,
        Registry, RegistryAndLog, RegistryEvent, Removal, ReplacedNode, Request, Room, RoomAction,
        RoomCommand, RoomError, RoomNotice, RoomOrder, Rules, SecretHash, Section, Serial, Side,
        SignIn, StateBytes, StoredState, Table, Terms, Then, TokenAccess, Totals, UnlinkedReason,
        Verdict, Violation, What, Why, Window, WindowEntry,
    };
    #[cfg(feature = "test-rules")]
    pub use emnetchain_service::registry::{Mark, Marks};

    frozen! { queue = registry::queue: Claim Queued; }
}

/// Replication by raft, on top of openraft.
pub mod cluster {
    pub use emnetchain_service::cluster::{
        ClientSessions, Cluster, ClusterError, ClusterMember, ClusterOptions, ClusterStatus,
        LogBounds, MainLoop, RulesOptions, Started,
    };

    frozen! {
        accord = cluster::accord: Accord Divergence UNFIT;
        admin = cluster::admin: Change ChangeError PROMOTE_LAG_MAX;
        backup = cluster::backup: BackupError;
        change = cluster::change: Change ChangeError PROMOTE_LAG_MAX START_EMPTY;
        clock = cluster::clock: LogClock;
        compare = cluster::compare:;
        contact = cluster::contact: Contact LEASE LOST_AFTER LeaderLease;
        election = cluster::election:;
        found = cluster::found: Bootstrap Founding Gate;
        gate = cluster::gate: RaftGate names;
        greeted = cluster::greeted: Greeted VerifiedTransport;
        greeter = cluster::greeter: Greeter Guest HandshakeError Handshaker Roster Unwelcome
            VerifiedPeer;
        keeper = cluster::keeper: LogBounds compact_log count_time keep_log_short keep_time
            propose_ticks;
        lives = cluster::lives: ActiveIncarnation GIVEN_UP LOST_AFTER Life REMOVED;
        looks = cluster::looks: LOOK_EVERY Looks Ticker;
        network = cluster::network: MemberClient MemberNetwork Network Peer;
        patience = cluster::patience: Patience Timeouts;
        peers = cluster::peers: Peers Reach Reachability;
        progress = cluster::progress: Acknowledged Progress;
        proposer = cluster::proposer: EntryWriter Proposer ProposerError WriteError Writer Written
            WrittenEntry;
        rpc = cluster::rpc: AskDigests BootstrapAnswer CallError Change FoundingAnswer Frame
            FrameError FrameReader Introduce Link PeerRefusal PendingAnswer Question Request
            Response RpcFrame RpcFrameError RpcFrameReader RpcRequest ServeError Service
            ServiceOptions SignalBatch Waiting WrittenEntry {
            hello = cluster::rpc::hello: Hello Known PeerFacts PeerRefusal VERSION receive send;
            snapshot = cluster::rpc::snapshot: send;
            transport = cluster::rpc::transport: Alone Lane NodeName Stream Transport;
        };
        service = cluster::service: ServeError Service ServiceOptions;
        tcp = cluster::tcp: NodeName Refusal RpcServer RpcServerError Security TcpTransport Tls
            TlsError TlsFiles Unprotected check_files check_readable look_into {
            certs = cluster::tcp::certs: CertsError make_certs;
        };
        transport = cluster::transport: Alone Lane NodeName Stream Transport;
        turned = cluster::turned: FenceReason FenceState Learnt Turned;
        upgrade = cluster::upgrade: RAISE_AFTER RulesOptions Upgrades;
        watchdog = cluster::watchdog:;
        writer = cluster::writer: LocalWriter Router;
    }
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
    pub use emnetchain_service::ops::{Backend, BackupFile, NoBackup, ReadAt, Readiness, Running};

    frozen! {
        counters = ops::counters: count set_build_info;
        events = ops::events: count tell_build;
        gauges = ops::gauges: refresh watch_disk;
        readiness = ops::readiness: Readiness ReadinessMonitor Watching;
    }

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
            DEFAULT_ADDR, HttpAddr, HttpOptions, HttpServer, HttpSources,
        };

        frozen! {
            admin = ops::http::admin:;
            backup = ops::http::backup: PREPARATION_MAX PREPARATION_TIMEOUT;
            gate = ops::http::gate: AdminToken Open;
        }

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
        ServerError, ServerOptions, Servers, SessionFactory, hash_of,
    };

    frozen! {
        http = server::http: Chains DEFAULT_ADDR Digest HttpAddr HttpOptions HttpServer HttpSources
            Member Readiness Status {
            admin = server::http::admin: AdminToken;
            backup = server::http::backup: Backup PREPARATION_MAX ReadAt;
        };
    }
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
        StateMachineOptions, StorageError, Stores, Tally, backup, check, digest, refuse,
        remove_scratch, restore,
    };

    frozen! {
        fault = storage::fault: DataFault DiskFault Fault FaultReporter FaultWatch channel;
        raft_types = storage::raft_types: Entry LeaderId LogId Member MemberError Membership
            SnapshotMeta TypeConfig Vote;
    }
}
