//! Handles the legacy CONNECT (rules 1 to 4), and the steps that both protocols share: adding a
//! client, ending a link (rule 7) and removing a client (rule 16).
//!
//! A socket belongs to at most one client, so a CONNECT either is refused or removes the previous
//! holders of its sockets. A link always ends on both sides at once.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    base::ids::{ChainName, HeadAddr, Part, SessionId, Socket, Source, TailAddr},
    registry::{
        AfterSend, ChainKey, ChainKind, Client, CloseReason, DepartureCause, EventKind, LinkedBy,
        Message, Parting, Past, PendingRef, Player, Record, RefusalCause, Registry, RegistryEvent,
        Request, Rules, Serial, Side, index::path::Chain, policy::SHORT_LINK_V2_MS,
        record::LinkFailure,
    },
};

impl Registry {
    /// Handles a legacy CONNECT: refuses it, resumes a known client, or adds a new client.
    pub(in crate::registry) fn connect(
        &mut self,
        session: SessionId,
        source: Source,
        chain: &ChainName,
        head: &HeadAddr,
        tail: &TailAddr,
    ) {
        let player = || Player {
            room: Some(chain.clone()),
            sockets: [Some(head.0.endpoint()), Some(tail.0.endpoint())],
            ..Player::at(source)
        };
        let holders = [head.0.endpoint(), tail.0.endpoint()]
            .map(|endpoint| self.find(endpoint).map(|(serial, _)| serial));
        for holder in holders.into_iter().flatten() {
            if !self.owns(source, holder) && !self.yields_sockets_to(holder, source) {
                return self.refuse(session, player(), RefusalCause::NotOwner);
            }
        }
        if let Some(known) = holders[0].filter(|serial| {
            let is_legacy = self.account_of(*serial).is_none();
            self.client(*serial).is_some_and(|client| {
                is_legacy
                    && client.chain == *chain
                    && client.head.0.endpoint() == head.0.endpoint()
                    && client.tail.0.endpoint() == tail.0.endpoint()
            })
        }) {
            return self.resume(known, session);
        }
        if let Some(cause) = self.legacy_refusal(chain) {
            return self.refuse(session, player(), cause);
        }
        let kind = if self.rules().separates_kinds() {
            ChainKind::Plain
        } else {
            self.open_deserted_room(chain);
            ChainKind::Nodes
        };
        let chain = &ChainKey::new(chain, kind);
        // Rule 3: any client that still holds one of these sockets is replaced by the newcomer.
        let replaced: BTreeSet<Serial> = holders.into_iter().flatten().collect();
        // A replacement frees its own place in the quota, so only a plain join may have to evict.
        let mut partners = [None, None];
        if replaced.is_empty() {
            self.admit_client(source, session, chain);
            partners = [&tail.0, &head.0].map(|socket| self.partner_by_id(socket, source));
        }
        for holder in replaced {
            self.forget_client(holder, DepartureCause::SocketTaken, Some(session));
        }
        // Two unknown sockets with the same repair id may have been paired, and now turn out to
        // belong to this one client. A client must not be its own partner.
        let are_own =
            |ip: &Socket| [&head.0, &tail.0].iter().any(|own| own.endpoint() == ip.endpoint());
        let partners = partners.map(|partner| partner.filter(|ip| !are_own(ip)));
        let gap = self.open_gap(chain);
        let serial = self.join((session, source), chain, (head, tail), partners);
        self.send_known_partners(serial, session);
        self.close_gap(chain, gap, serial);
    }

    /// Appends a client to the path (rule 4). `partners` are the partners that its tail and its
    /// head got by a repair id before it joined. It keeps them.
    pub(in crate::registry) fn join(
        &mut self,
        (session, source): (SessionId, Source),
        chain: &ChainKey,
        (head, tail): (&HeadAddr, &TailAddr),
        partners: [Option<Socket>; 2],
    ) -> Serial {
        let is_first = self.chain(chain).and_then(Chain::path_ends).is_none();
        let now = self.now();
        let mut side = |partner: Option<Socket>, asks| match partner {
            Some(partner) => Side::Paired { partner: Box::new(partner), since: now },
            None if asks => {
                Side::Asking(Arc::new(self.new_request(session, Request::Connect, Past::New)))
            }
            None => Side::Open(Past::New),
        };
        let [of_tail, of_head] = partners;
        let (tail_side, head_side) = (side(of_tail, !is_first), side(of_head, true));
        self.note(RegistryEvent {
            about: [Some(head.0.endpoint()), Some(tail.0.endpoint())],
            session: Some(session),
            what: EventKind::Joined,
        });
        let serial = self.insert(Record::Client(Client {
            chain: self.index.chains.of_kind(chain.kind).name(&chain.room),
            kind: chain.kind,
            head: head.clone(),
            tail: tail.clone(),
            source,
            joined: now,
            refreshed: now,
            session,
            is_marked: false,
            is_abandoned: false,
            head_side,
            tail_side,
        }));
        self.update_room_retention(&chain.room);
        serial
    }

    /// Rule 2: a legacy client has repeated its CONNECT. It is sent its existing partners again,
    /// and its other sockets wait.
    fn resume(&mut self, serial: Serial, session: SessionId) {
        for part in [Part::Tail, Part::Head] {
            self.conclude_offer_to(PendingRef::Side(serial, part));
        }
        self.mark_active(serial, session);
        self.note_client(serial, Some(session), EventKind::CameBack);
        self.request_if_unlinked(serial, session);
        for part in [Part::Tail, Part::Head] {
            self.move_request(PendingRef::Side(serial, part), session, Request::Connect);
        }
        self.send_known_partners(serial, session);
    }

    /// Sends a legacy client the partners that it already has, the tail's partner first.
    fn send_known_partners(&mut self, serial: Serial, session: SessionId) {
        let partner = |part| Some((part, self.partner(serial, part)?.clone()));
        let told: Vec<_> = [Part::Tail, Part::Head].into_iter().filter_map(partner).collect();
        let last = told.len();
        for (number, (part, ip)) in (1..).zip(told) {
            let done = number == last && !self.index.has_requests(session);
            let then = if done { AfterSend::Close } else { AfterSend::Stay };
            self.tell(session, Message::Link { part, ip }, then);
        }
    }

    /// Starts a pending request for each socket that has neither a partner nor a request. The tail
    /// of the path's first client is skipped, because nobody precedes it.
    pub(in crate::registry) fn request_if_unlinked(&mut self, serial: Serial, session: SessionId) {
        for part in [Part::Tail, Part::Head] {
            let is_open = self
                .client(serial)
                .is_some_and(|client| matches!(client.side(part), Side::Open(_)));
            let may_wait = part == Part::Head
                || self.neighbour(serial, Part::Tail).is_some()
                || !self.is_path(serial);
            if is_open && may_wait {
                self.begin_request(serial, part, session, Request::Connect);
            }
        }
    }

    /// Records that a client was active just now on `session`, which postpones its expiry.
    pub(in crate::registry) fn mark_active(&mut self, serial: Serial, session: SessionId) {
        let now = self.now();
        self.edit_client(serial, |client| (client.refreshed, client.session) = (now, session));
    }

    pub(in crate::registry) fn note_client(
        &mut self,
        serial: Serial,
        session: Option<SessionId>,
        what: EventKind,
    ) {
        let about = self.client(serial).map_or_default(Client::sockets);
        self.note(RegistryEvent { about, session, what });
    }

    /// Ends the link or the pair of a client's socket on both sides. With `is_report`, the client
    /// has reported its partner as lost (rule 7); otherwise the client itself is being removed.
    /// `session` is the connection whose request caused this.
    pub(in crate::registry) fn end_partnership(
        &mut self,
        serial: Serial,
        part: Part,
        is_report: bool,
        session: Option<SessionId>,
    ) {
        let Some(client) = self.client(serial) else { return };
        let own = client.socket(part).endpoint();
        let partner = match client.side(part) {
            Side::Linked { .. } => {
                self.neighbour(serial, part).map(|serial| (serial, part.opposite()))
            }
            Side::Paired { partner, .. } => self.find(partner.endpoint()).filter(|(other, of)| {
                self.client(*other).is_some_and(|other| match other.side(*of) {
                    Side::Paired { partner, .. } => partner.endpoint() == own,
                    Side::Open(_) | Side::Asking(_) | Side::Linked { .. } => false,
                })
            }),
            Side::Open(_) | Side::Asking(_) => return,
        };
        let now = self.now();
        // Only the failure of a relink can cause a hold-down. A first link may fail at once and be
        // retried, so its duration is recorded as "long".
        let lasted_ms = match client.side(part) {
            Side::Linked { since, by: LinkedBy::Again } => {
                u32::try_from(now.ms_since(*since)).unwrap_or(u32::MAX)
            }
            Side::Linked { .. } | Side::Paired { .. } | Side::Open(_) | Side::Asking(_) => u32::MAX,
        };
        // A failure of the service breaks relayed links and keeps new links from coming up, so such
        // a link's failure is not the clients' fault (rule 29).
        let is_disrupted = matches!(
            client.side(part),
            Side::Linked { since, .. } if self.was_disrupted_since(*since)
        );
        // A link for which a client has reported a path (rule 26) has evidently worked.
        let has_path = self.rules().trusts_reported_paths()
            && self.account_of(serial).is_some_and(|it| it.word(part).is_relayed.is_some());
        let parted = |owner, from, is_reported| {
            // Each socket is judged by the protocol of its own client. Otherwise a hostile reporter
            // could choose the threshold for its victim.
            let has_worked = (lasted_ms >= SHORT_LINK_V2_MS || is_disrupted || has_path)
                && self.rules() >= Rules::V3
                && self.account_of(owner).is_some();
            let lasted_ms = if has_worked { LinkFailure::Harmless.lasted_ms() } else { lasted_ms };
            match is_report {
                true => Past::Parted(Parting { from, since: now, lasted_ms, is_reported }),
                false => Past::Lost,
            }
        };
        let own_past = partner.map_or(Past::Lost, |(from, _)| parted(serial, from, false));
        let past = partner.map_or(Past::Lost, |(other, _)| parted(other, serial, true));
        let other = partner.and_then(|(serial, part)| Some(self.client(serial)?.socket(part)));
        let about = [Some(own), other.map(Socket::endpoint)];
        self.note(RegistryEvent { about, session, what: EventKind::Parted });
        self.edit_client(serial, |client| *client.side_mut(part) = Side::Open(own_past));
        if let Some((other, of)) = partner {
            self.edit_client(other, |client| *client.side_mut(of) = Side::Open(past));
            // The partner may now have to be cut off. The index does not notice that if the two
            // were only paired, so mark its position explicitly.
            self.unsettle_client(other);
            if is_report {
                self.begin_probe(other);
                self.limit_reported_membership(other);
                self.alert_beyond(other, of);
                // For a present member, these steps wait for its deadline (`time_out_member`).
                if !self.is_present(other) {
                    self.end_hold_downs(other);
                    self.probe_beyond(other);
                }
            }
        }
    }

    /// Removes all clients of a room, and closes their sessions.
    pub(in crate::registry) fn drop_clients(&mut self, chain: &ChainName) {
        let clients = self.index.chains.of_room(chain).flat_map(|known| known.clients.iter());
        for client in clients.collect::<Vec<_>>() {
            self.end_membership(client, DepartureCause::RoomDropped);
            self.forget_client(client, DepartureCause::RoomDropped, None);
        }
        self.clear_room(chain);
    }

    /// Removes a client permanently (rule 16), and closes its sessions.
    pub(in crate::registry) fn forget_client(
        &mut self,
        serial: Serial,
        cause: DepartureCause,
        session: Option<SessionId>,
    ) {
        let why = if cause == DepartureCause::Left {
            CloseReason::Left
        } else if matches!(cause, DepartureCause::Evicted { .. } | DepartureCause::SocketTaken) {
            CloseReason::TakenOut
        } else {
            CloseReason::Expired
        };
        for session in self.take_out(serial, cause, session) {
            self.release(session, why);
        }
    }

    /// Like [`Self::forget_client`], but returns the client's sessions instead of closing them.
    pub(super) fn take_out(
        &mut self,
        serial: Serial,
        cause: DepartureCause,
        session: Option<SessionId>,
    ) -> Vec<SessionId> {
        for part in [Part::Tail, Part::Head] {
            // Another client may already have read an offer of this socket. Conclude that link
            // first, so that the other client then loses its partner in the normal way.
            self.conclude_offer_of(PendingRef::Side(serial, part));
            self.end_partnership(serial, part, false, session);
        }
        let Some(client) = self.client(serial) else { return Vec::new() };
        let asks = [client.tail_side.ask(), client.head_side.ask()].into_iter().flatten();
        let mut sessions: Vec<SessionId> = asks.map(|ask| ask.session).collect();
        sessions.extend(self.session_of(serial));
        sessions.dedup();
        self.note_client(serial, session, EventKind::TakenOut(cause.clone()));
        self.remove_client(serial, cause);
        sessions
    }
}
