//! Counts the events of all members.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use emnetchain::client::{NodeEvent, Status, Trouble, linkless::LinklessEvent};

/// Event counts by name. `ready` is a gauge, and the other counts only grow.
#[derive(Clone, Default)]
pub(crate) struct Counters(Arc<Mutex<BTreeMap<String, i64>>>);

impl Counters {
    #[expect(clippy::wildcard_enum_match_arm, reason = "other events are not counted")]
    pub(crate) fn record(&self, event: LinklessEvent) {
        match event {
            LinklessEvent::Connected => self.add("connections", 1),
            LinklessEvent::Ready(true) => {
                self.add("ready", 1);
                self.add("sessions", 1);
            }
            LinklessEvent::Ready(false) => self.add("ready", -1),
            LinklessEvent::Node(NodeEvent::Left(_)) => self.add("departures heard", 1),
            LinklessEvent::Node(NodeEvent::Link { .. }) => self.add("new links", 1),
            LinklessEvent::Node(NodeEvent::Refused(trouble)) => {
                self.add("refused", 1);
                self.add(kind(&trouble), 1);
            }
            LinklessEvent::Node(NodeEvent::Status(Status { trouble: Some(trouble), .. })) => {
                self.add(kind(&trouble), 1);
            }
            _ => {}
        }
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(&*self.counts()).expect("the keys are strings")
    }

    fn add(&self, name: &str, amount: i64) {
        *self.counts().entry(name.to_owned()).or_default() += amount;
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<String, i64>> {
        self.0.lock().expect("no task panics while counting")
    }
}

/// Returns the error code, or else the text without the leading address and the trailing advice,
/// such as "it sent no WELCOME in time".
fn kind(trouble: &Trouble) -> &str {
    if !trouble.code.is_empty() {
        return &trouble.code;
    }
    let (_, text) = trouble.text.split_once(": ").unwrap_or_default();
    text.split([':', ';']).next().unwrap_or(text)
}
