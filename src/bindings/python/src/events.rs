//! Turns the client's events into the data classes of `emnetchain._events`.

use emnetchain_client::client::{
    DepartureReason, Host, LinkInfo, LinkStats, Member, MemberId, Neighbour, NodeEvent, Part,
    PeerInfo, RoomState, Status, Trouble,
};
use pyo3::{
    call::PyCallArgs,
    exceptions::PyNotImplementedError,
    prelude::*,
    sync::PyOnceLock,
    types::{PyBytes, PyType},
};

use crate::errors::members_reason;

type Object<'py> = PyResult<Bound<'py, PyAny>>;

/// Calls a class, which is looked up once.
macro_rules! new {
    ($py:expr, $class:ident($($argument:expr),*)) => {{
        static CLASS: PyOnceLock<Py<PyType>> = PyOnceLock::new();
        construct($py, &CLASS, stringify!($class), ($($argument,)*))
    }};
}

fn construct<'py>(
    py: Python<'py>,
    class: &PyOnceLock<Py<PyType>>,
    name: &str,
    arguments: impl PyCallArgs<'py>,
) -> Object<'py> {
    class.import(py, "emnetchain._events", name)?.call1(arguments)
}

/// An event, with its reason if it is a departure.
pub(crate) type ExplainedEvent = (NodeEvent, Option<DepartureReason>);

/// Gives one of the client's types a conversion to Python.
pub(crate) struct Converted<T>(pub(crate) T);

macro_rules! convert {
    ($type:ty, $function:ident) => {
        impl<'py> IntoPyObject<'py> for Converted<$type> {
            type Target = PyAny;
            type Output = Bound<'py, PyAny>;
            type Error = PyErr;

            fn into_pyobject(self, py: Python<'py>) -> Object<'py> {
                $function(py, &self.0)
            }
        }
    };
}

convert!(ExplainedEvent, node_event);
convert!(Status, status);
convert!((Part, LinkInfo), link);
convert!(LinkStats, link_stats);
convert!(PeerInfo, peer);
convert!(Member, member);
convert!(Host, host);
convert!(RoomState, state);

fn node_event<'py>(py: Python<'py>, (event, why): &ExplainedEvent) -> Object<'py> {
    let text = |id: &Option<MemberId>| id.map(|id| id.to_string());
    match event {
        NodeEvent::Message { from, key, bytes, is_broadcast, is_reliable, .. } => {
            let key = key.map(|key| key.to_string());
            new!(py, Received(text(from), PyBytes::new(py, bytes), is_broadcast, key, is_reliable))
        }
        NodeEvent::Request { id, from, key, bytes, .. } => {
            new!(py, Request(from.to_string(), PyBytes::new(py, bytes), key.to_string(), id.number))
        }
        NodeEvent::Gap { from, messages, .. } => new!(py, Gap(text(from), messages)),
        NodeEvent::Unreached { to, messages, is_final, .. } => {
            new!(py, Unreached(to.to_string(), messages, is_final))
        }
        NodeEvent::Up { part, peer: info } => new!(py, Up(side(*part), peer(py, info)?)),
        NodeEvent::Link { part, info } => link(py, &(*part, *info)),
        NodeEvent::Down { part, why } => new!(py, Down(side(*part), why.to_string())),
        NodeEvent::Joined(who) => new!(py, Joined(member(py, who)?)),
        NodeEvent::Left(id) => new!(py, Left(id.to_string(), why.map(DepartureReason::as_str))),
        NodeEvent::Away(id) => new!(py, Away(id.to_string())),
        NodeEvent::Back(id) => new!(py, Back(id.to_string())),
        NodeEvent::Host(who) => host(py, who),
        NodeEvent::Updated(who) => new!(py, Updated(member(py, who)?)),
        NodeEvent::State(now) => state(py, now),
        NodeEvent::WatchFailed(error) => {
            new!(py, WatchFailed(members_reason(*error), error.to_string()))
        }
        NodeEvent::Status(now) => status(py, now),
        NodeEvent::Refused(trouble) => refused(py, trouble),
        // Clippy fails here when the client gains an event.
        _ => Err(PyNotImplementedError::new_err(format!("no Python class for {event:?}"))),
    }
}

fn side(part: Part) -> &'static str {
    if part == Part::Head { "head" } else { "tail" }
}

fn peer<'py>(py: Python<'py>, peer: &PeerInfo) -> Object<'py> {
    let address = (peer.socket.ip().to_canonical().to_string(), peer.socket.port());
    new!(py, Peer(address, &peer.id, &peer.name, &peer.data))
}

fn member<'py>(py: Python<'py>, member: &Member) -> Object<'py> {
    let key = member.key.map(|key| key.to_string());
    let grants = member.grants;
    let grants = new!(py, Grants(grants.moderate, grants.exclusive, grants.write))?;
    let Member { id, name, data, user, is_away, .. } = member;
    new!(py, Member(id.to_string(), name, data, key, user, grants, is_away))
}

fn state<'py>(py: Python<'py>, state: &RoomState) -> Object<'py> {
    new!(py, State(state.version, PyBytes::new(py, &state.data)))
}

fn host<'py>(py: Python<'py>, host: &Host) -> Object<'py> {
    new!(py, Host(host.id.to_string(), host.epoch))
}

fn link<'py>(py: Python<'py>, (part, info): &(Part, LinkInfo)) -> Object<'py> {
    new!(py, Link(side(*part), info.path.to_string(), info.is_encrypted))
}

fn link_stats<'py>(py: Python<'py>, stats: &LinkStats) -> Object<'py> {
    let LinkStats { path, round_trip, loss, queued_bytes, .. } = stats;
    new!(py, LinkStats(path.to_string(), round_trip.as_secs_f64(), loss, queued_bytes))
}

fn status<'py>(py: Python<'py>, status: &Status) -> Object<'py> {
    let trouble = status.trouble.as_ref().map(ToString::to_string);
    new!(py, Status(trouble, status.id.as_deref().unwrap_or_default()))
}

fn refused<'py>(py: Python<'py>, trouble: &Trouble) -> Object<'py> {
    new!(py, Refused(&trouble.code, &trouble.field, &trouble.text))
}

/// Returns the neighbour on one side, if its link is up.
pub(crate) fn neighbour(status: &Status, part: Part) -> Option<Converted<PeerInfo>> {
    match if part == Part::Head { &status.head } else { &status.tail } {
        Neighbour::Up { peer, .. } => Some(Converted(PeerInfo::clone(peer))),
        Neighbour::Greeted { .. } | Neighbour::Missing => None,
    }
}
