//! Gives the room of a random history a past. Between the first joins and the first faults, it
//! inserts minutes of visitors, restarts and outages. It also adds clock drift and small tables.

use super::{
    Millis, SECOND, TestRng,
    script::{Act, Fault, SERVICE, Script, Step},
};

/// The speeds of clocks, in thousandths of the true speed.
const SPEEDS: [u64; 7] = [950, 950, 974, 1000, 1026, 1050, 1050];

/// After this time, no member keeps the messages of a visitor.
const FORGETTING: Millis = 45 * SECOND;

struct Past {
    chance: TestRng,
    steps: Vec<Step>,
    /// The initial members, which stay in the room throughout the inserted past.
    residents: Vec<char>,
    visitors: u8,
    now: Millis,
}

impl Script {
    /// Returns the history of [`Self::random_with_backlog`], with drifting clocks for most seeds,
    /// and with an inserted past for half of the seeds. For one seed in ten, the room is deserted
    /// during the longest absence.
    pub fn random_old(seed: u64) -> Self {
        let mut script = Self::random_with_backlog(seed);
        let mut chance = TestRng::from_seed(seed.rotate_left(32) ^ 0x01d);
        if seed.is_multiple_of(10) {
            script.add_desertion(&mut TestRng::from_seed(!seed));
        }
        if chance.percent(50) {
            script.add_past(chance.fork());
        }
        if chance.percent(80) {
            let mut members = Vec::from_iter(script.steps.iter().map(|it| it.member));
            members.push(SERVICE);
            members.sort_unstable();
            members.dedup();
            for member in members {
                let act = Act::Clock(chance.pick(&SPEEDS));
                script.steps.insert(0, Step { at: 0, member, act });
            }
        }
        script
    }

    fn add_past(&mut self, chance: TestRng) {
        // The initial joins are under a second apart, and the first incident is a second later.
        let (mut residents, mut joined_at) = (Vec::new(), 0);
        for step in self.steps.iter().filter(|it| it.act == Act::Start) {
            if step.at < joined_at + SECOND {
                residents.push(step.member);
                joined_at = step.at;
            }
        }
        let begin = joined_at + SECOND;
        let mut past = Past { chance, steps: Vec::new(), residents, visitors: 0, now: begin };
        if past.chance.percent(60) {
            past.steps.push(Step { at: 0, member: SERVICE, act: Act::SmallTables });
        }
        for _ in 0..past.chance.between(1, 3) {
            past.wait(2 * SECOND);
            past.chance.pick::<fn(&mut Past)>(&[
                Past::have_visitors,
                Past::have_visitors,
                Past::miss_visitors,
                Past::restart_in_turn,
                Past::lose_service,
                Past::restore_service,
            ])(&mut past);
        }
        self.steps.iter_mut().filter(|it| it.at >= begin).for_each(|it| it.at += past.now - begin);
        self.steps.splice(..0, past.steps);
        self.steps.sort_by_key(|step| step.at);
    }
}

impl Past {
    fn add(&mut self, member: char, act: Act) {
        self.steps.push(Step { at: self.now, member, act });
    }

    /// Advances the time by a random duration between half of `longest` and `longest`.
    fn wait(&mut self, longest: Millis) {
        self.now += self.chance.between(longest / 20, longest / 10) * 10;
    }

    fn resident(&mut self) -> char {
        self.chance.pick(&self.residents)
    }

    fn greet(&mut self, to: char) {
        let (sender, to) = (self.resident(), self.chance.percent(50).then_some(to));
        self.add(sender, Act::Send { to, bytes: 20 });
    }

    fn new_visitor(&mut self) -> char {
        self.visitors += 1;
        char::from(b'A' + self.visitors - 1)
    }

    /// A visitor joins, is greeted, broadcasts and leaves.
    fn visit(&mut self) {
        let visitor = self.new_visitor();
        self.add(visitor, Act::Start);
        self.wait(600);
        self.greet(visitor);
        self.wait(SECOND);
        self.add(visitor, Act::SendUnreliable);
        self.add(visitor, Act::Send { to: None, bytes: 20 });
        self.add(visitor, Act::Leave);
        self.wait(SECOND);
    }

    fn have_visitors(&mut self) {
        for _ in 0..self.chance.between(3, 6) {
            self.visit();
        }
        self.now += self.chance.pick(&[0, FORGETTING]);
        self.visit();
    }

    /// A resident sleeps for longer than the members keep messages, and may return behind a
    /// newcomer.
    fn miss_visitors(&mut self) {
        let (sleeper, woken_at) = (self.resident(), self.now + 65 * SECOND);
        let fault = self.chance.pick(&[Fault::Pause, Fault::Suspend, Fault::Cut]);
        self.add(sleeper, Act::Suffer(fault, woken_at - self.now));
        self.wait(12 * SECOND);
        for _ in 0..self.chance.between(1, 2) {
            self.visit();
        }
        let newcomer = self.chance.percent(50).then(|| self.new_visitor());
        self.now = woken_at - 2 * SECOND;
        newcomer.into_iter().for_each(|it| self.add(it, Act::Start));
        self.now += 15 * SECOND;
        newcomer.into_iter().for_each(|it| self.add(it, Act::Leave));
    }

    /// Two residents restart repeatedly, and exchange messages after each restart.
    fn restart_in_turn(&mut self) {
        let mut pair = [self.resident(), self.resident()];
        for _ in 0..self.chance.between(3, 6) {
            pair.reverse();
            let [member, other] = pair;
            let end = self.chance.pick(&[Act::Kill, Act::Detach]);
            self.add(member, end);
            self.wait(SECOND);
            self.add(member, Act::Start);
            self.wait(600);
            self.add(other, Act::Send { to: Some(member), bytes: 20 });
            self.add(member, Act::Send { to: Some(other), bytes: 20 });
            self.wait(4 * SECOND);
        }
    }

    /// The service is down for minutes. A visitor may start meanwhile, and is owed later messages.
    fn lose_service(&mut self) {
        let end = self.now + self.chance.between(60, 180) * SECOND;
        self.add(SERVICE, Act::Suffer(Fault::Outage, end - self.now));
        self.wait(30 * SECOND);
        let visitor = self.chance.percent(50).then(|| self.new_visitor());
        visitor.into_iter().for_each(|it| self.add(it, Act::Start));
        for _ in 0..3 {
            self.wait(6 * SECOND);
            let sender = self.resident();
            self.add(sender, Act::SendUnreliable);
            self.add(sender, Act::Send { to: None, bytes: 20 });
        }
        self.now = end + 20 * SECOND;
        visitor.into_iter().for_each(|it| self.add(it, Act::Leave));
        self.visit();
    }

    /// The service is restored from a backup that is over a minute old, which sets its clock back.
    fn restore_service(&mut self) {
        self.now += 5 * SECOND;
        self.add(SERVICE, Act::Backup);
        self.wait(120 * SECOND);
        let (sender, time) = (self.resident(), self.chance.between(10, 90) * SECOND);
        self.add(sender, Act::Send { to: None, bytes: 20 });
        self.add(SERVICE, Act::Restore(time));
        self.now += time + 15 * SECOND;
        self.visit();
    }
}
