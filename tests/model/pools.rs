//! A model of seats and quick match: a second implementation of rules 43, 44 and 47. It takes from
//! the registry only which clients are members, away or excused, because the main model checks
//! that. It predicts the room or the refusal of every CONNECT, and the clients of every room.
//!
//! The sequences also take backups and restore them. Whatever the rules say, a player that was live
//! at a restore must get its seat back.

#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    clippy::wildcard_enum_match_arm,
    reason = "a test fails by panicking, and names its seed"
)]

use std::collections::{BTreeMap, BTreeSet};

use emnetchain_common::base::ids::{
    ChainName, HeadAddr, Incarnation, InstanceId, SessionId, Socket, Source, TailAddr, Timestamp,
};
use emnetchain_service::registry::{
    Applied, BackEndAction, BackEndCommand, BanTarget, BoundKeys, CheckedSignIn, Command, Dataset,
    Effect, Expulsion, Grace, MemberAction, MemberCommand, Policy, Profile, Proposal, Registry,
    RoomNotice, Rules, SecretHash, Serial, SignIn, TokenAccess,
};

use crate::{TestRng, mirror::Mirror, rooms::welcome_in};

const RETENTION_MS: u64 = 20_000;
const BAN_MS: u64 = 30_000;
const RECOVERY_MS: u64 = 30_000;

/// Each player has one secret, and is one user.
const PLAYERS: usize = 12;

#[derive(Clone)]
struct Client {
    id: u64,
    room: String,
    session: Option<SessionId>,
    /// The process that sent the client's last CONNECT.
    run: u64,
    /// Whether it has named the pool without a grace, and may not have read the answer.
    may_ask_again: bool,
}

/// Something by which a room keeps a player out.
#[derive(Clone)]
struct Exclusion {
    room: String,
    player: usize,
    /// The refused process, or `None` for a ban of all the player's processes.
    run: Option<u64>,
    until: u64,
    is_displacement: bool,
}

/// A backup, and the model's state at that time.
#[derive(Clone)]
struct Backup {
    dataset: Dataset,
    closed: BTreeSet<String>,
    exclusions: Vec<Exclusion>,
    clients: BTreeMap<usize, Client>,
}

/// The recovery from a restore.
struct Recovery {
    until: u64,
    /// The clients of the backup have lower ids.
    first_id: u64,
    /// The rooms that the pool had had before the restore.
    rooms: Vec<String>,
    /// The live players that have yet to return, with their rooms.
    awaited: BTreeMap<usize, String>,
}

#[derive(Default)]
struct World {
    registry: Registry,
    mirror: Mirror,
    now: u64,
    counter: u64,
    incarnation: u64,
    seats: usize,
    pool: String,
    /// Every room that the pool has had, the oldest first.
    rooms: Vec<String>,
    closed: BTreeSet<String>,
    exclusions: Vec<Exclusion>,
    clients: BTreeMap<usize, Client>,
    runs: [u64; PLAYERS],
    backup: Option<Backup>,
    recovery: Option<Recovery>,
    /// How often each outcome of a CONNECT has occurred.
    outcomes: BTreeMap<&'static str, u64>,
}

impl World {
    fn apply(&mut self, command: Command) -> Applied {
        let (at, commands) = (Timestamp(self.now), vec![command]);
        let outcome = self.registry.apply(&Proposal { at, batch: None, commands });
        outcome.feed.iter().for_each(|event| self.mirror.follow(event).unwrap());
        outcome
    }

    /// Returns the ids of a room's members, the host first.
    fn members(&self, room: &str) -> Vec<u64> {
        let room = ChainName(room.into());
        self.registry.chain_members(&room, Serial(0)).map(|(_, it)| it.client.0).collect()
    }

    fn is_restored(&self, room: &str) -> bool {
        self.recovery.as_ref().is_some_and(|it| it.rooms.iter().any(|it| it == room))
    }

    /// Counts the members of a room that are away, or have hung up.
    fn missing(&self, room: &str) -> usize {
        let is_missing = |client: &&Client| {
            let account = self.registry.account_of(Serial(client.id)).unwrap();
            let is_expected = client.session.is_some()
                || client.may_ask_again
                || account.grace != Grace::default();
            account.membership.is_some_and(|it| it.is_away || !is_expected)
        };
        self.clients.values().filter(|it| it.room == room).filter(is_missing).count()
    }

    fn is_offered(&self, room: &str, player: usize) -> bool {
        let keeps_out =
            |it: &Exclusion| it.run.is_none() || it.player == player && !it.is_displacement;
        (self.missing(room) + 1..self.seats).contains(&self.members(room).len())
            && !self.is_restored(room)
            && !self.closed.contains(room)
            && self.exclusions.iter().all(|it| it.room != room || !keeps_out(it))
    }

    /// Returns the outcome of a CONNECT, and its room unless that is new.
    fn predict(&self, player: usize, named: &str) -> (&'static str, Option<String>) {
        let own = self.clients.get(&player).map(|it| it.room.clone());
        if named == self.pool {
            let offered = self.rooms.iter().filter(|room| self.is_offered(room, player));
            let offered = offered.min_by_key(|room| self.missing(room) > 0);
            let has_seat = |room: &String| match self.is_restored(room) {
                true => self.members(room).contains(&self.clients[&player].id),
                false => !self.members(room).is_empty(),
            };
            return match (own.filter(has_seat), offered) {
                (Some(room), _) => ("returned", Some(room)),
                (None, Some(room)) => ("joined", Some(room.clone())),
                (None, None) => ("created", None),
            };
        }
        let find = |run| {
            self.exclusions
                .iter()
                .rfind(|it| (&*it.room, it.player, it.run) == (named, player, run))
        };
        let members = self.members(named).len();
        let outcome = match find(Some(self.runs[player])).or_else(|| find(None)) {
            _ if own.as_deref() == Some(named) => "resumed",
            Some(exclusion) if exclusion.is_displacement => "displaced",
            Some(_) => "removed",
            None if self.is_restored(named) && members < self.seats => "readmitted",
            None if self.is_restored(named) => "full",
            None if members == 0 || self.closed.contains(named) => "closed",
            None if members == self.seats => "full",
            None => "invited",
        };
        (outcome, Some(named.to_owned()))
    }

    fn request(&mut self, player: usize, named: &str, grace_ms: u16) -> CheckedSignIn {
        self.counter += 1;
        let (instance, incarnation) = (InstanceId(1), Incarnation(self.incarnation));
        let host = player as u8 + 1;
        let socket = |port| Socket::parse(&format!("10.0.0.{host}:{port}")).unwrap();
        let request = SignIn {
            session: SessionId { instance, incarnation, connection: self.counter },
            source: Source::of([10, 0, 0, host].into()),
            chain: ChainName(named.into()),
            token: None,
            needs_terms: false,
            head: HeadAddr(socket(1)),
            tail: TailAddr(socket(2)),
            secret: SecretHash([host; 32]),
            seq: self.counter,
            profile: Profile::default(),
        };
        let keys = BoundKeys::new([host; 32], self.runs[player] + 1, true).with_grace_ms(grace_ms);
        let access = TokenAccess::Granted { user: player.to_string().into(), size: None };
        CheckedSignIn::new(request, Some(keys), access)
    }

    fn sign_in(&mut self, player: usize, named: &str, random: &mut TestRng) {
        let (expected, room) = self.predict(player, named);
        *self.outcomes.entry(expected).or_default() += 1;
        let members = room.as_ref().map_or_default(|room| self.members(room));
        let grace_ms = random.pick(&[0, 0, 5_000]);
        let request = self.request(player, named, grace_ms);
        let session = request.request.session;
        let outcome = self.apply(Command::SignInChecked(Box::new(request)));
        self.check_return(player, named, &outcome);
        let Some((id, given)) = welcome_in(&outcome) else {
            return assert_eq!(refusal_in(&outcome), expected);
        };
        let is_known = ["resumed", "returned"].contains(&expected);
        assert!(is_known || ["created", "invited", "joined", "readmitted"].contains(&expected));
        match room {
            Some(room) => assert_eq!(given, room),
            None => {
                let number = |room: &str| room[self.pool.len()..].parse::<u64>().unwrap();
                assert!(self.rooms.iter().all(|earlier| number(earlier) < number(&given)));
                self.rooms.push(given.clone());
            }
        }
        if self.clients.values().all(|it| it.room != given) {
            self.closed.remove(&given);
        }
        let before = self.clients.remove(&player);
        assert_eq!(before.as_ref().is_some_and(|it| it.id == id), is_known);
        let others = Vec::from_iter(self.clients.iter().filter(|(_, it)| it.room == given));
        if others.len() == self.seats {
            let former = others.into_iter().filter(|(_, it)| !members.contains(&it.id));
            let oldest = *former.min_by_key(|(_, it)| it.id).unwrap().0;
            let id = self.clients[&oldest].id;
            match self.recovery.as_ref().is_some_and(|it| id < it.first_id) {
                true => _ = self.clients.remove(&oldest),
                false => self.remove(oldest, RETENTION_MS, true),
            }
        }
        let (session, run) = (Some(session), self.runs[player]);
        let may_ask_again = named == self.pool && grace_ms == 0;
        self.clients.insert(player, Client { id, room: given, session, run, may_ask_again });
    }

    /// Checks that a live player gets its seat back after a restore. Only a removal or a ban, or a
    /// stranger that has named its room, may prevent that.
    fn check_return(&mut self, player: usize, named: &str, outcome: &Applied) {
        let Some(Recovery { awaited, .. }) = &mut self.recovery else { return };
        if awaited.remove(&player).is_none_or(|room| room != named) {
            return awaited.retain(|_, room| room != named);
        }
        let mut ordered = self.exclusions.iter().filter(|it| !it.is_displacement);
        let is_excluded = ordered.any(|it| it.player == player && it.room == named);
        let is_back = welcome_in(outcome).is_some();
        assert!(is_back || is_excluded, "a live player has ended: {}", refusal_in(outcome));
    }

    fn back_up(&mut self) {
        self.backup = Some(Backup {
            dataset: self.registry.dataset().clone(),
            closed: self.closed.clone(),
            exclusions: self.exclusions.clone(),
            clients: self.clients.clone(),
        });
    }

    /// Restores the latest backup, which may have been restored before.
    fn restore(&mut self) {
        let Some(Backup { dataset, closed, exclusions, clients }) = self.backup.clone() else {
            return;
        };
        let mut awaited = self.recovery.take().map_or_default(|it| it.awaited);
        let live = self.clients.iter().filter(|(_, it)| it.session.is_some());
        awaited.extend(live.map(|(player, it)| (*player, it.room.clone())));
        awaited.retain(|player, room| {
            exclusions.iter().all(|it| it.player != *player || it.room != *room)
        });
        (self.closed, self.exclusions, self.clients) = (closed, exclusions, clients);
        self.registry = Registry::from_dataset(dataset).unwrap();
        (self.now, self.mirror) = (self.registry.now().0, Mirror::of(&self.registry));
        self.counter += 1;
        let unix_ms = 1_800_000_000_000 + 1000 * self.counter;
        let (first_id, rooms) = (1000 * unix_ms, self.rooms.clone());
        self.recovery = Some(Recovery { until: 0, first_id, rooms, awaited });
        self.restart_instance();
        self.registry.leave_history_at(unix_ms);
        self.registry = Registry::from_dataset(self.registry.dataset().clone()).unwrap();
        self.mirror = Mirror::of(&self.registry);
        self.restart_instance();
    }

    fn restart_instance(&mut self) {
        self.incarnation += 1;
        let incarnation = Incarnation(self.incarnation);
        self.apply(Command::Start { instance: InstanceId(1), incarnation });
        for client in self.clients.values_mut().filter(|it| it.session.is_some()) {
            (client.session, client.may_ask_again) = (None, false);
        }
        self.recovery.iter_mut().for_each(|it| it.until = self.now + RECOVERY_MS);
    }

    fn remove(&mut self, player: usize, remembered_ms: u64, is_displacement: bool) {
        let Client { room, run, .. } = self.clients.remove(&player).unwrap();
        let (run, until) = (Some(run), self.now + remembered_ms);
        self.exclusions.push(Exclusion { room, player, run, until, is_displacement });
    }

    fn ban(&mut self, player: usize, room: String) {
        if self.clients.get(&player).is_some_and(|it| it.room == room) {
            self.remove(player, BAN_MS, false);
        }
        let until = self.now + BAN_MS;
        self.exclusions.push(Exclusion { room, player, run: None, until, is_displacement: false });
    }

    /// Lets the host of a room close it, open it, or remove a client.
    fn moderate(&mut self, room: String, random: &mut TestRng) {
        let host = self.members(&room).first().copied();
        let host = self.clients.values().find(|it| Some(it.id) == host);
        let Some((host, Some(session))) = host.map(|it| (it.id, it.session)) else { return };
        let other = self.clients.iter().find(|(_, it)| it.room == room && it.id != host);
        let action = match other.map(|(player, it)| (*player, it.id)) {
            Some((player, id)) if random.percent(40) => {
                let ban_ms = random.pick(&[0, BAN_MS]);
                match ban_ms {
                    0 => self.remove(player, RETENTION_MS, false),
                    _ => self.ban(player, room),
                }
                MemberAction::Remove(Expulsion::new(id, String::new(), ban_ms))
            }
            _ => MemberAction::SetClosed(!self.closed.remove(&room) && self.closed.insert(room)),
        };
        self.counter += 1;
        self.apply(Command::Room(Box::new(MemberCommand::new(session, self.counter, action))));
    }

    fn step(&mut self, random: &mut TestRng) {
        let player = random.under(PLAYERS as u64) as usize;
        let session = self.clients.get(&player).and_then(|it| it.session);
        let recent = self.rooms.iter().rev().take(6).nth(random.under(6) as usize).cloned();
        let awaited = self.recovery.as_ref().and_then(|it| it.awaited.get(&player)).cloned();
        if let Some(room) = awaited.filter(|_| random.percent(80)) {
            return self.sign_in(player, &room, random);
        }
        match (random.under(21), session, recent) {
            (0..3, Some(session), _) => {
                let has_read_welcome = random.percent(70);
                if has_read_welcome {
                    self.apply(Command::EndHandshake(session));
                }
                self.apply(Command::Disconnect { session });
                let client = self.clients.get_mut(&player).unwrap();
                client.session = None;
                client.may_ask_again &= !has_read_welcome;
            }
            (3, Some(session), _) => {
                self.apply(Command::Leave { session });
                self.clients.remove(&player);
            }
            (4..7, ..) => {
                self.now += random.pick(&[1_000, 4_000, 4_000, 13_000]);
                self.exclusions.retain(|it| self.now < it.until);
                self.recovery.take_if(|it| it.until <= self.now);
                self.apply(Command::Tick);
            }
            (7, ..) if random.percent(20) => self.restart_instance(),
            (20, ..) if random.percent(30) => self.back_up(),
            (20, ..) if random.percent(25) => self.restore(),
            (8, _, Some(room)) => self.moderate(room, random),
            (9, _, Some(room)) if random.percent(20) => {
                let (target, reason) = (BanTarget::User(player.to_string().into()), String::new());
                let action = BackEndAction::Ban { target, reason, ban_ms: BAN_MS };
                let order = BackEndCommand::new(ChainName(room.as_str().into()), 0, action);
                self.apply(Command::BackEnd(Box::new(order)));
                self.ban(player, room);
            }
            (kind, _, recent) => {
                self.runs[player] += u64::from(random.percent(15));
                let own = self.clients.get(&player).map(|it| &it.room);
                let last =
                    self.exclusions.iter().rfind(|it| it.player == player).map(|it| &it.room);
                let named = match kind {
                    10..13 => own.or(last).cloned(),
                    13..15 => recent,
                    _ => None,
                };
                self.sign_in(player, &named.unwrap_or_else(|| self.pool.clone()), random);
            }
        }
    }

    fn compare(&self) {
        assert_eq!(self.registry.totals().clients, self.clients.len() as u64);
        for Client { id, room, .. } in self.clients.values() {
            assert_eq!(*self.registry.account_of(Serial(*id)).unwrap().chain.0, **room);
            assert!(self.members(room).len() <= self.seats);
        }
        assert_eq!(self.mirror, Mirror::of(&self.registry));
        self.registry.check().unwrap();
    }
}

fn refusal_in(outcome: &Applied) -> &'static str {
    match &outcome.deferred[..] {
        [Effect::Room(_, RoomNotice::Displaced)] => "displaced",
        [Effect::Room(_, RoomNotice::Expelled { .. })] => "removed",
        [Effect::Room(_, RoomNotice::Closed | RoomNotice::Deserted)] => "closed",
        [Effect::Room(_, RoomNotice::Full)] => "full",
        _ => panic!("{outcome:?}"),
    }
}

/// Returns how often each outcome of a CONNECT has occurred.
pub(crate) fn assert_agrees(seed: u64) -> BTreeMap<&'static str, u64> {
    eprintln!("EMNETCHAIN_TEST_SEED={seed}");
    let mut random = TestRng::from_seed(seed);
    let seats = random.pick(&[1, 2, 2, 3, 4]);
    let mut world = World { seats, pool: format!("duel~{seats}~"), ..World::default() };
    world.apply(Command::UpgradeRules { rules: Rules::NEWEST });
    world.apply(Command::SetPolicy(Policy { retention_ms: RETENTION_MS, ..Policy::default() }));
    for _ in 0..300 {
        world.step(&mut random);
        world.compare();
        if random.percent(5) {
            world.registry = Registry::from_dataset(world.registry.dataset().clone()).unwrap();
        }
    }
    world.outcomes
}

#[test]
fn the_sequences_reach_every_outcome() {
    let reached = BTreeSet::from_iter((0..10).flat_map(|seed| assert_agrees(seed).into_keys()));
    let all = "closed created displaced full invited joined readmitted removed resumed returned";
    assert_eq!(reached, all.split(' ').collect());
}
