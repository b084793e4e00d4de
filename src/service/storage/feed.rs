//! A bounded ring of the latest [`FeedEvent`]s, which the apply step fills and watchers read.
//!
//! Each reader pulls from its own position, so a slow reader delays nobody. If its unread events
//! are evicted, its next read reports that. Writing the ring needs the replica's lock, but reading
//! does not.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{Arc, Mutex},
};

use tokio::sync::watch;

use crate::{
    base::{
        ids::{ChainName, HistoryId},
        mutex,
    },
    registry::{Applied, ChainScope, Dataset, FeedEvent, OperationVerdict, Registry, RoomError},
};

/// These two limits hold 30 s of events at 1,000 joins a second, assuming eight events per join and
/// texts of the maximum length.
const EVENTS_MAX: usize = 1 << 18;
const HEAP_BYTES_MAX: usize = 24 * 1024 * 1024;

/// The maximum number of events that a reader scans, or members that it lists, under a lock.
const STEP_MAX: usize = 512;

/// How many results of one kind are kept. Each is fetched as soon as its entry is applied.
const RESULTS_MAX: usize = 4096;

/// The index of a log entry, and the event's ordinal within that entry, counted from 1. Ordinal 0
/// is the position before the entry's first event.
type FeedPosition = (u64, u32);

/// The id of an event, which is the same at every instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedId {
    history: HistoryId,
    position: FeedPosition,
}

impl FeedId {
    /// Returns the index of the log entry, and the event's ordinal within that entry. Ordinal 0 is
    /// the position before the entry's first event.
    pub fn position(self) -> (u64, u32) {
        self.position
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (history, rest) = text.split_once('-')?;
        let (entry, ordinal) = rest.split_once('-')?;
        let history = HistoryId(u128::from_str_radix(history, 16).ok()?);
        Some(Self { history, position: (entry.parse().ok()?, ordinal.parse().ok()?) })
    }
}

impl fmt::Display for FeedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.history, self.position.0, self.position.1)
    }
}

/// Why a reader starts with a list of the current state, instead of resuming after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResetCause {
    /// The reader gave no event id to resume from.
    New,
    /// This instance does not have the events after the reader's last event.
    Expired,
    /// The reader's last event has another history id, for example from before a restore.
    Restored,
}

impl ResetCause {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Expired => "expired",
            Self::Restored => "restored",
        }
    }
}

/// The members, hosts and rooms at the position where a reader begins.
#[derive(Debug)]
pub struct PendingList {
    /// Why the reader could not resume.
    pub cause: ResetCause,
    source: ListSource,
}

#[derive(Debug)]
enum ListSource {
    Short(Vec<FeedEvent>),
    /// A copy of the registry, for a list that is too long to build under the registry's lock.
    Long(Box<Dataset>, ChainScope),
}

impl PendingList {
    /// Returns whether the list holds a copy of a large registry, which takes long to read.
    pub(crate) fn is_costly(&self) -> bool {
        matches!(&self.source, ListSource::Long(image, _) if image.records.len() > 8 * STEP_MAX)
    }

    /// Returns events that describe the whole current state. This may read every record.
    pub fn into_events(self) -> Box<dyn Iterator<Item = FeedEvent> + Send> {
        match self.source {
            ListSource::Short(events) => Box::new(events.into_iter()),
            ListSource::Long(image, scope) => Box::new(image.into_list(&scope)),
        }
    }
}

#[derive(Debug, Default)]
struct FeedRing {
    events: VecDeque<(FeedPosition, FeedEvent)>,
    heap_bytes: usize,
    /// The ring holds all events after this position.
    floor: FeedPosition,
    /// The position before the next entry.
    head: FeedPosition,
    /// A notifier for each watched scope, so that an event wakes only the readers of its chain.
    notifiers: BTreeMap<ChainScope, watch::Sender<()>>,
    back_end_results: RecentResults<Result<u64, RoomError>>,
    operation_verdicts: RecentResults<OperationVerdict>,
}

/// The latest results of commands that have no session, each with the id of its command.
#[derive(Debug)]
struct RecentResults<T>(VecDeque<(u64, T)>);

impl<T> Default for RecentResults<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T: Clone> RecentResults<T> {
    fn take_from(&mut self, results: &mut Vec<(u64, T)>) {
        self.0.extend(results.drain(..));
        self.0.drain(..self.0.len().saturating_sub(RESULTS_MAX));
    }

    fn get(&self, id: u64) -> Option<T> {
        self.0.iter().rfind(|(of, _)| *of == id).map(|(_, result)| result.clone())
    }
}

/// An instance's ring buffer of recent events; clones share it.
#[derive(Clone, Debug)]
pub(super) struct Feed(Arc<Mutex<FeedRing>>);

impl Feed {
    pub(super) fn after(entry: u64) -> Self {
        let feed = Self(Arc::default());
        feed.skip_to(entry);
        feed
    }

    /// Empties the ring and continues after `entry`, because the events up to that entry are
    /// unknown.
    pub(super) fn skip_to(&self, entry: u64) {
        let ring = &mut *mutex::lock(&self.0);
        ring.events = VecDeque::new();
        ring.heap_bytes = 0;
        ring.floor = (entry + 1, 0);
        ring.head = (entry + 1, 0);
        ring.notifiers.values().for_each(|notifier| notifier.send_replace(()));
    }

    /// Takes the events and results out of an entry's outcome.
    pub(super) fn append(&self, entry: u64, outcome: &mut Applied) {
        let ring = &mut *mutex::lock(&self.0);
        if let Some(notifier) =
            ring.notifiers.get(&ChainScope::All).filter(|_| !outcome.feed.is_empty())
        {
            notifier.send_replace(());
        }
        for (ordinal, event) in (1..).zip(std::mem::take(&mut outcome.feed)) {
            let pool = event.chain.numbered().map(|(pool, _)| ChainName(pool.into()));
            for scope in pool.into_iter().chain([event.chain.clone()]).map(ChainScope::One) {
                ring.notifiers.get(&scope).inspect(|notifier| notifier.send_replace(()));
            }
            ring.heap_bytes += event.heap_bytes();
            while (ring.events.len() >= EVENTS_MAX || ring.heap_bytes > HEAP_BYTES_MAX)
                && let Some((position, oldest)) = ring.events.pop_front()
            {
                ring.floor = position;
                ring.heap_bytes -= oldest.heap_bytes();
            }
            ring.events.push_back(((entry, ordinal), event));
        }
        ring.head = (entry + 1, 0);
        ring.back_end_results.take_from(&mut outcome.back_end_results);
        ring.operation_verdicts.take_from(&mut outcome.operation_verdicts);
    }

    pub(super) fn order_result(&self, id: u64) -> Option<Result<u64, RoomError>> {
        mutex::lock(&self.0).back_end_results.get(id)
    }

    pub(super) fn operation_verdict(&self, id: u64) -> Option<OperationVerdict> {
        mutex::lock(&self.0).operation_verdicts.get(id)
    }

    /// Creates a reader that resumes after `last`, or else starts with a list of the current state.
    /// `registry` must be the state after the last appended entry.
    pub(super) fn subscribe(
        &self,
        registry: &Registry,
        scope: ChainScope,
        last: Option<FeedId>,
    ) -> Option<(FeedReader, Option<PendingList>)> {
        let (history, ring) = (registry.history()?, &mut *mutex::lock(&self.0));
        let resumed = match last {
            None => Err(ResetCause::New),
            Some(last) if last.history != history => Err(ResetCause::Restored),
            Some(last) if (ring.floor..=ring.head).contains(&last.position) => Ok(last),
            Some(_) => Err(ResetCause::Expired),
        };
        let source = || match &scope {
            ChainScope::One(chain)
                if !chain.is_pool() && registry.member_count(chain) <= STEP_MAX as u64 =>
            {
                ListSource::Short(registry.list_chain(chain))
            }
            ChainScope::One(_) | ChainScope::All => {
                ListSource::Long(Box::new(registry.dataset().clone()), scope.clone())
            }
        };
        let list = resumed.err().map(|cause| PendingList { cause, source: source() });
        ring.notifiers.retain(|_, notifier| notifier.receiver_count() > 0);
        let mut notifier = ring.notifiers.entry(scope.clone()).or_default().subscribe();
        notifier.mark_changed();
        let at = resumed.unwrap_or(FeedId { history, position: ring.head });
        Some((FeedReader { feed: self.clone(), scope, at, notifier }, list))
    }
}

/// One watcher's position in the ring buffer of recent events.
#[derive(Debug)]
pub struct FeedReader {
    feed: Feed,
    scope: ChainScope,
    at: FeedId,
    notifier: watch::Receiver<()>,
}

impl FeedReader {
    /// Returns the reader's position, which also advances over the events of other chains.
    pub fn at(&self) -> FeedId {
        self.at
    }

    /// Returns whether the last read reached the end of the ring, and no event for this reader has
    /// arrived since.
    pub fn is_current(&self) -> bool {
        !self.notifier.has_changed().unwrap_or_default()
    }

    /// Waits until the reader is no longer [current](Self::is_current). Cancel safe.
    pub(crate) async fn changed(&mut self) {
        // This cannot fail, because the ring keeps a sender as long as it has a receiver.
        let _ = self.notifier.changed().await;
    }

    /// Scans up to `STEP_MAX` events, and returns the events in the reader's scope. Returns `None`
    /// if unread events were evicted.
    pub fn read(&mut self) -> Option<Vec<(FeedId, FeedEvent)>> {
        let ring = mutex::lock(&self.feed.0);
        if self.at.position < ring.floor {
            return None;
        }
        let first = ring.events.partition_point(|(position, _)| *position <= self.at.position);
        let mut events = Vec::new();
        for (position, event) in ring.events.range(first..).take(STEP_MAX) {
            self.at.position = *position;
            events.extend(self.scope.contains(&event.chain).then(|| (self.at, event.clone())));
        }
        if first + STEP_MAX < ring.events.len() {
            self.notifier.mark_changed();
        } else {
            self.at.position = ring.head;
            self.notifier.mark_unchanged();
        }
        Some(events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{
            ids::{ChainName, Timestamp},
            limits::{
                CHAIN_NAME_BYTES_MAX, PROFILE_DATA_BYTES_MAX, PROFILE_NAME_BYTES_MAX,
                USER_BYTES_MAX,
            },
        },
        registry::{Command, FeedChange, MemberFacts, Proposal},
    };

    fn founded(history: u128) -> Registry {
        let (mut registry, history) = (Registry::default(), HistoryId(history));
        let commands = vec![Command::SetHistoryId { history }];
        registry.apply(&Proposal { at: Timestamp(0), batch: None, commands });
        registry
    }

    #[test]
    fn thirty_seconds_of_the_largest_joins_are_kept_and_an_overtaken_reader_is_told() {
        let (feed, registry) = (Feed::after(0), founded(1));
        let cause = |registry, last| {
            feed.subscribe(registry, ChainScope::All, Some(last)).unwrap().1.map(|it| it.cause)
        };
        let (mut slow, _) = feed.subscribe(&registry, ChainScope::All, None).unwrap();
        let text = "x".repeat(PROFILE_NAME_BYTES_MAX + PROFILE_DATA_BYTES_MAX + USER_BYTES_MAX);
        let facts = Arc::new(MemberFacts { data: text.into(), ..MemberFacts::default() });
        let chain = ChainName("x".repeat(CHAIN_NAME_BYTES_MAX).into());
        let mut events = vec![FeedEvent { chain, change: FeedChange::Host(None) }; 8];
        events[0].change = FeedChange::Joined(facts);
        let append =
            |entry| feed.append(entry, &mut Applied { feed: events.clone(), ..<_>::default() });
        (1..=30_000).for_each(append);
        assert_eq!(cause(&registry, slow.at()), None);
        assert_eq!(slow.read().unwrap()[9].0.position(), (2, 2));
        assert!(!slow.is_current());

        (30_001..=40_000).for_each(append);
        assert_eq!(mutex::lock(&feed.0).events.capacity(), EVENTS_MAX);
        assert_eq!(slow.read(), None);
        assert_eq!(cause(&registry, slow.at()), Some(ResetCause::Expired));
        let restored = founded(2);
        assert_eq!(cause(&restored, slow.at()), Some(ResetCause::Restored));
    }

    #[test]
    fn installing_a_snapshot_expires_feed_readers() {
        let feed = Feed::after(5);
        let (mut reader, _) = feed.subscribe(&founded(1), ChainScope::All, None).unwrap();
        assert_eq!((reader.read(), reader.is_current()), (Some(Vec::new()), true));
        feed.skip_to(6);
        assert_eq!((reader.is_current(), reader.read()), (false, None));
    }
}
