//! Tests the extension of a recovery (rule 39), which needs more members than a golden script can
//! show.

use super::*;

/// Members in rooms of four, whose only instance has just restarted.
#[derive(Clone)]
pub(crate) struct RestartedCrowd {
    pub(crate) registry: Registry,
    connections: u64,
    pub(crate) departures: usize,
}

impl RestartedCrowd {
    /// The restart is at time 0 of [`Self::apply`].
    pub(crate) fn new(members: u32, rules: Rules) -> Self {
        let mut crowd =
            Self { registry: Script::new(rules).registry, connections: 0, departures: 0 };
        for member in 0..members {
            crowd.sign_in(0, member);
        }
        crowd.apply(0, Command::Start { instance: InstanceId(1), incarnation: Incarnation(2) });
        crowd
    }

    pub(crate) fn apply(&mut self, at_ms: u64, command: Command) {
        let proposal = Proposal { at: Timestamp(at_ms), batch: None, commands: vec![command] };
        let changes = self.registry.apply(&proposal).member_changes;
        self.departures += changes.iter().filter(|change| change.has_ended).count();
    }

    pub(crate) fn sign_in(&mut self, at_ms: u64, member: u32) -> SessionId {
        let Command::SignIn(mut request) = numbered_sign_in(member) else { unreachable!("it is") };
        self.connections += 1;
        request.chain = ChainName(format!("r{}", member / 4).into());
        request.seq = self.connections;
        request.session.connection = self.connections;
        request.session.incarnation = self.registry.incarnation(InstanceId(1));
        let session = request.session;
        self.apply(at_ms, Command::SignIn(request));
        session
    }

    /// Returns the second in which the first membership ends. In each second, the members that
    /// `returning` names resume. Then, if `is_behind`, the instance reports that it is behind.
    fn first_departure<I: Iterator<Item = u32>>(
        mut self,
        is_behind: bool,
        returning: impl Fn(u32) -> I,
    ) -> u32 {
        let second = (1..1000).find(|second| {
            let at_ms = u64::from(*second) * 1000;
            for member in returning(*second) {
                self.sign_in(at_ms, member);
            }
            self.apply(
                at_ms,
                if is_behind { Command::Behind(InstanceId(1)) } else { Command::Tick },
            );
            self.departures > 0
        });
        self.registry.check().unwrap();
        second.unwrap()
    }
}

/// Ten members return in each second, until all `members` are back but the last, which is dead.
fn ten_a_second(members: u32) -> impl Fn(u32) -> std::ops::Range<u32> {
    move |second| 10 * (second - 1)..(10 * second).min(members - 1)
}

#[test]
fn memberships_last_until_a_grace_after_the_last_return() {
    for (rules, second) in [(Rules::V8, 30), (Rules::V9, 40 + 12)] {
        let crowd = RestartedCrowd::new(401, rules);
        assert_eq!(crowd.registry.awaited_members(), 401);
        assert_eq!(crowd.first_departure(true, ten_a_second(401)), second);
    }
}

#[test]
fn floods_trickles_and_repeated_resumes_keep_no_dead_member() {
    let crowd = RestartedCrowd::new(401, Rules::V9);
    assert_eq!(crowd.clone().first_departure(true, |_| 0..0), 30, "a flood");
    assert_eq!(crowd.clone().first_departure(false, ten_a_second(401)), 30, "no overload");
    assert_eq!(crowd.clone().first_departure(true, |it| it..it + 1), 30, "a flood and a trickle");
    assert_eq!(crowd.clone().first_departure(true, |_| 0..20), 30, "the same members again");
    let newcomers = |second| 1000 + 20 * second..1020 + 20 * second;
    assert_eq!(crowd.first_departure(true, newcomers), 30, "a rush of newcomers");
}

#[test]
#[ignore = "slow"]
fn a_recovery_ends_after_five_minutes() {
    assert_eq!(RestartedCrowd::new(3200, Rules::V9).first_departure(true, ten_a_second(3200)), 300);
}

/// The clients of a frozen instance come back only when their pings have timed out.
#[test]
fn a_rush_that_begins_after_the_grace_extends_the_recovery() {
    let returning = |second| if second == 25 { 0..200 } else { 0..0 };
    assert_eq!(RestartedCrowd::new(201, Rules::V9).first_departure(true, returning), 25 + 12);
}

#[test]
fn a_member_that_loses_its_new_session_in_the_rush_is_awaited_again() {
    let mut crowd = RestartedCrowd::new(101, Rules::V9);
    let session = crowd.sign_in(1000, 0);
    let later = crowd.sign_in(1000, 1);
    crowd.apply(5000, Command::Disconnect { session });
    for member in 2..101 {
        crowd.sign_in(6000, member);
    }
    crowd.apply(6000, Command::Behind(InstanceId(1)));
    crowd.apply(7000, Command::Disconnect { session: later });
    assert_eq!(crowd.registry.session_count(InstanceId(1)), 99);
    for (at_ms, departures) in [(17_999, 0), (18_000, 2)] {
        crowd.apply(at_ms, Command::Tick);
        assert_eq!(crowd.departures, departures);
    }
}

#[test]
fn a_member_that_a_full_instance_turns_away_is_awaited_for_up_to_five_minutes() {
    for (last_try, end) in [(20, 32), (290, 300)] {
        let mut crowd = RestartedCrowd::new(2, Rules::V9);
        for second in (10..=last_try).step_by(10) {
            crowd.apply(second * 1000, Command::TurnedAway(Box::new(hash("0"))));
        }
        crowd.apply(end * 1000 - 1, Command::Tick);
        assert_eq!(crowd.departures, 1, "the other member never tried");
        crowd.apply(end * 1000, Command::Tick);
        assert_eq!(crowd.departures, 2);
    }
}
