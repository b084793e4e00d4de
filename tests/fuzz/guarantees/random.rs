//! Generates random scripts. Each script uses only a few kinds of fault, and clusters its faults
//! and messages in time, because a uniform mix would rarely make two rare events coincide.

use std::collections::BTreeSet;

use super::{
    Millis, SECOND, TestRng,
    script::{Act, Fault, Mode, SERVICE, Script, Step},
};

/// The length of the period in which faults may begin.
const LENGTH: Millis = 25 * SECOND;

#[derive(Clone, Copy)]
enum Incident {
    Join,
    End(Act),
    Restart(Act),
    Suffer(Fault),
}

const INCIDENTS: [Incident; 15] = [
    Incident::Join,
    Incident::Join,
    Incident::End(Act::Kill),
    Incident::End(Act::Leave),
    Incident::End(Act::Detach),
    Incident::Restart(Act::Kill),
    Incident::Restart(Act::Detach),
    Incident::Suffer(Fault::Pause),
    Incident::Suffer(Fault::Pause),
    Incident::Suffer(Fault::Cut),
    Incident::Suffer(Fault::Cut),
    Incident::Suffer(Fault::Suspend),
    Incident::Suffer(Fault::Deaf),
    Incident::Suffer(Fault::Slow),
    Incident::Suffer(Fault::Outage),
];

struct Author {
    chance: TestRng,
    steps: Vec<Step>,
    members: Vec<char>,
    /// The members that have not exited permanently.
    staying: Vec<char>,
    has_poor_lines: bool,
}

impl Script {
    /// Returns a history of two to eight members at a time.
    pub fn random(seed: u64) -> Self {
        let mut chance = TestRng::from_seed(seed);
        let size = chance.pick(&[2, 2, 2, 3, 3, 3, 3, 4, 4, 5, 5, 6, 7, 8]);
        let incidents = Vec::from_iter((0..5).map(|_| chance.pick(&INCIDENTS)));
        let has_poor_lines = chance.percent(40);
        let (steps, members, staying) = Default::default();
        let mut author = Author { chance, steps, members, staying, has_poor_lines };
        let mut now = 0;
        for _ in 0..size {
            author.join(now);
            now += author.time(400);
        }
        now += SECOND;
        let end = now + LENGTH;
        for _ in 0..author.chance.between(1, 8) {
            let longest = author.chance.pick(&[300, 2 * SECOND, 6 * SECOND, 12 * SECOND]);
            now += author.time(longest);
            if now < end {
                let incident = author.chance.pick(&incidents);
                author.add_incident(incident, now);
            }
        }
        let end = author.steps.iter().map(|step| step.at).max().unwrap_or(now) + 2 * SECOND;
        for _ in 0..author.chance.between(5, 30) {
            let (at, member) = (author.time(end), author.chance.pick(&author.members));
            author.talk(member, at);
        }
        if author.chance.percent(25) {
            author.quit_together(end + 8 * SECOND);
        }
        author.add_graces();
        author.steps.sort_by_key(|step| step.at);
        let mode = if seed % 3 == 2 { Mode::ChainOnly } else { Mode::Default };
        Self { mode, seed, steps: author.steps }
    }

    /// Returns the history of [`Self::random`]. For one seed in ten, a member is also sent a
    /// backlog, mixed with broadcasts, during its longest absence.
    pub fn random_with_backlog(seed: u64) -> Self {
        let mut script = Self::random(seed);
        if seed % 10 == 9 {
            script.add_backlog(&mut TestRng::from_seed(!seed));
            script.steps.sort_by_key(|step| step.at);
        }
        script
    }

    /// Returns the length, the start and the member of the longest absence.
    fn longest_absence(&self) -> Option<(Millis, Millis, char)> {
        let absences = self.steps.iter().filter_map(|step| {
            let Act::Suffer(Fault::Pause | Fault::Suspend | Fault::Cut, time) = step.act else {
                return None;
            };
            Some((time, step.at, step.member))
        });
        absences.max()
    }

    /// Makes most members send a last message and end, while one member is away.
    pub(super) fn add_desertion(&mut self, chance: &mut TestRng) {
        let first = self.steps.iter().find(|it| it.act == Act::Start).map_or('a', |it| it.member);
        let (time, since, absent) = self.longest_absence().unwrap_or_else(|| {
            let fault = chance.pick(&[Fault::Pause, Fault::Suspend, Fault::Cut]);
            let (time, at) = (chance.between(5, 50) * SECOND, chance.between(5, 25) * SECOND);
            self.steps.push(Step { at, member: first, act: Act::Suffer(fault, time) });
            (time, at, first)
        });
        let starts = self.steps.iter().filter(|it| it.act == Act::Start && it.member != absent);
        for member in BTreeSet::from_iter(starts.map(|it| it.member)) {
            let at = since + chance.between(0, time / 20) * 10;
            let send = |to| Some(Act::Send { to, bytes: 20 });
            let last = chance.pick(&[None, send(None), send(None), send(Some(absent))]);
            let end = chance.pick(&[Act::Leave, Act::Leave, Act::Leave, Act::Detach, Act::Kill]);
            let acts = last.into_iter().chain(chance.percent(90).then_some(end));
            self.steps.extend(acts.map(|act| Step { at, member, act }));
        }
        self.steps.sort_by_key(|step| step.at);
    }

    fn add_backlog(&mut self, chance: &mut TestRng) {
        let Some((time, since, absent)) = self.longest_absence() else { return };
        let starts = self.steps.iter().filter(|it| it.act == Act::Start && it.at < since);
        let others = Vec::from_iter(starts.map(|it| it.member).filter(|it| *it != absent));
        let member = chance.pick(&others);
        let at = since + chance.between(0, time / 20) * 10;
        // The large sizes exceed the history and the send queue. A poor line would need minutes.
        let is_poor =
            |it: &Step| matches!(it.act, Act::NoUdp | Act::Trip(_) | Act::Uplink(_) | Act::Loss(_));
        let sizes: &[usize] = if self.steps.iter().any(is_poor) {
            &[400_000]
        } else {
            &[600_000, 9_500_000, 12_000_000]
        };
        let total = chance.pick(sizes);
        // The oracle allows no transfer time for smaller pieces.
        let pieces = chance.pick(&[6, 20, 60]).min(total / 20_000);
        let bytes = total / pieces;
        let mut acts = vec![Act::Send { to: Some(absent), bytes }; pieces];
        for _ in 0..chance.between(1, 3) {
            acts.insert(chance.below(acts.len() + 1), Act::Send { to: None, bytes: 20 });
        }
        acts.extend(chance.pick(&[None, None, Some(Act::Flush), Some(Act::Leave)]));
        self.steps.extend(acts.into_iter().map(|act| Step { at, member, act }));
    }
}

impl Author {
    fn time(&mut self, longest: Millis) -> Millis {
        self.chance.between(0, longest / 10) * 10
    }

    fn add(&mut self, at: Millis, member: char, act: Act) {
        self.steps.push(Step { at, member, act });
    }

    fn join(&mut self, at: Millis) {
        if self.staying.len() == 8 {
            return;
        }
        let member = char::from(b'a' + self.members.len() as u8);
        self.members.push(member);
        self.staying.push(member);
        for act in [Act::NoUdp, Act::Trip(150), Act::Uplink(1000), Act::Loss(2)] {
            if self.has_poor_lines && self.chance.percent(20) {
                self.add(at, member, act);
            }
        }
        self.add(at, member, Act::Start);
        self.talk_around(member, at);
    }

    fn add_incident(&mut self, incident: Incident, at: Millis) {
        let member = self.chance.pick(&self.staying);
        self.talk_around(member, at);
        match incident {
            Incident::End(act) if self.staying.len() > 1 => {
                self.staying.retain(|it| *it != member);
                self.add(at, member, act);
            }
            Incident::Join | Incident::End(_) => self.join(at),
            Incident::Restart(act) => {
                let longest = self.chance.pick(&[SECOND, 5 * SECOND, 15 * SECOND]);
                let back_at = at + 300 + self.time(longest);
                self.add(at, member, act);
                self.add(back_at, member, Act::Start);
                self.talk_around(member, back_at);
            }
            Incident::Suffer(fault) => {
                let longest = SECOND
                    * self.chance.pick(match fault {
                        Fault::Pause | Fault::Suspend | Fault::Cut => &[1, 3, 6, 12, 20, 28, 50],
                        Fault::Deaf | Fault::Slow | Fault::Outage => &[1, 1, 3, 3, 6, 6, 12],
                    });
                let time = longest - self.time(longest / 3);
                let victim = if fault == Fault::Outage { SERVICE } else { member };
                self.add(at, victim, Act::Suffer(fault, time));
                self.talk_around(member, at + time);
                if self.chance.percent(15) {
                    let early = self.time(time.min(3 * SECOND));
                    self.join(at + time - early);
                }
            }
        }
    }

    /// Adds sends around the time of an incident, so that the incident hits messages in flight.
    fn talk_around(&mut self, member: char, at: Millis) {
        for sender in [member, self.chance.pick(&self.staying)] {
            let reach = self.chance.pick(&[50, 500, 2 * SECOND]);
            let at = (at + self.time(2 * reach)).saturating_sub(reach);
            self.talk(sender, at);
        }
    }

    fn talk(&mut self, member: char, at: Millis) {
        for _ in 0..self.chance.pick(&[1, 1, 2, 3]) {
            let to = self.chance.percent(50).then(|| self.chance.pick(&self.members));
            let sizes: &[_] =
                if self.chance.percent(2) { &[40_000, 150_000] } else { &[20, 20, 20, 1500, 5000] };
            let bytes = self.chance.pick(sizes);
            self.add(at, member, Act::Send { to, bytes });
        }
        if self.chance.percent(20) {
            self.add(at, member, Act::Flush);
        }
    }

    /// In half of the histories, gives all or most members a grace. This is drawn last, so that the
    /// other choices of a seed do not depend on it.
    fn add_graces(&mut self) {
        let share = self.chance.pick(&[0, 0, 0, 60, 100, 100]);
        for &member in &self.members {
            if self.chance.percent(share) {
                let act = Act::Grace(SECOND * self.chance.pick(&[1, 5, 15, 30, 30]));
                self.steps.insert(0, Step { at: 0, member, act });
            }
        }
    }

    fn quit_together(&mut self, at: Millis) {
        for member in self.staying.clone() {
            let at = at + self.time(300);
            self.talk(member, at);
            self.add(at, member, Act::Leave);
        }
    }
}
