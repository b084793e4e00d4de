//! Runs one sequence against the registry, the model and two replicas, and minimises a sequence
//! that fails.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
};

use emnetchain_common::base::{
    codec,
    ids::{ChainName, Part, Timestamp},
};
use emnetchain_service::{
    registry::{
        Applied, Command, Dataset, Effect, LinkedBy, MemberChange, Message, Meta, Notification,
        PartnerUpdate, PathReport, Proposal, Record, Registry, RoomNotice, Serial, Table,
    },
    storage::{RunningDigest, digest},
};

use crate::{
    answer_checks::{Seen, Told},
    generate::{Generator, Step, Weights},
    model::{Model, ModelOutcome, Planted, view_of},
};

/// The registry under test, and everything that it is compared with during one sequence.
#[derive(Default)]
struct Run {
    registry: Registry,
    model: Model,
    told: Told,
    /// Maps the model's node ids and link numbers to the registry's.
    numbers: BTreeMap<u64, u64>,
    /// The latest host of each chain that ever had a host: its epoch and its node id.
    hosts: BTreeMap<ChainName, (Serial, Serial)>,
    /// A second registry, which is sometimes rebuilt from the image between two commands.
    replica: Registry,
    /// The stored image, which is updated only from the records that the registry reports as
    /// changed.
    disk: BTreeMap<Serial, Vec<u8>>,
    /// A digest that is also updated only from the changed records.
    running: RunningDigest,
    log: Vec<(Proposal, Applied)>,
    /// Whether the whole state is compared and checked after every command, which is slow.
    thorough: bool,
}

impl Run {
    /// Advances the time with a separate `Tick` first, so that the checks can tell the effects of
    /// deadlines from those of the command.
    fn step(&mut self, step: &Step) -> Result<Vec<Effect>, String> {
        // A gather window of 0 ms is already due when it opens, but only a command processes it.
        let is_due = self.registry.next_deadline().is_some_and(|at| at <= self.registry.now());
        if step.wait_ms == 0 && !is_due {
            return self.command(step);
        }
        let mut effects = self.command(&Step { command: Command::Tick, ..step.clone() })?;
        effects.extend(self.command(&Step { wait_ms: 0, rebuild: false, ..step.clone() })?);
        Ok(effects)
    }

    fn command(&mut self, step: &Step) -> Result<Vec<Effect>, String> {
        if step.rebuild {
            self.replica = self.rebuilt()?;
        }
        let since = self.registry.now();
        let at = Timestamp(since.plus_ms(step.wait_ms).0.saturating_sub(step.behind_ms));
        let commands = vec![step.command.clone()];
        let proposal = Proposal { at, batch: None, commands };
        let before = self.registry.totals().clients;
        let applied = self.registry.apply(&proposal);
        self.follow_hosts(&applied.member_changes)?;
        let answers = self.registry.dataset().records.iter().filter_map(|(_, record)| {
            let Record::Answer(answer) = record else { return None };
            Some((answer.id.clone(), answer.socket, answer.source))
        });
        self.model.kept_answers = answers.collect();
        let mut expected = self.model.apply(at, &self.with_model_numbers(&step.command));
        self.rename(&applied.effects, &mut expected.effects).map_err(|why| {
            format!("{why}\nthe registry: {:?}\nthe model: {:?}", applied.effects, expected.effects)
        })?;
        same_effects(&applied.effects, &expected)?;
        self.same_departures(&applied.member_changes, &expected)?;
        let renamed = |it: &mut Serial| it.0 = self.numbers.get(&it.0).copied().unwrap_or_default();
        for effect in &mut expected.deferred {
            if let Effect::Signal(signal) = effect {
                renamed(&mut signal.link);
            } else if let Effect::Room(_, RoomNotice::Removed(nodes)) = effect {
                nodes.iter_mut().for_each(renamed);
            }
        }
        equal("the model's signals", &applied.deferred, &expected.deferred)?;
        equal("the model's verdicts", &applied.operation_verdicts, &expected.verdicts)?;
        equal("the model's deadline", &self.registry.next_deadline(), &self.model.next_deadline())?;
        let is_refused = matches!(
            applied.deferred[..],
            [Effect::EncryptionRequired(_) | Effect::IdentityRequired(_)]
        );
        self.told.see(Seen {
            command: if is_refused { &Command::Tick } else { &step.command },
            applied: &applied,
            since,
            now: self.registry.now(),
            policy: self.registry.policy(),
            known: &self.model.sockets(),
            clients: (before, self.registry.totals().clients),
        })?;
        match self.thorough {
            true => self.check()?,
            false => equal("the totals", &self.registry.totals(), &self.model.totals())?,
        }
        equal("a replica's work", &applied, &self.replica.apply(&proposal))?;
        equal("its deadline", &self.registry.next_deadline(), &self.replica.next_deadline())?;
        let changed = self.registry.take_changed();
        self.running.follow(&changed, self.registry.dataset());
        if self.thorough {
            let dataset = self.registry.dataset();
            equal("the digest", &digest(dataset), &self.running.digest(&dataset.meta))?;
        }
        for serial in changed.into_keys() {
            match self.registry.dataset().records.get(serial) {
                Some(record) => self.disk.insert(serial, codec::encode(record)),
                None => self.disk.remove(&serial),
            };
        }
        let effects = applied.effects.clone();
        self.log.push((proposal, applied));
        Ok(effects)
    }

    /// Checks I9: each epoch has one host, and a chain's epoch never decreases.
    fn follow_hosts(&mut self, changes: &[MemberChange]) -> Result<(), String> {
        for chain in changes.iter().map(|change| &change.chain) {
            let Some((epoch, host)) = self.registry.chain_members(chain, Serial(0)).next() else {
                continue;
            };
            let new = (epoch, host.client);
            let old = self.hosts.insert(chain.clone(), new);
            if old.is_some_and(|old| old != new && old.0 >= epoch) {
                return Err(format!("the epoch and host {new:?} follow {old:?}"));
            }
        }
        Ok(())
    }

    /// Checks that the same memberships end for the same reasons, in any order.
    fn same_departures(
        &self,
        changes: &[MemberChange],
        expected: &ModelOutcome,
    ) -> Result<(), String> {
        let ended = changes.iter().filter(|change| change.has_ended);
        let mut ours: Vec<_> = ended.map(|change| (Some(change.client.0), change.why)).collect();
        let renamed = |(name, why): &(u64, _)| (self.numbers.get(name).copied(), Some(*why));
        let mut its: Vec<_> = expected.departures.iter().map(renamed).collect();
        ours.sort_unstable();
        its.sort_unstable();
        equal("the model's departures", &ours, &its)
    }

    /// Translates the registry's link number in a command into the model's.
    fn with_model_numbers(&self, command: &Command) -> Command {
        let mut command = command.clone();
        let rename = |link: &mut Serial| {
            let its = self.numbers.iter().find(|(_, ours)| **ours == link.0);
            link.0 = its.map_or(u64::MAX, |(its, _)| *its);
        };
        if let Command::Lose { link, .. } | Command::ReportPath(PathReport { link, .. }) =
            &mut command
        {
            rename(link);
        } else if let Command::Signal(signal) = &mut command {
            rename(&mut signal.link);
        }
        command
    }

    /// Replaces the model's node ids and link numbers in its effects with the registry's. The
    /// mapping must be one to one, and must never change.
    fn rename(&mut self, ours: &[Effect], its: &mut [Effect]) -> Result<(), String> {
        let mut theirs: Vec<&mut Effect> = its.iter_mut().collect();
        theirs.sort_by_key(|effect| effect.session());
        let mut ours = ours.to_vec();
        ours.sort_by_key(Effect::session);
        for (ours, theirs) in ours.iter_mut().zip(theirs) {
            for (ours, theirs) in numbers_in(ours).into_iter().zip(numbers_in(theirs)) {
                let known = self.numbers.entry(theirs.0).or_insert(ours.0);
                if *known != ours.0 {
                    return Err(format!("{known} is now called {}", ours.0));
                }
                theirs.0 = ours.0;
            }
        }
        let mut sorted: Vec<u64> = self.numbers.values().copied().collect();
        sorted.sort_unstable();
        sorted.dedup();
        equal("numbers of clients and links", &sorted.len(), &self.numbers.len())
    }

    fn check(&self) -> Result<(), String> {
        equal("what the model knows", &view_of(&self.registry), &self.model.view())?;
        self.registry.check().map_err(|violation| format!("check: {violation}"))
    }

    /// Rebuilds a registry, alternately from a copy of the image and from the stored bytes.
    fn rebuilt(&self) -> Result<Registry, String> {
        if self.log.len().is_multiple_of(2) {
            let dataset = self.registry.dataset().clone();
            return Registry::from_dataset(dataset)
                .map_err(|violation| format!("image: {violation}"));
        }
        let dataset = self.disk_image()?;
        Registry::from_dataset(dataset).map_err(|violation| format!("disk: {violation}"))
    }

    fn disk_image(&self) -> Result<Dataset, String> {
        let meta = codec::encode(&self.registry.dataset().meta);
        let meta: Meta = codec::decode(&meta).map_err(|error| error.to_string())?;
        let mut records = Table::default();
        for (serial, bytes) in &self.disk {
            let record: Record = codec::decode(bytes).map_err(|error| error.to_string())?;
            records.insert(*serial, record);
        }
        Ok(Dataset { meta, records })
    }

    /// The final checks. A replay of the log must give the same registry, even when commands with
    /// the same time are batched into one proposal.
    fn finish(&self) -> Result<(), String> {
        self.check()?;
        let mut replay = Registry::default();
        let mut log = self.log.iter().peekable();
        while let Some((proposal, applied)) = log.next() {
            let (mut proposal, mut effects) = (proposal.clone(), applied.effects.clone());
            while let Some((more, applied)) = log.next_if(|(next, _)| next.at == proposal.at) {
                proposal.commands.extend(more.commands.iter().cloned());
                effects.extend(applied.effects.iter().cloned());
            }
            equal("the replay's effects", &effects, &replay.apply(&proposal).effects)?;
        }
        equal("the replica's image", self.registry.dataset(), self.replica.dataset())?;
        equal("the replay's image", self.registry.dataset(), replay.dataset())?;
        equal("the replay's deadline", &self.registry.next_deadline(), &replay.next_deadline())?;
        equal("the disk's image", self.registry.dataset(), &self.disk_image()?)
    }
}

/// Returns the node ids and link numbers in an effect.
fn numbers_in(effect: &mut Effect) -> Vec<&mut Serial> {
    let Effect::Tell { message: Message::News(news), .. } = effect else { return Vec::new() };
    match news {
        Notification::Welcome { node, .. } => vec![node],
        Notification::Partner(partner) => {
            let PartnerUpdate { link, peer, .. } = &mut **partner;
            peer.iter_mut().map(|(node, _)| node).chain([link]).collect()
        }
        Notification::Alone { link, .. } | Notification::Suspect { link, .. } => vec![link],
        Notification::Status(_) => Vec::new(),
    }
}

/// Checks that each session gets the same messages in the same order, and that two new partners are
/// notified in the right order. Otherwise the order across sessions is unspecified.
fn same_effects(ours: &[Effect], expected: &ModelOutcome) -> Result<(), String> {
    let sort = |effects: &[Effect]| {
        let mut effects = effects.to_vec();
        effects.sort_by_key(Effect::session); // keeps the order within a session
        if expected.has_returned {
            tails_first(&mut effects);
        }
        for effect in &mut effects {
            if let Effect::Tell { message: Message::News(Notification::Partner(partner)), .. } =
                effect
                && partner.by != LinkedBy::Join
            {
                partner.by = LinkedBy::Repair; // the kind of repair does not matter to a client
            }
        }
        effects
    };
    equal("the model's effects", &sort(ours), &sort(&expected.effects))?;
    let place = |effect: &Effect| ours.iter().position(|other| is_same_message(other, effect));
    let is_late = |(first, second): &&(Effect, Effect)| place(first) > place(second);
    match expected.pairs.iter().find(is_late) {
        Some((first, second)) => Err(format!("{first:?} must come before {second:?}")),
        None => Ok(()),
    }
}

fn is_same_message(one: &Effect, other: &Effect) -> bool {
    if let (Effect::Tell { message: a, .. }, Effect::Tell { message: b, .. }) = (one, other) {
        return a == b && one.session() == other.session();
    }
    one == other
}

/// Puts a session's answer for its tail before the answer for its head. If a run returns behind a
/// newcomer at once, the order of the newcomer's two links is unspecified.
fn tails_first(effects: &mut [Effect]) {
    for at in 1..effects.len() {
        if let [
            Effect::Tell {
                session, message: head @ Message::Link { part: Part::Head, .. }, ..
            },
            Effect::Tell {
                session: other,
                message: tail @ Message::Link { part: Part::Tail, .. },
                ..
            },
        ] = &mut effects[at - 1..=at]
            && session == other
        {
            std::mem::swap(head, tail);
        }
    }
}

fn equal<T: PartialEq + std::fmt::Debug>(what: &str, ours: &T, other: &T) -> Result<(), String> {
    if ours == other {
        return Ok(());
    }
    let (ours, other) = (plain(ours), plain(other));
    let only = |mine: &str, its: &str| {
        let lines = mine.lines().filter(|line| !its.lines().any(|other| other == *line));
        lines.collect::<Vec<_>>().join("\n    ")
    };
    let (only_ours, only_other) = (only(&ours, &other), only(&other, &ours));
    if only_ours.is_empty() || only_other.is_empty() {
        return Err(format!("{what} differ(s)\n  registry: {ours}\n  other: {other}"));
    }
    Err(format!("{what} differ(s)\n  only registry: {only_ours}\n  only other: {only_other}"))
}

/// Runs the sequence of a seed. The error lists a minimised sequence that still fails.
pub(crate) fn run_seed(seed: u64, weights: Weights) -> Result<(), String> {
    let mut steps = Vec::new();
    let mut generator = Generator::new(seed, weights);
    let mut run = Run { thorough: seed.is_multiple_of(4), ..Run::default() };
    let outcome = guarded(|| {
        while let Some(step) = generator.step() {
            steps.push(step.clone());
            let effects = run.step(&step)?;
            generator.observe(&effects);
        }
        run.finish()
    });
    outcome.map_err(|first| {
        let steps = shrink(steps, &replay);
        let listed = steps.iter().map(|step| plain(step) + "\n").collect::<String>();
        listed + &replay(&steps).err().unwrap_or(first)
    })
}

/// Whether the sequence of a seed detects a planted bug in the model.
pub(crate) fn finds(seed: u64, weights: Weights, planted: Planted) -> bool {
    let mut generator = Generator::new(seed, weights);
    let mut run = Run { thorough: true, model: Model::with(planted), ..Run::default() };
    let outcome = guarded(|| {
        while let Some(step) = generator.step() {
            let effects = run.step(&step)?;
            generator.observe(&effects);
        }
        Ok(())
    });
    outcome.is_err()
}

fn replay(steps: &[Step]) -> Result<(), String> {
    let mut run = Run { thorough: true, ..Run::default() };
    guarded(|| {
        for step in steps {
            run.step(step)?;
        }
        run.finish()
    })
}

fn guarded(work: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err("a panic".to_owned()))
}

const SIMPLER: [fn(&mut Step); 3] =
    [|step| step.wait_ms = 0, |step| step.behind_ms = 0, |step| step.rebuild = false];

/// Minimises a failing sequence, by removing and simplifying steps for as long as it still fails.
fn shrink(mut steps: Vec<Step>, replay: &impl Fn(&[Step]) -> Result<(), String>) -> Vec<Step> {
    loop {
        let before = format!("{steps:?}");
        for n in (0..steps.len()).rev() {
            let mut fewer = steps.clone();
            fewer.remove(n);
            if replay(&fewer).is_err() {
                steps = fewer;
            }
        }
        for n in 0..steps.len() {
            for change in SIMPLER {
                let mut simpler = steps.clone();
                change(&mut simpler[n]);
                if replay(&simpler).is_err() {
                    steps = simpler;
                }
            }
        }
        if format!("{steps:?}") == before {
            return steps;
        }
    }
}

/// Returns the `Debug` text without the type and field names that would clutter every line.
fn plain(value: &impl std::fmt::Debug) -> String {
    let words = "Step SessionId InstanceId Incarnation Socket ChainName RepairId HeadAddr TailAddr \
                 OrphanAddr instance: incarnation: connection: 198.51.100.";
    let text = words.split(' ').fold(format!("{value:?}"), |text, word| text.replace(word, ""));
    text.replace("}, ", "},\n    ")
}
