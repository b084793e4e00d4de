//! The replicated state machine: chains, links and repairs.
//!
//! A [`Registry`] changes by applying the Raft log, one [`Proposal`] at a time
//! ([`Registry::apply`]). Each [`Applied`] holds the messages to send to sessions
//! ([`Effect`]) and the events to count and log ([`RegistryEvent`]). The registry uses no IO,
//! clock, randomness or hash order, so replicas that apply the same log are identical bit for bit.
//!
//! The records and the [`Meta`] values (`record`) are the only state. The module `rules` changes
//! them, `index` is derived from them, and `query` reads them for operators and sessions. "Rule N"
//! in a comment refers to `proto-docs/protocol/chains.md`.
//!
//! # Terms
//!
//! - A *client* owns two sockets. Its *head* faces the later neighbour, and its *tail* the earlier
//!   neighbour. In code, a `part` is either of the two.
//! - A *run* is a sequence of clients. A *chain* has a main run, the *path*, which leads from the
//!   *first* client to the *tip*, where newcomers join. Any other run is *cut off*.
//! - A *room* has up to two chains under one name ([`ChainName`]): a chain of *nodes*, which speak
//!   protocol 2, and a chain of *plain JSON clients* (`legacy` in many names). Members, state, bans
//!   and the join policy belong to the room.
//! - A *link* joins a head to the next client's tail. A *pair* joins two sockets that do not face
//!   each other but sent the same repair id. Either way, the two sockets are *partners*.
//! - A socket that waits for a partner has a *pending request* (`ask` in many names). The request
//!   is held by a *session*, which is a client's connection to an instance.
//! - A client is *silent* if neither of its sockets has a pending request. That is normal for a
//!   client whose links work.
//! - A client *reports* its partner by telling the service that the partner is lost.
//! - A *hold-down* delays the next link between two clients whose link has failed twice in a row.
//! - A *caller* is a socket that asks for a repair but belongs to no known client.
//! - A *gap* is the part of a run between a waiting head and the next waiting socket, if that
//!   socket is a tail.
//! - A *serial* ([`Serial`]) is a number from the registry's single counter. A client is identified
//!   by the serial of its record.
//!
//! Two pending requests that face each other are linked, and both get a response. The exception is
//! a half-closed connection, whose client may have exited. The partner's address is first *offered*
//! to that client, and the link is *concluded* when the client's kernel has acknowledged the bytes.
//! If the offer is not accepted, the other request stays pending.
//!
//! # How a change propagates
//!
//! The handler of a command mostly just adds and removes pending requests and clients. The index
//! marks every affected position as *unsettled*, and `rules::settle` then examines the clients
//! around that position. It links requests that face each other, starts or stops the gather window
//! (the time that silent clients inside a gap get to respond), and pairs requests that have the
//! same repair id. So each linking rule is written once, whichever event triggers it.
//!
//! # Invariants
//!
//! [`Registry::check`] verifies these invariants, and tests call it after every command.
//!
//! - A socket belongs to one client.
//! - A node and a plain JSON client are never in the same chain.
//! - A head is linked if and only if the next client's tail is linked.
//! - A removed client leaves no link and no pending request behind.
//! - Two waiting sockets face each other only while an offer or a hold-down keeps them apart.
//! - The index equals an index that is rebuilt from the records.
//!
//! # Cost
//!
//! Every command is amortised O(log n) in the number of clients. Removing a run of silent clients
//! touches each of those clients once, and so does detaching the requests of a dead instance.
//! Removing or replacing a member notifies every client of its chain. Changing the settings or the
//! rules version rebuilds the index.
//!
//! [`ChainName`]: crate::base::ids::ChainName

mod account;
mod back_end;
mod cause;
mod census;
mod chain_key;
pub(crate) mod collections;
mod command;
mod effect;
mod farewell;
mod feed;
mod ice;
mod identity;
mod index;
mod invariant;
mod members;
mod operation;
mod outcome;
mod player;
mod policy;
pub(crate) mod query;
pub mod queue;
mod record;
mod restore;
mod room;
pub(crate) mod rules;
#[cfg(feature = "test-rules")]
mod test_version;
#[cfg(test)]
pub(crate) mod tests;

pub use account::{
    Account, BoundKeys, ChainMembership, Grace, LastSent, ProbeState, Profile, ProgramRun,
    SecretHash, SignIn, UnlinkedReason,
};
pub use back_end::{BackEndAction, BackEndCommand, BanTarget};
pub use cause::{Absence, DepartureCause, RefusalCause};
pub(crate) use census::LinkCondition;
pub use census::{Census, ChainOrder, ChainTotals, ClusterCounts, PoolCounts, RoomCounts};
use chain_key::ChainKey;
pub use chain_key::ChainKind;
pub use collections::table::{Serial, Table};
pub use command::{BatchId, Command, LateRequest, Proposal};
pub use effect::{
    AfterSend, Asked, Cause, CloseReason, Effect, Ended, EventKind, Forgotten, LinkedBy, Message,
    Notification, PartnerUpdate, Refusal, RegistryEvent, Verdict,
};
pub use farewell::{Farewell, RememberedMessage, RoomFarewells};
pub use feed::{ChainScope, FeedChange, FeedEvent, MemberFacts};
pub use ice::{LinkSignal, LinkTransport, PathReport};
pub(crate) use identity::{AddressedSignal, Certification, KeyBinding};
pub use identity::{IdentifiedSignIn, IssuerSeed};
pub use invariant::Violation;
pub use members::MemberChange;
pub use operation::{
    OperationOutcome, OperationRefusal, OperationVerdict, OperatorAction, OperatorCommand,
    PolicyFields,
};
pub use outcome::Applied;
pub(crate) use outcome::MatchOutcome;
pub use player::Player;
pub(crate) use player::{PlayerDeparture, RefusedRequest};
pub use policy::{JoinPolicy, Policy, Rules};
pub use query::event_log::{Event, EventLog, RegistryAndLog};
pub(crate) use query::presence::Company;
pub use query::window::{CutOff, Window, WindowEntry};
pub use record::{
    Answer, Caller, Client, ConnectionState, Cut, Dataset, Instance, Meta, Parting, Past, Peer,
    PendingRef, PendingRequest, Record, RecoveryProgress, Request, Section, Side,
};
pub(crate) use room::RoomChange;
pub use room::{
    Attributes, Authority, Ban, ChangeReceipt, CheckedSignIn, MemberCommand, Removal, ReplacedNode,
    Room, RoomNotice, StateWriter, StoredState, TokenAccess,
};
#[cfg(feature = "test-rules")]
pub use test_version::{Mark, Marks};

pub use crate::base::{
    departure::DepartureReason,
    room::{Expulsion, Grants, MemberAction, RoomError, StateBytes},
};

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::resume_unwind,
    thread,
};

use crate::base::ids::{HistoryId, Incarnation, InstanceId, SessionId, StoreId, Timestamp};
use index::Index;
use index::removal_order::ChangedRecords;
use index::sockets::Sockets;

/// All chains, repairs and EMNet entries.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    dataset: Dataset,
    index: Index,
    /// The records that have changed since the expiry and eviction orders were last updated (see
    /// `index::removal_order`).
    touched: ChangedRecords,
    /// A lower bound for the deadlines of the records in `touched`.
    earliest_touched_deadline: Timestamp,
    /// The records that have changed since the last [`Self::take_changed`]. A change is first noted
    /// in `touched`, and moves here when the expiry and eviction orders are updated.
    changed: ChangedRecords,
    /// Clients whose [`Client::is_abandoned`] flag may be out of date. Settling empties this set.
    abandonment_checks: BTreeSet<Serial>,
    /// Collects the result of the proposal that is being applied.
    applied: Applied,
    feed: feed::FeedDraft,
}

/// Two registries are equal if their datasets are equal. The other fields are derived from the
/// dataset, or are temporary.
impl PartialEq for Registry {
    fn eq(&self, other: &Self) -> bool {
        self.dataset == other.dataset
    }
}

impl Eq for Registry {}

/// Counts of what the registry holds, over all chains. They include clients that have crashed; the
/// operator sees [`ClusterCounts`] instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Clients, including those that are cut off.
    pub clients: u64,
    /// Clients that are cut off from the paths of their chains.
    pub cut_off: u64,
    /// Rooms with at least one client.
    pub chains: u64,
    /// Sockets with a pending request.
    pub asks: u64,
    /// Links between neighbours in paths.
    pub links: u64,
    /// Neighbours in paths that are not linked, and should be.
    pub broken_links: u64,
    /// Pending requests that came by RECONNECT.
    pub repairs_pending: u64,
    /// EMNet entries.
    pub peers: u64,
}

impl Registry {
    /// Rebuilds a registry, with all its indexes, from its persistent state.
    ///
    /// # Errors
    /// If the records contradict each other. That means that the dataset is damaged, or was written
    /// by a newer version.
    pub fn from_dataset(dataset: Dataset) -> Result<Self, Violation> {
        // Sorting the sockets takes as long as building all other indexes, so it gets its own
        // thread.
        let (sockets, mut index) = thread::scope(|scope| {
            let sockets = scope.spawn(|| Sockets::of(&dataset));
            let index = Index::build(&dataset, Sockets::default());
            (sockets.join(), index)
        });
        index.sockets = sockets.unwrap_or_else(|panic| resume_unwind(panic));
        let [touched, changed] = [dataset.meta.next_serial; 2].map(ChangedRecords::since);
        let mut registry = Self { dataset, index, touched, changed, ..Self::default() };
        // Settling restores the timers of open windows, which are not stored. A sound dataset was
        // settled before it was saved, so this must produce no message and no event.
        registry.settle();
        registry.update_removal_orders();
        registry.index.rank_changed();
        if !registry.applied.effects.is_empty() || !registry.applied.notes.is_empty() {
            return Err(Violation::new("two sockets that face each other ask and are not linked"));
        }
        registry.check_records()?;
        Ok(registry)
    }

    /// Applies one proposal. This is deterministic: equal registries are still equal after applying
    /// the same proposal.
    pub fn apply(&mut self, proposal: &Proposal) -> Applied {
        // Most commands send two messages: to a newcomer and to its neighbour.
        self.applied.effects.reserve(2 * proposal.commands.len());
        self.applied.notes.reserve(2 * proposal.commands.len());
        self.advance(proposal.at);
        let verdict = proposal.batch.map_or(Verdict::Applied, |batch| self.admit_batch(batch));
        if verdict == Verdict::Applied {
            for command in &proposal.commands {
                // The previous command may have set a deadline that is already due.
                self.advance(proposal.at);
                self.execute(command);
                self.settle();
                self.extend_feed();
            }
        }
        self.update_removal_orders();
        self.index.rank_changed();
        let feed = std::mem::take(&mut self.feed).events;
        Applied { verdict, feed, ..std::mem::take(&mut self.applied) }
    }

    /// Returns the records that have changed since the last call, each with its earlier value, or
    /// with `None` if the record is new. If [`Dataset::records`] no longer holds a returned serial,
    /// that record was removed.
    pub fn take_changed(&mut self) -> BTreeMap<Serial, Option<Box<Record>>> {
        let next = ChangedRecords::since(self.dataset.meta.next_serial);
        std::mem::replace(&mut self.changed, next).all(&self.dataset.records).collect()
    }

    /// Returns the persistent state. Cloning it is cheap, because the clone shares the records
    /// until either side changes them.
    pub fn dataset(&self) -> &Dataset {
        &self.dataset
    }

    /// Returns the log time of the last applied entry.
    pub fn now(&self) -> Timestamp {
        self.dataset.meta.now
    }

    /// Returns the settings in force.
    pub fn policy(&self) -> &Policy {
        &self.dataset.meta.policy
    }

    /// Returns the current incarnation of an instance; 0 if it was never started.
    pub fn incarnation(&self, instance: InstanceId) -> Incarnation {
        self.dataset.meta.instances.get(&instance).map_or_default(|known| known.incarnation)
    }

    /// Returns the instances whose sessions hold pending requests or protocol 2 clients, each with
    /// its current incarnation.
    pub fn instances_with_sessions(&self) -> Vec<(InstanceId, Incarnation)> {
        let known = self.dataset.meta.instances.iter();
        let holds = |id: InstanceId, incarnation: Incarnation| {
            let first = SessionId { instance: id, incarnation, connection: 0 };
            let mut later = self.index.sessions.from((first, index::LOWEST));
            later.next().is_some_and(|(session, _)| session.instance == id)
                || self.index.accounts.sessions_of(id, incarnation).next().is_some()
        };
        let current = known.map(|(id, known)| (*id, known.incarnation));
        current.filter(|(id, incarnation)| holds(*id, *incarnation)).collect()
    }

    /// Returns the time of the next deadline. A [`Command::Tick`] at that time processes it.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.index.timers.first().map(|(at, _)| at)
    }

    /// Returns the counts over all chains, in constant time.
    pub fn totals(&self) -> Totals {
        let tallies = &self.index.tallies;
        Totals {
            clients: self.index.clients(),
            cut_off: tallies.counts.cut_off,
            chains: tallies.by_size.len() as u64,
            asks: self.index.sessions.len() as u64,
            links: tallies.links,
            broken_links: tallies.gaps,
            repairs_pending: self.index.waiting.len() as u64,
            peers: self.index.peers.len() as u64,
        }
    }

    /// Accepts a batch only if it is the next batch of its instance's current incarnation, and
    /// records its number. An instance's commands thus take effect exactly once and in the order in
    /// which it proposed them, so a disconnect cannot overtake its CONNECT.
    fn admit_batch(&mut self, batch: BatchId) -> Verdict {
        let known = self.dataset.meta.instances.entry(batch.instance).or_default();
        if batch.incarnation != known.incarnation {
            Verdict::Stale
        } else if batch.number <= known.batches_through {
            Verdict::Duplicate
        } else if batch.number > known.batches_through + 1 {
            Verdict::Early
        } else {
            known.batches_through = batch.number;
            Verdict::Applied
        }
    }

    fn execute(&mut self, command: &Command) {
        // An older replica would not understand a command of a rules version that is not yet in
        // force, so every replica ignores it.
        if command.rules() > self.rules() {
            return;
        }
        match command {
            Command::AddPeer { session, source, address, candidate } => {
                self.add_peer(*session, *source, address, *candidate);
            }
            Command::AskIp { session, id } => self.take_peer(*session, *id),
            Command::Connect { session, source, chain, head, tail } => {
                self.connect(*session, *source, chain, head, tail);
            }
            Command::QueryStatus { session } => self.send_status(*session),
            Command::Delivered { session } => self.delivered(*session),
            Command::Disconnect { session } => self.disconnect(*session),
            Command::HalfClose { session } => self.half_close(*session),
            Command::Leave { session } => self.leave(*session),
            Command::Lose { session, part, link } => {
                self.report_lost_partner(*session, *part, *link)
            }
            Command::Reconnect { session, source, id, orphan } => {
                self.reconnect(*session, *source, id, &orphan.0);
            }
            Command::SetPolicy(policy) => self.set_policy(*policy),
            Command::DeleteJoinPolicy { chain } => self.drop_terms(chain),
            Command::SetJoinPolicy(terms) => self.set_terms(terms),
            Command::SignIn(request) => self.sign_in(request, None, None),
            Command::Start { instance, incarnation } => self.start(*instance, *incarnation),
            Command::Tick => {}
            Command::SetHistoryId { history } => {
                self.dataset.meta.history.get_or_insert(*history);
            }
            Command::UpgradeRules { rules } => self.raise(*rules),
            Command::Late(request) => self.execute_late(request),
            Command::AcceptProbes(session) => self.accept_probes(*session),
            Command::SetAbandonedRetention(ms) => self.set_abandoned_retention(*ms),
            Command::DropChain(chain) => self.drop_clients(chain),
            Command::Signal(signal) => self.signal(signal),
            Command::ReportPath(report) => self.report_path(*report),
            Command::SetIssuer(seed) => drop(self.dataset.meta.issuer.get_or_insert(*seed)),
            Command::SignInWithKeys(it) => self.sign_in(&it.request, Some(it.keys), None),
            Command::SignInChecked(it) => self.sign_in_checked(it),
            Command::BackEnd(order) => {
                let result = self.execute_order(order);
                self.applied.back_end_results.push((order.id, result));
            }
            Command::EndHandshake(session) => self.end_handshake(*session),
            Command::Unresponsive(instance) => self.excuse_probed_at(*instance),
            Command::Behind(_) => self.extend_recovery(),
            Command::TurnedAway(secret) => self.excuse_turned_away(secret),
            Command::MarkPage(session) => self.mark_page(*session),
            Command::Room(command) => self.execute_in_room(command),
            Command::Expel(order) => self.expel_and_ban(order, None),
            Command::Operate(operation) => self.execute_operation(operation),
            Command::Farewell(farewell) => self.remember_farewell(farewell),
            #[cfg(feature = "test-rules")]
            Command::Mark(_) => self.mark(),
        }
    }

    /// Records the cluster's membership as of the log entry with index `entry`: the id and the
    /// store of each instance. A known instance that is no longer listed is marked as removed by
    /// that entry. Its record stays, so that its id is not used again.
    pub fn members_changed(
        &mut self,
        entry: u64,
        members: impl IntoIterator<Item = (InstanceId, Option<StoreId>)>,
    ) {
        let members: BTreeMap<_, _> = members.into_iter().collect();
        for (instance, store) in &members {
            let known = self.dataset.meta.instances.entry(*instance).or_default();
            known.store = known.store.or(*store);
            known.removed_by = None;
        }
        for (instance, known) in &mut self.dataset.meta.instances {
            if !members.contains_key(instance) {
                known.removed_by.get_or_insert(entry);
            }
        }
    }

    /// Returns the record of an instance; `None` if no log entry has ever named its id.
    pub fn instance(&self, instance: InstanceId) -> Option<&Instance> {
        self.dataset.meta.instances.get(&instance)
    }

    /// Returns the history id, which tells apart clusters that were bootstrapped under the same
    /// cluster id. It is `None` until the first leader has chosen it.
    pub fn history(&self) -> Option<HistoryId> {
        self.dataset.meta.history
    }

    /// Returns the rules in force.
    pub fn rules(&self) -> Rules {
        self.dataset.meta.rules
    }

    fn set_policy(&mut self, policy: Policy) {
        if self.dataset.meta.policy != policy {
            self.reconfigure(|meta| meta.policy = policy);
        }
    }

    /// Upgrades to a newer rules version, and initialises the state that the new rules add.
    fn raise(&mut self, rules: Rules) {
        let before = self.rules();
        if rules > before {
            self.reconfigure(|meta| meta.rules = rules);
        }
        if before < Rules::V3 && rules >= Rules::V3 {
            self.mark_all_abandoned();
        }
        if before < Rules::V5 && rules >= Rules::V5 {
            self.begin_all_memberships();
        }
        if before < Rules::V14 && rules >= Rules::V14 {
            self.separate_kinds();
        }
    }

    /// Changes the settings or the rules version. The deadlines of all records depend on both, and
    /// such changes are rare, so this simply rebuilds the index.
    fn reconfigure(&mut self, change: impl FnOnce(&mut Meta)) {
        self.update_removal_orders();
        change(&mut self.dataset.meta);
        self.rebuild_index();
    }

    fn rebuild_index(&mut self) {
        // The new index includes the touched records, so they must not be applied to it again.
        self.update_removal_orders();
        let sockets = std::mem::take(&mut self.index.sockets);
        self.index = Index::build(&self.dataset, sockets);
    }

    fn next_serial(&mut self) -> Serial {
        let serial = self.dataset.meta.next_serial;
        self.dataset.meta.next_serial = Serial(serial.0 + 1);
        serial
    }

    /// Adds a record under a new serial. Records must be changed only through this method and the
    /// methods below, which keep the index up to date.
    fn insert(&mut self, record: Record) -> Serial {
        let serial = self.next_serial();
        self.index.update(serial, None, Some(&record));
        self.dataset.records.insert(serial, record);
        self.touch(serial, None);
        serial
    }

    /// Removes a record. A client's account and attributes are removed with it.
    fn remove(&mut self, serial: Serial) -> Option<Record> {
        let record = self.dataset.records.remove(serial)?;
        self.index.update(serial, Some(&record), None);
        self.touch(serial, Some(&record));
        if let Some(account) = self.index.accounts.of(serial) {
            self.remove(account);
        }
        if let Some(attributes) = self.index.rooms.attributes.get(&serial) {
            self.remove(*attributes);
        }
        Some(record)
    }

    fn edit(&mut self, serial: Serial, change: impl FnOnce(&mut Record)) {
        let Some(record) = self.dataset.records.get_mut(serial) else { return };
        let old = record.clone();
        change(record);
        self.index.update(serial, Some(&old), Some(record));
        self.touch(serial, Some(&old));
    }

    fn edit_client(&mut self, serial: Serial, change: impl FnOnce(&mut Client)) {
        self.edit(serial, |record| {
            if let Some(client) = record.client_mut() {
                change(client);
            }
        });
    }

    /// Changes fields of a client that the index assumes to be constant, such as its sockets. The
    /// client is removed from the index and inserted again, and keeps its position.
    fn reindex_client(&mut self, serial: Serial, change: impl FnOnce(&mut Client)) {
        let Some(record) = self.dataset.records.get_mut(serial) else { return };
        let old = record.clone();
        self.index.update(serial, Some(&old), None);
        record.client_mut().map(change);
        self.index.update(serial, None, Some(record));
        self.touch(serial, Some(&old));
    }

    fn tell(&mut self, session: SessionId, message: Message, then: AfterSend) {
        self.applied.effects.push(Effect::Tell { session, message, then });
    }

    /// Closes a session because it will get no further message. A session that represents a
    /// protocol 2 client stays open.
    fn release(&mut self, session: SessionId, why: CloseReason) {
        if self.index.accounts.at(session).is_none() {
            self.applied.effects.push(Effect::Release { session, why });
        }
    }

    /// Refuses a request, with the notice that its cause has or else with a [`Refusal`].
    fn refuse(&mut self, session: SessionId, player: Player, cause: RefusalCause) {
        if let RefusalCause::Room(notice) = &cause {
            self.notify(session, RoomNotice::clone(notice));
        } else {
            self.applied.effects.push(Effect::Refuse { session, why: cause.refusal() });
        }
        self.note_refusal(session, player, cause);
    }

    fn note_refusal(&mut self, session: SessionId, player: Player, cause: RefusalCause) {
        let what = EventKind::Refused(cause.clone());
        self.note(RegistryEvent { about: player.sockets, session: Some(session), what });
        self.applied.refusals.push(RefusedRequest { session, player, cause });
    }

    fn note(&mut self, note: RegistryEvent) {
        self.applied.notes.push(note);
    }
}
