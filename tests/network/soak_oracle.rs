//! Judges a soak from what its nodes have sent and reported.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::links::print_times;

/// A message must be delivered if its sender and its recipient both run this long after the send.
const SURVIVAL: Duration = Duration::from_secs(20);

/// One process or page, from its start to its end.
pub(crate) struct Life {
    pub(crate) name: String,
    /// The node's events, as `EMNetChain node --json` prints them.
    pub(crate) events: Vec<(Instant, Value)>,
    /// The lines that the node was told to broadcast.
    pub(crate) sent: Vec<(Instant, String)>,
    pub(crate) ended_at: Option<Instant>,
}

/// Returns the epochs and the hosts among a node's events.
pub(crate) fn hosts(events: &[(Instant, Value)]) -> Vec<(u64, String)> {
    let hosts = events.iter().filter(|(_, event)| event["event"] == "host");
    hosts.map(|(_, it)| (it["epoch"].as_u64().unwrap(), it["id"].to_string())).collect()
}

/// Checks that no epoch has two hosts, and that survivors have lost nothing.
pub(crate) fn check_lives(lives: &[Life], deliveries_min: usize) {
    let mut epochs = BTreeMap::new();
    for hosts in lives.iter().map(|life| hosts(&life.events)) {
        assert!(hosts.is_sorted_by(|one, next| one.0 < next.0), "{hosts:?}");
        for (epoch, id) in hosts {
            assert_eq!(*epochs.entry(epoch).or_insert_with(|| id.clone()), id, "epoch {epoch}");
        }
    }
    let times = Vec::from_iter(lives.iter().flat_map(|receiver| check_delivery(receiver, lives)));
    assert!(times.len() > deliveries_min, "only {} deliveries", times.len());
    eprintln!("{} processes, {} epochs, no loss", lives.len(), epochs.len());
    print_times("from a broadcast to its delivery", &times);
}

/// Checks that a node has received each sender's lines in order, without loss or duplicates, from
/// its join until [`SURVIVAL`] before either node ended. Returns each line's latency.
fn check_delivery(receiver: &Life, lives: &[Life]) -> Vec<Duration> {
    let (mut times, mut joined_at) = (Vec::new(), None);
    let mut heard = BTreeMap::<_, Vec<_>>::new();
    for (at, event) in &receiver.events {
        assert_ne!(event["event"], "missed", "{}: {event}", receiver.name);
        joined_at =
            joined_at.or((event["event"] == "service" && event["id"].is_string()).then_some(*at));
        if let Some((name, _)) = event["text"].as_str().and_then(|it| it.split_once(':')) {
            heard.entry(name).or_default().push((*at, event["text"].clone()));
        }
    }
    let Some(joined_at) = joined_at else { return times };
    for sender in lives.iter().filter(|sender| sender.name != receiver.name) {
        let heard = heard.remove(&*sender.name).unwrap_or_default();
        let end = sender.ended_at.into_iter().chain(receiver.ended_at).min();
        let due_from = sender.sent.partition_point(|(at, _)| *at < joined_at);
        let due_until =
            sender.sent.partition_point(|(at, _)| end.is_none_or(|end| *at + SURVIVAL < end));
        let first = heard.first().and_then(|it| sender.sent.iter().position(|sent| it.1 == sent.1));
        let first = first.unwrap_or(due_from);
        let (got, due) = (first..first + heard.len(), due_from..due_until);
        let pair = format!("from {} to {}: {got:?} of {due:?}", sender.name, receiver.name);
        if got.start > due.start || got.end < due.end {
            let since = sender.sent[if got.start > due.start { due.start } else { got.end }].0;
            panic!("lines are lost {pair}{}{}", sender.story(since), receiver.story(since));
        }
        for ((heard_at, line), (sent_at, expected)) in heard.iter().zip(&sender.sent[first..]) {
            assert_eq!(line, expected, "{pair}");
            times.push(*heard_at - *sent_at);
        }
        assert!(got.end <= sender.sent.len(), "a line is repeated {pair}");
    }
    times
}

impl Life {
    /// Formats the events other than messages within a minute of `since`, with relative times.
    pub(crate) fn story(&self, since: Instant) -> String {
        let time = |at: Instant| (at - since).as_secs_f64() - (since - at).as_secs_f64();
        let events = self.events.iter().filter(|it| time(it.0).abs() < 60.0);
        let others = events.filter(|(_, event)| event["event"] != "message");
        let lines = String::from_iter(others.map(|(at, it)| format!("\n{:.2} {it}", time(*at))));
        format!("\n{}, which ended at {:?}:{lines}", self.name, self.ended_at.map(time))
    }
}
