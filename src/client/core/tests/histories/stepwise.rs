//! Plays a history piece by piece, for a test that inspects or changes nodes between the steps.

use super::{
    Instance,
    guarantees::{
        Breach, Millis, Oracle, SECOND,
        record::Seen,
        script::{Act, Script},
    },
    program::{NewCore, Program},
    simulation::Simulation,
    wiretap::WIRETAP,
};
use crate::{
    base::ids::{MemberId, MemberIdExt as _},
    client::core::{Core, LossTally, messaging::RecipientFlush},
};

/// The breaches that not even a forger can cause.
const FORGERIES: &[Breach] = &[Breach::Ended, Breach::Wrong, Breach::Twice, Breach::Unverified];

/// Returns a room whose members have started in this order, and are linked.
pub(super) fn chain(members: &str) -> Simulation {
    chain_with("", members, Core::new)
}

/// The same, with the mode and the seed of the script `header`.
pub(super) fn chain_with(header: &str, members: &str, new_core: NewCore) -> Simulation {
    let mut room = Simulation::new(&Script::parse(header), Instance::newest());
    room.new_core = new_core;
    room.join(members);
    room
}

/// Returns the bytes that all nodes have sent as log entries.
pub(super) fn entry_bytes() -> usize {
    WIRETAP.with_borrow(|tap| tap.entry_bytes)
}

/// The steps.
impl Simulation {
    pub(super) fn join(&mut self, members: &str) {
        members.chars().for_each(|member| self.then(&format!("0.1 {member} start")));
        self.pass(5 * SECOND);
    }

    /// Plays steps whose times count from now, and returns before the last has had an effect.
    pub(super) fn then(&mut self, steps: &str) {
        self.play(&Script::parse(steps));
    }

    pub(super) fn pass(&mut self, time: Millis) {
        self.run_until(self.record.now + time);
    }

    /// Returns how long it took until something was so.
    #[track_caller]
    pub(super) fn until(&mut self, mut is_so: impl FnMut(&mut Self) -> bool) -> Millis {
        let start = self.record.now;
        while !is_so(self) {
            assert!(self.record.now < start + 180 * SECOND, "never in\n{}", self.record);
            self.pass(10);
        }
        self.record.now - start
    }

    /// Returns how long a flush takes.
    #[track_caller]
    pub(super) fn flush(&mut self, member: char) -> Millis {
        let life = self.record.running(member).unwrap();
        self.then(&format!("0 {member} flush"));
        self.until(|room| {
            room.processes[&life].program.is_idle() && !room.record.lives[life].is_calling()
        })
    }

    /// Returns how long a flush of `a` for one recipient takes, and its result.
    #[track_caller]
    pub(super) fn flush_to(&mut self, to: char) -> (Millis, LossTally) {
        self.until(|room| room.program('a').is_idle());
        let to = self.id(to);
        let mut flush = RecipientFlush::new(to, self.core('a').end_to_end_mark());
        let time = self.until(|room| room.core('a').try_flush_to(&mut flush));
        (time, self.core('a').take_recipient_losses().take(to))
    }

    /// Runs until all have flushed, and no node has an unstable entry.
    #[track_caller]
    pub(super) fn flush_all(&mut self) {
        self.settle_with(&[Act::Flush]);
        self.until(|room| {
            room.processes.values_mut().all(|it| it.program.core.messaging.logs().usage()[0] == 0)
        });
    }

    /// Returns a member's program, and gives it a turn to act on any change.
    pub(super) fn program(&mut self, member: char) -> &mut Program {
        let process = self.processes.get_mut(&self.record.running(member).unwrap()).unwrap();
        process.due_at = self.record.now;
        &mut process.program
    }

    pub(super) fn core(&mut self, member: char) -> &mut Core {
        &mut self.program(member).core
    }
}

/// The results.
impl Simulation {
    pub(super) fn id(&self, member: char) -> MemberId {
        MemberId::from_raw(self.record.id_of(member).unwrap())
    }

    fn count(&self, is_counted: fn(&Seen) -> bool) -> usize {
        self.record.lives.iter().flat_map(|it| &it.seen).filter(|it| is_counted(&it.1)).count()
    }

    pub(super) fn deliveries(&self) -> usize {
        self.count(|it| matches!(it, Seen::Message { .. } | Seen::Garbage))
    }

    pub(super) fn gaps(&self) -> usize {
        self.count(|it| matches!(it, Seen::Gap(_)))
    }

    /// Returns how long the messages that a member has read took, by sender and then by number.
    pub(super) fn delays(&self, member: char) -> Vec<Millis> {
        let lives = &self.record.lives;
        let arrivals = lives.iter().rfind(|it| it.member == member).unwrap().arrivals();
        arrivals.iter().map(|(id, at)| at - lives[id.0].sent[id.1].at).collect()
    }

    #[track_caller]
    fn expect_none(&self, is_judged: impl Fn(&Breach) -> bool) {
        let mut found = Oracle::new(&self.record).judge();
        found.retain(|it| is_judged(&it.breach));
        assert!(found.is_empty(), "{}{found:#?}", self.record);
    }

    #[track_caller]
    pub(super) fn expect_kept(&self) {
        self.expect_none(|_| true);
    }

    #[track_caller]
    pub(super) fn expect_genuine(&self) {
        self.expect_none(|it| FORGERIES.contains(it));
    }

    /// Checks the guarantees that hold with any buffers, whose sizes the oracle does not know:
    /// messages are genuine, owed and in order, and a `Gap` stands for each loss.
    #[track_caller]
    pub(super) fn expect_safe(&self) {
        let order = [Breach::Reordered, Breach::Unowed, Breach::SilentLoss];
        self.expect_none(|it| FORGERIES.contains(it) || order.contains(it));
    }

    #[track_caller]
    pub(super) fn expect_no_loss(&mut self) {
        self.flush_all();
        self.expect_kept();
        assert_eq!(self.gaps(), 0, "{}", self.record);
        assert!(self.losses.values().all(|it| *it == LossTally::default()), "{:?}", self.losses);
    }
}
