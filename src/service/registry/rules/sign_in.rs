//! Handles the requests of protocol 2 clients, and sends them updates of their sockets' state (rule
//! 21).
//!
//! A protocol 2 client has an [`Account`] beside its client record, and belongs to the holder of
//! its secret. A session represents at most one client. While a client has a session and is not
//! being probed, each of its unlinked sockets waits for a partner automatically, except the first
//! client's tail. Updates are derived from the settled state, and both ends of a link get the same
//! link number.

use std::{collections::BTreeSet, sync::Arc};

use super::members::DISCONNECTED_GRACE_MS;
use crate::{
    base::ids::{ChainName, Part, SessionId, Source, Timestamp},
    registry::{
        Account, AfterSend, Attributes, BoundKeys, ChainKey, ChainKind, CheckedSignIn, Client,
        CloseReason, ConnectionState, DepartureCause, Effect, EventKind, Grace, Grants, LastSent,
        LinkedBy, Message, Notification, PartnerUpdate, PendingRef, Player, ProbeState, Profile,
        Record, RefusalCause, Registry, RoomNotice, Serial, Side, SignIn, UnlinkedReason,
    },
};

/// The sides of a client, in the order of its updates.
const PARTS: [Part; 2] = [Part::Tail, Part::Head];

impl Registry {
    /// Returns the account of a client; `None` unless it is a protocol 2 client.
    pub fn account_of(&self, client: Serial) -> Option<&Account> {
        let record = self.dataset.records.get(self.index.accounts.of(client)?)?;
        if let Record::Account(account) = record { Some(account) } else { None }
    }

    pub(in crate::registry) fn is_node(&self, client: Serial) -> bool {
        self.index.accounts.of(client).is_some()
    }

    /// Returns the session of a protocol 2 client, if it is connected.
    pub(in crate::registry) fn session_of(&self, client: Serial) -> Option<SessionId> {
        self.account_of(client)?.session
    }

    /// Returns the neighbour that a client's socket is linked with.
    pub(in crate::registry) fn linked_with(&self, client: Serial, part: Part) -> Option<Serial> {
        let is_linked = self.client(client)?.side(part).is_linked();
        self.neighbour(client, part).filter(|_| is_linked)
    }

    pub(in crate::registry) fn edit_account(
        &mut self,
        client: Serial,
        change: impl FnOnce(&mut Account),
    ) {
        let Some(account) = self.index.accounts.of(client) else { return };
        self.edit(account, |record| {
            if let Record::Account(account) = record {
                change(account);
            }
        });
    }

    /// Handles protocol 2's CONNECT: refuses it, resumes the secret's client, or adds a new client.
    /// The order of the checks decides which refusal a client sees, and is part of the rules.
    pub(in crate::registry) fn sign_in(
        &mut self,
        request: &SignIn,
        keys: Option<BoundKeys>,
        checked: Option<&CheckedSignIn>,
    ) {
        let owner = self.index.accounts.with(&request.secret);
        let mut request = self.with_placeholders(request, owner);
        let user = checked.and_then(CheckedSignIn::holder);
        let matched = request.chain.is_pool().then(|| {
            let outcome;
            (request.to_mut().chain, outcome) = self.match_room(&request, owner, user.unzip().0);
            outcome
        });
        let request = &*request;
        let SignIn { session, chain, seq, .. } = request;
        let player = || Player::of_request(request, user.unzip().0);
        let account = owner.and_then(|client| self.account_of(client));
        let newest = account.map(|account| account.seq);
        // A secret that has its seat in another room of the pool is a newcomer here (rule 44).
        let moves = account.is_some_and(|it| it.chain != *chain) && chain.numbered().is_some();
        let (known, elsewhere) = if moves { (None, owner) } else { (owner, None) };
        let rivals = user.map_or_default(|user| self.rivals_of(chain, user, known));
        // A client that resumes, or replaces another client of its user, adds nobody to the room.
        let has_seat = known.is_some() || !rivals.is_empty();
        let mut predecessors = known.iter().chain(&rivals).filter_map(|it| self.account_of(*it));
        let is_counted = predecessors.any(|it| it.session.is_some() || it.has_reserved_seat());
        let has_user = user.is_some() || known.is_some_and(|it| self.user_of(it).is_some());
        let is_full = || self.size_refusal(chain, &checked.filter(|_| !has_seat)?.access);
        // A displaced process has only lost its seat. It may be matched anew, and then resume.
        let is_seated_anew = matched.is_some() || known.is_some();
        let dismissal = self.dismissal_of(request, keys);
        let dismissal = dismissal.filter(|it| !(is_seated_anew && *it == RoomNotice::Displaced));
        if let Some(notice) =
            dismissal.or_else(|| self.access_refusal(request, (known, has_seat), checked))
        {
            self.note_removal_told(request);
            return self.refuse(*session, player(), RefusalCause::Room(Box::new(notice)));
        }
        let refusal = self.policy_refusal(request, keys, is_counted, has_user);
        if let Some(why) = refusal.or_else(is_full) {
            return self.refuse(*session, player(), why);
        }
        if self.is_strict(chain) && keys.is_none() {
            self.note_refusal(*session, player(), RefusalCause::Unidentified);
            return self.applied.deferred.push(Effect::IdentityRequired(*session));
        }
        if self.requires_encryption(chain) && !request.profile.has_ice {
            self.note_refusal(*session, player(), RefusalCause::Unencrypted);
            return self.applied.deferred.push(Effect::EncryptionRequired(*session));
        }
        if let Some(newest) = newest.filter(|newest| *seq <= *newest) {
            return self.refuse(*session, player(), RefusalCause::TakenOver { newest });
        }
        if !has_seat && let Some(notice) = self.seat_refusal(chain, matched.is_some()) {
            return self.refuse(*session, player(), RefusalCause::Room(Box::new(notice)));
        }
        // A session represents one client, so it ends for any other client that it represented.
        if self.index.accounts.at(*session).is_some_and(|client| Some(client) != known) {
            self.disconnect(*session);
        }
        let known = known.or_else(|| self.adopt_legacy_client(request));
        let is_own = |it: Serial| Some(it) == known.or(elsewhere) || rivals.contains(&it);
        let replaced = match self.socket_holders(request, is_own) {
            Ok(holders) => holders,
            Err(part) => return self.refuse(*session, player(), RefusalCause::AddressTaken(part)),
        };
        matched.into_iter().for_each(|outcome| self.note_match(chain, outcome));
        elsewhere.into_iter().for_each(|client| self.move_out(client, *session));
        self.admit(request, keys, user, known, rivals, replaced);
        self.set_may_ask_again(*session, matched.is_some());
    }

    /// Returns the other clients that hold the sockets of a CONNECT, or the side whose socket is
    /// not free.
    fn socket_holders(
        &self,
        SignIn { source, head, tail, .. }: &SignIn,
        is_own: impl Fn(Serial) -> bool,
    ) -> Result<BTreeSet<Serial>, Part> {
        let mut holders = BTreeSet::new();
        for (part, socket) in [(Part::Head, &head.0), (Part::Tail, &tail.0)] {
            let holder = self.find(socket.endpoint()).map(|(holder, _)| holder);
            let Some(holder) = holder.filter(|it| !is_own(*it)) else { continue };
            if !self.yields_sockets_to(holder, *source) {
                return Err(part);
            }
            holders.insert(holder);
        }
        Ok(holders)
    }

    /// Carries out a CONNECT that has passed every check. It resumes the client `known` or adds a
    /// client, in place of its user's `rivals` and of the `replaced` holders of its sockets.
    fn admit(
        &mut self,
        request: &SignIn,
        keys: Option<BoundKeys>,
        user: Option<(&Arc<str>, Grants)>,
        known: Option<Serial>,
        rivals: Vec<Serial>,
        replaced: BTreeSet<Serial>,
    ) {
        let SignIn { session, source, chain, .. } = request;
        self.count_returning_player(chain, known);
        if known.is_none() && rivals.is_empty() {
            self.open_deserted_room(chain);
            if replaced.is_empty() {
                self.admit_client(*source, *session, &ChainKey::new(chain, ChainKind::Nodes));
            }
        }
        self.dismiss(chain, rivals, Self::remember_replacement);
        for holder in replaced {
            self.forget_client(holder, DepartureCause::SocketTaken, Some(*session));
        }
        match known {
            Some(client) => {
                let has_new_keys = self.rebind_keys(client, keys);
                let is_same = |it: &Account| it.profile.is_same_program(&request.profile);
                let is_restarted = has_new_keys || !self.account_of(client).is_some_and(is_same);
                self.resume_attributes(client, user, is_restarted);
                self.resume_account(client, request);
            }
            None => {
                self.free_seat(chain);
                self.join_with_account(request, keys, user);
            }
        }
        self.list_dismissals(*session, chain);
    }

    /// Removes a client whose secret is joining another room of the pool on `session`.
    fn move_out(&mut self, client: Serial, session: SessionId) {
        let before = self.take_out(client, DepartureCause::Moved, Some(session));
        for before in before.into_iter().filter(|before| *before != session) {
            self.release(before, CloseReason::Superseded);
        }
    }

    /// Returns whether the sockets of the client `holder` may be taken by a new client from
    /// `source`, as when a NAT reassigns a port. The holder keeps them if it has a pending request
    /// or a session, because it is alive. It also keeps them for the resume grace after its last
    /// activity, because it is probably reconnecting.
    pub(in crate::registry) fn yields_sockets_to(&self, holder: Serial, source: Source) -> bool {
        let is_gone = |client: &Client| {
            let back_until = client.refreshed.plus_ms(self.policy().resume_grace_ms);
            client.source == source && client.is_silent() && back_until <= self.now()
        };
        self.client(holder).is_some_and(is_gone) && self.session_of(holder).is_none()
    }

    /// Converts a legacy client to protocol 2, if the request names both of its sockets and may
    /// take them. It is then the same program, so it keeps its position and its partners (rule 21).
    /// From version 14 on, those are in the wrong chain, so the node replaces the client instead.
    fn adopt_legacy_client(&mut self, request: &SignIn) -> Option<Serial> {
        if self.rules().separates_kinds() {
            return None;
        }
        let SignIn { source, chain, head, tail, secret, .. } = request;
        let (client, part) = self.find(head.0.endpoint())?;
        let is_same = part == Part::Head
            && self.client(client).is_some_and(|client| {
                client.chain == *chain && client.tail.0.endpoint() == tail.0.endpoint()
            });
        if !is_same || self.account_of(client).is_some() || !self.yields_sockets_to(client, *source)
        {
            return None;
        }
        self.insert(Record::Account(Box::new(Account {
            client,
            chain: chain.clone(),
            secret: *secret,
            seq: 0,
            session: None,
            profile: Profile::default(),
            head_word: LastSent::default(),
            tail_word: LastSent::default(),
            probe: ProbeState::default(),
            membership: None,
            grace: Grace::default(),
            keys: None,
        })));
        Some(client)
    }

    /// Adds a new protocol 2 client with its account, and welcomes it.
    fn join_with_account(
        &mut self,
        request: &SignIn,
        keys: Option<BoundKeys>,
        user: Option<(&Arc<str>, Grants)>,
    ) {
        let SignIn { session, source, chain, head, tail, secret, seq, profile, .. } = request;
        let key = ChainKey::new(chain, ChainKind::Nodes);
        let gap = self.open_gap(&key);
        let client = self.join((*session, *source), &key, (head, tail), [None, None]);
        let chain = self.index.chains.of_kind(key.kind).name(chain);
        let membership = self.first_membership(client);
        self.insert(Record::Account(Box::new(Account {
            client,
            chain: chain.clone(),
            secret: *secret,
            seq: *seq,
            session: Some(*session),
            profile: profile.clone(),
            head_word: LastSent::default(),
            tail_word: LastSent::default(),
            probe: ProbeState::default(),
            membership,
            grace: Grace::default(),
            keys: keys.map(Box::new),
        })));
        if let Some((user, grants)) = user {
            let user = Some(Arc::clone(user));
            let attributes = Attributes { user, grants, ..Attributes::blank(client, chain) };
            self.insert(Record::Attributes(Box::new(attributes)));
        }
        self.welcome(client, *session, false);
        self.close_gap(&key, gap, client);
    }

    /// Resumes a known client, possibly with new sockets or metadata. It keeps its position and its
    /// partners, and is sent the state of both sockets again.
    fn resume_account(&mut self, client: Serial, request: &SignIn) {
        let (session, until) = (request.session, self.now().plus_ms(self.policy().ask_ms_max));
        let Some(Account { session: before, profile, .. }) = self.account_of(client).cloned()
        else {
            return;
        };
        self.edit_account(client, |account| {
            // Each session announces anew whether it answers probes.
            let answers = before == Some(session) && account.probe != ProbeState::Unsupported;
            account.probe = if answers { ProbeState::Idle } else { ProbeState::Unsupported };
            account.session = Some(session);
            account.seq = request.seq;
        });
        if before != Some(session) {
            self.count_return(client);
            self.forgive_relinks(client);
            self.begin_handshake(client, &profile, &request.profile);
        }
        self.resume_membership(client, &profile, &request.profile);
        self.check_abandonment_around(client);
        self.mark_active(client, session);
        self.note_client(client, Some(session), EventKind::CameBack);
        for part in PARTS {
            self.edit_request(PendingRef::Side(client, part), |ask| {
                ask.session = session;
                ask.line = ConnectionState::Open;
                ask.until = until;
            });
        }
        self.request_if_unlinked(client, session);
        if let Some(before) = before.filter(|before| *before != session) {
            self.release(before, CloseReason::Superseded);
        }
        self.welcome(client, session, true);
        let is_there = |known: &Client| {
            let sockets = PARTS.map(|part| known.socket(part).endpoint());
            sockets == [request.tail.0.endpoint(), request.head.0.endpoint()]
        };
        let has_moved = !self.client(client).is_some_and(is_there) || profile != request.profile;
        let is_elsewhere = self.client(client).is_some_and(|it| it.source != request.source);
        if has_moved || is_elsewhere {
            self.reindex_client(client, |client| {
                client.source = request.source;
                client.head = request.head.clone();
                client.tail = request.tail.clone();
            });
            self.edit_account(client, |account| account.profile = request.profile.clone());
        }
        // With new sockets or metadata, the client's links get new numbers, so that both ends
        // connect again. A legacy partner cannot be notified, and sends RECONNECT when it notices.
        for part in PARTS.into_iter().filter(|_| has_moved) {
            if self.partner(client, part).is_some() {
                self.index.accounts.mark_dirty(client, part);
            }
        }
        self.index.accounts.repeat(client);
    }

    fn welcome(&mut self, node: Serial, session: SessionId, is_resumed: bool) {
        let chain = self.client(node).map_or_default(|client| client.chain.clone());
        self.certify(node, &chain);
        self.send_notification(session, Notification::Welcome { node, chain, is_resumed });
    }

    /// Handles LOST, which reports the partner as RECONNECT does (rule 7). A report with an
    /// outdated link number ends no link.
    pub(in crate::registry) fn report_lost_partner(
        &mut self,
        session: SessionId,
        part: Part,
        link: Serial,
    ) {
        let Some(client) = self.index.accounts.at(session) else { return };
        self.end_probe(client, session);
        if self.account_of(client).is_some_and(|account| account.has_link(part, link)) {
            self.mark_active(client, session);
            self.end_partnership(client, part, true, Some(session));
        }
    }

    /// Handles LEAVE: removes the client, so that its neighbours lose their partner.
    pub(in crate::registry) fn leave(&mut self, session: SessionId) {
        if let Some(client) = self.index.accounts.at(session) {
            self.forget_client(client, DepartureCause::Left, Some(session));
        }
    }

    /// A client's session has ended without LEAVE: its neighbours get a hint to check on it.
    pub(in crate::registry) fn disconnect_account(&mut self, session: SessionId) {
        let Some(client) = self.index.accounts.at(session) else { return };
        self.excuse_aborted_handshake(client);
        self.excuse_in_extended_recovery(client);
        self.end_session(client, session);
        self.limit_membership(client, DISCONNECTED_GRACE_MS);
        for part in PARTS {
            let other = self.linked_with(client, part);
            if let Some(account) = other.and_then(|other| self.account_of(other))
                && let Some(session) = account.session
            {
                let part = part.opposite();
                let link = account.word(part).link;
                self.send_notification(session, Notification::Suspect { part, link });
            }
        }
    }

    /// Takes the session away from a client, which counts as active until now. If the session ended
    /// because its instance failed, the client is probably healthy and will resume.
    pub(in crate::registry) fn end_session(&mut self, client: Serial, session: SessionId) {
        self.mark_active(client, session);
        self.edit_account(client, |account| {
            account.session = None;
            account.probe = ProbeState::Unsupported;
            account.grace.handshake_until = Timestamp::default();
        });
        self.check_abandonment_around(client);
    }

    /// Handles STATUS: sends the totals of the session's chain. A session without a client gets the
    /// totals of the default room, which plain JSON clients use.
    pub(in crate::registry) fn send_status(&mut self, session: SessionId) {
        let client = self.index.accounts.at(session).and_then(|client| self.client(client));
        let totals = match client.and_then(|client| self.index.chains.of_client(client)) {
            Some(chain) => chain.totals(),
            None => self.index.chains.totals(&ChainName::default()),
        };
        self.send_notification(session, Notification::Status(totals));
    }

    /// Goes through the protocol 2 sockets that have changed. If the client is running, its
    /// unlinked sockets start waiting. If it has no session, it may have become abandoned.
    pub(in crate::registry) fn settle_accounts(&mut self) {
        while let Some((client, _)) = self.index.accounts.next_dirty() {
            match self.account_of(client).map(|account| (account.session, account.probe)) {
                Some((Some(_), ProbeState::Pending)) | None => {}
                Some((Some(session), _)) => self.request_if_unlinked(client, session),
                Some((None, _)) => self.check_abandonment(client),
            }
        }
    }

    /// Sends clients the new state of their sockets once everything has settled, so that
    /// intermediate states are never sent.
    pub(in crate::registry) fn publish_changes(&mut self) {
        let (changed, to_resend) = self.index.accounts.take_unpublished();
        if changed.is_empty() && to_resend.is_empty() {
            return;
        }
        let repeated = to_resend.iter().flat_map(|client| PARTS.map(|part| (*client, part)));
        let mut to_send = BTreeSet::new();
        for (client, part) in changed.iter().copied().chain(repeated).collect::<BTreeSet<_>>() {
            let Some(account) = self.account_of(client) else { continue };
            let lack = self.lack(client, part);
            if to_send.contains(&(client, part)) || lack.is_some() && account.session.is_none() {
                continue;
            }
            // An unlinked socket gets a new update only if its reason has changed.
            let is_new = match lack {
                Some(_) => account.word(part).lack != lack,
                None => changed.contains(&(client, part)),
            };
            if is_new {
                to_send.extend(self.socket_update(client, part, lack));
            } else if to_resend.contains(&client) {
                to_send.insert((client, part));
            }
        }
        to_send.into_iter().for_each(|(client, part)| self.send_update(client, part));
    }

    /// Stores a new update with a new number for a socket, and the same update for its partner if
    /// that uses protocol 2 too. Returns the sockets at both ends.
    fn socket_update(
        &mut self,
        client: Serial,
        part: Part,
        lack: Option<UnlinkedReason>,
    ) -> impl Iterator<Item = (Serial, Part)> + use<> {
        let word = LastSent { link: self.next_serial(), lack, is_relayed: None };
        let facing = self.linked_with(client, part);
        let ends = [Some((client, part)), facing.map(|facing| (facing, part.opposite()))];
        for (client, part) in ends.into_iter().flatten() {
            self.edit_account(client, |account| *account.word_mut(part) = word);
        }
        ends.into_iter().flatten()
    }

    /// Returns why a client's socket has no partner; `None` if it has one.
    pub fn lack(&self, client: Serial, part: Part) -> Option<UnlinkedReason> {
        if self.partner(client, part).is_some() {
            return None;
        }
        if let Some(account) = self.account_of(client).filter(|it| it.probe == ProbeState::Pending)
        {
            // A probed client is not waiting, so changes around it do not concern it until it has
            // answered. It keeps its last reason.
            return account.word(part).lack.or(Some(UnlinkedReason::Lost));
        }
        let Some(neighbour) = self.neighbour(client, part) else {
            return Some(match (part, self.is_path(client)) {
                (Part::Head, true) => UnlinkedReason::Tip,
                (Part::Tail, true) => UnlinkedReason::First,
                (_, false) => UnlinkedReason::Waiting,
            });
        };
        let ends = [(client, part), (neighbour, part.opposite())];
        let asks = |(client, part)| self.pending_request(PendingRef::Side(client, part)).is_some();
        let holds_down = |(client, part)| self.held_down_until(client, part).is_some();
        let is_new = |client: &Client| client.side(part).is_new();
        Some(if ends.into_iter().all(asks) && ends.into_iter().any(holds_down) {
            UnlinkedReason::Unreachable
        } else if part == Part::Tail
            && self.client(client).is_some_and(|client| client.is_marked)
            && self.is_abandoned(neighbour)
        {
            UnlinkedReason::First
        } else if self.client(client).is_some_and(is_new) {
            UnlinkedReason::Waiting
        } else {
            UnlinkedReason::Lost
        })
    }

    /// Sends a client the latest update for one of its sockets, if it has a session.
    fn send_update(&mut self, client: Serial, part: Part) {
        let Some(account) = self.account_of(client) else { return };
        let Some(session) = account.session else { return };
        let LastSent { link, lack, .. } = account.word(part);
        let then =
            if account.probe == ProbeState::Pending { AfterSend::Confirm } else { AfterSend::Stay };
        let news = match (lack, self.partner(client, part).cloned()) {
            (Some(why), _) => Notification::Alone { part, link, why },
            (None, Some(ip)) => {
                let side = self.client(client).map(|client| client.side(part));
                let by = match side {
                    Some(Side::Linked { by, .. }) => *by,
                    Some(Side::Asking(_) | Side::Open(_) | Side::Paired { .. }) | None => {
                        LinkedBy::Repair
                    }
                };
                let peer = self.linked_with(client, part).and_then(|other| {
                    let mut profile = self.account_of(other)?.profile.clone();
                    profile.has_ice &= account.profile.has_ice;
                    Some((other, profile))
                });
                Notification::Partner(Box::new(PartnerUpdate { part, ip, link, by, peer }))
            }
            (None, None) => return,
        };
        self.note_introduced_key(&news);
        self.tell(session, Message::News(news), then);
    }

    pub(super) fn send_notification(&mut self, session: SessionId, news: Notification) {
        self.tell(session, Message::News(news), AfterSend::Stay);
    }
}
