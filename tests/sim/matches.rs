//! The quick match scenarios. In the first (Q1 to Q3), players ask a pool for rooms while instances
//! die or pause. The players lose answers, freeze, restart and leave, and hosts close rooms and ban
//! players. In the second (Q4), a backup is restored under running games.

use std::{collections::BTreeSet, time::Duration};

use emnetchain_common::base::ids::{ChainName, InstanceId};
use emnetchain_service::{
    registry::{Account, Applied, Command, Effect, Grace, Message, Notification, Registry, Serial},
    server::Protocol,
};
use emnetchain_test_support::identity::identified;
use serde_json::{Value, json};

use crate::{
    client_stream::ClientEnd,
    faults::Fault,
    now_ms,
    outages::Inbox,
    restore::{RESTORED, SNAPSHOT_MS, restore},
    sim_client::SimClient,
    world::World,
};

const POOL: &str = "duel~3~";
const SEATS: usize = 3;
const PLAYERS: usize = 10;

/// The oracle's check of each command, which knows the rooms that the pool has had.
#[derive(Default)]
pub(crate) struct PoolCheck {
    rooms: BTreeSet<ChainName>,
}

impl PoolCheck {
    /// `registry` is the state after the command.
    pub(crate) fn see(
        &mut self,
        registry: &Registry,
        command: &Command,
        applied: &Applied,
    ) -> Result<(), String> {
        let members = |room| registry.chain_members(room, Serial(0)).count();
        let welcomed = applied.effects.iter().find_map(|effect| match effect {
            Effect::Tell {
                message: Message::News(Notification::Welcome { chain, node, .. }),
                ..
            } if chain.0.starts_with(POOL) => Some((chain, registry.account_of(*node)?.secret)),
            _ => None,
        });
        let (welcomed, secret) = welcomed.unzip();
        let is_expected = |(_, it): (Serial, &Account)| {
            let may_ask_again = it.membership.is_some_and(|it| it.may_ask_again);
            it.session.is_some() || it.grace != Grace::default() || may_ask_again
        };
        let is_offered = |room| {
            let keeps_out = registry.room(room).is_some_and(|it| {
                let mut removals = it.removals.iter().filter(|it| !it.reason.is_empty());
                it.is_closed || !it.bans.is_empty() || removals.any(|it| Some(it.secret) == secret)
            });
            let has_company = registry.chain_members(room, Serial(0)).any(is_expected);
            has_company && members(room) < SEATS && !keeps_out
        };
        if let Some(new) = welcomed.filter(|room| !self.rooms.contains(room)) {
            if let Some(offered) = self.rooms.iter().find(|room| is_offered(room)) {
                return Err(format!("Q2: a new room only if none is offered: {offered:?}"));
            }
            self.rooms.insert(new.clone());
        }
        let is_overfull = |room| registry.chain_members(room, Serial(0)).count() > SEATS;
        match self.rooms.iter().find(|room| is_overfull(room)) {
            Some(room) => Err(format!("Q1: no more members than seats: {room:?}, {command:?}")),
            None => Ok(()),
        }
    }
}

struct Player {
    client: SimClient,
    seq: u64,
    /// How often its program has started. It becomes the `key`, which identifies a process.
    run: u64,
    /// The room that WELCOME has named to this process.
    room: Option<String>,
    /// The latest introduction of a neighbour. It has the fields that LOST and REMOVE need.
    link: Option<Value>,
    connection: Option<(u64, ClientEnd)>,
    is_welcomed: bool,
    frozen_until: u64,
    due: u64,
}

impl Player {
    fn new(number: usize) -> Self {
        let (client, room, link, connection) = (SimClient::new_v2(number), None, None, None);
        let is_welcomed = false;
        Self {
            client,
            seq: 0,
            run: 0,
            room,
            link,
            connection,
            is_welcomed,
            frozen_until: 0,
            due: 0,
        }
    }

    fn send(&self, message: &Value) {
        self.connection.iter().for_each(|(_, stream)| stream.send(format!("{message}\n")));
    }

    fn connect(&mut self, world: &mut World) {
        let instance = world.any_instance();
        self.connection = world.open_connection(instance, Protocol::Chain, self.client.source());
        let Some((number, stream)) = &self.connection else { return };
        world.inboxes.insert(*number, Inbox::default());
        self.seq += 1;
        let mut connect = self.client.connect_fields(self.seq);
        connect["chain"] = json!(self.room.as_deref().unwrap_or(POOL));
        connect["key"] = json!(format!("run{}", self.run));
        stream.send(identified(&connect));
        // With no patience, the answer is lost.
        self.due = now_ms() + world.rng.pick(&[0, 1_000, 1_000, 1_000]);
    }

    fn hang_up(&mut self, world: &mut World) {
        self.connection.take().into_iter().for_each(|(_, stream)| stream.close());
        (self.is_welcomed, self.due) = (false, now_ms() + world.rng.between(0, 1_500));
    }

    fn restart(&mut self, world: &mut World) {
        self.hang_up(world);
        (self.run, self.room, self.link) = (self.run + 1, None, None);
    }

    /// Returns the name or the error code of the message.
    fn handle(&mut self, message: &Value, world: &mut World) -> String {
        world.oracle.note(format!("{} hears {message}", self.client.number));
        match message["msg"].as_str().unwrap() {
            "WELCOME" => {
                let room = message["chain"].as_str().unwrap().to_owned();
                if *self.room.get_or_insert(room.clone()) != room {
                    world.oracle.fail(format!("Q3: a player never changes rooms unasked: {room}"));
                }
                self.is_welcomed = true;
            }
            "CONNECT" => self.link = Some(message.clone()),
            "PROBE" => self.send(&json!({"msg": "PING"})),
            "MOVE" => self.hang_up(world),
            "ERROR" if message["retry"] == true => self.hang_up(world),
            "ERROR" | "BYE" => self.restart(world),
            _ => {}
        }
        let is_displaced = message["text"].as_str().is_some_and(|it| it.contains("its seat"));
        let name = message["code"].as_str().or_else(|| message["msg"].as_str()).unwrap();
        if is_displaced { "displaced" } else { name }.to_owned()
    }

    fn act(&mut self, world: &mut World) {
        let id = world.rng.under(1 << 40);
        match (world.rng.under(12), self.link.clone()) {
            (0, _) => self.restart(world),
            (1, _) => self.send(&json!({"msg": "LEAVE"})),
            (2, _) => self.frozen_until = now_ms() + world.rng.between(4_000, 20_000),
            (3, _) => {
                self.hang_up(world);
                self.frozen_until = now_ms() + world.rng.between(4_000, 20_000);
            }
            (4, _) => self.send(&json!({"msg": "CLOSE", "id": id, "closed": id.is_multiple_of(3)})),
            // A reason tells the removal from a displacement.
            (5, Some(mut link)) => {
                (link["msg"], link["id"]) = (json!("REMOVE"), json!(id));
                (link["reason"], link["ban"]) = (json!("x"), json!(9));
                self.send(&link);
            }
            // The service then probes the neighbour, which may be frozen.
            (6..9, Some(mut link)) => {
                link["msg"] = json!("LOST");
                self.send(&link);
            }
            _ => self.send(&json!({"msg": "PING"})),
        }
    }

    /// A player that `is_steady` only keeps its session alive.
    fn step(&mut self, world: &mut World, heard: &mut BTreeSet<String>, is_steady: bool) {
        if now_ms() < self.frozen_until {
            return;
        }
        if self.connection.is_some() && !self.is_welcomed && self.due < now_ms() {
            return self.hang_up(world);
        }
        while let Some(number) = self.connection.as_ref().map(|it| it.0) {
            let inbox = world.inboxes.get_mut(&number).unwrap();
            match inbox.next_message() {
                Some(message) => _ = heard.insert(self.handle(&message, world)),
                None if inbox.is_closed => self.hang_up(world),
                None => break,
            }
        }
        if self.connection.is_none() && self.due <= now_ms() {
            self.connect(world);
        } else if self.is_welcomed && self.due <= now_ms() {
            self.due = now_ms() + world.rng.between(1_000, 6_000);
            if is_steady { self.send(&json!({"msg": "PING"})) } else { self.act(world) }
        }
    }
}

/// Plays five rounds. Each begins with the crash or the pause of an instance, usually the leader.
pub(crate) async fn play(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    world.clear_schedule();
    let (mut players, mut heard) =
        (Vec::from_iter((1..=PLAYERS).map(Player::new)), BTreeSet::new());
    for round in 0..5 {
        let any = world.any_instance();
        let victim = world.leader().filter(|_| world.rng.percent(70)).unwrap_or(any);
        let mut fault = Some(if round % 2 == 0 {
            world.crash(victim);
            Fault::Down(victim)
        } else {
            world.instances[&victim].set_paused(true);
            Fault::Paused(vec![victim])
        });
        let (heal_at, end) = (now_ms() + world.rng.between(1_000, 6_000), now_ms() + 40_000);
        while now_ms() < end && world.oracle.failure().is_none() {
            world.run_for(Duration::from_millis(50)).await;
            players.iter_mut().for_each(|player| player.step(world, &mut heard, false));
            fault.take_if(|_| heal_at <= now_ms()).into_iter().for_each(|it| world.heal(it));
        }
    }
    let expected = ["WELCOME", "PROBE", "BYE", "DONE", "REMOVED", "displaced"];
    if world.oracle.failure().is_none() && !expected.iter().all(|it| heard.contains(*it)) {
        world.oracle.fail(format!("too little has happened: {heard:?}"));
    }
}

/// Lets steady players run, and returns the names and error codes of what they have heard.
async fn run_steadily(players: &mut [Player], world: &mut World, ms: u64) -> BTreeSet<String> {
    let (end, mut heard) = (now_ms() + ms, BTreeSet::new());
    while now_ms() < end && world.oracle.failure().is_none() {
        world.run_for(Duration::from_millis(50)).await;
        players.iter_mut().for_each(|player| player.step(world, &mut heard, true));
    }
    heard
}

/// The backup has three full games and a waiting player. Then a player of each game is replaced,
/// the waiting player's game begins, and so do two younger games.
pub(crate) async fn play_through_a_restore(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let mut newcomers = (1..).map(Player::new);
    let mut players = Vec::from_iter(newcomers.by_ref().take(3 * SEATS + 1));
    run_steadily(&mut players, world, 2 * SNAPSHOT_MS).await;
    let backup = world.instances[&InstanceId(1)].disk().newest_snapshot();

    players.sort_by_key(|it| it.room.as_ref().map(|room| (room.len(), room.clone())));
    for game in (0..3).rev() {
        let seat = world.rng.under(SEATS as u64) as usize;
        players.remove(game * SEATS + seat).send(&json!({"msg": "LEAVE"}));
    }
    run_steadily(&mut players, world, 1_000).await;
    players.extend(newcomers.by_ref().take(6 * SEATS - players.len()));
    run_steadily(&mut players, world, 10_000).await;
    let games = Vec::from_iter(players.iter().map(|it| it.room.clone()));

    restore(&backup, world);
    // The players are backing off, so the newcomers arrive among them.
    players.iter_mut().for_each(|it| it.frozen_until = now_ms() + world.rng.between(0, 8_000));
    let mut heard = BTreeSet::new();
    for _ in 0..2 * SEATS {
        players.extend(newcomers.next());
        heard.extend(run_steadily(&mut players, world, 1_500).await);
    }
    heard.extend(run_steadily(&mut players, world, 30_000).await);

    let (live, new) = players.split_at(games.len());
    let has_ended = |(player, game): &(&Player, _)| player.run > 0 || player.room != *game;
    let ended = live.iter().zip(games.clone()).filter(has_ended).count();
    let intruders = new.iter().filter(|it| games.contains(&it.room)).count();
    if ended + intruders > 0 {
        let what = format!("{ended} have ended, {intruders} have intruded: {heard:?}");
        world.oracle.fail(format!("Q4: live players keep their games: {what}"));
    } else if !world.instances[&RESTORED].is_serving() || players.iter().any(|it| !it.is_welcomed) {
        world.oracle.fail(format!("Q4: every player is served after a restore: {heard:?}"));
    }
}

#[test]
fn the_check_rejects_a_needless_room() {
    use emnetchain_common::base::ids::{
        HeadAddr, Incarnation, SessionId, Source, TailAddr, Timestamp,
    };
    use emnetchain_service::registry::{
        BoundKeys, IdentifiedSignIn, Profile, Proposal, Rules, SecretHash, SignIn,
    };

    let mut registry = Registry::default();
    let mut apply = |command: Command| {
        let commands = vec![command.clone()];
        let applied = registry.apply(&Proposal { at: Timestamp(0), batch: None, commands });
        (registry.clone(), command, applied)
    };
    apply(Command::UpgradeRules { rules: Rules::NEWEST });
    let client = SimClient::new_v2(1);
    let session = SessionId { instance: InstanceId(1), incarnation: Incarnation(0), connection: 1 };
    // A client without keys would be removed when it disconnects.
    let keys = BoundKeys::new([1; 32], 1, true);
    let sign_in = |it| Command::SignInWithKeys(Box::new(IdentifiedSignIn::new(it, keys)));
    let request = SignIn {
        session,
        source: Source::of(client.source()),
        chain: ChainName(POOL.into()),
        token: None,
        needs_terms: false,
        head: HeadAddr(client.head),
        tail: TailAddr(client.tail),
        secret: SecretHash([1; 32]),
        seq: 1,
        profile: Profile::default(),
    };
    let (registry, command, mut applied) = apply(sign_in(request.clone()));
    let mut check = PoolCheck::default();
    assert_eq!(check.see(&registry, &command, &applied), Ok(()));
    for effect in &mut applied.effects {
        if let Effect::Tell {
            message: Message::News(Notification::Welcome { chain, .. }), ..
        } = effect
        {
            *chain = ChainName(format!("{POOL}99").into());
        }
    }
    assert!(check.see(&registry, &command, &applied).unwrap_err().starts_with("Q2"));

    // The room is needless while its player may ask again, but not once that player has gone.
    let (registry, ..) = apply(Command::Disconnect { session });
    assert!(check.see(&registry, &command, &applied).unwrap_err().starts_with("Q2"));
    let mut again = request;
    (again.seq, again.session.connection) = (2, 2);
    let session = again.session;
    apply(sign_in(again));
    apply(Command::EndHandshake(session));
    let (registry, ..) = apply(Command::Disconnect { session });
    assert_eq!(check.see(&registry, &command, &applied), Ok(()));
}
