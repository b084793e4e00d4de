//! Converts the states of the model and of the registry into one form, so that they can be
//! compared.

use std::collections::{BTreeMap, BTreeSet};

use emnetchain_common::base::{
    codec,
    ids::{Endpoint, Part, RepairId, SessionId, Source, Timestamp},
};
use emnetchain_service::registry::{
    self, ChainKind, ConnectionState, Past, PendingRef, Record, Registry, Serial, Totals,
    WindowEntry,
};

use super::{Ask, Asker, Chain, Model, Name, PARTS, Partner, Run, at, version5::MemberLists};

/// The state between two commands.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct View {
    totals: Totals,
    members: MemberLists,
    paths: BTreeMap<Chain, Vec<ClientView>>,
    cut_off: BTreeSet<Vec<ClientView>>,
    strangers: BTreeSet<(Endpoint, Source, AskView)>,
    answers: BTreeSet<(RepairId, Endpoint, Source, Endpoint, Timestamp)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClientView {
    head: Endpoint,
    tail: Endpoint,
    source: Source,
    refreshed: Timestamp,
    counts_as_first: bool,
    is_abandoned: bool,
    sides: [SideView; 2],
    /// For each link, whether it is encrypted, and whether it is relayed.
    transports: [Option<(bool, Option<bool>)>; 2],
    /// A protocol 2 client's session, if any. The outer `None` means a legacy client.
    session: Option<Option<SessionId>>,
    /// The client's keys, encoded so that they can be ordered.
    keys: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SideView {
    New,
    Lost,
    /// The former partner unless it has been removed, the time of the report, the link's duration,
    /// and whether this socket is the reported side.
    Parted(Option<Endpoint>, Timestamp, u64, bool),
    Asking(AskView),
    Linked,
    Paired(Endpoint),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AskView {
    session: SessionId,
    since: Timestamp,
    until: Timestamp,
    id: Option<RepairId>,
    past: Box<SideView>,
    half_closed: bool,
    /// The socket that was offered to this request as its partner.
    offered: Option<Endpoint>,
}

impl Model {
    pub(crate) fn view(&self) -> View {
        let all = |run: &Run| run.clients.iter().map(|name| self.client_view(*name)).collect();
        let path = |run: &&Run| run.cut.is_none();
        let stranger = |ask: &Ask| match &ask.by {
            Asker::Stranger(socket, source) => {
                Some((socket.endpoint(), *source, self.ask_view(ask)))
            }
            Asker::Client(..) => None,
        };
        let answer = |a: &super::Answer| {
            (a.id.clone(), a.socket.endpoint(), a.source, a.partner.endpoint(), a.until)
        };
        View {
            totals: self.totals(),
            members: self.member_lists(),
            paths: self.runs.iter().filter(path).map(|r| (r.chain.clone(), all(r))).collect(),
            cut_off: self.runs.iter().filter(|run| !path(run)).map(all).collect(),
            strangers: self.asks.iter().filter_map(stranger).collect(),
            answers: self.answers.iter().map(answer).collect(),
        }
    }

    pub(crate) fn totals(&self) -> Totals {
        let is_linked =
            |name: Name, part| matches!(self.client(name).partners[at(part)], Partner::Linked(..));
        let chains: BTreeSet<_> = self.clients.iter().map(|client| &client.chain).collect();
        let cut_off = self.runs.iter().filter(|run| run.cut.is_some());
        let paths = self.runs.iter().filter(|run| run.cut.is_none());
        let neighbours = paths.flat_map(|path| path.clients.windows(2));
        let (linked, others): (Vec<_>, Vec<_>) =
            neighbours.partition(|two| is_linked(two[0], Part::Head));
        let broken = others.iter().filter(|two| !self.client(two[1]).counts_as_first);
        Totals {
            clients: self.clients.len() as u64,
            cut_off: cut_off.map(|run| run.clients.len() as u64).sum(),
            chains: chains.len() as u64,
            asks: self.asks.len() as u64,
            links: linked.len() as u64,
            broken_links: broken.count() as u64,
            repairs_pending: self.asks.iter().filter(|ask| ask.id.is_some()).count() as u64,
            peers: self.peers.len() as u64,
        }
    }

    fn client_view(&self, name: Name) -> ClientView {
        let client = self.client(name);
        let side = |part| match (self.ask_of(name, part), &client.partners[at(part)]) {
            (Some(ask), _) => SideView::Asking(self.ask_view(ask)),
            (None, Partner::Linked(..)) => SideView::Linked,
            (None, Partner::Paired(partner)) => SideView::Paired(partner.endpoint()),
            (None, Partner::None) => self.past_view(client.pasts[at(part)]),
        };
        ClientView {
            head: client.sockets[at(Part::Head)].endpoint(),
            tail: client.sockets[at(Part::Tail)].endpoint(),
            source: client.source,
            refreshed: client.refreshed,
            counts_as_first: client.counts_as_first,
            is_abandoned: client.is_abandoned,
            sides: PARTS.map(side),
            transports: PARTS.map(|part| self.transport(name, part)),
            session: client.v2.as_ref().map(|v2| v2.session),
            keys: client.v2.as_ref().and_then(|v2| v2.keys.as_ref()).map(codec::encode),
        }
    }

    fn past_view(&self, past: super::Past) -> SideView {
        match past {
            super::Past::New => SideView::New,
            super::Past::Lost => SideView::Lost,
            super::Past::Parted(it) => {
                let from = self.clients.iter().find(|client| client.name == it.from);
                let from = from.map(|client| client.sockets[at(Part::Head)].endpoint());
                let lasted_ms = it.lasted_ms.unwrap_or(u64::MAX).min(u32::MAX.into());
                SideView::Parted(from, it.since, lasted_ms, it.reported)
            }
        }
    }

    fn ask_view(&self, ask: &Ask) -> AskView {
        let past = match ask.by {
            Asker::Client(name, part) => self.client(name).pasts[at(part)],
            Asker::Stranger(..) => super::Past::Lost,
        };
        AskView {
            session: ask.session,
            since: ask.since,
            until: ask.until,
            id: ask.id.clone(),
            past: self.past_view(past).into(),
            half_closed: ask.half_closed && ask.offered.is_none(),
            offered: ask.offered.map(|other| self.socket(&self.found(other).by).endpoint()),
        }
    }
}

/// Returns the registry's state in comparable form.
pub(crate) fn view_of(registry: &Registry) -> View {
    let mut view = View { totals: registry.totals(), ..View::default() };
    let records = || registry.dataset().records.iter().map(|(_, record)| record);
    let chains: BTreeSet<_> =
        records().filter_map(Record::client).map(|client| client.chain.clone()).collect();
    let all = |run: Vec<Serial>| -> Vec<ClientView> {
        run.into_iter().map(|serial| client_of(registry, serial)).collect()
    };
    for chain in chains {
        for (_, account) in registry.chain_members(&chain, Serial(0)) {
            let head = client_of(registry, account.client).head;
            let until = account.membership.expect("it is a member").until;
            view.members.entry(chain.clone()).or_default().push((head, until));
        }
        let window =
            registry.window(&chain, WindowEntry::Start, usize::MAX).expect("it has clients");
        for run in window.cut_off {
            let next = |serial: &Serial| registry.neighbour(*serial, Part::Head);
            let run = std::iter::successors(Some(run.first), next).collect();
            view.cut_off.insert(all(run));
        }
        for path in window.clients.split_inclusive(|serial| window.tips.contains(serial)) {
            let is_plain = registry.client(path[0]).is_some_and(|it| it.kind == ChainKind::Plain);
            view.paths.insert(Chain { room: chain.clone(), is_plain }, all(path.to_vec()));
        }
    }
    for record in records() {
        match record {
            Record::Caller(caller) => {
                let ask = ask_of(registry, &caller.ask);
                view.strangers.insert((caller.socket.endpoint(), caller.source, ask));
            }
            Record::Answer(a) => {
                let partner = a.partner.endpoint();
                view.answers.insert((a.id.clone(), a.socket, a.source, partner, a.until));
            }
            Record::Account(_)
            | Record::Client(_)
            | Record::Peer(_)
            | Record::Section(_)
            | Record::Terms(_)
            | Record::Farewells(_)
            | Record::Replaced(_)
            | Record::Room(_)
            | Record::Attributes(_) => {}
        }
    }
    view
}

fn client_of(registry: &Registry, serial: Serial) -> ClientView {
    let client = registry.client(serial).expect("it is in a run");
    let side = |part| match client.side(part) {
        registry::Side::Open(past) => past_of(registry, *past),
        registry::Side::Asking(ask) => SideView::Asking(ask_of(registry, ask)),
        registry::Side::Linked { .. } => SideView::Linked,
        registry::Side::Paired { partner, .. } => SideView::Paired(partner.endpoint()),
    };
    ClientView {
        head: client.head.0.endpoint(),
        tail: client.tail.0.endpoint(),
        source: client.source,
        refreshed: client.refreshed,
        counts_as_first: client.is_marked,
        is_abandoned: client.is_abandoned,
        sides: PARTS.map(side),
        transports: PARTS.map(|part| {
            registry.link_transport(serial, part).map(|it| (it.is_encrypted, it.is_relayed))
        }),
        session: registry.account_of(serial).map(|account| account.session),
        keys: registry.account_of(serial).and_then(|it| it.keys.as_deref()).map(codec::encode),
    }
}

fn past_of(registry: &Registry, past: Past) -> SideView {
    match past {
        Past::New => SideView::New,
        Past::Lost => SideView::Lost,
        Past::Parted(it) => {
            let from = registry.client(it.from).map(|client| client.head.0.endpoint());
            SideView::Parted(from, it.since, it.lasted_ms.into(), it.is_reported)
        }
    }
}

fn ask_of(registry: &Registry, ask: &registry::PendingRequest) -> AskView {
    let socket = |at| match at {
        PendingRef::Side(serial, part) => registry.client(serial)?.socket(part).endpoint().into(),
        PendingRef::Caller(serial) => {
            let caller = registry.dataset().records.get(serial)?.caller()?;
            Some(caller.socket.endpoint())
        }
    };
    AskView {
        session: ask.session,
        since: ask.since,
        until: ask.until,
        id: match &ask.request {
            registry::Request::Connect => None,
            registry::Request::Reconnect(id) => Some(id.clone()),
        },
        past: past_of(registry, ask.past).into(),
        half_closed: ask.line == ConnectionState::HalfClosed,
        offered: match ask.line {
            ConnectionState::Offered(to) => socket(to),
            ConnectionState::Open | ConnectionState::HalfClosed | ConnectionState::Detached => None,
        },
    }
}
