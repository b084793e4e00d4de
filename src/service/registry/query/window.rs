//! A page of one room, for the status page and the CLI. A room may have millions of clients, so
//! only a window of them is listed. Gaps and cut-off runs are reported for the whole room. This
//! window is unrelated to the time windows of the rules.
//!
//! A room with both kinds of client is listed as one sequence: the path of its nodes, and then the
//! path of its plain JSON clients.

use crate::{
    base::ids::{ChainName, Endpoint, Part, Timestamp},
    registry::{
        Caller, Client, Cut, Record, Registry, RoomCounts, Serial,
        index::{path::Chain, timers::Timer},
    },
};

/// The most gaps, and the most cut-off runs, that a window lists.
const GAPS_MAX: usize = 200;

/// The most clients with an unlinked head that are examined in the search for gaps.
const UNLINKED_HEADS_MAX: usize = 10 * GAPS_MAX;

/// Selects the part of a room that a [`Window`] shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowEntry {
    /// At the beginning of the first path.
    Start,
    /// Around this client, in its run.
    Around(Serial),
    /// Ends just before this client.
    Before(Serial),
    /// Begins at this client or, if it has been removed, at the next client.
    From(Serial),
    /// Begins just after this client.
    After(Serial),
}

/// A page of one room's clients, with a summary of the whole room.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// The totals of the whole room.
    pub totals: RoomCounts,
    /// The first and the last client of the paths, or of the cut-off run that is shown.
    pub ends: Option<(Serial, Serial)>,
    /// The last client of each path.
    pub tips: Vec<Serial>,
    /// The clients that precede a broken link. At most 200 are listed.
    pub gaps: Vec<Serial>,
    /// The runs that are cut off. At most 200 are listed.
    pub cut_off: Vec<CutOff>,
    /// Whether there are further clients before this window, and after it.
    pub beyond: (bool, bool),
    /// The clients in it, in the order of the run.
    pub clients: Vec<Serial>,
}

/// A run that is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutOff {
    /// Its first client.
    pub first: Serial,
    /// Its last client.
    pub last: Serial,
    /// The number of clients.
    pub clients: u64,
    /// When and why the run was cut off.
    pub cut: Cut,
}

/// The chains of a room, whose paths are listed one after the other.
struct Listing<'a>(Vec<&'a Chain>);

/// A client, with the index of its chain in a [`Listing`].
type Listed = (usize, Serial);

impl Listing<'_> {
    /// Returns the position of a serial. The chain of a removed client is unknown, so it is assumed
    /// to be the first that a walk in the direction of `part` passes, lest the walk skip it.
    fn locate(&self, serial: Serial, part: Part) -> Listed {
        let holder = self.0.iter().position(|chain| chain.clients.contains(serial));
        (holder.unwrap_or(if part == Part::Head { 0 } else { self.0.len() - 1 }), serial)
    }

    /// Returns the first and the last client of each path.
    fn paths(&self) -> impl DoubleEndedIterator<Item = [Listed; 2]> {
        let paths = self.0.iter().enumerate();
        paths.filter_map(|(at, chain)| Some(<[_; 2]>::from(chain.path_ends()?).map(|it| (at, it))))
    }

    /// Returns the next client in the direction that `part` faces. A path continues with the path
    /// of the other chain.
    fn next(&self, (at, serial): Listed, part: Part) -> Option<Listed> {
        let chain = self.0[at];
        let neighbour = chain.neighbour(serial, part).map(|next| (at, next));
        if neighbour.is_some() || self.is_cut_off((at, serial)) {
            return neighbour;
        }
        match part {
            Part::Head => self.paths().map(|[first, _]| first).find(|first| first.0 > at),
            Part::Tail => self.paths().map(|[_, last]| last).rfind(|last| last.0 < at),
        }
    }

    fn is_cut_off(&self, (at, serial): Listed) -> bool {
        self.0[at].clients.contains(serial) && !self.0[at].is_path(serial)
    }

    fn walk(&self, from: Option<Listed>, part: Part, count: usize) -> Vec<Listed> {
        std::iter::successors(from, |at| self.next(*at, part)).take(count).collect()
    }

    fn clients(&self, place: WindowEntry, max: usize) -> Vec<Listed> {
        let beside = |at, part| self.next(self.locate(at, part), part);
        let before = |at, count| {
            let mut clients = self.walk(beside(at, Part::Tail), Part::Tail, count);
            clients.reverse();
            clients
        };
        let from = |at, count| {
            let here =
                Some(self.locate(at, Part::Head)).filter(|it| self.0[it.0].clients.contains(at));
            self.walk(here.or_else(|| beside(at, Part::Head)), Part::Head, count)
        };
        match place {
            WindowEntry::Start => self.walk(self.paths().next().map(|it| it[0]), Part::Head, max),
            WindowEntry::Around(at) => {
                let mut clients = before(at, max / 2);
                clients.extend(from(at, max - clients.len()));
                clients
            }
            WindowEntry::Before(at) => before(at, max),
            WindowEntry::From(at) => from(at, max),
            WindowEntry::After(at) => self.walk(beside(at, Part::Head), Part::Head, max),
        }
    }

    /// Returns the first and the last client of what a window that begins at `first` is part of.
    fn ends(&self, first: Option<Listed>) -> Option<(Serial, Serial)> {
        match first.filter(|first| self.is_cut_off(*first)) {
            Some((at, serial)) => self.0[at].ends(serial),
            None => Some((self.paths().next()?[0].1, self.paths().next_back()?[1].1)),
        }
    }
}

/// Returns the clients of the path that precede a broken link.
fn gaps(chain: &Chain) -> impl Iterator<Item = Serial> {
    let is_gap = |serial: &Serial| {
        let after = chain.neighbour(*serial, Part::Head);
        after.is_some_and(|after| {
            !chain.marked.contains(after)
                && chain.is_path(*serial)
                && chain.has_present_beyond(*serial, Part::Head)
                && chain.has_present_beyond(after, Part::Tail)
        })
    };
    chain.unlinked_heads.iter().take(UNLINKED_HEADS_MAX).filter(is_gap)
}

impl Registry {
    /// Returns a window of at most `max` clients; `None` if the room has no client. Takes time in
    /// proportion to `max`.
    pub fn window(&self, room: &ChainName, place: WindowEntry, max: usize) -> Option<Window> {
        let listing = Listing(self.index.chains.of_room(room).collect());
        if listing.0.is_empty() {
            return None;
        }
        let clients = listing.clients(place, max);
        let beyond =
            |end: Option<&Listed>, part| end.is_some_and(|end| listing.next(*end, part).is_some());
        let chains = || listing.0.iter().copied();
        Some(Window {
            totals: self.counts_of(room),
            ends: listing.ends(clients.first().copied()),
            tips: listing.paths().map(|[_, (_, tip)]| tip).collect(),
            gaps: chains().flat_map(gaps).take(GAPS_MAX).collect(),
            cut_off: chains().flat_map(|it| self.runs_cut_off(it)).take(GAPS_MAX).collect(),
            beyond: (beyond(clients.first(), Part::Tail), beyond(clients.last(), Part::Head)),
            clients: clients.into_iter().map(|(_, serial)| serial).collect(),
        })
    }

    fn runs_cut_off(&self, chain: &Chain) -> Vec<CutOff> {
        let fronts = chain.sections.fronts().take(GAPS_MAX + 1);
        let run = |front| {
            let cut = self.section(front)?.cut?;
            let (first, last) = chain.ends(chain.sections.range(front).0)?;
            Some(CutOff { first, last, clients: chain.sections.run(front).clients, cut })
        };
        fronts.filter_map(run).take(GAPS_MAX).collect()
    }

    /// Returns the client that owns a socket, and which of its sockets it is.
    pub fn find(&self, socket: Endpoint) -> Option<(Serial, Part)> {
        self.index.sockets.get(socket)
    }

    /// Returns a client by its serial.
    pub fn client(&self, serial: Serial) -> Option<&Client> {
        self.dataset.records.get(serial)?.client()
    }

    /// Returns the neighbour in its run that a client's socket faces.
    pub fn neighbour(&self, serial: Serial, part: Part) -> Option<Serial> {
        self.index.chains.of_client(self.client(serial)?)?.neighbour(serial, part)
    }

    /// Returns whether a client is in the path of its chain.
    pub fn is_path(&self, serial: Serial) -> bool {
        let client = self.client(serial);
        let chain = client.and_then(|client| self.index.chains.of_client(client));
        chain.is_some_and(|chain| chain.is_path(serial))
    }

    /// If a waiting socket is an end of a gap, returns the client at the other end, and when the
    /// gap's window ends. The silent clients between the two are cut off at that time.
    pub fn gathering(&self, serial: Serial, part: Part) -> Option<(Serial, Timestamp)> {
        let chain = self.index.chains.of_client(self.client(serial)?)?;
        let facing =
            chain.across_gap((serial, part)).filter(|_| chain.asks.contains(&(serial, part)))?;
        let left = if part == Part::Head { serial } else { facing };
        self.index.windows.get(&Timer::Gather(left)).map(|at| (facing, *at))
    }

    /// Returns when the window of a client's waiting tail ends. The client then counts as first or,
    /// if it is cut off, returns to the path.
    pub fn waits_as_first(&self, serial: Serial) -> Option<Timestamp> {
        self.index.windows.get(&Timer::Front(serial)).copied()
    }

    /// Returns the pending requests that were made for this socket as an unknown socket (rule 13).
    pub fn callers(&self, socket: Endpoint) -> Vec<&Caller> {
        let waits = self.index.callers.from((socket, Serial(0)));
        let waits = waits.take_while(|(of, _)| *of == socket);
        let records = waits.filter_map(|(_, serial)| self.dataset.records.get(serial));
        records.filter_map(Record::caller).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::ids::{
            HeadAddr, Incarnation, InstanceId, OrphanAddr, RepairId, SessionId, Socket, Source,
            TailAddr,
        },
        registry::{Command, Proposal},
    };

    #[test]
    fn both_ends_of_a_gap_show_the_same_gather_deadline() {
        let mut registry = Registry::default();
        let socket = |client: u64, port| Socket::parse(&format!("10.0.0.{client}:{port}")).unwrap();
        let source = Source::of("10.0.0.9".parse().unwrap());
        let mut connection = 0;
        let mut apply = |at, command: &dyn Fn(SessionId) -> Command| {
            connection += 1;
            let (instance, incarnation) = (InstanceId(1), Incarnation(0));
            let session = SessionId { instance, incarnation, connection };
            let commands = vec![command(session)];
            registry.apply(&Proposal { at: Timestamp(at), batch: None, commands });
        };
        for client in 1..=5 {
            apply(0, &|session| Command::Connect {
                session,
                source,
                chain: ChainName::default(),
                head: HeadAddr(socket(client, 1)),
                tail: TailAddr(socket(client, 2)),
            });
        }
        for (at, orphan) in [(10, socket(1, 1)), (20, socket(5, 2))] {
            apply(at, &|session| Command::Reconnect {
                session,
                source,
                id: RepairId(at.to_string().into()),
                orphan: OrphanAddr(orphan.clone()),
            });
        }
        // The second and the fourth client were reported, and the third client between them is
        // silent.
        let place = |client, port| registry.find(socket(client, port).endpoint()).unwrap();
        let ((first, head), (last, tail)) = (place(1, 1), place(5, 2));
        let until = Timestamp(20 + registry.policy().gather_ms);
        assert_eq!(registry.gathering(first, head), Some((last, until)));
        assert_eq!(registry.gathering(last, tail), Some((first, until)));
        let (silent, tail) = place(3, 2);
        assert_eq!(registry.gathering(silent, tail), None);
        let shown =
            registry.window(&ChainName::default(), WindowEntry::From(Serial(0)), 9).unwrap();
        assert_eq!((shown.clients.len(), shown.gaps.len()), (5, 2));
        let _ = silent;
    }

    #[test]
    fn a_window_lists_the_clients_around_before_or_from_a_client() {
        let mut registry = Registry::default();
        for client in 1..=7_u16 {
            let (instance, incarnation) = (InstanceId(1), Incarnation(0));
            let socket = |port| Socket::parse(&format!("10.0.0.{client}:{port}")).unwrap();
            let connect = Command::Connect {
                session: SessionId { instance, incarnation, connection: client.into() },
                source: Source::of("10.0.0.9".parse().unwrap()),
                chain: ChainName::default(),
                head: HeadAddr(socket(1)),
                tail: TailAddr(socket(2)),
            };
            let commands = vec![connect];
            registry.apply(&Proposal { at: Timestamp(0), batch: None, commands });
        }
        let window = |place, max| registry.window(&ChainName::default(), place, max).unwrap();
        let all = window(WindowEntry::From(Serial(0)), 99).clients;
        assert_eq!(all.len(), 7);
        for (at, serial) in all.iter().enumerate() {
            for max in 0..9 {
                let begin = at - (max / 2).min(at);
                let cut = |begin: usize, end: usize| &all[begin..end.clamp(begin, 7)];
                for (place, expected) in [
                    (WindowEntry::Around(*serial), cut(begin, begin + max)),
                    (WindowEntry::Before(*serial), cut(at - max.min(at), at)),
                    (WindowEntry::From(*serial), cut(at, at + max)),
                ] {
                    let found = window(place, max);
                    assert_eq!(found.clients, expected, "{place:?} {max}");
                    assert_eq!(found.ends, Some((all[0], all[6])));
                    let beyond = (
                        expected.first().is_some_and(|first| *first != all[0]),
                        expected.last().is_some_and(|last| *last != all[6]),
                    );
                    assert_eq!(found.beyond, beyond, "{place:?} {max}");
                }
            }
        }
    }
}
