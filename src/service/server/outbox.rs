//! Routes the registry's effects to the sessions of this instance.
//!
//! One dispatcher task passes effects in order, and each legacy message is written before the next
//! effect is handled. So the head of a link is answered before its tail, if both clients are
//! connected here. The updates of one entry for a protocol 2 client share a write.
//!
//! A session belongs to the incarnation in which it began, and is closed when that incarnation
//! ends.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use tokio::sync::Notify;

use super::{
    RefusalLog, Rejection,
    certifier::Certifier,
    connection::{Connection, SessionCommand},
    counters::count_notification,
    encode, encode_with_key,
    notice::encode_notice,
};
use crate::{
    base::{
        ids::{Incarnation, InstanceId, MemberId, MemberIdExt as _, SessionId},
        keys::MemberKey,
        limits::UNSENT_BYTES_MAX,
        log,
    },
    net::sequence_map::SequenceMap,
    registry::{
        AddressedSignal, AfterSend, Certification, Effect, LinkSignal, LinkedBy, Message,
        Notification, RefusedRequest, RoomNotice, Serial,
    },
    telemetry::metrics::Metrics,
    wire::v2::ServerMessage,
};

/// Delivers effects to the sessions of one instance.
#[derive(Debug)]
pub struct Outbox {
    instance: InstanceId,
    metrics: Metrics,
    sessions: Mutex<Sessions>,
    /// Whether the instance has reached no leader for a while.
    is_unavailable: AtomicBool,
    availability_changed: Notify,
    certifier: Certifier,
    refusals: Arc<RefusalLog>,
    /// The number of sessions that are yet to be asked to move to another instance.
    moves_allowed: AtomicU64,
}

#[derive(Debug, Default)]
struct Sessions {
    incarnation: Incarnation,
    /// The connections by their number, each with the incarnation in which it began.
    connections: SequenceMap<(Incarnation, Arc<Connection>)>,
}

/// Messages for a client that are held back until the end of their Raft entry, to share a write.
/// Sending and receiving packets is the largest cost of a join.
struct Corked {
    connection: Arc<Connection>,
    bytes: Vec<u8>,
    /// Whether `bytes` begins with WELCOME, which the session's task waits for.
    is_answer: bool,
}

impl Corked {
    fn has_room_for(&self, next: &Self) -> bool {
        !next.is_answer && self.bytes.len() + next.bytes.len() <= UNSENT_BYTES_MAX / 2
    }

    fn send(self) {
        match self.is_answer {
            true => self.connection.send_answer(&self.bytes, true),
            false => self.connection.send(&self.bytes, AfterSend::Stay),
        }
    }
}

/// Returns the client that a notification introduces because of a join.
fn partner_of(news: &Notification) -> Option<Serial> {
    let Notification::Partner(update) = news else { return None };
    update.peer.as_ref().filter(|_| update.by == LinkedBy::Join).map(|(partner, _)| *partner)
}

impl Outbox {
    /// Creates an empty outbox, before the first incarnation.
    pub fn new(instance: InstanceId, metrics: Metrics) -> Self {
        let (is_unavailable, availability_changed) = (AtomicBool::new(false), Notify::new());
        Self {
            instance,
            refusals: Arc::new(RefusalLog::new(metrics.clone())),
            metrics,
            sessions: Mutex::default(),
            is_unavailable,
            availability_changed,
            certifier: Certifier::new(),
            moves_allowed: AtomicU64::new(0),
        }
    }

    pub(super) fn instance(&self) -> InstanceId {
        self.instance
    }

    pub(crate) fn refusals(&self) -> &Arc<RefusalLog> {
        &self.refusals
    }

    /// Records the registry's refusals of this outbox's sessions, and ignores all others.
    pub(super) fn record_refusals(&self, refusals: &[RefusedRequest]) {
        for RefusedRequest { session, player, cause } in refusals {
            if let Some(connection) = self.connection(*session) {
                let _span = log::debug_span!("request", id = %session).entered();
                let why = Rejection::Refused(cause.clone());
                self.refusals.record(&connection, player.clone(), &why);
            }
        }
    }

    /// Has up to `count` sessions ask their clients to move to another instance. Returns how much
    /// of the previous count was not used.
    pub(crate) fn allow_moves(&self, count: u64) -> u64 {
        self.moves_allowed.swap(count, Ordering::Relaxed)
    }

    /// Records whether the instance is unable to answer requests. Protocol 2 clients are then
    /// redirected to another instance.
    pub fn set_deaf(&self, is_unavailable: bool) {
        self.is_unavailable.store(is_unavailable, Ordering::Relaxed);
        self.availability_changed.notify_waiters();
    }

    /// Waits until the instance is unable to answer requests.
    pub(super) async fn unavailable(&self) {
        self.wait_for_availability(false).await;
    }

    /// Waits until the instance is able to answer requests.
    pub(super) async fn available(&self) {
        self.wait_for_availability(true).await;
    }

    async fn wait_for_availability(&self, is_available: bool) {
        loop {
            let changed = self.availability_changed.notified();
            if self.is_unavailable.load(Ordering::Relaxed) != is_available {
                return;
            }
            changed.await;
        }
    }

    /// Begins a new incarnation and closes the sessions of the previous incarnation.
    pub fn begin(&self, incarnation: Incarnation) {
        self.lock().incarnation = incarnation;
        self.stop_all();
    }

    /// Delivers the effects for this outbox's sessions in order, and ignores all other effects.
    /// Never blocks: bytes that a slow reader's socket does not accept are left to its session's
    /// task.
    pub fn dispatch(&self, effects: &[Effect]) {
        self.dispatch_with_keys(effects, &[], &BTreeMap::new());
    }

    /// Delivers the effects for this outbox's sessions in order, without blocking. Each WELCOME
    /// that has an entry in `certifications` is sent with its client's signed certificate. A
    /// client that takes parcels is sent the key of a partner that is in `keys`.
    pub(crate) fn dispatch_with_keys(
        &self,
        effects: &[Effect],
        certifications: &[Certification],
        keys: &BTreeMap<Serial, MemberKey>,
    ) {
        let mut corked = BTreeMap::<u64, Corked>::new();
        for (index, effect) in effects.iter().enumerate() {
            let Some(connection) = self.connection(effect.session()) else { continue };
            log::trace!(request = %effect.session(), ?effect, "dispatching an effect");
            let number = effect.session().connection;
            let earlier = corked.remove(&number);
            if let Effect::Tell { message: Message::News(news), .. } = effect {
                count_notification(&self.metrics, news);
            }
            let Effect::Tell {
                message: message @ Message::News(news), then: AfterSend::Stay, ..
            } = effect
            else {
                earlier.into_iter().for_each(Corked::send);
                self.deliver(&connection, effect);
                continue;
            };
            let is_answer = matches!(news, Notification::Welcome { .. });
            let found = certifications.binary_search_by_key(&index, |it| it.effect);
            let has_parcels = connection.has_parcels();
            let certified = |at| self.certifier.welcome(news, &certifications[at], has_parcels);
            let key = partner_of(news).filter(|_| has_parcels).and_then(|it| keys.get(&it));
            let welcome = found.ok().and_then(certified);
            let bytes = welcome.unwrap_or_else(|| encode_with_key(message, key.copied()));
            let mut next = Corked { connection, bytes, is_answer };
            match earlier {
                Some(mut earlier) if earlier.has_room_for(&next) => {
                    earlier.bytes.append(&mut next.bytes);
                    next = earlier;
                }
                Some(earlier) => earlier.send(),
                None => {}
            }
            corked.insert(number, next);
        }
        corked.into_values().for_each(Corked::send);
    }

    fn deliver(&self, connection: &Connection, effect: &Effect) {
        match effect {
            Effect::Tell { message, then, .. } => match message {
                Message::PeerAdded { .. }
                | Message::PeerFound { .. }
                | Message::News(Notification::Welcome { .. }) => {
                    connection.send_answer(&encode(message), true);
                }
                Message::PeerFailed => connection.send_answer(&encode(message), false),
                Message::Link { .. } | Message::Repair { .. } | Message::News(_) => {
                    connection.send(&encode(message), *then);
                }
            },
            Effect::Release { why, .. } => connection.send_command(SessionCommand::Release(*why)),
            Effect::Refuse { why, .. } => connection.send_command(SessionCommand::Refused(*why)),
            // Drop the signal. Otherwise a neighbour could overflow a slow reader's buffer and end
            // its session.
            Effect::Signal(_) if connection.is_congested() => {
                self.metrics.v2_signals.with_label_values(&["slow_reader"]).inc();
            }
            Effect::Signal(LinkSignal { part, link, data, vicinity, .. }) => {
                self.metrics.v2_signals.with_label_values(&["delivered"]).inc();
                let signal =
                    ServerMessage::Signal { part: *part, link: link.0, data, near: *vicinity };
                connection.send(&signal.encode(), AfterSend::Stay);
            }
            // These answer a stored CONNECT without keys, which no session here proposes.
            Effect::EncryptionRequired(_) | Effect::IdentityRequired(_) => {}
            Effect::Room(_, notice) => self.send_notice(connection, notice),
        }
    }

    fn send_notice(&self, connection: &Connection, notice: &RoomNotice) {
        if let RoomNotice::Done { result, .. } = notice {
            let outcome = result.map_or_else(|why| why.as_str(), |_| "done");
            self.metrics.room_requests.with_label_values(&[outcome]).inc();
        }
        let (bytes, code) = encode_notice(notice);
        code.inspect(|code| self.metrics.v2_errors.with_label_values(&[code]).inc());
        connection.send(&bytes, if code.is_some() { AfterSend::Close } else { AfterSend::Stay });
    }

    /// Queues a signal or a parcel from any member, behind all other messages.
    pub(crate) fn dispatch_member_signal(&self, signal: &AddressedSignal) {
        let Some(connection) = self.connection(signal.session) else { return };
        let head = signal.socket.endpoint();
        let (node, ip) = (MemberId::from_raw(signal.from.0), (head.ip, head.port).into());
        let backlog = &self.metrics.member_signal_backlog;
        if let Some(data) = AddressedSignal::parcel_in(&signal.data) {
            let line = || ServerMessage::Parcel { node, data }.encode();
            let outcome = match connection.has_parcels() {
                true if connection.queue_parcel(line(), backlog) => "delivered",
                true => "slow_reader",
                false => "unwanted",
            };
            return self.metrics.parcels.with_label_values(&[outcome]).inc();
        }
        let line =
            ServerMessage::MemberSignal { node, ip, data: &signal.data, near: signal.vicinity }
                .encode();
        let is_queued = connection.queue_signal(line, backlog);
        let outcome = if is_queued { "delivered" } else { "slow_reader" };
        self.metrics.member_signals.with_label_values(&[outcome]).inc();
    }

    /// Returns the number of sessions.
    pub fn sessions(&self) -> usize {
        self.lock().connections.len()
    }

    /// Closes every session. Their requests stay pending in the registry, because the clients will
    /// reconnect to another instance.
    pub fn stop_all(&self) {
        self.connections().iter().for_each(|it| it.send_command(SessionCommand::Stop));
    }

    /// Has every session check whether its client knows the current addresses of the instances.
    pub(super) fn note_new_addresses(&self) {
        self.connections().iter().for_each(|connection| connection.note_new_addresses());
    }

    fn connections(&self) -> Vec<Arc<Connection>> {
        self.lock().connections.iter().map(|(_, (_, connection))| Arc::clone(connection)).collect()
    }

    /// Registers a connection until the result is dropped.
    pub(super) fn register(self: &Arc<Self>, connection: &Arc<Connection>) -> Registration {
        let mut sessions = self.lock();
        let (instance, incarnation) = (self.instance, sessions.incarnation);
        let number = sessions.connections.push((incarnation, Arc::clone(connection)));
        Registration {
            outbox: Arc::clone(self),
            session: SessionId { instance, incarnation, connection: number },
        }
    }

    fn connection(&self, session: SessionId) -> Option<Arc<Connection>> {
        if session.instance != self.instance {
            return None;
        }
        // Check the incarnation, because an earlier process used the same connection numbers, and
        // its Raft entries may be applied only now.
        let (incarnation, connection) = self.lock().connections.get(session.connection).cloned()?;
        (incarnation == session.incarnation).then_some(connection)
    }

    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().expect("no task panics while holding it")
    }
}

/// A connection's entry in the outbox, removed on drop.
#[derive(Debug)]
pub(super) struct Registration {
    outbox: Arc<Outbox>,
    session: SessionId,
}

impl Registration {
    pub(super) fn session(&self) -> SessionId {
        self.session
    }

    pub(super) fn outbox(&self) -> Arc<Outbox> {
        Arc::clone(&self.outbox)
    }

    pub(super) fn refusals(&self) -> &RefusalLog {
        &self.outbox.refusals
    }

    pub(super) fn certifier(&self) -> &Certifier {
        &self.outbox.certifier
    }

    /// Returns whether one more client may be asked to move to another instance, and if so deducts
    /// it from the count of [`Outbox::allow_moves`].
    pub(super) fn take_move(&self) -> bool {
        let allowed = &self.outbox.moves_allowed;
        allowed.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1)).is_ok()
    }

    /// Returns whether the instance is unable to answer requests.
    pub(super) fn is_unavailable(&self) -> bool {
        self.outbox.is_unavailable.load(Ordering::Relaxed)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.outbox.lock().connections.remove(self.session.connection);
    }
}
