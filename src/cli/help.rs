//! Help texts that are longer than one line, for `--help` and the manual page.
//!
//! clap does not wrap them. Keep lines within 100 columns as printed; the help of a flag is
//! indented by 10.

/// The top-level `-h`. Written by hand, because one line per command does not fit 24 lines.
pub(super) const SUMMARY: &str = "\
Rooms for peer-to-peer programs, with hosts, relays and failover

Usage: EMNetChain [OPTIONS] [COMMAND]

Commands:
  serve, dev                       Run an instance (default), or a local cluster
  node, send, receive, doctor      Chat, transfer files, check a service
  room, explain, token             Inspect and manage rooms, admit users
  cluster, health                  Inspect and manage a running cluster
  backup, restore, check, migrate  Save, restore, verify and migrate data
  config                           Validate or print the configuration
  id, completions, man, help       Print a repair id, completions or help

Common options:
  --chain-addr <ADDR>  Address at which nodes join (required)
  --dis-addr <ADDR>    Address for RECONNECT requests (required)
  --data-dir <DIR>     Data directory [default: ./emnetchain-data]
  --config <FILE>      Configuration file (TOML)

Example (or try `EMNetChain dev`, which needs no options):
  EMNetChain --chain-addr 127.0.0.1:8081 --dis-addr 127.0.0.1:8080

See `EMNetChain --help` for all options, `EMNetChain COMMAND -h` for a command.
";

pub(super) const ABOUT: &str = "Rooms for peer-to-peer programs, with hosts, relays and failover";

pub(super) const DESCRIPTION: &str = "\
EMNetChain connects programs and web pages in peer-to-peer rooms. It lists each room's members,
names one of them as the host, and links them directly, or through its relay if they have no direct
path. The service is one server process (an instance), or a Raft cluster of several. It stores the
rooms on disk, so they survive a restart. To try it, run `EMNetChain dev`.

A program that joins a room is a node. The nodes of a room form a chain: each is linked to two
neighbours, and the service repairs the chain when a node leaves. Some flags say `chain` for a room;
the command line accepts both words.

The client libraries use protocol 2. Any other program can use the plain JSON protocol (CONNECT and
RECONNECT), whose clients are called legacy clients in flags and metrics.";

pub(super) const MORE_SETTINGS: &str = "Use `--help` to list all settings.";

/// The sections that follow the options, by title.
pub(super) const SECTIONS: [(&str, &str); 5] = [
    ("Configuration", CONFIGURATION),
    ("Signals and threads", PROCESS),
    ("Examples", EXAMPLES),
    ("Exit codes", EXIT_CODES),
    ("When a change fails", FAILED_CHANGES),
];

/// Returns [`SECTIONS`] as `--help` prints them.
pub(super) fn appendix() -> String {
    SECTIONS.map(|(title, text)| format!("{title}:\n{text}")).join("\n\n")
}

pub(super) const CONFIGURATION: &str = "  \
  Flags take two dashes, but -chain-addr, -dis-addr and -udp-addr also take one.
  The value follows a space or `=`. No argument after `--` is a flag.
  Each setting is a flag (--chain-addr), an environment variable
  (EMNETCHAIN_CHAIN_ADDR) and a TOML key (chain_addr), in that order of
  precedence. EMNETCHAIN_CONFIG is the default for --config.
  A TIME is an integer followed by ms, s, min, h or d; without a unit it is
  seconds. A list is separated by commas, or is a TOML array. You can write true
  or yes for on, and false or no for off. An IP without a port gets the standard
  port: 8081 (chain), 8080 (repair), 3478 (STUN) or 9180 (HTTP).
  A file with keys, tokens or certificates may have up to 16 MiB, and the
  configuration file up to 1 MiB. A PEM block may have 1 MiB. A list may have
  1,000 items, or 10,000 origins or proxies.
  Without arguments, EMNetChain prompts for the two required addresses.";

const PROCESS: &str = "  \
  SIGTERM and SIGINT shut an instance down gracefully. SIGHUP reloads the
  configuration file, and the tokens, keys and certificates that it names. If a
  changed key needs a restart, the log says so.
  TOKIO_WORKER_THREADS (1 to 1024) sets the number of worker threads. The default
  is half the number of CPUs, rounded up.";

const EXAMPLES: &str = "  \
  EMNetChain dev
      Run a cluster of three instances on this machine, to try the service.
  EMNetChain -dis-addr 127.0.0.1:8080 -chain-addr 127.0.0.1:8081
      Run one instance, with its data in ./emnetchain-data.
  EMNetChain -dis-addr 0.0.0.0:8080 -chain-addr 0.0.0.0:8081 -udp-addr 0.0.0.0:3478
      Serve the internet, with STUN for clients behind a NAT.
  EMNetChain config print -dis-addr [::]:8080 -chain-addr [::]:8081 > emnetchain.toml
  EMNetChain config check --config emnetchain.toml
  EMNetChain --config emnetchain.toml
      Write a configuration file, validate it and run with it.
  EMNetChain cluster status
      Show the instances and the leader. Scripts can read http://127.0.0.1:9180/status.
  EMNetChain node 127.0.0.1 --stdin
      Join the unnamed room of the service on this machine, and chat.
  EMNetChain send 127.0.0.1/files photos.zip
      Offer a file, and print the command that receives it.
  EMNetChain room show
  EMNetChain explain 203.0.113.7:4000
      Show a room, and why a socket is or is not linked.
  EMNetChain backup chain.backup
  EMNetChain restore chain.backup --data-dir ./restored
      Back up the running instance, and create a new data directory from the file.";

const EXIT_CODES: &str = "   \
   0  success, or stopped on request
   2  invalid command line or configuration
  69  the instance is unreachable or refused the command, or a transfer failed;
      the message says so if the outcome of a change is unknown or incomplete
  70  internal error
  71  an address or port is not available (an instance waits up to 10 s); retry
  74  the disk failed or is full, or the output cannot be written
  78  the data directory is corrupt, in use, or belongs to another instance";

const FAILED_CHANGES: &str = "  \
  If a command under `room` or `cluster` fails, the service is unchanged, unless
  standard error has one of these phrases. Scripts may rely on them.
  the outcome is unknown
      The request was sent, and no definite answer came. Check the current state
      before you repeat the command. The same holds if you kill a command.
  the change was made
      Only printing the result failed (exit code 74). Do not repeat the command.
  the replacement is incomplete
      Repeat `cluster replace`; it continues where it stopped.
  `restore`, `migrate` and `cluster certs` work on local files. If a write fails,
  they may already have written some or all of their files.";

pub(super) const HTTP_ADDR: &str = "\
HTTP address of the instance to contact. A wildcard address means this machine.
With several addresses, separated by commas or behind one name, the command uses the
first instance that responds. It sends a change to a second instance only if the first
certainly did nothing. `health` and `cluster drain` take the address of one instance.
Write `https://HOST:PORT` for a proxy with TLS; SSL_CERT_FILE can name its CA.
Falls back to EMNETCHAIN_HTTP_ADDR, then to http_addr in the configuration file. If
that file describes an instance, no other instance on this machine accepts the command.
[default: 127.0.0.1:9180]";

pub(super) const ADMIN_TOKEN_FILE: &str = "\
File with the admin token. It is sent to a public address only with https://, or if the
address ends in `?insecure`.
Changes, backups, room states and most requests from other machines need it. An instance
without admin_token_file keeps its token in its data directory, as admin.token. On that
machine, the instance's user and root need no flag. The `room` commands for members,
state, closing, bans and the watch also accept a token from `EMNetChain token --manage`.
Falls back to EMNETCHAIN_ADMIN_TOKEN_FILE, then to the configuration file.";

pub(super) const CERTS_CLUSTER_ID: &str = "\
Id of an existing cluster, as `cluster status` shows it, when you create certificates
for additional instances.
[default: derived from --initial-cluster]";

pub(super) const DEV: &str = "\
Run a cluster of three instances on this machine, for development, until Ctrl-C.

It prints the URLs to join, the process id of each instance, and every change of leader. Kill an
instance to see the cluster recover: the instance is restarted with its data after 3 s. If it keeps
failing, that delay doubles each time, up to a minute.

Data and logs are kept in ./emnetchain-dev; delete that directory to start afresh. The command takes
no settings, and ignores EMNETCHAIN_* variables. The instances listen on 127.0.0.1 only:

  instance  chain  repair  STUN (UDP)  HTTP  Raft
  1         8081   8080    3478        9180  7181
  2         8083   8082    3479        9181  7182
  3         8085   8084    3480        9182  7183

If a port is taken, the command says so and takes a port that is 100 higher, up to eight times. Only
the Raft ports cannot move once the directory has data.";

pub(super) const BACKUP: &str = "\
Save the registry to a new file.

The instance at --http-addr streams the backup and keeps serving. With --data-dir on the command
line, the data directory of a stopped instance is read instead. Setting data_dir in the environment
or the configuration file does not select that mode.";

pub(super) const MIGRATE: &str = "\
Migrate the data of a 0.2.0 cluster. A single instance migrates itself when it starts.

Stop all instances, copy their data directories to one machine and run `migrate export` there; it
needs the directories of a majority of the voters. Then run `migrate import` with that file on every
member, and start the members with their old configuration and certificates.";

pub(super) const REPLACE: &str = "\
Replace an instance that has lost its data.

The command removes the instance from the cluster, adds it again as a non-voting learner under a
new Raft id (2 becomes 1000002, then 2000002), and promotes it to voter once it has caught up.
Start the instance with an empty data directory and its old configuration and certificate; the
cluster assigns the new id. This needs a quorum of the other instances.

An instance is replaced only if the leader has been unable to reach it for about 6 s. The command
cannot distinguish a lost disk from a host that is switched off, so empty the data directory of such
a host before it returns. ID=HOST:PORT also brings back a member that has already been removed.

If the command is interrupted or times out, run it again; that never removes the replacement. To
replace the replacement, name its new id.";

/// With its options, which each command repeats, the list would not fit a terminal.
pub(super) const CHAIN_TEMPLATE: &str = "\
{about}

{usage-heading} {usage}

Commands:
{subcommands}
See `EMNetChain room COMMAND -h` for the options. `chain` is an alias of `room`.";

pub(super) const CHAIN_WATCH: &str = "\
Print the members and hosts of rooms, and then every change, until interrupted.

When an instance fails, the watch continues at another instance without missing a change. If that
is not possible, it says so and prints the full list again. For this failover, give --http-addr
several addresses separated by commas, or a DNS name that has several addresses.";

pub(super) const CHAIN_SHOW: &str = "\
List the clients of a room and their links, oldest first.

TAIL and HEAD are the sockets that face a client's earlier and later neighbour; `EMNetChain explain`
takes either. The last column gives the path and the encryption of the link to the next client, or
says why there is no link. --json also has each client's key, and the age of each link.";

pub(super) const CHAIN_FIND: &str = "\
Find a player, and say where it is, or when and why it left or was refused.

Any instance can answer. It asks the other instances for their refusals, for at most 2 s, and names
those that did not answer. Up to 50 members, departures and refusals each are listed.";

pub(super) const CHAIN_CREATE: &str = "\
Create a room with a join policy. Without a policy, anybody who knows a room's name can join it.

A token removes the room's present clients, except nodes that have joined with an access token. The
state of a created room lasts until `room drop`.";

pub(super) const CHAIN_DELETE: &str = "\
Remove a room's join policy, including its token and size limit. Its clients stay in the room.

This is refused while a room with a token has clients or a state, which strangers would then see.
Remove them with `room drop`, or open the room with `room change --token-file none`.

If the instances run with `--chains open`, anyone can then join. With `--chains listed`, the
room is no longer listed, so new nodes are refused, and so are current nodes when they
reconnect. Nodes with a valid access token are still admitted.";

pub(super) const CHAIN_TOKEN_FILE: &str = "\
File with the shared token that clients must present, readable only by its owner. `none`
means that no token is required. A new token removes the room's present clients, except
nodes that have joined with an access token.";

pub(super) const GRACE: &str = "\
Keep this node's membership, and its role as host, while it is unreachable for up to
this long; at most 30s. Idle links between two nodes that both have a grace use less
data. With this option, even as 0s, --members and a chat also print when a member is away
and when it is back.";

pub(super) const LEGACY: &str = "\
Admit legacy clients. They cannot present a token, so `yes` lets them join without it.
`no` also removes those that are in the room. A refused legacy client gets no response,
because its protocol has no error messages. [default: no if --token-file sets a token]";

pub(super) const NODE: &str = "\
Join a room as its newest node and stay until Ctrl-C.

The node links to the node before it (at its tail) and the node after it (at its head), directly
or through the service's relay. When a neighbour leaves or crashes, the next node replaces it.
Direct links keep working while the service is down.

With a secret file, a restarted node keeps its identity. It also keeps its position, unless its
neighbours have closed the gap, which takes a fraction of a second.

Links are encrypted, and messages are signed. --details shows the key of each message's sender.";

pub(super) const SEND: &str = "\
Send files, folders or standard input, and print the `EMNetChain receive` command that gets them.
The sender does not upload a copy for each receiver: every node forwards the data while it
receives it. Private files and standard input arrive with mode 600.

Without a token, the command adds a secret part to the room's name, so that only those who get the
printed command can join. A name that has such a part is used as it is. Like a token, it needs
emnets:// or ?insecure to reach a public address.

The command waits for a receiver. It then runs until every receiver that has answered has
verified and saved the files, refused a file, or left. A receiver that joins late or loses its
connection gets the parts that it has missed. After an interruption, send again with the printed
URL to resume.

Exits with 0 if all those receivers have confirmed the files, with 2 if a folder has a symbolic
link or another special file, with 74 if a FILE cannot be read, and otherwise with 69.";

pub(super) const RECEIVE: &str = "\
Save the files that `EMNetChain send` offers in a room, and forward them, until Ctrl-C.

Use the URL that `send` has printed, or start first: without a token or --from, the command adds a
secret part to a room's name that has none, and prints the `send` command for that room.

A file gets its final name only after its SHA-256 digest is verified. The command never writes
outside DIR, and never overwrites a file. It escapes a name that would be hidden or invalid on
this system: .env becomes %2Eenv. An incomplete file is kept for a week, so that its transfer can
be resumed.

With --once, exits with 0 if all files were saved, with 74 if the disk is full or fails, and
otherwise with 69.";

pub(super) const DOCTOR: &str = "\
Check whether a node on this machine can use a service, and suggest a fix for each problem.

It checks DNS, each instance, TLS, STUN, this machine's NAT, and the relay over UDP and TCP or TLS.
It joins a temporary room and leaves it again, so the members of other rooms notice nothing.

Exits with 69 if a check fails. Warnings do not change the exit code.";

pub(super) const SECRET_FILE: &str = "\
Keep the node's identity in this file across restarts. The file is created if missing.
Ctrl-C then disconnects without leaving the room, so that the node can come back.";

pub(super) const NODE_TOKEN_FILE: &str = "\
File with the room's shared token, readable only by its owner.
A token is sent to a public address only with emnets://, or if the URL has `?insecure`.";

pub(super) const STDIN: &str = "\
Chat: broadcast each line of stdin. At EOF, wait for the lines to be delivered and leave
the room. The command waits up to 15 s for the service, and exits with 69 if a line was
not delivered, or with 74 if stdin cannot be read. A line that is not UTF-8 is not sent.
Without --json, it prints who joins and leaves instead of the links.";

pub(super) const DETAILS: &str = "\
Also print this node's key, the key of each sender and member, each change of the path
to a member, and the count of frames with an invalid signature or encryption. In a
chat, also print the links to the neighbours.";

pub(super) const PASS: &str = "\
Every second, send a probe to both ends of the chain and back, and print the round-trip
time. The other nodes must forward it, as `EMNetChain node` does.";

pub(super) const NODE_APPENDIX: &str = "\
URL:
  emnet://HOST[:PORT][/ROOM][?udp=[HOST]:PORT]
      PORT is the port of the service's --chain-addr, by default 8081. Without
      ROOM or --room, the node joins the unnamed room. `udp` is the address of
      the STUN server, by default port 3478 of HOST.
  emnets://HOST
      The same over TLS, on the same port.
  ws://HOST:PORT, wss://HOST:PORT
      A web page's URL means the same as emnet:// and emnets://, but the default
      ports are 80 and 443. It must lead to an instance, not to an HTTP proxy.

Examples:
  EMNetChain node 127.0.0.1/chat --stdin --name ada
      Chat: run this in several terminals and type.
  EMNetChain node emnet://chain.example --pass
      Measure the round trip through the whole chain.
  EMNetChain node emnet://chain.example:9001/blue --json --secret-file blue.secret
      Feed events to a script, with the same identity on every run.
  EMNetChain node emnets://chain.example/red --token-file red.token
      Join a private room.";

pub(super) const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  source <(EMNetChain completions bash)
  EMNetChain completions zsh > \"${fpath[1]}/_EMNetChain\"
  EMNetChain completions fish > ~/.config/fish/completions/EMNetChain.fish";

pub(super) const MAN_EXAMPLES: &str = "\
Examples:
  EMNetChain man | man -l -
  EMNetChain man > /usr/local/share/man/man1/EMNetChain.1";

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::{args::Cli, manual::subcommands, parse_arguments};

    fn help(line: &str) -> String {
        let error = parse_arguments(line.split(' ').map(Into::into).collect()).unwrap_err();
        assert!(!error.use_stderr(), "{error}");
        error.render().to_string()
    }

    #[track_caller]
    fn assert_fits(text: &str, lines: usize, columns: usize) {
        assert!(text.lines().count() <= lines, "{text}");
        for line in text.lines() {
            assert!(line.chars().count() <= columns, "{line}");
        }
    }

    #[test]
    fn the_short_help_fits_a_standard_terminal() {
        assert_eq!(help("EMNetChain -h"), SUMMARY);
        assert_fits(SUMMARY, 23, 80);
    }

    #[test]
    fn the_short_help_names_every_command_and_only_real_flags() {
        let root = Cli::command();
        let rows = SUMMARY.lines().filter_map(|line| line.strip_prefix("  ")?.split_once("  "));
        let names: Vec<&str> = rows.flat_map(|(names, _)| names.split(", ")).collect();
        for command in root.get_subcommands() {
            assert!(names.contains(&command.get_name()), "{}", command.get_name());
        }
        for flag in names.iter().filter_map(|name| name.strip_prefix("--")?.split(' ').next()) {
            assert!(root.get_arguments().any(|arg| arg.get_long() == Some(flag)), "{flag}");
        }
    }

    #[test]
    fn the_help_of_every_command_fits() {
        assert_fits(&help("EMNetChain --help"), usize::MAX, 100);
        for (path, _) in subcommands("EMNetChain", &Cli::command()) {
            assert_fits(&help(&format!("{path} -h")), 24, 100);
            assert_fits(&help(&format!("{path} --help")), usize::MAX, 100);
        }
    }

    #[test]
    fn the_help_opens_with_what_the_product_is() {
        for flag in ["-h", "--help"] {
            let text = help(&format!("EMNetChain {flag}")).to_lowercase();
            let opening = text.split("\n\n").next().unwrap();
            assert!(["rooms", "host", "relay"].iter().all(|it| opening.contains(it)), "{opening}");
        }
    }

    #[test]
    fn client_commands_do_not_describe_the_listener() {
        for command in ["backup", "room list", "cluster status", "explain", "health"] {
            let text = help(&format!("EMNetChain {command} --help"));
            assert!(text.contains("instance to contact") && !text.contains("SIGHUP"), "{text}");
        }
    }
}
