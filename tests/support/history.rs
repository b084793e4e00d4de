//! Records every answer that legacy clients get, and checks each new answer against the earlier
//! answers.
//!
//! A link exists here as soon as either side has been told of it. Only a repair that the test
//! itself starts may end it, so every other answer must agree with the known links.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;

use super::{Member, TestRng, told};

/// The answers that clients have got. The workload's threads share it.
#[derive(Debug, Default)]
pub struct History(Mutex<State>);

/// The two clients on either side of a client that has left.
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    /// The earlier neighbour of the client that left.
    pub before: Member,
    /// Its later neighbour.
    pub after: Member,
}

/// A repair in which both sides have received their response.
#[derive(Clone, Debug)]
pub struct Repair {
    /// What each side sent: the id and its own socket.
    pub requests: [(String, String); 2],
    /// The two clients that it linked. Empty for a pair of unknown sockets.
    pub members: Vec<Member>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of answers so far. It also serves as a logical clock.
    count: u64,
    /// Every socket that was ever announced.
    announced: BTreeSet<String>,
    /// The partner of each socket. Every link is in here twice, once for each end.
    partners: BTreeMap<String, String>,
    /// The first client of the chain.
    first: Option<u16>,
    /// For each client, the value of `count` when it was announced and at its first answer.
    first_seen: BTreeMap<u16, (u64, Option<u64>)>,
    /// The clients that have got all their answers, and have not left.
    settled: BTreeSet<u16>,
    /// The clients that a worker thread has reserved.
    busy: BTreeSet<u16>,
    /// The settled clients that have got an answer since the last [`History::take_fresh`].
    fresh: BTreeSet<u16>,
    /// The clients with an unanswered request that may still take effect. No gap is made at or
    /// beside them, because its outcome would be unpredictable.
    doubtful: BTreeSet<u16>,
    /// How many clients left.
    gone: usize,
    repairs: Vec<Repair>,
    /// Every answer, in order.
    journal: Vec<Answer>,
}

/// One answer, which gave a socket its partner.
#[derive(Debug)]
struct Answer {
    at: Instant,
    socket: String,
    partner: String,
    request: String,
}

impl State {
    /// Lists the answers to or about these sockets, one per line, for a failure message.
    fn story(&self, sockets: &[&str]) -> String {
        let mut story = String::new();
        let concerns = |socket: &String| sockets.contains(&socket.as_str());
        let state = self.journal.iter();
        for answer in state.filter(|answer| concerns(&answer.socket) || concerns(&answer.partner)) {
            let Answer { at, socket, partner, request } = answer;
            let seconds = (*at - self.journal[0].at).as_secs_f64();
            let _ = write!(story, "\n{seconds:.3} s: {socket} was told {partner}, by {request}");
        }
        story
    }

    fn expected(&self, member: Member) -> String {
        let part = |name, socket: String| self.partners.get(&socket).map(|ip| told(name, ip));
        let parts = [part("tail", member.tail()), part("head", member.head())];
        parts.into_iter().flatten().collect()
    }
}

impl History {
    fn state(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: the thread that panicked has already failed the test.
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Returns the number of answers so far.
    pub fn count(&self) -> u64 {
        self.state().count
    }

    /// Returns the longest period after `since` in which no client got an answer.
    pub fn longest_silence(&self, since: Instant) -> Duration {
        let state = self.state();
        let told = state.journal.iter().map(|answer| answer.at).filter(|at| *at > since);
        let ends = told.clone().chain([clock::now()]);
        let silences = [since].into_iter().chain(told).zip(ends).map(|(from, to)| to - from);
        silences.max().expect("it has an end")
    }

    /// Records a new client, just before it sends its first CONNECT.
    pub fn announce(&self, member: Member) {
        let mut state = self.state();
        let now = state.count;
        state.announced.extend([member.head(), member.tail()]);
        state.first_seen.insert(member.0, (now, None));
        state.busy.insert(member.0);
    }

    /// Records an unknown socket, just before its first RECONNECT.
    pub fn announce_stranger(&self, socket: &str) {
        self.state().announced.insert(socket.to_owned());
    }

    /// Records an answer that gave a socket its partner. Panics if it contradicts an earlier
    /// answer.
    pub fn told(&self, socket: &str, partner: &str, request: &str) {
        let mut state = self.state();
        let [socket_, partner_, request] = [socket, partner, request].map(str::to_owned);
        state.journal.push(Answer {
            at: clock::now(),
            socket: socket_,
            partner: partner_,
            request,
        });
        state.count += 1;
        let now = state.count;
        assert!(state.announced.contains(partner), "{socket} was told {partner}: no client's");
        assert_ne!(owner(socket), owner(partner), "{socket} was linked to its own client");
        for (one, other) in [(socket, partner), (partner, socket)] {
            let known = state.partners.insert(one.to_owned(), other.to_owned());
            if let Some(known) = known.filter(|known| known != other) {
                let story = state.story(&[socket, partner, &known]);
                panic!("{socket} was told {partner}, but {one} had {known} before{story}");
            }
        }
        let heard = state.first_seen.get_mut(&owner(socket));
        if let Some((_, heard)) = heard.filter(|_| !is_stranger(socket)) {
            heard.get_or_insert(now);
        }
    }

    /// Lists the answers to or about these sockets, one per line, for a failure message.
    pub fn story(&self, sockets: &[&str]) -> String {
        self.state().story(sockets)
    }

    /// Records that a request for this socket got no answer, and may still take effect.
    pub fn doubt(&self, socket: &str) {
        if !is_stranger(socket) {
            self.state().doubtful.insert(owner(socket));
        }
    }

    /// Returns the exact answers that a client must get if it repeats its CONNECT.
    pub fn expected(&self, member: Member) -> String {
        self.state().expected(member)
    }

    /// Returns every client that must be in the chain, with its expected answers. Both are read
    /// under one lock, because a client that left in between would seem to have no neighbours.
    pub fn settled_as_told(&self) -> Vec<(Member, String)> {
        let state = self.state();
        let settled = state.settled.iter().copied().map(Member);
        settled.map(|member| (member, state.expected(member))).collect()
    }

    /// Whether no other client has been recorded as the first of the chain.
    pub fn may_be_first(&self, member: Member) -> bool {
        self.state().first.is_none_or(|first| first == member.0)
    }

    /// Records a client as the first of the chain. Panics if another client already is.
    pub fn record_first(&self, member: Member) {
        let mut state = self.state();
        let first = *state.first.get_or_insert(member.0);
        if member.0 != first {
            let sockets = [member, Member(first)].map(|member| [member.head(), member.tail()]);
            let story =
                state.story(&sockets.as_flattened().iter().map(String::as_str).collect::<Vec<_>>());
            panic!("clients {first} and {} are told that no other is before them{story}", member.0);
        }
    }

    /// Records that a client has got all its answers, and releases it.
    pub fn settle(&self, member: Member) {
        let mut state = self.state();
        state.settled.insert(member.0);
        state.fresh.insert(member.0);
        state.busy.remove(&member.0);
    }

    /// Reserves a random settled client that is not reserved yet. [`Self::release`] ends the
    /// reservation.
    pub fn take_any(&self, rng: &mut TestRng) -> Option<Member> {
        let mut state = self.state();
        let free: Vec<u16> = state.settled.difference(&state.busy).copied().collect();
        let member = rng.pick_any(&free)?;
        state.busy.insert(member);
        Some(Member(member))
    }

    /// Reserves every free settled client that has got an answer since the last call.
    pub fn take_fresh(&self) -> Vec<Member> {
        let mut state = self.state();
        let state = &mut *state;
        let free: Vec<u16> = state.fresh.difference(&state.busy).copied().collect();
        state.busy.extend(&free);
        state.fresh.clear();
        free.into_iter().filter(|member| state.settled.contains(member)).map(Member).collect()
    }

    /// Ends the reservation of these clients.
    pub fn release(&self, members: &[Member]) {
        let mut state = self.state();
        for member in members {
            state.busy.remove(&member.0);
        }
    }

    /// Makes a random settled client leave, forgets its links, and reserves its two neighbours.
    /// Returns `None` unless all three are settled and free, and have no request in doubt.
    pub fn take_gap(&self, rng: &mut TestRng) -> Option<Gap> {
        let mut state = self.state();
        let free: Vec<u16> = state.settled.difference(&state.busy).copied().collect();
        let gone = Member(rng.pick_any(&free)?);
        let before = state.partners.get(&gone.tail()).map(|socket| Member(owner(socket)))?;
        let after = state.partners.get(&gone.head()).map(|socket| Member(owner(socket)))?;
        if ![before, after].iter().all(|neighbour| free.contains(&neighbour.0)) {
            return None;
        }
        if [before, gone, after].iter().any(|member| state.doubtful.contains(&member.0)) {
            return None;
        }
        state.busy.extend([before.0, after.0]);
        state.settled.remove(&gone.0);
        state.fresh.remove(&gone.0);
        state.gone += 1;
        for socket in [gone.head(), gone.tail(), before.head(), after.tail()] {
            state.partners.remove(&socket);
        }
        Some(Gap { before, after })
    }

    /// Records that both sides of a repair were answered, and releases its clients.
    pub fn repaired(&self, repair: Repair) {
        let mut state = self.state();
        for member in &repair.members {
            state.busy.remove(&member.0);
            state.fresh.insert(member.0);
        }
        state.repairs.push(repair);
    }

    /// Returns how many repairs have been completed.
    pub fn repairs(&self) -> usize {
        self.state().repairs.len()
    }

    /// Picks a random finished repair, and reserves its clients. Returns `None` if its link has
    /// ended since, or a client is not free.
    pub fn take_repair(&self, rng: &mut TestRng) -> Option<Repair> {
        let mut state = self.state();
        let repair = rng.pick_any(&state.repairs)?;
        let free =
            |member: &Member| state.settled.contains(&member.0) && !state.busy.contains(&member.0);
        let [(_, one), (_, other)] = &repair.requests;
        if state.partners.get(one) != Some(other) || !repair.members.iter().all(free) {
            return None;
        }
        state.busy.extend(repair.members.iter().map(|member| member.0));
        Some(repair)
    }

    /// All clients that must be in the chain.
    pub fn settled(&self) -> Vec<Member> {
        self.state().settled.iter().copied().map(Member).collect()
    }

    /// How many clients left.
    pub fn gone(&self) -> usize {
        self.state().gone
    }

    /// Asserts that the links form one path of `members` clients, in join order.
    pub fn assert_one_path(&self, members: usize) {
        let state = self.state();
        let ends: Vec<u16> = (state.settled.iter().copied())
            .filter(|number| !state.partners.contains_key(&Member(*number).tail()))
            .collect();
        assert_eq!(ends.len(), 1, "beginnings of the chain: {ends:?}");
        let mut path = ends;
        while let Some(next) = state.partners.get(&Member(path[path.len() - 1]).head()) {
            path.push(owner(next));
            assert!(path.len() <= members, "the chain goes in a circle");
        }
        assert_eq!(path.len(), members, "the chain is in pieces");
        let mut earliest_heard = u64::MAX;
        for number in path.iter().rev() {
            let (announced, heard) = state.first_seen[number];
            assert!(
                announced <= earliest_heard,
                "client {number} stands before one that was told something before it came"
            );
            earliest_heard = earliest_heard.min(heard.unwrap_or(u64::MAX));
        }
    }
}

/// Returns the number of the [`Member`] that has this socket.
fn owner(socket: &str) -> u16 {
    let (_, port) = socket.rsplit_once(':').expect("ip:port");
    (port.parse::<u16>().expect("a port") - 1024) / 2
}

/// Whether the socket is in no chain.
fn is_stranger(socket: &str) -> bool {
    !socket.starts_with("127.0.0.1:")
}
