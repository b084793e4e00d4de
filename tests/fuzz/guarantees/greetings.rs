//! Adds messages to a random history just after processes start, while they have no link yet, and
//! faults to the service's signals and parcels.

use super::{
    SECOND, TestRng,
    script::{Act, Fault, SERVICE, Script, Step},
};

impl Script {
    /// Returns the history of [`Self::random_old`], in which half of the starts are followed by
    /// first messages. For most seeds, the service loses, repeats and delays signals.
    pub fn random_with_greetings(seed: u64) -> Self {
        let mut script = Self::random_old(seed);
        let mut chance = TestRng::from_seed(seed.rotate_left(16) ^ 0xf125);
        let starts = Vec::from_iter(script.steps.iter().filter(|it| it.act == Act::Start).copied());
        for (index, &Step { at, member, .. }) in starts.iter().enumerate().skip(1) {
            if chance.percent(50) {
                // The first member is usually the host, and the latest is the neighbour.
                let any = chance.below(index);
                let greeter = starts[chance.pick(&[0, index - 1, any])].member;
                script.add_first_messages([member, greeter], at, &mut chance);
            }
        }
        if let percent @ 1.. = chance.pick(&[0, 10, 10, 20, 30]) {
            script.steps.insert(0, Step { at: 0, member: SERVICE, act: Act::Signals(percent) });
        }
        script.steps.sort_by_key(|step| step.at);
        script
    }

    fn add_first_messages(
        &mut self,
        [newcomer, greeter]: [char; 2],
        at: u64,
        chance: &mut TestRng,
    ) {
        if chance.percent(15) {
            let act = Act::Suffer(Fault::Slow, chance.pick(&[1, 2, 4]) * SECOND);
            self.steps.push(Step { at, member: newcomer, act });
        }
        for (member, other, earliest) in [(newcomer, greeter, 0), (greeter, newcomer, 60)] {
            let mut at = at + earliest;
            for _ in 0..chance.between(0, 3) {
                at += chance.pick(&[0, 10, 40, 40, 100]);
                let to = chance.percent(50).then_some(other);
                let act = Act::Send { to, bytes: chance.pick(&[20, 20, 20, 20, 1500, 5000]) };
                self.steps.push(Step { at, member, act });
            }
            if chance.percent(10) {
                let act = chance.pick(&[Act::Flush, Act::Flush, Act::Leave, Act::Kill]);
                self.steps.push(Step { at: at + chance.pick(&[0, 20, 60]), member, act });
            }
        }
    }
}
