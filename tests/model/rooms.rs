//! A model of rooms: a second implementation of rules 33 to 38, 40 and 42, for one chain. It takes
//! the member list from the registry, because the main model checks that list. It predicts
//! everything else: refusals, removals, bans, closing and the room's state.

#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    clippy::wildcard_enum_match_arm,
    reason = "a test fails by panicking, and names its seed"
)]

use std::collections::BTreeMap;

use emnetchain_common::base::ids::{
    ChainName, HeadAddr, Incarnation, InstanceId, SessionId, Socket, Source, TailAddr, Timestamp,
};
use emnetchain_service::registry::{
    Applied, BackEndAction, BackEndCommand, BanTarget, CheckedSignIn, Command, Effect, Expulsion,
    Grants, MemberAction, MemberCommand, Message, Notification, OperationOutcome, OperationRefusal,
    OperationVerdict, OperatorAction, OperatorCommand, Policy, PolicyFields, Profile, Proposal,
    Refusal, Registry, RoomError, RoomNotice, Rules, SecretHash, Serial, SignIn, StateBytes,
    TokenAccess,
};

use crate::{TestRng, mirror::Mirror};

const RETENTION_MS: u64 = 20_000;

/// How long a replaced client is remembered (rule 37).
const REPLACED_MS: u64 = 24 * 3_600_000;

/// How much longer an application's state lasts (rule 36).
const KEPT_MS: u64 = 30 * 24 * 3_600_000;

/// Clients present this shared token if the chain's join policy requires it, and often if not.
const SHARED_TOKEN: SecretHash = SecretHash([99; 32]);

#[derive(Clone, Debug)]
struct Client {
    id: u64,
    session: Option<SessionId>,
    user: Option<u8>,
    data: Option<String>,
    grants: Grants,
}

struct Ban {
    secret: Option<u8>,
    user: Option<u8>,
    until: u64,
    /// A ban that the host issued spares those who outrank the host.
    is_by_host: bool,
}

#[derive(Default)]
struct World {
    registry: Registry,
    now: u64,
    counter: u64,
    /// The room's clients, by their secrets.
    clients: BTreeMap<u8, Client>,
    bans: Vec<Ban>,
    /// How many times the program with each secret has been restarted.
    runs: [u32; 7],
    /// The secrets whose current process is refused, with the reason and the end of the refusal.
    dismissed: BTreeMap<u8, (&'static str, u64)>,
    /// For each client, its last successful change to the room, and the result (rule 40).
    receipts: BTreeMap<u64, (MemberCommand, u64)>,
    /// The user and the id of each replaced client, and when it is forgotten, the oldest first.
    replaced: Vec<(Option<u8>, u64, u64)>,
    /// Whether the back end has closed the room, so that a host cannot open it.
    is_held: bool,
    is_closed_by_moderator: bool,
    is_created: bool,
    has_shared_token: bool,
    mirror: Mirror,
    state: (u64, Vec<u8>),
    /// Whether a back end, and whether a member with `write`, has written the state.
    is_written_by: (bool, bool),
    highest_version: u64,
    is_closed: bool,
    empty_since: Option<u64>,
}

impl World {
    fn apply(&mut self, command: Command) -> Applied {
        let (at, commands) = (Timestamp(self.now), vec![command]);
        let outcome = self.registry.apply(&Proposal { at, batch: None, commands });
        outcome.feed.iter().for_each(|event| self.mirror.follow(event).unwrap());
        assert_eq!(self.mirror, Mirror::of(&self.registry));
        outcome
    }

    fn is_v8(&self) -> bool {
        self.registry.rules() >= Rules::V8
    }

    fn is_v12(&self) -> bool {
        self.registry.rules() >= Rules::V12
    }

    fn is_v15(&self) -> bool {
        self.registry.rules() >= Rules::V15
    }

    fn outranks_host(&self, grants: Grants) -> bool {
        grants.is_moderator() || grants.write && self.is_v15()
    }

    fn is_v10(&self) -> bool {
        self.registry.rules() >= Rules::V10
    }

    /// Returns the secrets of the clients that a new client replaces, because they have the same
    /// user and either side is exclusive (rule 37).
    fn rivals(&self, secret: u8, user: Option<u8>, grants: Grants) -> Vec<u8> {
        let same = self
            .clients
            .iter()
            .filter(|(of, it)| **of != secret && user.is_some() && it.user == user);
        same.filter(|(_, it)| grants.exclusive || it.grants.exclusive).map(|(of, _)| *of).collect()
    }

    fn refuses_newcomers(&self) -> bool {
        self.is_held || self.is_closed && !self.members().is_empty()
    }

    fn may_moderate(&self, secret: u8, is_host: bool) -> Result<u64, RoomError> {
        match self.clients[&secret].grants.moderate {
            Some(false) => Err(RoomError::Forbidden),
            None if !is_host => Err(RoomError::NotHost),
            _ => Ok(0),
        }
    }

    fn keep_out(&mut self, removed: &[(u8, Client)], ban_ms: u64, is_by_host: bool) {
        for (secret, Client { user, .. }) in removed {
            self.bans.push(Ban {
                secret: Some(*secret),
                user: *user,
                until: self.now + ban_ms,
                is_by_host,
            });
            if self.is_v8() {
                self.dismissed.insert(*secret, ("banned", self.now + ban_ms.max(RETENTION_MS)));
            }
        }
    }

    fn order(&mut self, random: &mut TestRng) {
        let (user, ban_ms) = (random.under(3) as u8, random.pick(&[0, 5_000, 60_000]));
        let (target, user) = (BanTarget::User(user.to_string().into()), Some(user));
        let (kind, version) = (random.under(5), self.state.0 + random.under(5) / 4);
        let action = match kind {
            0 => BackEndAction::SetState { version, data: StateBytes([7].into()) },
            1 => {
                self.is_held = random.percent(40);
                self.is_closed = self.is_held;
                self.is_closed_by_moderator &= self.is_closed;
                BackEndAction::SetClosed(self.is_held)
            }
            2 => {
                let removed = Vec::from_iter(self.clients.extract_if(.., |_, it| it.user == user));
                self.keep_out(&removed, ban_ms, false);
                self.bans.push(Ban {
                    secret: None,
                    user,
                    until: self.now + ban_ms,
                    is_by_host: false,
                });
                BackEndAction::Ban { target, reason: String::new(), ban_ms }
            }
            _ => {
                self.bans.retain(|ban| ban.user != user);
                BackEndAction::Unban(target)
            }
        };
        let order = BackEndCommand::new(ChainName::default(), 0, action);
        let (_, result) = self.apply(Command::BackEnd(Box::new(order))).back_end_results[0];
        if kind == 0 && version != self.state.0 {
            return assert_eq!(result, Err(RoomError::Conflict));
        }
        self.empty_since = None;
        assert_eq!(result.unwrap() > self.highest_version, kind == 0);
        if kind == 0 {
            self.highest_version = result.unwrap();
            self.state = (self.highest_version, vec![7]);
            self.is_written_by.0 = self.is_v15();
        }
    }

    fn operate(&mut self, chain: &str, action: OperatorAction) -> OperationVerdict {
        let operation = OperatorCommand::new(ChainName(chain.into()), 0, action);
        self.apply(Command::Operate(Box::new(operation))).operation_verdicts.remove(0).1
    }

    /// Removes a client. The removal must be refused if it names another chain or is repeated, and
    /// the ban of a refused removal must not take effect (rule 42).
    fn remove_as_operator(&mut self, random: &mut TestRng) {
        let secret = 1 + random.under(6) as u8;
        let Some(Client { id, user, .. }) = self.clients.get(&secret).cloned() else { return };
        let removal =
            |ban_ms| OperatorAction::RemoveMember(Expulsion::new(id, String::new(), ban_ms));
        let ban_ms = random.pick(&[0, 5_000, 60_000]);
        assert_eq!(self.operate("other", removal(90_000)), Err(OperationRefusal::NoSuchMember));
        let name = user.map(|user| user.to_string().into());
        let outcome = OperationOutcome::MemberRemoved { member: Serial(id), user: name, ban_ms };
        assert_eq!(self.operate("", removal(ban_ms)), Ok(outcome));
        assert_eq!(self.operate("", removal(90_000)), Err(OperationRefusal::NoSuchMember));
        let is_hit = |of: &u8, it: &mut Client| *of == secret || user.is_some() && it.user == user;
        let removed = Vec::from_iter(self.clients.extract_if(.., is_hit));
        self.keep_out(&removed, ban_ms, false);
    }

    /// Gives the chain a join policy with [`SHARED_TOKEN`], or opens it, or deletes its policy.
    fn change_policy(&mut self, random: &mut TestRng) {
        let mut fields = PolicyFields::default();
        fields.token = Some((!self.has_shared_token).then_some(SHARED_TOKEN));
        let was_created = self.is_created;
        if was_created && random.percent(60) {
            let is_in_use = !self.clients.is_empty() || self.state.0 > 0;
            let refusal = self.operate("", OperatorAction::DeletePolicy).err();
            if self.is_v15() && self.has_shared_token && is_in_use {
                return assert_eq!(refusal, Some(OperationRefusal::PrivateRoomInUse));
            }
            assert_eq!(refusal, None);
            (self.is_created, self.has_shared_token) = (false, false);
        } else {
            let set = if was_created {
                OperatorAction::ChangePolicy
            } else {
                OperatorAction::CreatePolicy
            };
            (self.is_created, self.has_shared_token) = (true, !self.has_shared_token);
            let removes = self.is_v15() && self.has_shared_token;
            let removed =
                Vec::from_iter(self.clients.extract_if(.., |_, it| removes && it.user.is_none()));
            let operation = OperatorCommand::new(ChainName::default(), 0, set(fields));
            let outcome = self.apply(Command::Operate(Box::new(operation)));
            for (_, Client { id, session, .. }) in removed {
                let notice = session.map(|it| Effect::Room(it, RoomNotice::TokenChanged));
                assert!(notice.is_none_or(|it| outcome.deferred.contains(&it)));
                let mut witnesses = self.clients.values().filter_map(|it| it.session);
                assert!(witnesses.all(|witness| is_shut_out_at(witness, id, &outcome)));
            }
        }
        if self.is_v15() && self.state.0 > 0 && self.is_created != was_created {
            self.empty_since = None;
        }
    }

    /// Returns the ids and ranks of the members.
    fn members(&self) -> Vec<(u64, u64)> {
        let members = self.registry.chain_members(&ChainName::default(), Serial(0));
        members.map(|(rank, account)| (account.client.0, rank.0)).collect()
    }

    /// Returns why a CONNECT must be refused, or "" if it must be accepted. A client without a user
    /// either needs no token, or has an invalid token (`is_invalid`).
    fn expected_refusal(
        &self,
        secret: u8,
        (user, grants): (Option<u8>, Grants),
        (is_invalid, has_token): (bool, bool),
        size: u64,
    ) -> &str {
        let (known, members) = (self.clients.get(&secret), self.members().len() as u64);
        let is_new_user = user.is_some() && user != known.and_then(|it| it.user);
        let is_banned = self.bans.iter().any(|ban| {
            let is_hit =
                known.is_none() && ban.secret == Some(secret) || is_new_user && ban.user == user;
            self.now < ban.until && is_hit && !(ban.is_by_host && self.outranks_host(grants))
        });
        if let Some((how, _)) = self.dismissed.get(&secret).filter(|it| self.now < it.1) {
            return how;
        }
        let is_newcomer = known.is_none() && self.rivals(secret, user, grants).is_empty();
        let is_closed_by_host = !self.is_held && !self.is_closed_by_moderator;
        let passes = grants.is_moderator() || is_closed_by_host && self.outranks_host(grants);
        let is_member = known.is_some_and(|it| self.members().iter().any(|(id, _)| *id == it.id));
        let is_unchecked = self.is_v15() && has_token && !self.has_shared_token && !is_member;
        match known {
            None if is_invalid => "token",
            _ if is_banned => "banned",
            _ if is_newcomer && self.refuses_newcomers() && !passes => "closed",
            _ if is_unchecked => "unchecked",
            _ if is_newcomer && user.is_some() && members >= size => "full",
            _ => "",
        }
    }

    fn request(&mut self, secret: u8, random: &mut TestRng) -> SignIn {
        if !self.clients.contains_key(&secret) && random.percent(60) {
            self.runs[usize::from(secret)] += 1;
            self.dismissed.remove(&secret);
        }
        self.counter += 1;
        let (instance, incarnation) = (InstanceId(1), Incarnation(0));
        let session = SessionId { instance, incarnation, connection: self.counter };
        let socket = |port| Socket::parse(&format!("10.0.0.{secret}:{port}")).unwrap();
        SignIn {
            session,
            source: Source::of([10, 0, 0, secret].into()),
            chain: ChainName::default(),
            token: (self.has_shared_token || random.percent(25)).then_some(SHARED_TOKEN),
            needs_terms: false,
            head: HeadAddr(socket(1)),
            tail: TailAddr(socket(2)),
            secret: SecretHash([secret; 32]),
            seq: self.counter,
            profile: Profile {
                key: self.runs[usize::from(secret)].to_string(),
                ..Profile::default()
            },
        }
    }

    fn sign_in(&mut self, secret: u8, random: &mut TestRng) {
        let request = self.request(secret, random);
        let (session, has_token) = (request.session, request.token.is_some());
        let (kind, size) = (random.under(6) as u8, 2 + random.under(6));
        // An access token is required, and the client has only the shared token (rule 33).
        let is_missing = kind == 4 && self.is_v12();
        let (user, is_invalid) =
            ((kind < 3).then_some(kind), kind == 3 || is_missing && !self.has_shared_token);
        let mut grants =
            Grants::new(random.pick(&[None, None, Some(true), Some(false)]), random.percent(25));
        grants.write = self.registry.rules() > Rules::V12 && random.percent(25);
        let grants = if self.is_v8() && user.is_some() { grants } else { Grants::default() };
        let (rivals, stays_closed) = (self.rivals(secret, user, grants), self.refuses_newcomers());
        let expected =
            self.expected_refusal(secret, (user, grants), (is_invalid, has_token), size).to_owned();
        let granted =
            user.map(|it| TokenAccess::Granted { user: it.to_string().into(), size: Some(size) });
        let lacking = (is_invalid || is_missing).then_some(TokenAccess::ResumeOnly);
        let outcome = self.apply(match granted.or(lacking) {
            Some(access) => {
                let mut checked = CheckedSignIn::new(request, None, access);
                (checked.grants, checked.relies_on_shared_token) = (grants, is_missing);
                Command::SignInChecked(Box::new(checked))
            }
            None => Command::SignIn(Box::new(request)),
        });
        let id = welcome_in(&outcome).map(|(id, _)| id).ok_or_else(|| refusal_in(&outcome));
        assert_eq!(id.err().unwrap_or_default(), expected);
        let Ok(id) = id else { return };
        self.is_closed &= stays_closed || self.clients.contains_key(&secret) || !rivals.is_empty();
        self.is_closed_by_moderator &= self.is_closed;
        for rival in rivals {
            let Client { id, session, .. } = self.clients.remove(&rival).unwrap();
            self.replaced.push((user, id, self.now + REPLACED_MS));
            let witnesses =
                self.clients.iter().filter(|(of, it)| **of != secret && it.user != user);
            for witness in witnesses.filter_map(|(_, it)| it.session) {
                assert!(is_shut_out_at(witness, id, &outcome));
            }
            let notice = session.map(|it| Effect::Room(it, RoomNotice::Replaced));
            assert!(notice.is_none_or(|it| outcome.deferred.contains(&it)));
            self.dismissed.insert(rival, ("replaced", self.now + REPLACED_MS));
        }
        for user in (0..3).filter(|_| self.is_v10()) {
            let mut newest = self.replaced.iter().rev().filter(|it| it.0 == Some(user)).take(16);
            assert!(newest.all(|(_, id, _)| is_shut_out_at(session, *id, &outcome)));
        }
        let new = Client { id, session: None, user, data: None, grants };
        let client = self.clients.entry(secret).or_insert(new);
        client.grants = if user.is_some() { grants } else { client.grants };
        if user.zip(client.user).is_some_and(|(new, old)| new != old) {
            client.data = None;
        }
        (client.session, client.user) = (Some(session), user.or(client.user));
        assert_eq!(client.id, id);
    }

    fn ask(
        &mut self,
        session: SessionId,
        action: MemberAction,
    ) -> (Result<u64, RoomError>, Applied) {
        self.counter += 1;
        let command = MemberCommand::new(session, self.counter, action);
        let outcome = self.apply(Command::Room(Box::new(command.clone())));
        match outcome.deferred.last() {
            Some(Effect::Room(to, RoomNotice::Done { result, .. })) if *to == session => {
                if let Ok(version) = result
                    && !matches!(command.action, MemberAction::SetData(_))
                {
                    let asker = self.clients.values().find(|it| it.session == Some(session));
                    self.receipts.insert(asker.unwrap().id, (command, *version));
                }
                (*result, outcome)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Checks that a retry gets the original result and changes nothing, whatever happened since.
    fn retry(&mut self, client: u64, session: SessionId) {
        let Some((mut command, version)) = self.receipts.get(&client).cloned() else { return };
        command.session = session;
        let done = RoomNotice::Done { id: command.id, result: Ok(version) };
        let before = self.registry.clone();
        let outcome = self.apply(Command::Room(Box::new(command)));
        assert_eq!(outcome.deferred, [Effect::Room(session, done)]);
        assert_eq!(self.registry, before);
    }

    fn write(&mut self, session: SessionId, own_epoch: Option<u64>, random: &mut TestRng) {
        let epoch = self.members()[0].1 + random.under(5) / 4;
        let (version, data) = (self.state.0 + random.under(5) / 4, vec![random.under(256) as u8]);
        let action = MemberAction::SetState { epoch, version, data: StateBytes(data[..].into()) };
        let (result, _) = self.ask(session, action);
        let may_write =
            self.clients.values().any(|it| it.session == Some(session) && it.grants.write);
        if own_epoch != Some(epoch) && !may_write {
            assert_eq!(result, Err(RoomError::NotHost));
        } else if self.is_written_by.1 && !may_write {
            assert_eq!(result, Err(RoomError::Forbidden));
        } else if version != self.state.0 {
            assert_eq!(result, Err(RoomError::Conflict));
        } else {
            assert!(result.unwrap() > self.highest_version);
            self.highest_version = result.unwrap();
            self.state = (self.highest_version, data);
            self.is_written_by.1 = may_write && self.is_v15();
        }
    }

    fn remove(&mut self, host: u8, session: SessionId, is_host: bool, random: &mut TestRng) {
        let secret = 1 + random.under(6) as u8;
        let Some(target) = self.clients.get(&secret).cloned() else { return };
        let ban_ms = random.pick(&[0, 5_000, 60_000]);
        let (result, outcome) = self
            .ask(session, MemberAction::Remove(Expulsion::new(target.id, String::new(), ban_ms)));
        let is_by_host = !self.clients[&host].grants.is_moderator();
        let is_protected =
            self.clients.values().any(|it| it.user == target.user && self.outranks_host(it.grants));
        let expected = match self.may_moderate(host, is_host) {
            Ok(_) if secret == host => Err(RoomError::NoSuchMember),
            Ok(_) if is_by_host && is_protected => Err(RoomError::Forbidden),
            verdict => verdict,
        };
        assert_eq!(result, expected);
        if result.is_err() {
            return;
        }
        let is_hit = |of: &u8, it: &mut Client| {
            *of == secret || *of != host && it.user.is_some() && it.user == target.user
        };
        let removed = Vec::from_iter(self.clients.extract_if(.., is_hit));
        self.keep_out(&removed, ban_ms, is_by_host);
        let notices = |session| {
            outcome.deferred.iter().filter_map(move |effect| match effect {
                Effect::Room(to, notice) if *to == session => Some(notice),
                _ => None,
            })
        };
        for session in removed.iter().filter_map(|(_, it)| it.session) {
            assert!(notices(session).next().is_some_and(is_expulsion));
        }
        let mut ids = Vec::from_iter(removed.iter().map(|(_, it)| Serial(it.id)));
        ids.sort();
        for session in self.clients.values().filter_map(|it| it.session) {
            assert_eq!(notices(session).next(), Some(&RoomNotice::Removed(ids.clone())));
        }
    }

    fn step(&mut self, random: &mut TestRng) {
        let secret = 1 + random.under(6) as u8;
        let Some(Client { id, session: Some(session), .. }) = self.clients.get(&secret).cloned()
        else {
            return self.sign_in(secret, random);
        };
        let epoch = Some(self.members()[0]).filter(|(host, _)| *host == id).map(|(_, epoch)| epoch);
        match random.under(12) {
            0 => self.sign_in(secret, random),
            1 => {
                // The client stays away long enough to lose its membership, but for far less than
                // the retention.
                self.apply(Command::Disconnect { session });
                self.clients.get_mut(&secret).unwrap().session = None;
                self.pass(3_500);
                self.step_others(secret, random);
                self.return_after_absence(secret, random);
            }
            2 | 3 => {
                self.apply(Command::Leave { session });
                self.clients.remove(&secret);
            }
            4 => {
                let data = self.counter.to_string();
                assert_eq!(self.ask(session, MemberAction::SetData(data.clone())).0, Ok(0));
                self.clients.get_mut(&secret).unwrap().data = Some(data);
            }
            5 => {
                let is_closed = random.percent(40);
                let (result, _) = self.ask(session, MemberAction::SetClosed(is_closed));
                let is_overruled =
                    self.is_held && !is_closed && !self.clients[&secret].grants.is_moderator();
                let verdict = if is_overruled { Err(RoomError::Forbidden) } else { Ok(0) };
                assert_eq!(result, self.may_moderate(secret, epoch.is_some()).and(verdict));
                self.is_closed = if result.is_ok() { is_closed } else { self.is_closed };
                self.is_held &= self.is_closed;
                self.is_closed_by_moderator |= self.clients[&secret].grants.is_moderator();
                self.is_closed_by_moderator &= self.is_closed;
            }
            6 | 7 => self.remove(secret, session, epoch.is_some(), random),
            8 => self.pass(random.pick(&[1_000, 6_000, 25_000])),
            9 if self.is_v10() => self.retry(id, session),
            _ => self.write(session, epoch, random),
        }
    }

    /// Lets a random other client try to connect while a client is absent.
    fn step_others(&mut self, absent: u8, random: &mut TestRng) {
        let secret = 1 + random.under(6) as u8;
        if secret != absent {
            self.sign_in(secret, random);
        }
    }

    fn return_after_absence(&mut self, secret: u8, random: &mut TestRng) {
        while self.clients.get(&secret).is_some_and(|it| it.session.is_none()) {
            self.sign_in(secret, random);
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now += ms;
        self.apply(Command::Tick);
        self.replaced.retain(|(.., until)| self.now < *until);
        // The registry forgets a silent client that never had a partner, unless it has a user.
        let (registry, is_v8) = (&self.registry, self.is_v8());
        self.clients.retain(|_, it| {
            it.session.is_some()
                || is_v8 && it.user.is_some()
                || registry.account_of(Serial(it.id)).is_some()
        });
    }

    fn compare(&mut self) {
        self.empty_since = self.clients.is_empty().then(|| self.empty_since.unwrap_or(self.now));
        let empty_ms = self.empty_since.map_or_default(|since| self.now - since);
        if empty_ms >= RETENTION_MS {
            (self.is_closed, self.is_closed_by_moderator) = (self.is_held, false);
            let is_kept = self.is_written_by != (false, false) && empty_ms < RETENTION_MS + KEPT_MS;
            if !is_kept && !(self.is_created && self.is_v15()) {
                (self.state, self.is_written_by) = Default::default();
            }
        }
        let room = self.registry.room(&ChainName::default());
        let found = room.map(|it| (it.state.version, it.state.data.0.to_vec(), it.is_closed));
        assert_eq!(found.unwrap_or_default(), (self.state.0, self.state.1.clone(), self.is_closed));
        assert_eq!(self.registry.totals().clients, self.clients.len() as u64);
        for client in self.clients.values() {
            let attributes = self.registry.attributes_of(Serial(client.id));
            assert_eq!(attributes.map_or_default(|it| it.grants), client.grants);
            let user = attributes.and_then(|it| it.user.as_deref()?.parse().ok());
            assert_eq!(
                (user, attributes.and_then(|it| it.data.clone())),
                (client.user, client.data.clone())
            );
        }
        self.registry.check().unwrap();
    }
}

fn refusal_in(outcome: &Applied) -> &'static str {
    match (outcome.deferred.first(), &outcome.effects[..]) {
        (Some(Effect::Room(_, RoomNotice::TokenRequired)), _) => "token",
        (Some(Effect::Room(_, notice)), _) if is_expulsion(notice) => "banned",
        (Some(Effect::Room(_, RoomNotice::Replaced)), _) => "replaced",
        (Some(Effect::Room(_, RoomNotice::Closed)), _) => "closed",
        (_, [Effect::Refuse { why: Refusal::ChainFull, .. }]) => "full",
        (_, [Effect::Refuse { why: Refusal::BadToken, .. }]) => "unchecked",
        _ => panic!("{outcome:?}"),
    }
}

fn is_shut_out_at(session: SessionId, id: u64, outcome: &Applied) -> bool {
    outcome.deferred.iter().any(|effect| {
        matches!(effect, Effect::Room(to, RoomNotice::Removed(ids))
            if *to == session && ids.contains(&Serial(id)))
    })
}

fn is_expulsion(notice: &RoomNotice) -> bool {
    matches!(notice, RoomNotice::Expelled { .. } | RoomNotice::ExpelledByModerator { .. })
}

/// Returns the id and the room that a WELCOME names.
pub(crate) fn welcome_in(outcome: &Applied) -> Option<(u64, String)> {
    outcome.effects.iter().find_map(|effect| match effect {
        Effect::Tell {
            message: Message::News(Notification::Welcome { node, chain, .. }), ..
        } => Some((node.0, chain.0.to_string())),
        _ => None,
    })
}

pub(crate) fn assert_agrees(seed: u64, rules: Rules) {
    eprintln!("EMNETCHAIN_TEST_SEED={seed}");
    let (mut world, mut random) = (World::default(), TestRng::from_seed(seed));
    world.apply(Command::UpgradeRules { rules });
    world.apply(Command::SetPolicy(Policy { retention_ms: RETENTION_MS, ..Policy::default() }));
    for _ in 0..200 {
        if world.clients.is_empty() && random.percent(50) {
            world.pass(random.pick(&[RETENTION_MS - 5_000, RETENTION_MS, KEPT_MS]));
        } else if world.is_v8() && random.percent(10) {
            world.order(&mut random);
        } else if world.is_v12() && random.percent(8) {
            world.remove_as_operator(&mut random);
        } else if world.is_v12() && random.percent(5) {
            world.change_policy(&mut random);
        } else {
            world.step(&mut random);
        }
        world.compare();
        if random.percent(5) {
            world.registry = Registry::from_dataset(world.registry.dataset().clone()).unwrap();
        }
    }
}
