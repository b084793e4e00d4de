//! What rules version 4 adds: the `ice` capability (rule 26), and newcomers in a gap (rule 27).

use emnetchain_common::base::ids::{Part, SessionId, Socket};
use emnetchain_service::registry::{Effect, LinkSignal, PathReport, SignIn};

use super::{Chain, Model, Name, Partner, Planted, at, owns_any};

impl Model {
    pub(super) fn has_ice(&self, name: Name) -> bool {
        self.client(name).v2.as_ref().is_some_and(|v2| v2.profile.has_ice)
    }

    /// Returns the request with placeholders in place of its refused or taken sockets (rule 26).
    pub(super) fn with_placeholders(&self, request: &SignIn, known: Option<Name>) -> SignIn {
        let mut result = request.clone();
        let groups = request.secret.0[..8].chunks(2).map(|it| format!(":{:x}{:02x}", it[0], it[1]));
        let groups: String = groups.collect();
        for (socket, port) in [(&mut result.tail.0, 1), (&mut result.head.0, 2)] {
            let is_taken = self.clients.iter().any(|holder| {
                owns_any(holder, std::slice::from_ref(socket))
                    && Some(holder.name) != known
                    && !self.has_free_sockets(holder.name, request.source)
            });
            if request.profile.has_ice && (is_taken || socket.to_string().starts_with("[100::")) {
                let spelled = Socket::parse(&format!("[100:{groups}]:{port}")).expect("a socket");
                *socket = Socket::parse(&spelled.endpoint().to_string()).expect("a socket");
            }
        }
        result
    }

    /// Returns the client that a socket is linked with, if both clients have the `ice` capability.
    fn ice_partner(&self, name: Name, part: Part) -> Option<Name> {
        let Partner::Linked(other, _) = self.client(name).partners[at(part)] else { return None };
        (self.has_ice(name) && self.has_ice(other)).then_some(other)
    }

    /// Returns the partner of a session's socket, if `link` is current and both ends have `ice`.
    fn ice_link(&self, session: SessionId, part: Part, link: u64) -> Option<Name> {
        let name = self.client_of_session(session)?;
        let is_current =
            self.client(name).links[at(part)] == link || self.planted == Planted::StaleSignalsPass;
        self.ice_partner(name, part).filter(|_| is_current)
    }

    pub(super) fn signal(&mut self, signal: &LinkSignal) {
        let LinkSignal { session, part, link, data, .. } = signal;
        let recipient = self.ice_link(*session, *part, link.0).and_then(|it| self.session_of(it));
        let signal = recipient.map(|to| LinkSignal::new(to, part.opposite(), *link, data.clone()));
        self.deferred.extend(signal.map(Effect::Signal));
    }

    pub(super) fn report_path(&mut self, report: PathReport) {
        if self.ice_link(report.session, report.part, report.link.0).is_some() {
            self.paths.insert(report.link.0, report.is_relayed);
        }
    }

    /// Whether a socket's link is encrypted, and whether it is relayed.
    pub(super) fn transport(&self, name: Name, part: Part) -> Option<(bool, Option<bool>)> {
        self.partner(name, part)?;
        let is_relayed = self.paths.get(&self.client(name).links[at(part)]).copied();
        Some((self.ice_partner(name, part).is_some(), is_relayed))
    }

    /// Puts a newcomer between unreachable neighbours (rule 27), or behind the tip (rule 4).
    pub(super) fn place_newcomer(&mut self, chain: &Chain, name: Name) {
        let Some(place) = self.unreachable_place(chain) else {
            return self.append(chain, vec![name]);
        };
        let path = self.runs.iter_mut().find(|run| run.chain == *chain && run.cut.is_none());
        let path = &mut path.expect("it has a gap").clients;
        let later = path[place];
        path.insert(place, name);
        self.client_mut(later).counts_as_first = false; // rule 12
    }

    fn unreachable_place(&self, chain: &Chain) -> Option<usize> {
        let path = self.path(chain);
        let asks = |place: usize, part| self.ask_of(path[place], part).is_some();
        let mut sides = (0..path.len()).flat_map(|it| [(it, Part::Tail), (it, Part::Head)]);
        sides.next_back();
        let (place, part) = sides.rfind(|(place, part)| asks(*place, *part))?;
        let (earlier, later) = (path[place.checked_sub(1)?], path[place]);
        let holds_down =
            |name, part, of| self.hold_down(name, part).is_some_and(|(it, _)| it == of);
        let is_unreachable = part == Part::Tail
            && asks(place - 1, Part::Head)
            && (holds_down(earlier, Part::Head, later) || holds_down(later, Part::Tail, earlier))
            && (self.has_ice(earlier) || self.has_ice(later));
        (is_unreachable && self.planted != Planted::GapsStay).then_some(place)
    }
}
