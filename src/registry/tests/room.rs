//! The commands of golden scripts about rooms, and the limits that are too large for a script.

use super::*;
use crate::base::limits::{ENTRY_COMMANDS_MAX, REMOVALS_MAX, ROOM_BYTES_MAX, ROOM_STATE_BYTES_MAX};

/// `user=NAME [size=N]` stands for a valid access token, and `access=none` for an invalid one.
pub(super) fn access(
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<TokenAccess>, Box<dyn Error>> {
    let size = args.take_key("size").map(str::parse).transpose()?;
    let granted =
        args.take_key("user").map(|user| TokenAccess::Granted { user: user.into(), size });
    Ok(granted.or(args.take_key("access").map(|_| TokenAccess::ResumeOnly)))
}

impl Script {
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
            "set-data" => RoomAction::SetData(operand.to_owned()),
            "set-state" => RoomAction::SetState {
                epoch: number("epoch")?.ok_or("epoch?")?,
                version: number("version")?.ok_or("version?")?,
                data: StateBytes(operand.as_bytes().into()),
            },
            "close" => RoomAction::SetClosed(operand == "yes"),
            _ => {
                let member = self.registry.index.accounts.with(&hash(operand)).unwrap_or_default();
                let ban_ms = 1000 * number("ban")?.unwrap_or_default();
                let reason = args.take_key("reason").unwrap_or_default().to_owned();
                let order = Expulsion::new(member.0, reason, ban_ms);
                if name == "operator" {
                    return Ok(self.apply(Command::Expel(Box::new(order))));
                }
                RoomAction::Remove(order)
            }
        };
        let session = self.session(args, name);
        Ok(self.apply(Command::Room(Box::new(RoomCommand::new(session, id, action)))))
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

    /// Joins a numbered client, and returns its session and its number in the registry.
    fn join_numbered(&mut self, number: u32, chain: &str, source: [u8; 4]) -> (SessionId, u64) {
        let Command::SignIn(mut request) = numbered_sign_in(number) else { unreachable!("it is") };
        (request.chain, request.source) = (ChainName(chain.into()), Source::of(source.into()));
        let session = request.session;
        self.apply(Command::SignIn(request));
        (session, self.registry.account_at(session).unwrap().client.0)
    }

    fn ask(&mut self, session: SessionId, action: RoomAction) -> Result<u64, RoomError> {
        self.seq += 1;
        self.apply(Command::Room(Box::new(RoomCommand::new(session, self.seq, action))));
        match std::mem::take(&mut self.ice_effects).pop() {
            Some(IceEffect::Room(_, RoomNotice::Done { result, .. })) => result,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn one_address_takes_half_of_all_room_data_and_all_addresses_no_more_than_all() {
    let (mut script, data) = (Script::new(Rules::V7), vec![0; ROOM_STATE_BYTES_MAX].into());
    let policy = Policy { clients_per_source_max: u64::MAX / 8, ..Policy::default() };
    script.apply(Command::SetPolicy(policy));
    let (data, mut rooms) = (StateBytes(data), 0..);
    let mut fill = |script: &mut Script, source| loop {
        let number = rooms.next().unwrap();
        let (session, epoch) = script.join_numbered(number, &format!("r{number}"), source);
        let write = RoomAction::SetState { epoch, version: 0, data: data.clone() };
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
        assert_eq!(script.ask(host, RoomAction::Remove(order)), Ok(0));
    }
    let removals = &script.registry.room(&ChainName::default()).unwrap().removals;
    assert_eq!((removals.len(), Some(removals[0].client.0)), (REMOVALS_MAX, first));
    script.registry.check().unwrap();
}

#[test]
fn an_entry_of_states_stays_below_256_kib() {
    for size in [0, 1535, 1536, 3071, ROOM_STATE_BYTES_MAX] {
        let data = StateBytes(vec![0; size].into());
        let action = RoomAction::SetState { epoch: u64::MAX, version: u64::MAX, data };
        let session = numbered_sign_in(1).session().unwrap();
        let command = Command::Room(Box::new(RoomCommand::new(session, u64::MAX, action)));
        let entry = vec![command.clone(); ENTRY_COMMANDS_MAX / command.weight()];
        assert!(crate::base::codec::encode(&entry).len() < 256 * 1024, "{size}");
    }
}
