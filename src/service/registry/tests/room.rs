//! The golden scripts' commands for rooms, and tests of the limits that are too large for a script.

use super::*;
use crate::base::limits::{
    BANS_MAX, KEPT_STATE_BYTES_MAX, REMOVALS_MAX, REPLACED_PER_USER_MAX, ROOM_BYTES_MAX,
    ROOM_STATE_BYTES_MAX,
};

/// `user=NAME [size=N]` stands for a valid access token, `access=none` for an invalid one, and
/// `access=shared` for a missing one beside a shared token. Also returns whether it is the last.
pub(super) fn access(
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<(TokenAccess, bool)>, Box<dyn Error>> {
    let size = args.take_key("size").map(str::parse).transpose()?;
    let granted =
        args.take_key("user").map(|user| (TokenAccess::Granted { user: user.into(), size }, false));
    Ok(granted.or(args.take_key("access").map(|it| (TokenAccess::ResumeOnly, it == "shared"))))
}

/// `[moderate=true|false] [exclusive=true]`.
pub(super) fn grants(args: &mut ArgumentConsumer<'_>) -> Result<Grants, Box<dyn Error>> {
    let moderate = args.take_key("moderate").map(str::parse).transpose()?;
    let mut grants = Grants::new(moderate, args.take_key("exclusive").is_some());
    grants.write = args.take_key("write").is_some();
    Ok(grants)
}

impl Script {
    /// `order state TEXT version=N`; `order close yes|no`; `order ban USER ban=SECONDS`; `order
    /// unban USER`. Each takes `[chain=NAME]`.
    pub(super) fn order(
        &mut self,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<String, Box<dyn Error>> {
        let (what, operand) = (args.next_pos().ok_or("what?")?, args.next_pos().ok_or("operand?")?);
        let chain = args.take_key("chain").unwrap_or_default();
        let mut number = |key| args.take_key(key).unwrap_or_default().parse::<u64>();
        let (target, data) =
            (BanTarget::User(operand.into()), StateBytes(operand.as_bytes().into()));
        let action = match what {
            "state" => BackEndAction::SetState { version: number("version")?, data },
            "close" => BackEndAction::SetClosed(operand == "yes"),
            "ban" => {
                BackEndAction::Ban { target, reason: String::new(), ban_ms: 1000 * number("ban")? }
            }
            _ => BackEndAction::Unban(target),
        };
        Ok(format!("→ back end: {:?}\n", self.carry_out_in(chain, action)))
    }

    fn carry_out(&mut self, action: BackEndAction) -> Result<u64, RoomError> {
        self.carry_out_in("", action)
    }

    fn carry_out_in(&mut self, chain: &str, action: BackEndAction) -> Result<u64, RoomError> {
        let order = BackEndCommand::new(ChainName(chain.into()), 0, action);
        let commands = vec![Command::BackEnd(Box::new(order))];
        let proposal = Proposal { at: self.registry.now(), batch: None, commands };
        self.registry.apply(&proposal).back_end_results[0].1
    }

    /// `set-data SESSION TEXT`; `set-state SESSION TEXT epoch=N version=N [id=N]`; `close SESSION
    /// yes|no`; `remove SESSION|operator SECRET [ban=SECONDS] [reason=TEXT]`.
    pub(super) fn in_room(
        &mut self,
        what: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Applied, Box<dyn Error>> {
        let (name, operand) = (args.next_pos().ok_or("who?")?, args.next_pos().ok_or("what?")?);
        let mut number = |key| args.take_key(key).map(str::parse::<u64>).transpose();
        self.seq += 1;
        let id = number("id")?.unwrap_or(self.seq);
        let action = match what {
            "set-data" => MemberAction::SetData(operand.to_owned()),
            "set-state" => MemberAction::SetState {
                epoch: number("epoch")?.ok_or("epoch?")?,
                version: number("version")?.ok_or("version?")?,
                data: StateBytes(operand.as_bytes().into()),
            },
            "close" => MemberAction::SetClosed(operand == "yes"),
            _ => {
                let member = self.registry.index.accounts.with(&hash(operand)).unwrap_or_default();
                let ban_ms = 1000 * number("ban")?.unwrap_or_default();
                let reason = args.take_key("reason").unwrap_or_default().to_owned();
                let order = Expulsion::new(member.0, reason, ban_ms);
                if name == "operator" {
                    return Ok(self.apply(Command::Expel(Box::new(order))));
                }
                MemberAction::Remove(order)
            }
        };
        let session = self.session(args, name);
        Ok(self.apply(Command::Room(Box::new(MemberCommand::new(session, id, action)))))
    }

    /// `room [CHAIN]`: its state, and the users and data of its members.
    pub(super) fn room(&self, chain: &str) -> String {
        let (chain, mut text) = (ChainName(chain.into()), "room:".to_owned());
        if let Some(Room { state, is_closed, removals, .. }) = self.registry.room(&chain) {
            let (data, removals) = (String::from_utf8_lossy(&state.data.0), removals.len());
            let version = state.version;
            let _ =
                write!(text, " {data:?} version={version} closed={is_closed} removals={removals}");
        }
        for (rank, account) in self.registry.chain_members(&chain, Serial(0)) {
            if let Some(Attributes { user, data, .. }) = self.registry.attributes_of(account.client)
            {
                let _ = write!(text, "\n  rank {}: user={user:?} data={data:?}", rank.0);
            }
        }
        text + "\n"
    }

    /// Adds a numbered client, and returns its session and its serial.
    fn join_numbered(&mut self, number: u32, chain: &str, source: [u8; 4]) -> (SessionId, u64) {
        let Command::SignIn(mut request) = numbered_sign_in(number) else { unreachable!("it is") };
        (request.chain, request.source) = (ChainName(chain.into()), Source::of(source.into()));
        let session = request.session;
        self.apply(Command::SignIn(request));
        (session, self.registry.account_at(session).unwrap().client.0)
    }

    /// Lets the operator remove a new client of the default room.
    fn remove_newcomer(&mut self, number: u32, ban_ms: u64) -> OperationVerdict {
        let (_, member) = self.join_numbered(number, "", [10, 0, 0, 1]);
        let action = OperatorAction::RemoveMember(Expulsion::new(member, String::new(), ban_ms));
        self.apply_operation(ChainName::default(), action).operation_verdicts.remove(0).1
    }

    fn admits(&mut self, number: u32) -> bool {
        let Command::SignIn(request) = numbered_sign_in(number) else { unreachable!("it is") };
        let session = request.session;
        self.apply(Command::SignIn(request));
        self.registry.account_at(session).is_some()
    }

    fn wait(&mut self, ms: u64) -> Applied {
        let at = self.registry.now().plus_ms(ms);
        self.registry.apply(&Proposal { at, batch: None, commands: vec![Command::Tick] })
    }

    fn ask(&mut self, session: SessionId, action: MemberAction) -> Result<u64, RoomError> {
        self.seq += 1;
        self.apply(Command::Room(Box::new(MemberCommand::new(session, self.seq, action))));
        match std::mem::take(&mut self.deferred).pop() {
            Some(Effect::Room(_, RoomNotice::Done { result, .. })) => result,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn room_storage_is_limited_per_address_and_in_total() {
    let (mut script, data) = (Script::new(Rules::V7), vec![0; ROOM_STATE_BYTES_MAX].into());
    let policy = Policy { clients_per_source_max: u64::MAX / 8, ..Policy::default() };
    script.apply(Command::SetPolicy(policy));
    let (data, mut rooms) = (StateBytes(data), 0..);
    let mut fill = |script: &mut Script, source| loop {
        let number = rooms.next().unwrap();
        let (session, epoch) = script.join_numbered(number, &format!("r{number}"), source);
        let write = MemberAction::SetState { epoch, version: 0, data: data.clone() };
        if let Err(why) = script.ask(session, write) {
            return (why, script.registry.room_totals().1 * 100 / ROOM_BYTES_MAX);
        }
    };
    assert_eq!(fill(&mut script, [203, 0, 113, 1]), (RoomError::Full, 49));
    let before = script.registry.room_totals().0;
    fill(&mut script, [203, 0, 113, 2]);
    assert_eq!(script.registry.room_totals().0 - before, 63, "a mebibyte for the next address");
    assert_eq!(fill(&mut script, [10, 0, 0, 1]), (RoomError::Full, 99), "a local one has no quota");
}

#[test]
fn a_room_remembers_its_longest_bans() {
    let mut script = Script::new(Rules::V7);
    let (host, _) = script.join_numbered(0, "", [10, 0, 0, 1]);
    let mut first = None;
    for number in 1..2 * REMOVALS_MAX as u32 {
        let (_, member) = script.join_numbered(number, "", [10, 0, 0, 1]);
        let ban_ms = if *first.get_or_insert(member) == member { 3_600_000 } else { 0 };
        let order = Expulsion::new(member, String::new(), ban_ms);
        assert_eq!(script.ask(host, MemberAction::Remove(order)), Ok(0));
    }
    let removals = &script.registry.room(&ChainName::default()).unwrap().removals;
    assert_eq!((removals.len(), Some(removals[0].client.0)), (REMOVALS_MAX, first));
    script.registry.check().unwrap();
}

#[test]
fn a_back_ends_ban_is_refused_if_it_does_not_fit_and_is_never_pushed_out() {
    let mut script = Script::new(Rules::V8);
    let ban = |target| BackEndAction::Ban { target, reason: String::new(), ban_ms: 1000 };
    for number in 0..=2 * BANS_MAX {
        let (_, member) = script.join_numbered(number as u32, "", [10, 0, 0, 1]);
        let result = script.carry_out(ban(BanTarget::Client(Serial(member))));
        assert_eq!(result, if number < BANS_MAX { Ok(0) } else { Err(RoomError::Full) });
        assert_eq!(script.registry.totals().clients, u64::from(result.is_err()));
        script.apply(Command::Expel(Box::new(Expulsion::new(member, String::new(), 3_600_000))));
    }
    let first = script.registry.room(&ChainName::default()).unwrap().bans[0].target.clone();
    assert_eq!(script.carry_out(ban(first.clone())), Ok(0), "an extension fits");
    script.apply(numbered_sign_in(0));
    assert_eq!(script.registry.totals().clients, 0);
    assert_eq!(script.carry_out(BackEndAction::Unban(first)), Ok(0));
    script.join_numbered(0, "", [10, 0, 0, 1]);
}

#[test]
fn repeated_sign_ins_of_a_user_keep_bounded_replacement_records_and_no_bans() {
    let mut script = Script::new(Rules::V8);
    for number in 0..100 {
        let Command::SignIn(request) = numbered_sign_in(number) else { unreachable!("it is") };
        let access = TokenAccess::Granted { user: "ada".into(), size: None };
        let checked = CheckedSignIn {
            grants: Grants::new(None, true),
            ..CheckedSignIn::new(*request, None, access)
        };
        script.apply(Command::SignInChecked(Box::new(checked)));
    }
    let registry = &script.registry;
    assert_eq!(
        (registry.replaced_nodes(), registry.room_totals().0),
        (REPLACED_PER_USER_MAX as u64, 0)
    );
    registry.check().unwrap();
}

#[test]
fn an_operators_ban_outlasts_any_number_of_removals() {
    for (rules, holds) in [(Rules::V14, false), (Rules::V15, true)] {
        let mut script = Script::new(rules);
        script.remove_newcomer(0, 60_000).unwrap();
        for number in 1..=2 * REMOVALS_MAX as u32 {
            script.remove_newcomer(number, 0).unwrap();
        }
        assert_eq!(script.admits(0), !holds);
        script.wait(60_000);
        assert!(script.admits(0));
        script.registry.check().unwrap();
    }
}

#[test]
fn a_ban_that_does_not_fit_is_refused_and_a_host_leaves_space_for_the_operator() {
    let (mut script, max) = (Script::new(Rules::V15), BANS_MAX as u32);
    let (host, _) = script.join_numbered(1000, "", [10, 0, 0, 1]);
    for number in 0..=max {
        let (_, member) = script.join_numbered(number, "", [10, 0, 0, 1]);
        let order = |ban_ms| MemberAction::Remove(Expulsion::new(member, String::new(), ban_ms));
        let result = script.ask(host, order(60_000));
        assert_eq!(result, if number < max { Ok(0) } else { Err(RoomError::Full) });
        assert_eq!(script.registry.totals().clients, 1 + u64::from(result.is_err()));
        assert_eq!(script.ask(host, order(0)), Ok(0), "a removal without a ban always fits");
    }
    for number in 2000..2000 + max {
        script.remove_newcomer(number, 60_000).unwrap();
    }
    assert_eq!(script.remove_newcomer(3000, 60_000), Err(OperationRefusal::TooManyBans));
    assert_eq!(script.registry.totals().clients, 2);
    assert!((0..max).chain(2000..2000 + max).all(|number| !script.admits(number)));
    script.registry.check().unwrap();
}

#[test]
fn only_another_kept_state_evicts_a_kept_state_and_the_oldest_goes_first() {
    let (mut script, data) = (Script::new(Rules::V15), vec![0; ROOM_STATE_BYTES_MAX].into());
    let write = BackEndAction::SetState { version: 0, data: StateBytes(data) };
    let retention_ms = script.registry.policy().retention_ms;
    let has_state = |script: &Script, name: &str| {
        script.registry.room(&ChainName(name.into())).is_some_and(|it| it.state.version > 0)
    };
    let create = OperatorAction::CreatePolicy(PolicyFields::default());
    script.apply_operation(ChainName("created".into()), create);
    for name in ["created", "oldest"] {
        script.carry_out_in(name, write.clone()).unwrap();
    }
    script.wait(1);
    let fitting = KEPT_STATE_BYTES_MAX / (256 + ROOM_STATE_BYTES_MAX as u64);
    for number in 1..fitting {
        script.carry_out_in(&format!("game-{number}"), write.clone()).unwrap();
    }
    assert_eq!(script.wait(retention_ms).notes, []);
    script.carry_out_in("newest", write).unwrap();
    assert!(has_state(&script, "oldest"));

    let events = Vec::from_iter(script.wait(retention_ms).notes.into_iter().map(|it| it.what));
    assert_eq!(events, [EventKind::MadeRoom(Forgotten::State)]);
    let names = ["oldest", "created", "game-1", "newest"];
    assert_eq!(names.map(|name| has_state(&script, name)), [false, true, true, true]);
    assert!(script.registry.kept_state_bytes() <= KEPT_STATE_BYTES_MAX);
    let charged = script.registry.room(&ChainName("newest".into())).unwrap().source.holders();
    let charged = charged.map(|holder| script.registry.index.rooms.bytes_of(holder)).max();
    assert!(charged < Some(20_000), "kept states use up no source's quota");
    script.registry.check().unwrap();
}
