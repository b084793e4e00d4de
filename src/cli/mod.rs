//! The command line: parses the arguments, runs the short commands, and returns the rest to `main`
//! as a [`Task`].
//!
//! The invocation of the original implementation, `EMNetChain -dis-addr A -chain-addr B`, still
//! works, and so do its two prompts. Arguments that it ignored are rejected as likely typos. Each
//! usage or configuration error is reported as one line on stderr, before anything starts.

mod admin_client;
mod args;
mod backup;
mod cluster;
mod dev;
mod doctor;
mod endpoint;
mod failure;
mod find;
mod flags;
mod help;
mod hyphens;
mod inspect;
mod join_policy;
mod joining;
mod manual;
mod migrate;
mod named_instance;
mod node;
mod parse;
mod prompt;
#[cfg(test)]
mod reference;
mod replace;
mod room;
mod table;
mod token;
mod transfer;
mod usage;
mod watch;

use std::{ffi::OsString, path::PathBuf};

use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _};
use emnetchain_common::{
    base::ids::InstanceId,
    platform::console::{Exit, complain, say, try_say},
};
use emnetchain_service::config::{Config, Sources, key};

use self::{
    admin_client::AdminClient,
    args::{ChainCommand, Cli, CliCommand, ConfigCommand, MigrateCommand},
    endpoint::AdminEndpoint,
    failure::Failure,
};

/// The work that remains for `main` once the command line has been handled.
#[derive(Debug)]
pub enum Task {
    /// Write the registry of a stopped instance to a new file.
    Backup {
        /// The instance's data directory.
        data_dir: PathBuf,
        /// The file to create.
        file: PathBuf,
    },
    /// Verify a data directory.
    Check {
        /// The directory.
        data_dir: PathBuf,
    },
    /// The command has finished; exit with this code.
    Nothing(Exit),
    /// Bootstrap a new cluster from a backup.
    Restore {
        /// The backup.
        file: PathBuf,
        /// The data directory to create.
        data_dir: PathBuf,
        /// The id of the restored instance.
        node: InstanceId,
    },
    /// Run an instance.
    Serve {
        /// The validated configuration.
        config: Box<Config>,
        /// Its sources, for reloading.
        sources: Sources,
    },
}

/// Parses the command line of this process, and runs the command unless it is another [`Task`].
pub fn start() -> Task {
    let arguments = match hyphens::normalise(&Cli::command(), std::env::args_os()) {
        Ok(arguments) => arguments,
        Err(why) => return Task::Nothing(Failure::usage(why).report()),
    };
    match parse_arguments(arguments) {
        Ok((cli, matches)) => {
            run(cli, &matches).unwrap_or_else(|failure| Task::Nothing(failure.report()))
        }
        // Help and version.
        Err(error) if !error.use_stderr() => Task::Nothing(say(&error.render().to_string())),
        Err(error) => Task::Nothing(Failure::usage(usage::describe(&error)).report()),
    }
}

/// Returns the command, and the matches that hold the settings.
fn parse_arguments(arguments: Vec<OsString>) -> Result<(Cli, ArgMatches), clap::Error> {
    let mut definition = Cli::command();
    // An override would replace `--help` too, so it is set only for `-h`.
    if arguments.iter().any(|argument| argument == "-h") {
        definition = definition.override_help(help::SUMMARY);
    }
    let matches = definition.try_get_matches_from(arguments)?;
    Ok((Cli::from_arg_matches(&matches)?, matches))
}

fn run(cli: Cli, matches: &ArgMatches) -> Result<Task, Failure> {
    let command = cli.command.unwrap_or(CliCommand::Serve { exit_when_stdin_closes: false });
    let mut sources = sources(&command, matches)?;
    match command {
        CliCommand::Serve { exit_when_stdin_closes } => {
            if exit_when_stdin_closes {
                dev::exit_when_stdin_closes()?;
            }
            if std::env::args_os().len() <= 1 {
                prompt::ask_for_addresses(&mut sources)?;
            }
            return Ok(Task::Serve { config: Box::new(sources.read()?), sources });
        }
        CliCommand::Dev => {
            // clap accepts the settings of an instance before any command.
            if let Some(flag) = flags::first_setting(matches) {
                return Err(Failure::usage(format!(
                    "dev takes no settings; leave out --{flag}, or use `EMNetChain serve`"
                )));
            }
            dev::run()?;
        }
        CliCommand::Node(args) => return node::run(&args).map(Task::Nothing),
        CliCommand::Send(args) => return transfer::send::run(&args).map(Task::Nothing),
        CliCommand::Receive(args) => return transfer::receive::run(&args).map(Task::Nothing),
        CliCommand::Doctor(args) => return doctor::run(&args).map(Task::Nothing),
        CliCommand::Backup { file } if sources.is_flag(key("data_dir")) => {
            return Ok(Task::Backup { data_dir: sources.read_key("data_dir")?, file });
        }
        CliCommand::Backup { file } => backup::run(&file, &sources)?,
        CliCommand::Restore { file } => {
            let data_dir = sources.read_key("data_dir")?;
            return Ok(Task::Restore { file, data_dir, node: sources.read_key("node_id")? });
        }
        CliCommand::Check => return Ok(Task::Check { data_dir: sources.read_key("data_dir")? }),
        CliCommand::Chain(command) => run_chain(command, &sources)?,
        CliCommand::Explain { socket, format } => {
            inspect::explain(&AdminClient::new(&sources)?, &socket, &format)?;
        }
        CliCommand::Cluster(command) => cluster::run(command, &sources)?,
        CliCommand::Health => {
            AdminEndpoint::single(&sources)?.check_ready()?;
            try_say("ready\n")?;
        }
        CliCommand::Migrate(MigrateCommand::Export { file, directories }) => {
            migrate::export(&file, &directories)?;
        }
        CliCommand::Migrate(MigrateCommand::Import { file }) => migrate::import(&file, &sources)?,
        CliCommand::Config(ConfigCommand::Check) => check_config(&sources)?,
        CliCommand::Config(ConfigCommand::Print) => try_say(&sources.page()?)?,
        CliCommand::Token(args) => token::run(args, &sources)?,
        CliCommand::Id => try_say(&format!("{:032x}\n", random_id()?))?,
        CliCommand::Completions { shell } => try_say(&manual::completions(shell))?,
        CliCommand::Man => try_say(&manual::man_page())?,
    }
    Ok(Task::Nothing(Exit::Clean))
}

fn run_chain(command: ChainCommand, sources: &Sources) -> Result<(), Failure> {
    let client = || AdminClient::new(sources);
    match command {
        ChainCommand::Watch(args) => watch::run(&args, sources),
        ChainCommand::Room(command) => room::run(command, &client()?),
        ChainCommand::List(args) => inspect::list_chains(&client()?, &args),
        ChainCommand::Show(args) => inspect::show_chain(&client()?, args),
        ChainCommand::Find { text, format } => find::run(&client()?, text, &format),
        ChainCommand::Create(args) => join_policy::set(&client()?, "/api/v1/chain/create", args),
        ChainCommand::Change(args) => join_policy::set(&client()?, "/api/v1/chain/change", args),
        ChainCommand::Delete(args) => join_policy::remove(&client()?, "/api/v1/chain/delete", args),
        ChainCommand::Drop(args) => join_policy::remove(&client()?, "/api/v1/chain/drop", args),
        ChainCommand::Remove(args) => join_policy::remove_member(&client()?, args),
    }
}

/// Gathers flags, environment and configuration file. No value is parsed yet.
fn sources(command: &CliCommand, matches: &ArgMatches) -> Result<Sources, Failure> {
    let mut sources = Sources::default();
    sources.give_environment(|name| std::env::var_os(name));
    let from_environment = std::env::var_os("EMNETCHAIN_CONFIG").filter(|path| !path.is_empty());
    let file = flags::collect(matches, &mut sources)?.or_else(|| from_environment.clone());
    // EMNETCHAIN_CONFIG may be set system-wide to a file that only the server can read. A command
    // that has been given the instance's address, or its own keys, can do without it.
    let has_enough = (command.uses_admin_api() && sources.gives(key("http_addr")))
        || (matches!(command, CliCommand::Token(_)) && sources.gives(key("access_keys_file")));
    let is_optional = has_enough && file == from_environment;
    if let Some(file) = file.filter(|file| !is_optional || std::fs::File::open(file).is_ok()) {
        sources.give_file(file.into());
    }
    Ok(sources)
}

fn check_config(sources: &Sources) -> Result<(), Failure> {
    let names: Vec<OsString> = std::env::vars_os().map(|(name, _)| name).collect();
    if let Some(warning) = sources.check(names.iter().filter_map(|it| it.to_str()))? {
        complain(&format!("warning: {warning}"));
    }
    Ok(try_say("the configuration is good\n")?)
}

/// Returns 128 random bits, which are unique without contacting an instance.
fn random_id() -> Result<u128, Failure> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map_err(|error| Failure::internal(format!("cannot generate random bytes: {error}")))?;
    Ok(u128::from_ne_bytes(id))
}
