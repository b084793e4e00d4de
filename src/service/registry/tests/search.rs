//! The search for players, and the causes of departures that take time.

use super::*;
use crate::{
    fuzz::memory::peak_of,
    registry::query::search::{
        FoundPlayers, PlayerQuery, PlayerSnapshot, PlayerState, SEARCH_RESULTS_MAX,
    },
};

impl Script {
    /// Joins the default room, and returns the session.
    fn join_as(&mut self, number: u32, name: &str, grace_ms: u16) -> SessionId {
        let Command::SignIn(mut request) = numbered_sign_in(number) else { unreachable!("it is") };
        request.profile.name = name.to_owned();
        let (session, keys) = (request.session, BoundKeys::new([1; 32], 1, false));
        let request = IdentifiedSignIn::new(*request, keys.with_grace_ms(grace_ms));
        self.apply(Command::SignInWithKeys(Box::new(request)));
        session
    }

    /// Returns the names and causes of the departures during this time.
    fn departures_within(&mut self, ms: u64) -> Vec<String> {
        let proposal =
            Proposal { at: self.registry.now().plus_ms(ms), batch: None, commands: Vec::new() };
        let departures = self.registry.apply(&proposal).departures;
        departures.iter().map(|it| format!("{}: {}", it.player.name, it.cause)).collect()
    }

    fn snapshot(&self) -> PlayerSnapshot {
        let (registry, history) = (&self.registry, &EventLog::new(1));
        PlayerSnapshot::of(RegistryAndLog { registry, history, entry: 0, now: registry.now() })
    }
}

fn search(snapshot: &PlayerSnapshot, text: &str) -> FoundPlayers {
    snapshot.search(&PlayerQuery::parse(text).unwrap())
}

#[test]
fn a_member_with_a_grace_is_away_and_then_leaves_once() {
    let mut script = Script::new(Rules::NEWEST);
    let session = script.join_as(1, "ada", 10_000);
    script.apply(Command::Disconnect { session });
    let state = |script: &Script| search(&script.snapshot(), "ada").present[0].state;
    assert_eq!(state(&script), PlayerState::Reconnecting);
    assert_eq!(script.departures_within(5_000), [""; 0]);
    assert_eq!(state(&script), PlayerState::Away);
    let cause = "ada: its connection ended without a goodbye, and it did not return within its \
                 grace of 10 s";
    assert_eq!(script.departures_within(60_000), [cause]);
    let found = search(&script.snapshot(), "ada");
    assert_eq!((found.present.len(), found.former.len()), (0, 1), "without a log of departures");
    assert_eq!(script.departures_within(40 * 86_400_000), [""; 0], "the expiry hides no cause");
    assert_eq!(script.registry.totals().clients, 0);
}

#[test]
fn a_member_that_is_lost_with_its_instance_has_that_cause() {
    let mut script = Script::new(Rules::NEWEST);
    script.join_as(1, "ada", 0);
    script.start();
    let cause = "ada: its instance stopped serving it, and it did not return in time";
    assert_eq!(script.departures_within(600_000), [cause]);
}

#[test]
fn a_member_that_answers_no_probe_has_that_cause() {
    let mut script = Script::new(Rules::NEWEST);
    let [session, sleeper] = [(1, "ada"), (2, "bob")].map(|(n, name)| script.join_as(n, name, 0));
    script.apply(Command::AcceptProbes(sleeper));
    let link = script.registry.account_at(session).unwrap().word(Part::Head).link;
    script.apply(Command::Lose { session, part: Part::Head, link });
    let cause = "bob: it stopped answering on its open connection, and it did not return in time";
    assert_eq!(script.departures_within(60_000), [cause]);
}

#[test]
fn a_snapshot_copies_no_record_and_a_whole_name_comes_before_a_crowd_of_partial_matches() {
    const CROWD: u32 = 2000;
    let mut script = Script::new(Rules::NEWEST);
    (1..=CROWD).for_each(|number| _ = script.join_as(number, "Adam", 0));
    let session = script.join_as(CROWD + 1, "Ada", 0);
    let (snapshot, bytes) = peak_of(|| script.snapshot());
    assert!(bytes < CROWD as usize, "{bytes} bytes were allocated under the registry's lock");
    script.apply(Command::Leave { session });
    let found = search(&snapshot, "ada").present;
    assert_eq!((found.len(), &*found[0].player.name), (SEARCH_RESULTS_MAX + 1, "Ada"));
    assert_eq!(&*search(&script.snapshot(), "ada").present[0].player.name, "Adam");
}
