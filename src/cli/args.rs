//! The commands and their typed arguments, as a clap definition.
//!
//! Doc comments on variants and fields are the one-line help; longer texts are in [`help`]. Flags
//! that are configuration keys have no field here: [`flags`] generates them and collects their
//! values, so that they merge with the environment and the configuration file.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueHint};
use clap_complete::Shell;
use emnetchain_client::client::MemberKey;
use emnetchain_common::base::ids::{InstanceId, MemberId};
use emnetchain_service::{
    config::Setting, storage::raft_types::Member, telemetry::logging::LogLevel,
};

use super::{flags, help, parse};

/// A parsed command line.
#[derive(Debug, Parser)]
#[command(name = "EMNetChain", bin_name = "EMNetChain", version, args = flags::server())]
#[command(about = help::ABOUT, long_about = help::DESCRIPTION, after_long_help = help::appendix())]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: Option<CliCommand>,
}

#[derive(Debug, Subcommand)]
pub(super) enum CliCommand {
    /// Run an instance until SIGTERM or SIGINT (the default)
    #[command(args = flags::server(), after_help = help::MORE_SETTINGS, after_long_help = "")]
    Serve {
        /// Set by `dev` for its instances, so that they cannot outlive it
        #[arg(long, hide = true)]
        exit_when_stdin_closes: bool,
    },
    /// Run a cluster of three instances on this machine, for development
    #[command(long_about = help::DEV)]
    Dev,
    /// Join a room as a client, to chat or measure round trips
    #[command(long_about = help::NODE, after_long_help = help::NODE_APPENDIX)]
    Node(NodeArgs),
    /// Send files to all receivers in a room
    #[command(long_about = help::SEND)]
    Send(SendArgs),
    /// Save the files that are sent in a room
    #[command(long_about = help::RECEIVE)]
    Receive(ReceiveArgs),
    /// Check a service from this machine, and suggest fixes
    #[command(long_about = help::DOCTOR)]
    Doctor(DoctorArgs),
    /// Print an access token for a user or a back end
    #[command(args = flags::token())]
    Token(TokenArgs),
    /// Inspect and manage rooms: their members, state and join policies
    #[command(subcommand, arg_required_else_help = false, args = flags::client())]
    #[command(name = "room", visible_alias = "chain", help_template = help::CHAIN_TEMPLATE)]
    Chain(ChainCommand),
    /// Show what a socket is linked to and why, or what it is waiting for
    #[command(args = flags::client())]
    Explain {
        /// Address of one of a client's two UDP sockets
        #[arg(value_name = "IP:PORT", value_parser = parse::socket)]
        socket: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Inspect a running cluster and change its membership
    #[command(subcommand, arg_required_else_help = false, args = flags::client())]
    Cluster(ClusterCommand),
    /// Exit with 0 if an instance is ready, or with 69 and the reason
    #[command(args = flags::client())]
    Health,
    /// Save the registry of a running or stopped instance to a new file
    #[command(long_about = help::BACKUP, args = flags::backup())]
    Backup {
        /// File to write; an existing file is never overwritten
        #[arg(value_parser = parse::output_path(), value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Create the data directory of a new cluster from a backup
    #[command(args = flags::restore())]
    Restore {
        /// A backup, or a .snap file from a data directory. It may be a pipe, such as /dev/stdin
        #[arg(value_parser = parse::path(), value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Verify the data directory of a stopped instance
    #[command(args = flags::check())]
    Check,
    /// Migrate the data of a stopped 0.2.0 cluster
    #[command(subcommand, arg_required_else_help = false, long_about = help::MIGRATE)]
    Migrate(MigrateCommand),
    /// Validate or print the configuration
    #[command(subcommand, arg_required_else_help = false, args = flags::server())]
    Config(ConfigCommand),
    /// Print a random repair id, for a RECONNECT request
    Id,
    /// Print a shell completion script
    #[command(after_help = help::COMPLETIONS_EXAMPLES)]
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Print the manual page, in roff
    #[command(after_help = help::MAN_EXAMPLES)]
    Man,
}

impl CliCommand {
    /// Returns whether the command accepts `--http-addr` as the address of a running instance.
    pub(super) fn uses_admin_api(&self) -> bool {
        matches!(
            self,
            Self::Backup { .. }
                | Self::Chain(_)
                | Self::Cluster(_)
                | Self::Explain { .. }
                | Self::Health
        )
    }
}

#[derive(Debug, Args)]
pub(super) struct FormatArgs {
    /// Print JSON, for scripts
    #[arg(long)]
    pub(super) json: bool,
}

/// What a client needs for a private room, or a service with a private CA.
#[derive(Clone, Debug, Args)]
pub(super) struct AccessArgs {
    /// File with the room's shared token
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(value_parser = parse::path(), long_help = help::NODE_TOKEN_FILE)]
    pub(super) token_file: Option<PathBuf>,
    /// File with a user's access token, as `EMNetChain token` prints it
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(value_parser = parse::path())]
    pub(super) access_token_file: Option<PathBuf>,
    /// CA certificate to trust (PEM) [default: the system's CAs]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(value_parser = parse::path())]
    pub(super) ca: Option<PathBuf>,
}

/// The arguments of every command that joins a room.
#[derive(Clone, Debug, Args)]
pub(super) struct JoinArgs {
    /// URL of the service, such as emnet://chain.example/lobby; or a list with commas
    pub(super) url: OsString,
    /// Room to join, if the URL names none [default: the unnamed room]
    #[arg(long, alias = "chain", value_name = "NAME")]
    pub(super) room: Option<String>,
    /// Name shown to other nodes [default: node-PID]
    #[arg(long)]
    pub(super) name: Option<OsString>,
    #[command(flatten)]
    pub(super) access: AccessArgs,
    /// Has no effect: every link is encrypted, and every message is verified
    #[arg(long, alias = "require-encryption", hide = true, overrides_with = "strict")]
    strict: bool,
    /// Link only to the two neighbours, to hide this IP from the rest
    #[arg(long, hide_short_help = true)]
    pub(super) no_direct_links: bool,
    /// Log to stderr: `info` shows why links fail, `debug` each attempt
    // An id of its own, because `log_level` is the instance's setting.
    #[arg(id = "node_log_level", long = "log-level", value_name = "LEVEL")]
    #[arg(value_parser = <LogLevel as Setting>::parse)]
    pub(super) log_level: Option<LogLevel>,
}

#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    #[command(flatten)]
    pub(super) join: JoinArgs,
    /// Limit the room to N members; all of its nodes give the same N
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(super) seats: Option<u16>,
    /// Join any room of this name that has a free seat, or a new room
    #[arg(long, requires = "seats")]
    pub(super) quick_match: bool,
    /// Keep the node's identity in this file across restarts
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(value_parser = parse::path(), long_help = help::SECRET_FILE)]
    pub(super) secret_file: Option<PathBuf>,
    /// Chat: broadcast each line of stdin, and leave at EOF
    #[arg(long, long_help = help::STDIN)]
    pub(super) stdin: bool,
    /// Send a probe through the whole chain every second
    #[arg(long, conflicts_with = "stdin", long_help = help::PASS)]
    pub(super) pass: bool,
    /// Print the members of the room and its host as they change
    #[arg(long)]
    pub(super) members: bool,
    /// Stay a member while unreachable for this long; at most 30s
    #[arg(long, value_name = "TIME", value_parser = Duration::parse, long_help = help::GRACE)]
    #[arg(allow_negative_numbers = true)]
    pub(super) grace: Option<Duration>,
    /// Also print links, keys, paths to members, and rejected frames
    #[arg(long, long_help = help::DETAILS, hide_short_help = true)]
    pub(super) details: bool,
    /// Print one JSON object per event, for scripts
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub(super) struct TransferArgs {
    #[command(flatten)]
    pub(super) join: JoinArgs,
    /// Give up on a peer that is silent for this long
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse::silence)]
    #[arg(allow_negative_numbers = true)]
    pub(super) timeout: Duration,
}

#[derive(Debug, Args)]
pub(super) struct SendArgs {
    #[command(flatten)]
    pub(super) transfer: TransferArgs,
    /// Files, folders or pipes to send; - is standard input
    #[arg(required = true, value_name = "FILE")]
    #[arg(value_parser = parse::path(), value_hint = ValueHint::AnyPath)]
    pub(super) files: Vec<PathBuf>,
    /// Name under which receivers save a single FILE
    #[arg(long, value_name = "NAME")]
    pub(super) save_as: Option<OsString>,
    /// Skip links, pipes, sockets and devices in folders; do not fail
    #[arg(long)]
    pub(super) skip_special: bool,
    /// Start when this many receivers have answered
    #[arg(long, value_name = "COUNT", default_value = "1", value_parser = parse::receivers)]
    #[arg(allow_negative_numbers = true)]
    pub(super) receivers: u64,
    /// Timeout for the receivers to answer [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = Duration::parse, allow_negative_numbers = true)]
    pub(super) wait: Option<Duration>,
    /// Keep the sender's key across runs, for `receive --from`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(value_parser = parse::path())]
    pub(super) secret_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct ReceiveArgs {
    #[command(flatten)]
    pub(super) transfer: TransferArgs,
    /// Directory for the files; created if missing
    #[arg(value_parser = parse::output_path(), value_hint = ValueHint::DirPath)]
    pub(super) dir: PathBuf,
    /// Exit after the first transfer, with 0 only if all of it was saved
    #[arg(long)]
    pub(super) once: bool,
    /// If a different file has the same name, save under a new name
    #[arg(long)]
    pub(super) keep_both: bool,
    /// Refuse transfers over this size, such as 500MB or 2GiB
    #[arg(long, value_name = "SIZE", value_parser = parse::size, allow_negative_numbers = true)]
    pub(super) max_size: Option<u64>,
    /// Accept only a sender with this key (`send` prints it); repeatable
    #[arg(long, value_name = "KEY", value_parser = parse::member_key)]
    // A key is base64url, so it may even begin with two hyphens.
    #[arg(allow_hyphen_values = true)]
    pub(super) from: Vec<MemberKey>,
}

#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    /// One URL of the service, as for `node`; or the ws:// or wss:// URL of a web page's `join`
    pub(super) url: OsString,
    /// Origin of the page to check, such as `https://game.example`
    #[arg(long, value_name = "ORIGIN")]
    pub(super) origin: Option<String>,
    /// Join the URL's room, not a temporary room; members will see it
    #[arg(long)]
    pub(super) join: bool,
    #[command(flatten)]
    pub(super) access: AccessArgs,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum ChainCommand {
    /// List the rooms with their members and seats, largest first, and the pools
    #[command(args = flags::client())]
    List(ChainListArgs),
    /// List the clients of a room and their links, oldest first
    #[command(long_about = help::CHAIN_SHOW, args = flags::client())]
    Show(ChainShowArgs),
    /// Find a player, and say where it is, or why it left or was refused
    #[command(long_about = help::CHAIN_FIND, args = flags::client())]
    Find {
        /// Part of a name, a user or an origin; an id, an IP address or a room
        #[arg(value_parser = parse::search)]
        text: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Create a room with a join policy: token, size limit, legacy access
    #[command(long_about = help::CHAIN_CREATE, args = flags::client())]
    Create(JoinPolicyArgs),
    /// Change a room's join policy; omitted options keep their values
    #[command(args = flags::client())]
    Change(JoinPolicyArgs),
    /// Remove a room's token and size limit; its clients stay
    #[command(long_about = help::CHAIN_DELETE, args = flags::client())]
    Delete(ChainNameArgs),
    /// Remove a room's clients and state, and reopen it; keep its join policy and bans
    #[command(args = flags::client())]
    Drop(ChainNameArgs),
    /// Remove one member from a room, and ban it for a time
    #[command(args = flags::client())]
    Remove(RemovalArgs),
    /// Print the members and hosts of rooms, and then every change
    #[command(long_about = help::CHAIN_WATCH, args = flags::client())]
    Watch(WatchArgs),
    #[command(flatten)]
    Room(RoomSubcommand),
}

#[derive(Debug, Subcommand)]
pub(super) enum RoomSubcommand {
    /// List the members that are present, with their users
    #[command(args = flags::client())]
    Members(RoomReadArgs),
    /// Print a room's state
    #[command(args = flags::client())]
    State(RoomReadArgs),
    /// Replace a room's state, and print its new version
    #[command(args = flags::client())]
    SetState {
        #[command(flatten)]
        chain: ChainNameArgs,
        /// File with up to 16 KiB; - is standard input
        #[arg(value_parser = parse::path(), value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Expected current version; 0 means no state yet
        #[arg(long, value_name = "VERSION", default_value = "0")]
        if_version: u64,
    },
    /// Close a room to new members, even if it is empty
    #[command(args = flags::client())]
    Close(ChainNameArgs),
    /// Reopen a closed room
    #[command(args = flags::client())]
    Open(ChainNameArgs),
    /// Ban a user and remove its nodes, or extend a ban
    #[command(args = flags::client())]
    Ban {
        #[command(flatten)]
        target: BanTargetArgs,
        /// Ban time, at most 24h; 0s removes without a ban
        #[arg(long = "for", value_name = "DURATION", default_value = "10min")]
        #[arg(value_parser = <Duration as Setting>::parse)]
        time: Duration,
        /// Reason to show to the user
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Lift a ban
    #[command(args = flags::client())]
    Unban(BanTargetArgs),
    /// List a room's bans
    #[command(args = flags::client())]
    Bans(RoomReadArgs),
}

#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    /// Name of the room [default: all]
    #[arg(value_parser = parse::chain_name)]
    pub(super) name: Option<String>,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(super) struct RoomReadArgs {
    #[command(flatten)]
    pub(super) chain: ChainNameArgs,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(super) struct BanTargetArgs {
    #[command(flatten)]
    pub(super) chain: ChainNameArgs,
    /// The user, as its access tokens name it
    #[arg(required_unless_present = "member")]
    pub(super) user: Option<String>,
    /// Id of a member, such as n17, instead of USER
    #[arg(long, value_name = "ID", value_parser = parse::member_id, conflicts_with = "user")]
    pub(super) member: Option<MemberId>,
}

#[derive(Debug, Args)]
pub(super) struct TokenArgs {
    /// Name of the room; `default` is the unnamed room
    #[arg(value_parser = parse::chain_name_or_all)]
    pub(super) name: String,
    /// Name of the user, which the other members see
    #[arg(required_unless_present = "manage")]
    pub(super) user: Option<String>,
    /// Print a back end's token, without USER; NAME may be '*'
    #[arg(long, conflicts_with_all = ["user", "size", "moderate", "exclusive", "write"])]
    manage: bool,
    /// May remove members and close the room [default: if host]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(super) moderate: Option<bool>,
    /// On joining, replace the user's other nodes in the room
    #[arg(long)]
    pub(super) exclusive: bool,
    /// May always write the room's state, and outranks the host
    #[arg(long)]
    pub(super) write: bool,
    /// How long the token is valid
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    #[arg(value_parser = <Duration as Setting>::parse)]
    pub(super) valid_for: Duration,
    /// Admit the user only while there are fewer than N members
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) size: Option<u64>,
}

#[derive(Debug, Args)]
pub(super) struct RemovalArgs {
    #[command(flatten)]
    pub(super) chain: ChainNameArgs,
    /// Id of the member, such as n17, as `room show` lists it
    #[arg(value_name = "ID", value_parser = parse::member_id)]
    pub(super) member: MemberId,
    /// Ban time for the node and its user; at most 24h
    #[arg(long, value_name = "DURATION", default_value = "10min")]
    #[arg(value_parser = <Duration as Setting>::parse)]
    pub(super) ban: Duration,
    /// Reason to show to the member
    #[arg(long, value_name = "TEXT")]
    pub(super) reason: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct ChainNameArgs {
    /// Name of the room; `default` is the unnamed room
    #[arg(value_parser = parse::chain_name)]
    pub(super) name: String,
}

#[derive(Debug, Args)]
pub(super) struct ChainListArgs {
    /// List only rooms with broken links, most broken first
    #[arg(long)]
    pub(super) broken: bool,
    /// Maximum number of rooms [default: 100]
    #[arg(long, value_name = "COUNT", value_parser = parse::limit, allow_negative_numbers = true)]
    pub(super) limit: Option<u64>,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(super) struct ChainShowArgs {
    /// Name of the room [default: the unnamed room]
    #[arg(value_parser = parse::chain_name)]
    pub(super) name: Option<String>,
    /// List the client that has this socket, and the clients near it
    #[arg(long, value_name = "IP:PORT", value_parser = parse::socket)]
    pub(super) at: Option<String>,
    /// Id of the client to start at [default: the oldest client]
    #[arg(long, value_name = "ID", value_parser = parse::serial, conflicts_with = "at")]
    #[arg(allow_negative_numbers = true)]
    pub(super) from: Option<u64>,
    /// Maximum number of clients [default: 50]
    #[arg(long, value_name = "COUNT", value_parser = parse::limit, allow_negative_numbers = true)]
    pub(super) limit: Option<u64>,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(super) struct JoinPolicyArgs {
    #[command(flatten)]
    pub(super) chain: ChainNameArgs,
    /// File with the token that clients must present, or `none`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(value_parser = parse::path(), long_help = help::CHAIN_TOKEN_FILE)]
    pub(super) token_file: Option<PathBuf>,
    /// Maximum connected protocol 2 clients; 0 for no limit
    #[arg(long, value_name = "COUNT", value_parser = u64::parse, allow_negative_numbers = true)]
    pub(super) max: Option<u64>,
    /// Admit legacy clients [default: no if --token-file sets a token]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no, long_help = help::LEGACY)]
    pub(super) legacy: Option<bool>,
    /// Admit no plain JSON clients, which cannot encrypt [default: no]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(super) require_encryption: Option<bool>,
    /// The same as --require-encryption [default: no]
    #[arg(long, value_name = "yes|no", value_parser = parse::yes_or_no)]
    pub(super) strict: Option<bool>,
}

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the state of the cluster as one instance sees it
    #[command(args = flags::client())]
    Status(FormatArgs),
    /// List the instances of the cluster
    #[command(args = flags::client())]
    Members(FormatArgs),
    /// Add an instance as a non-voting learner, or change its address
    #[command(args = flags::client())]
    Add {
        /// Node id and Raft address of the instance
        #[arg(value_name = "ID=HOST:PORT", value_parser = parse::member)]
        member: (InstanceId, Member),
    },
    /// Promote a learner to voter once it has caught up
    #[command(args = flags::client())]
    Promote {
        /// Node id of the learner
        #[arg(value_parser = parse::instance_id)]
        id: InstanceId,
    },
    /// Remove an instance permanently; its id cannot be reused
    #[command(args = flags::client())]
    Remove {
        /// Node id of the instance
        #[arg(value_parser = parse::instance_id)]
        id: InstanceId,
    },
    /// Replace an instance that has lost its data
    #[command(long_about = help::REPLACE, args = flags::client())]
    Replace(ReplaceArgs),
    /// Transfer leadership to another voter
    #[command(args = flags::client())]
    TransferLeader {
        /// Node id of the new leader [default: the most up-to-date voter]
        #[arg(value_parser = parse::instance_id)]
        id: Option<InstanceId>,
    },
    /// Take an instance out of service before stopping it
    #[command(args = flags::client())]
    Drain,
    /// Finish an upgrade: use the newest rules version that all instances support
    #[command(args = flags::client())]
    Upgrade,
    /// Create a CA and a certificate for each instance
    #[command(args = flags::certs())]
    Certs {
        /// Output directory; an existing ca.pem and ca.key in it are reused
        #[arg(value_parser = parse::output_path(), value_hint = ValueHint::DirPath)]
        dir: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(super) struct ReplaceArgs {
    /// Node id of the lost instance, and its Raft address if that changes
    #[arg(value_name = "ID[=HOST:PORT]", value_parser = parse::id_and_address)]
    pub(super) member: (InstanceId, Option<String>),
    /// Time for the replacement to start and catch up
    // Twice the longest backoff of Kubernetes before it restarts a container.
    #[arg(long, value_name = "TIME", default_value = "10min", value_parser = Duration::parse)]
    #[arg(allow_negative_numbers = true)]
    pub(super) timeout: Duration,
}

#[derive(Debug, Subcommand)]
pub(super) enum MigrateCommand {
    /// Save all acknowledged entries to a new file; modifies no directory
    Export {
        /// File to write; an existing file is never overwritten
        #[arg(value_parser = parse::output_path(), value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Data directories of the stopped members, or copies; give all that you have
        #[arg(value_name = "DIR", required = true, value_hint = ValueHint::DirPath)]
        directories: Vec<PathBuf>,
    },
    /// Replace the contents of one member's data directory with an export
    #[command(args = flags::import())]
    Import {
        /// The export; every member needs the same file
        #[arg(value_parser = parse::path(), value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Validate the configuration and list every error
    #[command(args = flags::server(), after_help = help::MORE_SETTINGS, after_long_help = "")]
    Check,
    /// Print the configuration as a commented TOML file
    #[command(args = flags::server(), after_help = help::MORE_SETTINGS, after_long_help = "")]
    Print,
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clap::CommandFactory as _;

    use super::*;

    fn command(line: &str) -> CliCommand {
        let words = std::iter::once("EMNetChain").chain(line.split(' '));
        Cli::try_parse_from(words).unwrap().command.unwrap()
    }

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn room_is_accepted_wherever_chain_is() {
        for word in ["room", "chain"] {
            let list = command(&format!("{word} list"));
            assert_matches!(list, CliCommand::Chain(ChainCommand::List(_)));
            let CliCommand::Node(node) = command(&format!("node a --{word} blue")) else {
                panic!("wrong command");
            };
            assert_eq!(node.join.room.as_deref(), Some("blue"));
            let line = format!("EMNetChain --{word}-addr a --{word}s b --metrics-{word}-names c");
            let matches = Cli::command().get_matches_from(line.split(' '));
            for key in ["chain_addr", "chains", "metrics_chain_names"] {
                assert!(matches.contains_id(key), "{word}: {key}");
            }
        }
    }

    #[test]
    fn arguments_are_typed() {
        let CliCommand::Cluster(ClusterCommand::Replace(args)) = command("cluster replace 2=B:07")
        else {
            panic!("wrong command");
        };
        assert_eq!(args.member, (InstanceId(2), Some("b:7".to_owned())));
        assert_eq!(args.timeout, Duration::from_secs(600));
        let CliCommand::Chain(ChainCommand::Change(args)) = command("chain change a --legacy no")
        else {
            panic!("wrong command");
        };
        assert_eq!((args.legacy, args.max, args.token_file), (Some(false), None, None));
    }
}
