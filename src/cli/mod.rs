//! The command line: what the operator asked for, and how the process answers with its exit code.
//!
//! The seed's own line, `EMNetChain -dis-addr A -chain-addr B`, and its two prompts are served as
//! ever. Each fault is said in one line for each fault on standard error, and nothing
//! has started then. Arguments that the seed would have ignored are refused, because they are
//! slips.

mod admin_client;
mod args;
mod backup;
mod cluster;
mod compat;
mod failure;
mod inspect;
mod join_policy;
mod migrate;
mod node;
mod replace;
mod table;

use std::{
    ffi::{OsStr, OsString},
    io::{self, BufRead as _, Read as _},
    path::PathBuf,
};

use clap::ArgMatches;

pub use self::compat::{Exit, announce, complain};
use self::failure::Failure;
use crate::{
    base::ids::InstanceId,
    config::{Config, Sources},
    platform::console::{say, try_say},
};

/// The task that is left when the command line is read.
#[derive(Debug)]
pub enum Task {
    /// Write the registry of a stopped instance into a new file.
    Backup {
        /// Its data directory.
        data_dir: PathBuf,
        /// The file.
        file: PathBuf,
    },
    /// Check the data directory.
    Check {
        /// Which one.
        data_dir: PathBuf,
    },
    /// Nothing: it is done.
    Nothing(Exit),
    /// Found a new cluster with the registry of a backup.
    Restore {
        /// The backup.
        file: PathBuf,
        /// The new data directory.
        data_dir: PathBuf,
        /// The number of the instance in it.
        node: InstanceId,
    },
    /// Serve.
    Serve {
        /// The configuration.
        config: Box<Config>,
        /// Where it came from, to read it again.
        sources: Sources,
    },
}

/// Reads the command line of this process and does what can be done at once.
pub fn start() -> Task {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let is_bare = arguments.len() <= 1;
    match args::command().try_get_matches_from(args::with_two_dashes(arguments)) {
        Ok(matches) => match carry_out(&matches, is_bare) {
            Ok(task) => task,
            Err(failure) => Task::Nothing(failure.tell()),
        },
        Err(error) if !error.use_stderr() => Task::Nothing(say(&error.render().to_string())),
        Err(error) => Task::Nothing(Failure::usage(args::fault(&error)).tell()),
    }
}

fn carry_out(matches: &ArgMatches, is_bare: bool) -> Result<Task, Failure> {
    // A node is no instance, and has nothing of an instance's configuration.
    if matches.subcommand_name() == Some("node") {
        return Ok(Task::Nothing(node::run(matches)));
    }
    let mut sources = Sources::default();
    sources.give_environment(|name| std::env::var_os(name));
    let mut file = std::env::var_os("EMNETCHAIN_CONFIG").filter(|path| !path.is_empty());
    let by_environment = file.clone();
    let words = collect_flags(matches, &mut sources, &mut file)?;
    // A command that is told which instance to ask needs no file. The service's own, which the
    // environment names to all, may be one that its caller cannot read.
    let is_told = sources.gives(Config::key("http_addr").expect("it is a key"));
    let is_asking = words.first().is_some_and(|word| ASKING.contains(&word.as_str()));
    let is_dispensable = is_told && is_asking && file == by_environment;
    let is_there = |file: &OsString| std::fs::File::open(file).is_ok();
    if let Some(file) = file.filter(|file| !is_dispensable || is_there(file)) {
        sources.give_file(file.into());
    }
    let operand = args::operand(matches);
    let command = words.join(" ");
    if WRITING.contains(&command.as_str()) && operand.as_deref() == Some(OsStr::new("-")) {
        return Err(Failure::usage(format!(
            "{command} writes files, reads them back and syncs them, which `-` cannot do; name one"
        )));
    }
    let file = || operand.clone().map(PathBuf::from).expect("it is refused without");
    match command.as_str() {
        "backup" if !sources.is_flag(Config::key("data_dir").expect("it is a key")) => {
            Ok(ended(backup::run(&file(), &sources)))
        }
        "backup" => {
            let data_dir = sources.read_key("data_dir")?;
            Ok(Task::Backup { data_dir, file: file() })
        }
        "check" => Ok(Task::Check { data_dir: sources.read_key("data_dir")? }),
        "config check" => check_config(&sources),
        "config print" => Ok(Task::Nothing(say(&sources.page()?))),
        "restore" => {
            let data_dir = sources.read_key("data_dir")?;
            let node = sources.read_key("node_id")?;
            Ok(Task::Restore { file: file(), data_dir, node })
        }
        "migrate export" => Ok(ended(migrate::export(&file(), &args::directories(matches)))),
        "migrate import" => Ok(ended(migrate::import(&file(), &sources))),
        "id" => Ok(Task::Nothing(say(&format!("{:032x}\n", random_id()?)))),
        "health" => {
            admin_client::Remote::of(&sources)?.check_ready()?;
            Ok(Task::Nothing(say("ready\n")))
        }
        "cluster replace" => Ok(ended(replace::run(matches, &sources))),
        command if command.starts_with("cluster ") => {
            let command = command.trim_start_matches("cluster ");
            let operand = operand.as_ref().and_then(|text| text.to_str()).map(str::trim);
            Ok(ended(cluster::run(command, operand, args::wants_json(matches), &sources)))
        }
        command @ ("chain list" | "chain show" | "explain") => {
            Ok(ended(inspect::run(command, matches, &sources)))
        }
        command if command.starts_with("chain ") => {
            Ok(ended(join_policy::run(command, matches, &sources)))
        }
        _ => {
            if is_bare {
                ask_for_addresses(&mut sources)?;
            }
            let config = Box::new(sources.read()?);
            Ok(Task::Serve { config, sources })
        }
    }
}

fn check_config(sources: &Sources) -> Result<Task, Failure> {
    let names: Vec<OsString> = std::env::vars_os().map(|(name, _)| name).collect();
    sources.check(names.iter().filter_map(|name| name.to_str()))?;
    Ok(Task::Nothing(say("the configuration is good\n")))
}

/// The commands whose operand is written.
const WRITING: [&str; 3] = ["backup", "cluster certs", "migrate export"];

/// The commands that ask a running instance, by their first words.
const ASKING: [&str; 5] = ["backup", "chain", "cluster", "explain", "health"];

/// Ends a command that was carried out here.
fn ended(answer: Result<(), Failure>) -> Task {
    Task::Nothing(answer.map_or_else(Failure::tell, |()| Exit::Clean))
}

/// Moves the flags into the sources, from the outermost word to the innermost, and returns the
/// words of the command.
fn collect_flags(
    matches: &ArgMatches,
    sources: &mut Sources,
    file: &mut Option<OsString>,
) -> Result<Vec<String>, Failure> {
    let mut words = Vec::new();
    let mut given = Vec::new();
    let mut level = Some(matches);
    while let Some(matches) = level {
        for id in matches.ids().map(clap::Id::as_str) {
            if args::OWN.contains(&id) {
                continue;
            }
            let Some(values) = matches.get_many::<OsString>(id) else { continue };
            // A list is given by one flag, or by several.
            let values: Vec<_> = values.map(OsString::as_os_str).collect();
            let value = values.join(OsStr::new(","));
            if given.contains(&id) {
                let flag = id.replace('_', "-");
                return Err(Failure::usage(format!("--{flag} is given twice")));
            }
            given.push(id);
            match Config::key(id) {
                Some(key) => sources.give_flag(key, value),
                None => *file = Some(value),
            }
        }
        level = matches.subcommand().map(|(word, matches)| {
            words.push(word.to_owned());
            matches
        });
    }
    Ok(words)
}

/// Asks the seed's two questions, for what neither the environment nor a file answers.
fn ask_for_addresses(sources: &mut Sources) -> Result<(), Failure> {
    let questions = [
        ("dis_addr", "insert ipv4:port for emdisi server :"),
        ("chain_addr", "insert ipv4:port for emnetchain server "),
    ];
    for (name, question) in questions {
        let key = Config::key(name).expect("the seed's addresses are keys");
        if sources.gives(key) {
            continue;
        }
        // An answer can be typed without the question.
        drop(try_say(&format!("{question}\n")));
        let mut line = Vec::new();
        let answer = io::stdin().lock().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if answer.is_err() || line.is_empty() {
            let (flag, value) = (key.flag(), key.placeholder);
            return Err(Failure::usage(format!(
                "--{flag} is missing: the input ended before an address was typed; type one, or \
                 give --{flag} {value}"
            )));
        }
        let line = String::from_utf8_lossy(&line);
        sources.give_flag(key, line.trim().into());
    }
    Ok(())
}

/// A typed address, in bytes: many times the longest one.
const LINE_BYTES_MAX: u64 = 1024;

/// 128 random bits: unique without asking an instance.
fn random_id() -> Result<u128, Failure> {
    let mut id = [0; 16];
    let none = |error| Failure::system(format!("the system has no random bits: {error}"));
    getrandom::fill(&mut id).map_err(none)?;
    Ok(u128::from_ne_bytes(id))
}
