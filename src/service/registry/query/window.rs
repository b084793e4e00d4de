//! A page of one chain, for the status page and the CLI. A chain may have millions of clients, so
//! only a window of them is listed. Gaps and cut-off runs are reported for the whole chain. This
//! window is unrelated to the time windows of the rules.

use crate::{
    base::ids::{ChainName, Endpoint, Part, Timestamp},
    registry::{
        Caller, ChainTotals, Client, Cut, Record, Registry, Serial,
        index::{path::Chain, timers::Timer},
    },
};

/// The most gaps, and the most cut-off runs, that a window lists.
const GAPS_MAX: usize = 200;

/// The most clients with an unlinked head that are examined in the search for gaps.
const UNLINKED_HEADS_MAX: usize = 10 * GAPS_MAX;

/// Selects the part of a chain that a [`Window`] shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowEntry {
    /// At the beginning of the path.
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

/// A page of one chain's clients, with a summary of the whole chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// The totals of the whole chain.
    pub totals: ChainTotals,
    /// The first and the last client of the run that is shown, if there is any.
    pub ends: Option<(Serial, Serial)>,
    /// The clients of the path whose heads are not linked with the next client, and should be. At
    /// most 200 are listed.
    pub gaps: Vec<Serial>,
    /// The runs that are cut off. At most 200 are listed.
    pub cut_off: Vec<CutOff>,
    /// Whether the run has further clients before this window, and after it.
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

impl Registry {
    /// Returns a window of at most `max` clients; `None` if there is no such chain. Takes time in
    /// proportion to `max`.
    pub fn window(&self, chain: &ChainName, place: WindowEntry, max: usize) -> Option<Window> {
        let chain = self.index.chains.get(chain)?;
        let walk = |from: Option<Serial>, part: Part, count: usize| {
            let next = |at: &Serial| chain.neighbour(*at, part);
            std::iter::successors(from, next).take(count).collect::<Vec<_>>()
        };
        let before = |at: Serial, count: usize| {
            let mut clients = walk(chain.neighbour(at, Part::Tail), Part::Tail, count);
            clients.reverse();
            clients
        };
        let from = |at: Serial, count: usize| {
            let here = chain.clients.contains(at).then_some(at);
            walk(here.or_else(|| chain.neighbour(at, Part::Head)), Part::Head, count)
        };
        let path = chain.path_ends();
        let clients = match place {
            WindowEntry::Start => walk(path.map(|(first, _)| first), Part::Head, max),
            WindowEntry::Around(at) => {
                let mut clients = before(at, max / 2);
                clients.extend(from(at, max - clients.len()));
                clients
            }
            WindowEntry::Before(at) => before(at, max),
            WindowEntry::From(at) => from(at, max),
            WindowEntry::After(at) => walk(chain.neighbour(at, Part::Head), Part::Head, max),
        };
        let ends = match clients.first() {
            Some(first) => chain.ends(*first),
            None => path,
        };
        let beyond = |end: Option<&Serial>, part| {
            end.is_some_and(|end| chain.neighbour(*end, part).is_some())
        };
        Some(Window {
            totals: chain.totals(),
            ends,
            gaps: self.gaps(chain),
            cut_off: self.runs_cut_off(chain),
            beyond: (beyond(clients.first(), Part::Tail), beyond(clients.last(), Part::Head)),
            clients,
        })
    }

    /// Returns the clients of the path that precede a broken link, up to [`GAPS_MAX`].
    fn gaps(&self, chain: &Chain) -> Vec<Serial> {
        let is_gap = |serial: &Serial| {
            let after = chain.neighbour(*serial, Part::Head);
            after.is_some_and(|after| !chain.marked.contains(after)) && chain.is_path(*serial)
        };
        chain.unlinked_heads.iter().take(UNLINKED_HEADS_MAX).filter(is_gap).take(GAPS_MAX).collect()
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
        self.image.records.get(serial)?.client()
    }

    /// Returns the neighbour in its run that a client's socket faces.
    pub fn neighbour(&self, serial: Serial, part: Part) -> Option<Serial> {
        let chain = &self.client(serial)?.chain;
        self.index.chains.get(chain)?.neighbour(serial, part)
    }

    /// Returns whether a client is in the path of its chain.
    pub fn is_path(&self, serial: Serial) -> bool {
        let client = self.client(serial);
        let chain = client.and_then(|client| self.index.chains.get(&client.chain));
        chain.is_some_and(|chain| chain.is_path(serial))
    }

    /// If a waiting socket is an end of a gap, returns the client at the other end, and when the
    /// gap's window ends. The silent clients between the two are cut off at that time.
    pub fn gathering(&self, serial: Serial, part: Part) -> Option<(Serial, Timestamp)> {
        let chain = self.index.chains.get(&self.client(serial)?.chain)?;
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
        let records = waits.filter_map(|(_, serial)| self.image.records.get(serial));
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
