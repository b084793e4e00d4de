//! The rules that apply without a command (rules 5, 6 and 8 to 12): linking, cutting off, returning
//! and pairing, and the deadlines of their windows.

use std::collections::BTreeSet;

use emnetchain_common::base::ids::{Part, Timestamp};
use emnetchain_service::registry::{CloseReason, Rules};

use super::{
    Ask, Asker, Chain, Due, Model, Name, PARTS, Parted, Partner, Past, Planted, Run, at, order,
    owns_any, same,
};

/// A relink is short if it is reported within this time (rule 7).
const SHORT_MS: u64 = 60_000;

/// A hold-down lasts for the link's duration plus this time (rule 7).
const HOLD_DOWN_EXTRA_MS: u64 = 5_000;

/// A waiting head and the next waiting socket in its run, if that is a tail.
struct Gap {
    head: Ask,
    tail: Ask,
    /// The clients of `head` and `tail`.
    ends: (Name, Name),
    between: Vec<Name>,
}

impl Parted {
    /// Whether the link was a relink that was reported within [`SHORT_MS`] (rule 7).
    pub(super) fn was_short(&self) -> bool {
        self.lasted_ms.is_some_and(|lasted_ms| lasted_ms < SHORT_MS)
    }
}

impl Model {
    /// Applies the rules until nothing changes: first the rules about runs, then repair ids.
    pub(super) fn settle(&mut self) {
        let chains: BTreeSet<Chain> = self.runs.iter().map(|run| run.chain.clone()).collect();
        while self.ask_for_connected()
            || chains.iter().any(|chain| self.settle_chain(chain))
            || self.pair_same_id()
        {}
        self.mark_abandoned(); // rule 24
        self.send_updates(); // rule 21
    }

    fn settle_chain(&mut self, chain: &Chain) -> bool {
        self.end_first_tail(chain)
            || self.cut_deserted(chain)
            || self.cut_obstacle(chain)
            || self.link_facing(chain)
            || self.cut_at_once(chain)
            || self.come_back_by_tail(chain)
            || self.come_back_by_head(chain)
            || self.end_mark(chain)
    }

    fn link_facing(&mut self, chain: &Chain) -> bool {
        let gaps = self.gaps(chain);
        let facing = gaps.iter().find(|gap| {
            gap.between.is_empty() && self.is_undecided(gap) && self.held_down_until(gap).is_none()
        });
        facing.is_some_and(|gap| self.link_or_offer(gap.head.name, gap.tail.name)) // rule 5
    }

    /// When an ask expires, returns the client that may get an extra update under rules versions
    /// before 12: its tail is the last waiting socket before the ask's client, and is not adjacent.
    pub(super) fn released_before(&self, due: Due) -> Option<Name> {
        let Due::Ask((false, owner, _), _) = due else { return None };
        let earlier = std::iter::successors(Some(owner), |it| self.neighbour(*it, Part::Tail));
        let asks = |name, part| self.ask_of(name, part).is_some();
        let last = earlier.skip(1).find(|it| asks(*it, Part::Head) || asks(*it, Part::Tail))?;
        let is_adjacent = self.is_v3() && self.neighbour(owner, Part::Tail) == Some(last);
        (!asks(last, Part::Head) && !is_adjacent && self.rules < Rules::V12).then_some(last)
    }

    /// Tells a client that the hold-down at its tail is over, before that tail is linked again.
    pub(super) fn send_hold_down_end(&mut self, name: Name) {
        let client = self.clients.iter().find(|it| it.name == name);
        let is_released = |gap: &Gap| {
            gap.ends.1 == name
                && gap.between.is_empty()
                && self.is_undecided(gap)
                && self.held_down_until(gap).is_none()
        };
        if client.is_some_and(|it| {
            it.partners[at(Part::Head)] != Partner::None
                && self.gaps(&self.run(name).chain).iter().any(is_released)
        }) {
            self.send_update(name, Part::Tail);
        }
    }

    fn end_first_tail(&mut self, chain: &Chain) -> bool {
        let first = self.path(chain).first().and_then(|first| self.ask_of(*first, Part::Tail));
        let ends = first.filter(|ask| ask.id.is_none() && self.has_no_offer(ask)).cloned();
        let Some(Ask { name, session, by: Asker::Client(..), .. }) = ends else { return false };
        self.asks.retain(|other| other.name != name); // rule 6
        self.release_if_done(session, CloseReason::Answered);
        true
    }

    fn cut_at_once(&mut self, chain: &Chain) -> bool {
        let both_say = |gap: &&Gap| {
            let [first, last] = gap.between[..] else { return false };
            matches!(self.client(first).partners[at(Part::Head)], Partner::Linked(..))
                && self.is_reported(first, Part::Tail)
                && self.is_reported(last, Part::Head)
        };
        let gaps = self.gaps(chain);
        let is_sure = |gap: &&Gap| self.is_undecided(gap) && self.witnesses(gap) == [true; 2];
        let gap = gaps.iter().filter(is_sure).filter(|gap| !self.is_held(gap)).find(both_say);
        gap.is_some_and(|gap| self.cut_off(&gap.between)) // rule 8
    }

    /// Cuts off an obstacle (rule 8): one or two clients, waiting or not, whose neighbours on both
    /// sides have given up on them. At least one of those neighbours must have a hold-down.
    fn cut_obstacle(&mut self, chain: &Chain) -> bool {
        let runs = self.runs.iter().filter(|run| run.chain == *chain);
        let mut stretches = runs.flat_map(|run| {
            let from = |first| [3, 4].map(|len| run.clients.get(first..first + len));
            (0..run.clients.len()).flat_map(from).flatten()
        });
        let found = stretches.find(|stretch| {
            let [left, ref between @ .., right] = **stretch else { return false };
            let (first, last) = (between[0], between[between.len() - 1]);
            let ends = [(left, Part::Head, first), (right, Part::Tail, last)];
            let asks = |(end, part, _): &(Name, Part, Name)| {
                self.ask_of(*end, *part).is_some_and(|ask| self.has_no_offer(ask))
            };
            let holds_down = |(end, part, of): &(Name, Part, Name)| {
                self.hold_down(*end, *part).is_some_and(|(held, _)| held == *of)
            };
            let says = |(end, part, of): &(Name, Part, Name)| {
                let facing = if *part == Part::Head { Part::Tail } else { Part::Head };
                let past = self.client(*end).pasts[at(*part)];
                matches!(past, Past::Parted(it) if it.from == *of)
                    || self.ask_of(*of, facing).is_none()
            };
            let alone = self.planted == Planted::HoldDownCutsAlone;
            ends.iter().all(asks)
                && ends.iter().any(holds_down)
                && (alone || ends.iter().all(says))
                && (first == last
                    || self.are_old_partners(first, &ends)
                    || self.wait_for_outsiders(first, last))
        });
        let between = found.map(|stretch| stretch[1..stretch.len() - 1].to_vec());
        drop(stretches);
        between.is_some_and(|between| self.cut_off(&between))
    }

    /// Whether two unlinked neighbours wait with their outer sockets, and not for each other
    /// (rule 8).
    fn wait_for_outsiders(&self, first: Name, last: Name) -> bool {
        let asks = |name, part| self.ask_of(name, part).is_some();
        let linked = self.client(first).partners[at(Part::Head)].clone();
        let apart = !matches!(linked, Partner::Linked(..));
        let inner = asks(first, Part::Head) || asks(last, Part::Tail);
        asks(first, Part::Tail) && asks(last, Part::Head) && apart && !inner
    }

    /// Whether a client and the next client had been partners for 60 s when an outer neighbour
    /// reported them (rule 8).
    fn are_old_partners(&self, first: Name, ends: &[(Name, Part, Name)]) -> bool {
        let client = self.client(first);
        let old = client.since[at(Part::Head)].plus_ms(SHORT_MS);
        let reported =
            |(end, part, _): &(Name, Part, Name)| match self.client(*end).pasts[at(*part)] {
                Past::Parted(parted) => parted.since >= old,
                Past::New | Past::Lost => false,
            };
        matches!(client.partners[at(Part::Head)], Partner::Linked(..)) && ends.iter().any(reported)
    }

    /// Returns when the clients in a gap are cut off (rule 9).
    fn gap_ends(&self, gap: &Gap) -> Timestamp {
        let window_ms = self.policy.gather_ms;
        let [head, tail] = self.witnesses(gap);
        let first = gap.between.first().and_then(|it| self.absent_since(*it, Part::Tail));
        let last = gap.between.last().and_then(|it| self.absent_since(*it, Part::Head));
        if let (Some(first), Some(last)) = (first, last) {
            return first.max(last).plus_ms(window_ms / 5);
        }
        let head_ends = gap.head.since.plus_ms(if tail { window_ms } else { 2 * window_ms });
        let tail_ends = gap.tail.since.plus_ms(if head { window_ms } else { 2 * window_ms });
        head_ends.max(tail_ends)
    }

    /// Returns whether the head and the tail of a gap are witnesses (rule 9).
    fn witnesses(&self, gap: &Gap) -> [bool; 2] {
        let (left, right) = gap.ends;
        let pasts = [(left, Part::Head), (right, Part::Tail)];
        let pasts = pasts.map(|(name, part)| self.client(name).pasts[at(part)]);
        let is_sure = |past: &Past| match past {
            Past::New => self.planted == Planted::NewcomersCut,
            Past::Lost => true,
            Past::Parted(it) => !it.was_short(),
        };
        pasts.map(|past| is_sure(&past))
    }

    /// Returns the neighbour that a waiting socket holds down, and until when (rule 7).
    pub(super) fn hold_down(&self, name: Name, part: Part) -> Option<(Name, Timestamp)> {
        let ask = self.ask_of(name, part)?;
        let Past::Parted(parted) = self.client(name).pasts[at(part)] else { return None };
        let lasted_ms = parted.lasted_ms.filter(|_| parted.was_short())?;
        let since =
            if self.planted == Planted::HoldDownRestarts { ask.since } else { parted.since };
        let lasted_ms = if self.planted == Planted::HoldDownTooShort { 0 } else { lasted_ms };
        let until = since.plus_ms(lasted_ms + HOLD_DOWN_EXTRA_MS);
        let beyond = self.neighbour(name, part).and_then(|next| self.neighbour(next, part));
        let is_useless = self.is_v3()
            && beyond.is_none()
            && self.run(name).cut.is_none()
            && self.planted != Planted::EndsHeldDown;
        let holds_down = until > self.now && !is_useless && self.planted != Planted::NoHoldDowns;
        holds_down.then_some((parted.from, until))
    }

    /// Returns until when a hold-down keeps two adjacent waiting sockets apart.
    fn held_down_until(&self, gap: &Gap) -> Option<Timestamp> {
        let (left, right) = gap.ends;
        let holds_down = [(left, Part::Head, right), (right, Part::Tail, left)];
        let until = |(name, part, of)| {
            self.hold_down(name, part).filter(|(held, _)| *held == of).map(|(_, until)| until)
        };
        holds_down.into_iter().filter_map(until).max().filter(|_| gap.between.is_empty())
    }

    /// Cuts off a deserted client that a waiting socket faces (rule 8).
    fn cut_deserted(&mut self, chain: &Chain) -> bool {
        let is_lost = |name: Name| {
            let is_new = |part: &Part| self.client(name).pasts[at(*part)] == Past::New;
            PARTS.iter().all(|part| self.is_open(name, *part))
                && !PARTS.iter().all(is_new)
                && (!self.is_excused(name) || self.planted == Planted::ExcusedAreCut)
        };
        let asks = |name, part| self.ask_of(name, part).is_some_and(|ask| self.has_no_offer(ask));
        let runs = self.runs.iter().filter(|run| run.chain == *chain);
        let lost = runs.flat_map(|run| {
            run.clients.windows(2).enumerate().filter_map(move |(n, two)| {
                let may_go = n > 0 || run.cut.is_some();
                if asks(two[0], Part::Head) && is_lost(two[1]) {
                    Some(two[1])
                } else {
                    (may_go && asks(two[1], Part::Tail) && is_lost(two[0])).then_some(two[0])
                }
            })
        });
        let lost = lost.min();
        lost.is_some_and(|lost| self.cut_off(&[lost]))
    }

    fn come_back_by_tail(&mut self, chain: &Chain) -> bool {
        let asks = |run: &&Run| self.ask_of(run.clients[0], Part::Tail).is_some();
        let run = self.cut_off_runs(chain).filter(asks).min_by_key(|run| run.clients[0]).cloned();
        run.is_some_and(|run| self.bring_back(chain, run.clients)) // rule 10
    }

    fn come_back_by_head(&mut self, chain: &Chain) -> bool {
        let asks = |client: Option<&Name>| {
            client.is_some_and(|client| self.ask_of(*client, Part::Head).is_some())
        };
        let runs = self.cut_off_runs(chain).filter(|run| asks(run.clients.last()));
        let run = runs.min_by_key(|run| run.clients.last().copied()).cloned();
        let run = run.filter(|_| !asks(self.path(chain).last()));
        run.is_some_and(|run| self.bring_back(chain, run.clients)) // rule 10
    }

    fn cut_off_runs<'a>(&'a self, chain: &'a Chain) -> impl Iterator<Item = &'a Run> {
        self.runs.iter().filter(move |run| run.chain == *chain && run.cut.is_some())
    }

    /// Moves these clients from their cut-off run to the end of the path (rule 10).
    fn bring_back(&mut self, chain: &Chain, clients: Vec<Name>) -> bool {
        self.has_returned = true;
        self.take_from_run(&clients);
        self.client_mut(clients[0]).counts_as_first = false; // rule 12
        self.append(chain, clients);
        true
    }

    fn cut_off(&mut self, clients: &[Name]) -> bool {
        let Run { chain, cut, clients: all } = self.run(clients[0]).clone();
        self.take_from_run(clients);
        // If the front of a cut-off run is cut off again, it keeps the time of the earlier cut.
        let cut = cut.filter(|_| all[0] == clients[0]).or(Some(self.now));
        self.runs.push(Run { chain, cut, clients: clients.to_vec() });
        true
    }

    fn take_from_run(&mut self, clients: &[Name]) {
        for run in &mut self.runs {
            run.clients.retain(|client| !clients.contains(client));
        }
        self.runs.retain(|run| !run.clients.is_empty());
    }

    fn end_mark(&mut self, chain: &Chain) -> bool {
        let first = self.path(chain).first().copied();
        let first = first.map(|first| self.client_mut(first));
        first.is_some_and(|first| std::mem::take(&mut first.counts_as_first)) // rule 12
    }

    fn pair_same_id(&mut self) -> bool {
        let waits = |ask: &&Ask| ask.id.is_some() && self.has_no_offer(ask) && self.is_free(ask);
        let mut free: Vec<&Ask> = self.asks.iter().filter(waits).collect();
        free.sort_by_key(|ask| (ask.id.clone(), order(ask)));
        let pair = free.iter().enumerate().find_map(|(n, a)| {
            let b = free[n + 1..].iter().find(|b| {
                let at_odds = match (&a.by, &b.by) {
                    (Asker::Client(a, _), Asker::Client(b, _)) => {
                        a == b || self.run(*a).chain != self.run(*b).chain
                    }
                    (Asker::Client(c, _), Asker::Stranger(socket, source)) => {
                        let client = self.client(*c);
                        client.source == *source && owns_any(client, std::slice::from_ref(socket))
                    }
                    (Asker::Stranger(..), _) => false, // `free` has all clients before strangers
                };
                let one_socket = same(&self.socket(&a.by), &self.socket(&b.by));
                a.id == b.id && !at_odds && !one_socket
            })?;
            Some((a.name, b.name))
        });
        pair.is_some_and(|(a, b)| self.link_or_offer(a, b)) // rule 11
    }

    /// Whether a RECONNECT's ask may be paired by its repair id (rule 11).
    fn is_free(&self, ask: &Ask) -> bool {
        let is_over = self.now >= ask.since.plus_ms(self.policy.gather_ms);
        matches!(ask.by, Asker::Stranger(..)) || is_over && !self.is_end_of_gap(ask)
    }

    fn is_end_of_gap(&self, ask: &Ask) -> bool {
        let Asker::Client(client, _) = ask.by else { return false };
        let mut gaps = self.gaps(&self.run(client).chain).into_iter();
        gaps.any(|gap| gap.head.name == ask.name || gap.tail.name == ask.name)
    }

    /// Ends a gap's window or hold-down: cuts off the clients between a head and the next waiting
    /// socket, and links the two unless a hold-down remains between them. If no socket waits after
    /// the head, it cuts off the rest of the run.
    pub(super) fn close_gap(&mut self, head: Name) {
        let gaps = self.gaps(&self.run(head).chain);
        let Some(gap) = gaps.into_iter().find(|gap| gap.ends.0 == head) else {
            let rest = self.run(head).clients.iter().skip_while(|it| **it != head).skip(1);
            self.cut_off(&Vec::from_iter(rest.copied())); // rule 31
            return;
        };
        let asks = (gap.head.name, gap.tail.name);
        if !gap.between.is_empty() {
            self.cut_off(&gap.between);
        } // otherwise a hold-down has ended
        if self.held_down_until(&Gap { between: Vec::new(), ..gap }).is_none() {
            self.link_or_offer(asks.0, asks.1); // rule 9 comes before rule 8
        }
    }

    /// Ends the window of a waiting tail that no waiting head precedes. In the path, its client is
    /// marked as first (rule 12). In a cut-off run, the part from this client on returns (rule 10).
    pub(super) fn front(&mut self, name: Name) {
        let Run { chain, cut, clients } = self.run(name).clone();
        if cut.is_none() {
            self.client_mut(name).counts_as_first = true; // rule 12
            return;
        }
        let rest = clients.into_iter().skip_while(|client| *client != name);
        self.bring_back(&chain, rest.collect()); // rule 10
    }

    /// Returns the deadlines of all gap windows, hold-downs, tail windows and repair ids.
    pub(super) fn windows(&self) -> Vec<(Timestamp, Due)> {
        let gather_ms = self.policy.gather_ms;
        let mut windows = Vec::new();
        let chains: BTreeSet<&Chain> = self.runs.iter().map(|run| &run.chain).collect();
        for gap in chains.into_iter().flat_map(|chain| self.gaps(chain)) {
            let open = !gap.between.is_empty() && self.is_undecided(&gap) && !self.is_held(&gap);
            windows.extend(open.then(|| (self.gap_ends(&gap), Due::Gap(gap.ends.0)))); // rule 9
            let held = self.held_down_until(&gap).filter(|_| self.is_undecided(&gap));
            windows.extend(held.map(|due| (due, Due::Gap(gap.ends.0)))); // rule 7
        }
        for run in &self.runs {
            let asks = self.asks_in(run);
            if let Some((client, Part::Head, ask)) = asks.last().filter(|_| run.cut.is_none()) {
                windows.extend(self.lost_end(*client, ask).map(|due| (due, Due::Gap(*client))));
            }
            for (n, (client, part, ask)) in asks.iter().enumerate() {
                let is_first = run.clients.first() == Some(client);
                let beside = self.neighbour(*client, Part::Tail);
                let absent = beside.and_then(|it| self.absent_since(it, Part::Head));
                let due =
                    ask.since.plus_ms(if run.cut.and(absent).is_some() { 0 } else { gather_ms });
                let hold_down = self.hold_down(*client, Part::Tail);
                let holds_down =
                    hold_down.is_some_and(|(of, until)| Some(of) == beside && until >= due);
                // rule 10
                let splits = run.cut.is_some() && holds_down && self.planted != Planted::FrontsHold;
                let after_head = n > 0 && asks[n - 1].1 == Part::Head && !splits;
                let is_held = beside.is_some_and(|it| self.is_excused(it)); // rule 29
                if *part == Part::Head || after_head || is_first || is_held {
                    continue;
                }
                let known = self.client(*client);
                let is_behind_abandoned = beside.is_some_and(|it| self.client(it).is_abandoned);
                let lost = known.pasts[at(*part)] != Past::New || is_behind_abandoned;
                if run.cut.is_some() || (lost && !known.counts_as_first) {
                    windows.push((due, Due::Front(*client)));
                }
            }
        }
        let of_clients = |ask: &&Ask| ask.id.is_some() && matches!(ask.by, Asker::Client(..));
        for ask in self.asks.iter().filter(of_clients) {
            let due = ask.since.plus_ms(gather_ms);
            let open = due > self.now && !self.is_end_of_gap(ask);
            windows.extend(open.then_some((due, Due::Free(order(ask))))); // rule 11
        }
        windows
    }

    /// Returns the waiting sockets of a run, in order.
    fn asks_in(&self, run: &Run) -> Vec<(Name, Part, &Ask)> {
        let sides = run.clients.iter().flat_map(|c| [(*c, Part::Tail), (*c, Part::Head)]);
        sides.filter_map(|(c, part)| Some((c, part, self.ask_of(c, part)?))).collect()
    }

    fn gaps(&self, chain: &Chain) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for run in self.runs.iter().filter(|run| run.chain == *chain) {
            for pair in self.asks_in(run).windows(2) {
                let [(before, Part::Head, head), (after, Part::Tail, tail)] = pair else {
                    continue;
                };
                let place = |name| run.clients.iter().position(|other| other == name);
                let (from, to) = (place(before).expect("it asks"), place(after).expect("it asks"));
                let between = run.clients[from + 1..to].to_vec();
                let (head, tail, ends) = ((*head).clone(), (*tail).clone(), (*before, *after));
                gaps.push(Gap { head, tail, ends, between });
            }
        }
        gaps
    }

    /// Whether the first or last client inside the gap is excused (rule 29).
    fn is_held(&self, gap: &Gap) -> bool {
        let edges = [gap.between.first(), gap.between.last()];
        edges.into_iter().flatten().any(|edge| self.is_excused(*edge))
    }

    /// Whether neither of the gap's asks is part of an offer.
    fn is_undecided(&self, gap: &Gap) -> bool {
        self.has_no_offer(&gap.head) && self.has_no_offer(&gap.tail)
    }
}
