//! Scripts of faults and messages, and their text format. Lines or semicolons separate the steps:
//!
//! ```text
//! mode chain-only
//! 0 a start; 0.5 b start
//! 2 b cut 16
//! 3..9/0.5 a send all 20
//! ```
//!
//! A step has a time in seconds, or a range with an interval, then a member and an [`Act`]. A step
//! that does not apply is skipped, so any subset of a script's steps is a valid script.

use std::fmt;

use super::{Millis, SECOND, seconds};

/// The options of all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Default,
    ChainOnly,
}

impl Mode {
    pub const ALL: [Self; 2] = [Self::Default, Self::ChainOnly];

    pub fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::ChainOnly => "chain-only",
        }
    }
}

/// A fault that lasts for a given duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is stopped. Its clock runs on, and its sockets fill.
    Pause,
    /// The machine sleeps. Its monotonic clock stands still, and nothing arrives.
    Suspend,
    /// The machine is offline.
    Cut,
    /// The program reads nothing from a full queue.
    Deaf,
    /// The signals that set up the member's links are held back.
    Slow,
    /// The service is killed, and started again afterwards.
    Outage,
}

impl Fault {
    const ALL: [Self; 6] =
        [Self::Pause, Self::Suspend, Self::Cut, Self::Deaf, Self::Slow, Self::Outage];

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// Starts a process, with the same secret as the member's earlier processes.
    Start,
    /// Sets the round trip to the service, in seconds.
    Trip(Millis),
    /// Limits the uplink, in kbit/s.
    Uplink(u64),
    /// Limits the datagrams that the member receives from other members, in kbit/s.
    Downlink(u64),
    /// Loses this percentage of the datagrams that the member sends.
    Loss(u64),
    NoUdp,
    /// Has the service lose this percentage of all parcels, repeat as many, and delay as many. It
    /// does the same to a tenth as many of the signals that set up links.
    Signals(u64),
    /// Gives the processes that the member starts from now on a grace, in seconds.
    Grace(Millis),
    /// Sets the speed of the machine's clock, in thousandths of the true speed. The script's times
    /// are on the service's clock.
    Clock(u64),
    /// Gives the tables of all nodes only a handful of entries.
    SmallTables,
    Backup,
    /// An outage of this length, after which the service continues from the last backup. The
    /// backup is ignored if a process has started or ended since.
    Restore(Millis),
    /// Sends an unreliable broadcast, which the oracle does not follow.
    SendUnreliable,
    Send {
        to: Option<char>,
        bytes: usize,
    },
    Flush,
    Leave,
    Detach,
    Kill,
    Suffer(Fault, Millis),
}

/// The placeholder for `member` in a step that concerns the service.
pub const SERVICE: char = '*';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub at: Millis,
    /// A member is a letter, and has a machine of its own.
    pub member: char,
    pub act: Act,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Script {
    pub mode: Mode,
    /// Determines the random numbers of the nodes and the network.
    pub seed: u64,
    /// In the order of time.
    pub steps: Vec<Step>,
}

fn parse_time(text: &str) -> Option<Millis> {
    Some((text.parse::<f64>().ok()? * SECOND as f64).round() as Millis)
}

fn parse_times(text: &str) -> Option<Vec<Millis>> {
    let Some((first, rest)) = text.split_once("..") else { return Some(vec![parse_time(text)?]) };
    let (end, interval) = rest.split_once('/')?;
    Some((parse_time(first)?..parse_time(end)?).step_by(parse_time(interval)? as usize).collect())
}

impl Act {
    fn parse(words: &[&str]) -> Option<Self> {
        Some(match *words {
            ["start"] => Self::Start,
            ["trip", time] => Self::Trip(parse_time(time)?),
            ["uplink", rate] => Self::Uplink(rate.parse().ok()?),
            ["downlink", rate] => Self::Downlink(rate.parse().ok()?),
            ["loss", percent] => Self::Loss(percent.parse().ok()?),
            ["signals", percent] => Self::Signals(percent.parse().ok()?),
            ["grace", time] => Self::Grace(parse_time(time)?),
            ["clock", speed] => Self::Clock(parse_time(speed)?),
            ["small-tables"] => Self::SmallTables,
            ["backup"] => Self::Backup,
            ["restore", time] => Self::Restore(parse_time(time)?),
            ["send-unreliable"] => Self::SendUnreliable,
            ["no-udp"] => Self::NoUdp,
            ["send", "all", bytes] => Self::Send { to: None, bytes: bytes.parse().ok()? },
            ["send", to, bytes] => {
                Self::Send { to: Some(to.parse().ok()?), bytes: bytes.parse().ok()? }
            }
            ["flush"] => Self::Flush,
            ["leave"] => Self::Leave,
            ["detach"] => Self::Detach,
            ["kill"] => Self::Kill,
            [name, time] => {
                Self::Suffer(*Fault::ALL.iter().find(|it| it.name() == name)?, parse_time(time)?)
            }
            _ => return None,
        })
    }
}

impl Script {
    pub fn parse(text: &str) -> Self {
        let mut script = Self::default();
        for line in text.split(['\n', ';']) {
            let words: Vec<_> = line.split_whitespace().collect();
            assert!(script.add(&words).is_some(), "this is no step: {line}");
        }
        script.steps.sort_by_key(|step| step.at);
        script
    }

    fn add(&mut self, words: &[&str]) -> Option<()> {
        match *words {
            [] => {}
            ["mode", name] => self.mode = *Mode::ALL.iter().find(|it| it.name() == name)?,
            ["seed", seed] => self.seed = seed.parse().ok()?,
            [times, member, ref act @ ..] => {
                let (member, act) = (member.parse().ok()?, Act::parse(act)?);
                self.steps.extend(parse_times(times)?.iter().map(|&at| Step { at, member, act }));
            }
            [_] => return None,
        }
        Some(())
    }
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Start => write!(f, "start"),
            Self::Trip(time) => write!(f, "trip {}", seconds(time)),
            Self::Uplink(rate) => write!(f, "uplink {rate}"),
            Self::Downlink(rate) => write!(f, "downlink {rate}"),
            Self::Loss(percent) => write!(f, "loss {percent}"),
            Self::Signals(percent) => write!(f, "signals {percent}"),
            Self::Grace(time) => write!(f, "grace {}", seconds(time)),
            Self::Clock(speed) => write!(f, "clock {}", seconds(speed)),
            Self::SmallTables => write!(f, "small-tables"),
            Self::Backup => write!(f, "backup"),
            Self::Restore(time) => write!(f, "restore {}", seconds(time)),
            Self::SendUnreliable => write!(f, "send-unreliable"),
            Self::NoUdp => write!(f, "no-udp"),
            Self::Send { to: None, bytes } => write!(f, "send all {bytes}"),
            Self::Send { to: Some(to), bytes } => write!(f, "send {to} {bytes}"),
            Self::Flush => write!(f, "flush"),
            Self::Leave => write!(f, "leave"),
            Self::Detach => write!(f, "detach"),
            Self::Kill => write!(f, "kill"),
            Self::Suffer(fault, time) => write!(f, "{} {}", fault.name(), seconds(time)),
        }
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "mode {}; seed {}", self.mode.name(), self.seed)?;
        self.steps
            .iter()
            .try_for_each(|it| write!(f, "; {} {} {}", seconds(it.at), it.member, it.act))
    }
}
