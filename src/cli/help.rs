//! Help texts that are longer than one line, for `--help` and the manual page.
//!
//! clap does not wrap them. Keep lines within 100 columns as printed; the help of a flag is
//! indented by 10.

/// The top-level `-h`. Written by hand, because one line per command does not fit 24 lines.
pub(super) const SUMMARY: &str = "\
A rendezvous server that links peer-to-peer programs into chains

Usage: EMNetChain [OPTIONS] [COMMAND]

Commands:
  serve                            Run an instance (the default)
  node, send, receive, doctor      Chat, transfer files, check a service
  chain, explain, token            Inspect and manage chains, admit users
  cluster, health                  Inspect and manage a running cluster
  backup, restore, check, migrate  Save, restore, verify and migrate data
  config                           Validate or print the configuration
  id, completions, man, help       Print a repair id, completions or help

Common options:
  --chain-addr <ADDR>  Address of the chain server (required)
  --dis-addr <ADDR>    Address of the repair server (required)
  --data-dir <DIR>     Data directory [default: ./emnetchain-data]
  --config <FILE>      Configuration file (TOML)

Example:
  EMNetChain --chain-addr 127.0.0.1:8081 --dis-addr 127.0.0.1:8080

See `EMNetChain --help` for all options, `EMNetChain COMMAND -h` for a command.
";

pub(super) const ABOUT: &str = "A rendezvous server that links peer-to-peer programs into chains";

pub(super) const DESCRIPTION: &str = "\
EMNetChain is a rendezvous server for peer-to-peer applications. It arranges peers in a chain, sends
each the UDP addresses of its two neighbours, and repairs the chain when a peer leaves. Links
survive restarts of the server, which runs alone or as a Raft cluster.";

pub(super) const MORE_SETTINGS: &str = "Use `--help` to list all settings.";

/// The sections that follow the options, by title.
pub(super) const SECTIONS: [(&str, &str); 3] =
    [("Configuration", CONFIGURATION), ("Examples", EXAMPLES), ("Exit codes", EXIT_CODES)];

/// Returns [`SECTIONS`] as `--help` prints them.
pub(super) fn appendix() -> String {
    SECTIONS.map(|(title, text)| format!("{title}:\n{text}")).join("\n\n")
}

const CONFIGURATION: &str = "  \
  Flags take one dash or two; the value follows a space or `=`.
  Each setting is a flag (--chain-addr), an environment variable
  (EMNETCHAIN_CHAIN_ADDR) and a TOML key (chain_addr), in that order of
  precedence. EMNETCHAIN_CONFIG is the default for --config.
  A TIME is an integer followed by ms, s, min, h or d; a bare one is seconds.
  A list has commas, or is a TOML array. true, yes, false and no also mean on
  and off. An IP without a port has the standard one: 8081 (chain), 8080
  (repair), 3478 (STUN) or 9180 (HTTP).
  Without arguments, EMNetChain prompts for the two required addresses.";

const EXAMPLES: &str = "  \
  EMNetChain -dis-addr 127.0.0.1:8080 -chain-addr 127.0.0.1:8081
      Run one instance, with its data in ./emnetchain-data.
  EMNetChain -dis-addr 0.0.0.0:8080 -chain-addr 0.0.0.0:8081 -udp-addr 0.0.0.0:3478
      Serve the internet, with STUN for clients behind a NAT.
  EMNetChain config print -dis-addr [::]:8080 -chain-addr [::]:8081 > emnetchain.toml
  EMNetChain config check --config emnetchain.toml
  EMNetChain --config emnetchain.toml
      Write a configuration file, validate it and run with it.
  EMNetChain cluster status
      Show members, leader and lag. Scripts can read http://127.0.0.1:9180/status.
  EMNetChain node 127.0.0.1 --stdin
      Join that instance's chain and chat.
  EMNetChain receive 127.0.0.1/files ./inbox
  EMNetChain send 127.0.0.1/files photos.zip
      Send a file to every receiver in the chain `files`.
  EMNetChain chain show
  EMNetChain explain 203.0.113.7:4000
      Show a chain, and why a socket is or is not linked.
  EMNetChain backup chain.backup
  EMNetChain restore chain.backup --data-dir ./restored
      Back up the running instance, and create a new data directory from the file.";

const EXIT_CODES: &str = "   \
   0  success, or stopped on request
   2  invalid command line or configuration
  69  the instance is unreachable or refused the command, or a transfer failed;
      the message says so if the outcome of a change is unknown or incomplete
  70  internal error
  71  an address or port is not available yet; retry
  74  the disk failed or is full, or the output cannot be written
  78  the data directory is corrupt or belongs to another instance";

pub(super) const HTTP_ADDR: &str = "\
HTTP address of the instance to contact. A wildcard address means this machine.
With several addresses, separated by commas or behind one name, the command uses an
instance that responds. `health` and `cluster drain` take the address of one instance.
Write https://HOST:PORT for a proxy with TLS; SSL_CERT_FILE can name its CA.
Falls back to EMNETCHAIN_HTTP_ADDR, then to http_addr in the configuration file.
[default: 127.0.0.1:9180]";

pub(super) const ADMIN_TOKEN_FILE: &str = "\
File with the admin token, which is sent in the clear unless by https://. If the
instance has a token, changes, backups and most requests from other machines need it.
For the commands about a room and for the watch, that of `token --manage` will do.
Falls back to EMNETCHAIN_ADMIN_TOKEN_FILE, then to the configuration file.";

pub(super) const CERTS_CLUSTER_ID: &str = "\
Id of an existing cluster, as `cluster status` shows it, to certify additional instances.
[default: derived from --initial-cluster]";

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
Replace a member that lost its data.

Removes the member, adds a learner under a new raft id (2 becomes 1000002, then 2000002) and
promotes it once it has caught up. Start the instance with an empty data directory and its old
configuration and certificate; the cluster assigns the new id. A member that still responds to the
leader is not replaced. If the command is interrupted, run it again.";

/// With its options, which each command repeats, the list would not fit a terminal.
pub(super) const CHAIN_TEMPLATE: &str = "\
{about}

{usage-heading} {usage}

Commands:
{subcommands}

See `EMNetChain chain COMMAND -h` for the options.";

pub(super) const CHAIN_WATCH: &str = "\
Print the members, hosts and rooms, and then every change, until interrupted.

When an instance fails, the watch continues at the next without a gap, or says that the list begins
again. Give --http-addr several addresses with commas between them, or a name that has several.";

pub(super) const CHAIN_DELETE: &str = "\
Remove a chain's join policy, including its token and size limit. Its clients stay in the chain.
If the instances run with `--chains open`, anyone can then join. With `--chains listed`, nobody can,
and its clients are refused when they reconnect.";

pub(super) const CHAIN_TOKEN_FILE: &str = "\
File with the token that clients must present, readable only by its owner.
`none` means that no token is required. Current clients stay until they reconnect,
as after a restart of an instance; those without this token are then refused.";

pub(super) const CHAIN_ENCRYPTION: &str = "\
Admit only nodes that encrypt their links, which excludes legacy clients and the
one-file Python client. Current ones stay until they reconnect; `chain drop` removes them
at once. Needs rules version 4.
[default: no]";

pub(super) const CHAIN_STRICT: &str = "\
Admit only nodes with keys, and run them in strict mode: they refuse every message that is
unsigned, or addressed and unsealed. This excludes legacy clients, the one-file Python
client and nodes before 0.4. Current ones stay as they are until they reconnect;
`chain drop` removes them at once. Needs rules version 7.
[default: no]";

pub(super) const GRACE: &str = "\
Stay a member, and the host, while this node is silent for this long; at most 30s. Idle
links to other nodes with a grace use less data. With this option, even 0s, --members
also prints which members are away and back. Needs server 0.5.0.";

pub(super) const LEGACY: &str = "\
Admit legacy clients. They cannot present a token, so they join without one.
[default: no if there is a token]";

pub(super) const NODE: &str = "\
Join a chain as its newest node and stay until Ctrl-C.

The node links to the node before it (at its tail) and the node after it (at its head), directly
or through the service's relay. When a neighbour leaves or crashes, the next node replaces it.
Direct links keep working while the service is down.

With a secret file, a restarted node keeps its identity. It also keeps its position, unless its
neighbours have closed the gap, which takes about two seconds.

Links are encrypted and lines are signed, except with older clients: see --strict and --details.";

pub(super) const SEND: &str = "\
Send files, folders or standard input to every `EMNetChain receive` in a chain. They are uploaded
once: each node forwards them while it receives them. Symbolic links in folders are skipped.

The command waits for a receiver, and runs until each one that has answered has verified and saved
the files, refused one, or gone. A receiver that joins late or is cut off gets what it lacks. After
an interruption, the same command continues the transfer.

Exits with 0 if all of them have confirmed the files, and otherwise with 69; with 74 if a FILE
cannot be read.";

pub(super) const RECEIVE: &str = "\
Save the files that `EMNetChain send` offers in a chain, and forward them, until Ctrl-C.

A file gets its name once its SHA-256 digest is verified. It never leaves DIR or replaces a file.
A name that is hidden or not allowed here is escaped: .env becomes %2Eenv. An incomplete file is
kept for a week, so that it can be resumed. Any member of the chain can send, so use a chain with a
token, or name the sender's key with --from.

With --once, exits with 0 if all files were saved, with 74 if the disk is full or fails, and
otherwise with 69.";

pub(super) const DOCTOR: &str = "\
Check a service as a node on this host would use it, and say what to change.

It checks DNS, each instance, TLS, STUN, this host's NAT, and the relay over UDP and TCP or TLS.
It joins a temporary chain and leaves it again, so the members of other chains notice nothing.

Exits with 69 if a check fails. Warnings do not change the exit code.";

pub(super) const SECRET_FILE: &str = "\
Keep the node's identity in this file across restarts. The file is created if missing.
Ctrl-C then detaches from the chain instead of leaving it.";

pub(super) const NODE_TOKEN_FILE: &str = "\
File with the chain's shared token, readable only by its owner.
Use emnets://, or the token is sent in plaintext.";

pub(super) const STDIN: &str = "\
Broadcast each line of stdin. At EOF, flush and leave the chain: waits up to 15 s for
the service, and exits with 69 if a line was not delivered.";

pub(super) const DETAILS: &str = "\
Also print this node's key, the key of each sender and member, each change of the path
to a member, and the count of frames with a wrong signature or seal.";

pub(super) const PASS: &str = "\
Every second, send a probe to both ends of the chain and back, and print the round-trip
time. The other nodes must forward it, as `EMNetChain node` does.";

pub(super) const NODE_APPENDIX: &str = "\
URL:
  emnet://HOST[:PORT][/CHAIN][?udp=[HOST]:PORT]
      PORT is the chain server's (--chain-addr), by default 8081. `udp` is the
      STUN server, by default at port 3478.
  emnets://HOST
      The same over TLS, on the same port.
  emnet+seed://HOST
      Use only the legacy protocol. A legacy service has one unnamed chain; its
      repair server is one port below the chain server, or at ?dis=[HOST]:PORT.

Examples:
  EMNetChain node 127.0.0.1 --stdin --name ada
      Chat: run this in several terminals and type.
  EMNetChain node emnet://chain.example --pass
      Measure the round trip through the whole chain.
  EMNetChain node emnet://chain.example:9001/blue --json --secret-file blue.secret
      Feed events to a script, with the same identity on every run.
  EMNetChain node emnets://chain.example/red --token-file red.token
      Join a private chain.";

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
        let error = parse_arguments(line.split(' ').map(Into::into)).unwrap_err();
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
    fn client_commands_do_not_describe_the_listener() {
        for command in ["backup", "chain list", "cluster status", "explain", "health"] {
            let text = help(&format!("EMNetChain {command} --help"));
            assert!(text.contains("instance to contact") && !text.contains("SIGHUP"), "{text}");
        }
    }
}
