//! Runs a chain of nodes while instances are killed, restarted and all down, and then while nodes
//! are killed. No link between two running nodes may break, no application may see an error, and
//! each message must arrive once and in order.
//!
//! `EMNETCHAIN_NODES=200 cargo test --test protocol nodes:: -- --ignored --nocapture` runs 200
//! nodes for 15 minutes and prints measurements. Use an idle machine, because a node that gets no
//! CPU for a second counts as dead. `EMNETCHAIN_TEST_SEED` repeats a run's random choices, but not
//! its timing. `EMNETCHAIN_NODES_NAME` makes the nodes find the service by that host name, which
//! must resolve to 127.0.0.1, .2 and .3, for example through `/etc/hosts`.

#![allow(clippy::print_stderr, reason = "a test fails by panicking, and says why")]

mod crowd;
mod ledger;
mod own;

use std::{thread, time::Duration};

use emnetchain_common::base::clock;

use crowd::Crowd;

use crate::support::{TestRng, cluster::Cluster, eventually, free_address};

/// The interval between two kills of an instance.
const INSTANCE_EVERY: Duration = Duration::from_secs(2);

/// The size and timing of a test run.
struct Plan {
    nodes: usize,
    /// How many times an instance is killed.
    kills: u32,
    /// How long all instances are down together.
    gone: Duration,
    /// How many nodes are killed, one every `victim_every`.
    victims: usize,
    victim_every: Duration,
}

impl Plan {
    fn of_this_run() -> Self {
        match std::env::var("EMNETCHAIN_NODES") {
            Ok(nodes) => {
                let nodes = nodes.parse().expect("a number");
                let [gone, victim_every] = [60, 5].map(Duration::from_secs);
                Self { nodes, kills: 150, gone, victims: 60.min(nodes / 3), victim_every }
            }
            Err(_) => {
                let [gone, victim_every] = [2, 0].map(Duration::from_secs);
                Self { nodes: 9, kills: 3, gone, victims: 2, victim_every }
            }
        }
    }
}

/// Three instances that keep their addresses across restarts.
struct Site {
    cluster: Cluster,
    chains: [String; 3],
    /// A host name that resolves to all instances. If set, clients use it instead of the addresses.
    name: Option<String>,
}

impl Site {
    fn start() -> Self {
        let port = free_address().port();
        let name = std::env::var("EMNETCHAIN_NODES_NAME").ok().map(|name| format!("{name}:{port}"));
        let chains = [1, 2, 3].map(|id| match &name {
            Some(_) => format!("127.0.0.{id}:{port}"),
            None => free_address().to_string(),
        });
        let servers = name.clone().unwrap_or_else(|| chains.join(","));
        let cluster = Cluster::new(&["--client-servers", &servers]);
        let mut site = Self { cluster, chains, name };
        site.start_these(&[1, 2, 3]);
        site
    }

    fn start_these(&mut self, ids: &[usize]) {
        for id in ids {
            self.cluster.start_at(*id, &self.chains[id - 1]);
        }
        if ids.len() > 1 {
            self.cluster.wait_ready();
        }
    }

    fn kill_one_by_one(&mut self, kills: u32, chance: &mut TestRng) {
        let began = clock::now();
        for kill in 1..=kills {
            let id = chance.pick(&[1, 2, 3]);
            self.cluster.kill(id);
            self.start_these(&[id]);
            thread::sleep((began + kill * INSTANCE_EVERY).saturating_duration_since(clock::now()));
        }
        self.cluster.wait_ready();
    }

    fn restart_one_by_one(&mut self) {
        for id in self.cluster.ids() {
            let mut service = self.cluster.take(id);
            assert!(service.stop().success(), "{}", service.log());
            self.start_these(&[id]);
            self.cluster.wait_ready();
        }
    }

    fn be_gone(&mut self, time: Duration) {
        self.cluster.ids().for_each(|id| self.cluster.kill(id));
        thread::sleep(time);
        self.start_these(&[1, 2, 3]);
    }
}

/// Kills the victims one by one. Returns, for each kill, the time until the victim's neighbours
/// were linked, and the round-trip time of a token.
fn kill_nodes(crowd: &mut Crowd, plan: &Plan, chance: &mut TestRng) -> [Vec<Duration>; 2] {
    let [mut closed, mut round] = [Vec::new(), Vec::new()];
    for victim in chance.shuffled(&crowd.victims(plan.victims)) {
        let began = clock::now();
        crowd.kill(victim);
        round.push(crowd.pass_token());
        crowd.wait_until_whole();
        closed.push(crowd.book().linked_at.expect("it has links") - began);
        thread::sleep((began + plan.victim_every).saturating_duration_since(clock::now()));
    }
    [closed, round]
}

fn percentiles(mut times: Vec<Duration>) -> String {
    times.sort();
    let [median, most] = [50, 95].map(|of| times[(times.len() - 1) * of / 100]);
    format!("{median:.2?} (p50), {most:.2?} (p95)")
}

#[test]
#[ignore = "slow"]
fn links_survive_service_outages_and_are_repaired_around_killed_nodes() {
    let plan = Plan::of_this_run();
    let mut chance = TestRng::new();
    let mut site = Site::start();
    let doors = site.chains.clone().map(|chain| site.name.clone().unwrap_or(chain));
    let urls = doors.map(|door| format!("emnet://{door}/blue"));
    let mut crowd = Crowd::join(&urls, plan.nodes);
    crowd.tell("talk");

    let mut before = 0;
    let mut losses = |crowd: &Crowd, what: &str| {
        let all = &crowd.book().losses;
        eprintln!("{what}: {} links torn {:?}", (all.len() - before) / 2, &all[before..]);
        before = all.len();
    };
    site.kill_one_by_one(plan.kills, &mut chance);
    losses(&crowd, "instances killed");
    site.restart_one_by_one();
    losses(&crowd, "a rolling restart");
    site.be_gone(plan.gone);
    losses(&crowd, "all instances gone");
    eventually("the service knows all again", || {
        (crowd.book().served.len() == plan.nodes).then_some(())
    });
    let messages = crowd.wait_for_messages();
    let calm = crowd.pass_token();
    {
        let book = crowd.book();
        eprintln!("{messages} messages, {} errors, {} gaps", book.faults.len(), book.gaps.len());
        assert!(messages > 0);
        assert_eq!(
            (&book.losses[..], &book.faults[..], &book.gaps[..]),
            (&[][..], &[][..], &[][..])
        );
    }

    crowd.tell("talk");
    let [closed, round] = kill_nodes(&mut crowd, &plan, &mut chance);
    let book = crowd.book();
    eprintln!(
        "{} nodes killed: their neighbours are linked after {}; a token goes round after {}, and \
         in calm in {calm:.2?}; {} messages died with them, {} errors",
        plan.victims,
        percentiles(closed),
        percentiles(round),
        book.gaps.len(),
        book.faults.len(),
    );
    // Only the two neighbours of each killed node may report a lost link.
    assert_eq!(book.losses.len(), 2 * plan.victims, "{:#?}", book.losses);
    assert!(book.faults.is_empty(), "{:#?}", book.faults);
}
