//! Checks that a history is *linearisable*: that there is one order of its calls in which the
//! [model](super::model) gives every answer that was observed. In that order, a call that was
//! answered before another call began must come first.
//!
//! This is the search of Wing and Gong. Like Lowe's version, it visits each combination of a state
//! and a set of ordered calls only once.

use std::collections::BTreeSet;

use super::model::{Answer, Chain, Fields, Request, ShownPolicy};

/// A request and its outcome. Times are readings of a counter that all callers share.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) began: u64,
    /// When the answer came, and the answer. `None` if the outcome is unknown: the request then
    /// takes effect at any time after it began, or never.
    pub(super) answer: Option<(u64, Answer)>,
}

/// Searches for an order that explains a history. If there is none, returns the call at which the
/// search got stuck: the first to be answered of the calls that the longest order lacks.
pub(super) fn check(history: &[Call]) -> Result<(), &Call> {
    let start = (vec![false; history.len()], Chain::default());
    let (mut open, mut seen) = (vec![start], BTreeSet::new());
    let mut furthest = (0, 0);
    while let Some((is_ordered, chain)) = open.pop() {
        let left = || history.iter().enumerate().filter(|(index, _)| !is_ordered[*index]);
        let answered = left().filter_map(|(index, call)| Some((call.answer.as_ref()?.0, index)));
        let Some(first_answer) = answered.min() else { return Ok(()) };
        furthest = furthest.max(first_answer);
        for (index, call) in left().filter(|(_, call)| call.began < first_answer.0) {
            let observed = call.answer.as_ref().map(|(_, answer)| answer);
            let mut next = (is_ordered.clone(), chain.clone());
            next.0[index] = true;
            let expected = next.1.apply(call.request, observed);
            // A call with an unknown outcome need not be ordered, so it is useless if it changes
            // nothing. Skipping it then keeps the search small.
            let fits = observed.map_or(next.1 != chain, |observed| *observed == expected);
            if fits && seen.insert(next.clone()) {
                open.push(next);
            }
        }
    }
    Err(&history[furthest.1])
}

fn call(began: u64, ended: u64, request: Request, answer: Answer) -> Call {
    Call { request, began, answer: Some((ended, answer)) }
}

fn policy(has_token: bool, max: u64, admits_legacy: bool) -> Answer {
    Answer::Policy(ShownPolicy { has_token, max, admits_legacy, is_strict: false })
}

fn create() -> Call {
    call(1, 2, Request::Create(Fields::default()), policy(false, 0, true))
}

fn set_token(token: u64) -> Request {
    Request::Change(Fields { token: Some(token), ..Fields::default() })
}

#[test]
fn a_change_may_miss_a_concurrent_change_but_not_an_earlier_change() {
    let set_max = Request::Change(Fields { max: Some(5), ..Fields::default() });
    let history = |began, ended, answer| {
        [
            create(),
            call(3, 5, set_token(1), answer),
            call(began, ended, set_max, policy(false, 5, true)),
        ]
    };
    assert!(check(&history(4, 7, policy(true, 5, false))).is_ok());
    assert!(check(&history(6, 7, policy(true, 5, false))).is_err(), "against real time");
    let stale = history(6, 7, policy(true, 0, false));
    assert_eq!(check(&stale).unwrap_err().began, 6);
    assert!(check(&history(4, 7, policy(true, 0, false))).is_err(), "each has missed the other");
}

#[test]
fn only_one_of_two_concurrent_creations_may_succeed() {
    let second = |answer| call(0, 3, Request::Create(Fields::default()), answer);
    assert!(check(&[create(), second(Answer::PolicyExists)]).is_ok());
    assert!(check(&[create(), second(policy(false, 0, true))]).is_err());
    assert!(check(&[second(Answer::PolicyExists)]).is_err());
}

#[test]
fn a_confirmed_ban_must_be_in_the_final_state() {
    let history = |without_ban, with_ban, banned: &[u64]| {
        [
            call(1, 2, Request::Join { user: 7 }, Answer::Welcome { member: 1 }),
            call(3, 6, Request::Remove { member: 1, bans: false }, without_ban),
            call(4, 5, Request::Remove { member: 1, bans: true }, with_ban),
            call(7, 8, Request::ReadBans, Answer::Bans(banned.iter().copied().collect())),
        ]
    };
    assert!(check(&history(Answer::NoSuchMember, Answer::Done, &[7])).is_ok());
    assert!(check(&history(Answer::Done, Answer::NoSuchMember, &[])).is_ok());
    assert!(check(&history(Answer::NoSuchMember, Answer::Done, &[])).is_err());
    assert!(check(&history(Answer::Done, Answer::Done, &[])).is_err());
}

#[test]
fn an_unknown_outcome_takes_effect_at_most_once_and_not_before_its_call() {
    let fits = |began, is_admitted: [bool; 3]| {
        let private = Request::Create(Fields { token: Some(2), ..Fields::default() });
        let create = call(1, 2, private, policy(true, 0, false));
        let mut history = vec![create, Call { request: set_token(1), began, answer: None }];
        for (at, is_admitted) in [10, 20, 30].into_iter().zip(is_admitted) {
            let answer =
                if is_admitted { Answer::Welcome { member: at } } else { Answer::BadToken };
            history.push(call(at, at + 1, Request::Visit { token: 2 }, answer));
        }
        check(&history).is_ok()
    };
    assert!(fits(3, [true, true, true]), "never");
    assert!(fits(3, [false, false, false]), "at once");
    assert!(fits(3, [true, true, false]), "late");
    assert!(!fits(3, [false, true, true]), "the old state is back");
    assert!(!fits(15, [false, false, false]), "before the call");
}

#[test]
fn a_private_chain_keeps_its_policy_exactly_while_it_may_have_a_client() {
    let fits = |visit: Option<Option<Answer>>, deletion| {
        let mut history = vec![
            create(),
            call(3, 4, set_token(1), policy(true, 0, false)),
            call(7, 8, Request::Delete, deletion),
        ];
        let request = Request::Visit { token: 1 };
        history.extend(visit.map(|it| Call { request, began: 5, answer: it.map(|it| (6, it)) }));
        check(&history).is_ok()
    };
    let verdicts = |visit: Option<Option<Answer>>| {
        [Answer::Deleted { had_token: true }, Answer::PrivateAndInUse]
            .map(|it| fits(visit.clone(), it))
    };
    assert_eq!(verdicts(None), [true, false]);
    assert_eq!(verdicts(Some(Some(Answer::Welcome { member: 1 }))), [false, true]);
    assert_eq!(verdicts(Some(None)), [true, true], "a visit with an unknown outcome");
}

#[test]
fn a_chain_without_a_token_must_refuse_a_visitors_token() {
    let fits = |answer| check(&[create(), call(3, 4, Request::Visit { token: 1 }, answer)]).is_ok();
    assert!(fits(Answer::BadToken) && !fits(Answer::Welcome { member: 1 }));
}
