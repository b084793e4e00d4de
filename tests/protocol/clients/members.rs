//! A room's members and host as Rust nodes see them, while nodes and instances fail.

use emnetchain::client::{
    self, BlockingNode, DepartureReason, Host, MemberId, MembersError, NodeEvent,
};

use super::*;
use crate::support::PATIENCE;

/// A node that watches the member list, and the state that it has built from its events.
struct Watcher {
    node: BlockingNode,
    members: Vec<(MemberId, String)>,
    hosts: Vec<Host>,
    departures: usize,
    failures: Vec<MembersError>,
}

impl Watcher {
    fn join(url: &str, name: &str) -> Self {
        let node =
            client::Node::builder(url).name(name).watch_members(true).join_blocking().unwrap();
        Self { node, members: Vec::new(), hosts: Vec::new(), departures: 0, failures: Vec::new() }
    }

    /// Joins, and waits until the node is a member.
    fn member(url: &str, name: &str) -> Self {
        let mut watcher = Self::join(url, name);
        watcher.until(|it| !it.hosts.is_empty());
        watcher
    }

    /// Reads events until the condition holds, and checks each event against the earlier events.
    fn until(&mut self, holds: impl Fn(&Self) -> bool) {
        while !holds(self) {
            let event = self.node.next_timeout(PATIENCE);
            let event = event.unwrap_or_else(|| panic!("{:?} {:?}", self.members, self.hosts));
            let place = |id| self.members.iter().position(|(known, _)| *known == id);
            if let NodeEvent::Joined(member) = event {
                assert_eq!(place(member.id), None, "{member:?} joins once");
                self.members.push((member.id, member.name));
            } else if let NodeEvent::Left(id) = event {
                self.members.remove(place(id).expect("it had joined"));
                self.departures += 1;
            } else if let NodeEvent::Host(host) = event {
                assert_eq!(place(host.id), Some(0), "the host is the first member");
                self.hosts.push(host);
            } else if let NodeEvent::WatchFailed(error) = event {
                self.failures.push(error);
            }
        }
    }

    /// Waits until the events show these members and their host, and checks that the queries agree.
    fn sees(&mut self, names: &[&str]) -> Host {
        self.until(|it| {
            it.members.iter().map(|(_, name)| name).eq(names)
                && it.hosts.last().is_some_and(|host| host.id == it.members[0].0)
        });
        assert_eq!(names_of(&self.node), names);
        assert_eq!(self.node.host().as_ref(), Ok(self.hosts.last().unwrap()));
        self.node.host().unwrap()
    }
}

fn names_of(node: &BlockingNode) -> Vec<String> {
    node.members().unwrap().into_iter().map(|member| member.name).collect()
}

/// Starts a member as a separate process.
fn process(url: &str, name: &str) -> Node {
    let node = Node::command(url, &["--name", name]);
    node.hears("knows this node");
    node
}

#[test]
#[cfg(unix)]
fn a_frozen_host_with_a_grace_is_away_and_stays_the_host() {
    let cluster = Cluster::start(&[]);
    let url = |id| format!("emnet://{}/game", cluster.at(id).chain());
    let mut a = Node::command(&url(1), &["--name", "a", "--grace", "30s"]);
    a.hears("knows this node");
    let b = Node::command(&url(2), &["--name", "b", "--grace", "30s", "--members"]);
    b.hears("tail linked");
    let mut c = Watcher::member(&url(3), "c");
    let host = c.sees(&["a", "b", "c"]);

    a.signal("STOP");
    b.hears(&format!("* a is away ({})", host.id));
    cluster.at(3).expect_metric("emnetchain_members_away", 1.0);
    eventually("it is listed as away", || c.node.members().unwrap()[0].is_away.then_some(()));
    a.signal("CONT");
    b.hears(&format!("* a is back ({})", host.id));
    assert_eq!(c.sees(&["a", "b", "c"]), host);

    a.leave();
    c.sees(&["b", "c"]);
    assert_eq!((c.departures, c.hosts.len()), (1, 2));
}

#[test]
fn a_grace_of_over_30_seconds_is_refused() {
    let builder =
        client::Node::builder("emnet://127.0.0.1:1").grace(std::time::Duration::from_secs(31));
    let error = builder.join_blocking().unwrap_err().to_string();
    assert!(error.contains("too long for a grace, which is at most 30 s"), "{error}");
}

#[test]
fn all_nodes_agree_on_the_host_after_a_kill_and_a_leave() {
    let cluster = Cluster::start(&[]);
    let url = |id| format!("emnet://{}/game", cluster.at(id).chain());
    let mut a = process(&url(1), "a");
    let mut b = Watcher::member(&url(2), "b");
    let mut c = Watcher::member(&url(3), "c");
    // Node `d` does not watch the member list. Its first query waits until it has joined.
    let d = client::Node::builder(&url(1)).name("d").data("blue").join_blocking().unwrap();
    let own = d.members().unwrap().pop().unwrap();
    assert_eq!((Some(own.id), &own.name[..], &own.data[..]), (d.id(), "d", "blue"));
    let first = d.host().unwrap();
    assert_eq!([b.sees(&["a", "b", "c", "d"]), c.sees(&["a", "b", "c", "d"])], [first; 2]);

    a.kill();
    let second = b.sees(&["b", "c", "d"]);
    assert_eq!((Some(second.id), c.sees(&["b", "c", "d"])), (b.node.id(), second));
    eventually("it reads the same", || (d.host() == Ok(second)).then_some(()));

    b.node.leave().unwrap();
    let third = c.sees(&["c", "d"]);
    eventually("it reads the same", || (d.host() == Ok(third)).then_some(()));
    assert_eq!(names_of(&d), ["c", "d"]);

    // Epochs keep rising even after all members have left the chain.
    assert_eq!(std::mem::take(&mut c.hosts), [first, second, third]);
    let sender = d.sender().clone();
    [d, c.node].into_iter().for_each(|node| node.leave().unwrap());
    let fourth = Watcher::member(&url(2), "e").sees(&["e"]);
    assert!([first, second, third, fourth].is_sorted_by(|one, next| one.epoch < next.epoch));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    assert_eq!(runtime.block_on(sender.host()), Err(MembersError::Ended));
    cluster.assert_equal_registries();
}

#[test]
fn killing_an_instance_keeps_member_watches_and_the_host() {
    let mut cluster = Cluster::start(&[]);
    let (leader, other) = (cluster.leader(), cluster.followers()[0]);
    let [dying, staying] =
        [leader, other].map(|id| format!("emnet://{}/game", cluster.at(id).chain()));
    let mut a = Watcher::member(&dying, "a");
    let mut b = Watcher::member(&staying, "b");
    let mut c = process(&staying, "c");
    let host = a.sees(&["a", "b", "c"]);
    assert_eq!(b.sees(&["a", "b", "c"]), host);

    cluster.kill(leader);
    c.kill();
    let _d = process(&staying, "d");
    for watcher in [&mut a, &mut b] {
        assert_eq!(watcher.sees(&["a", "b", "d"]), host);
        assert_eq!((&watcher.hosts[..], watcher.departures), (&[host][..], 1));
    }
}

#[test]
#[ignore = "long"]
fn a_frozen_host_is_replaced_and_returns_as_the_newest_member() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let url = service.chain().to_string();
    let a = process(&url, "a");
    let mut b = Watcher::member(&url, "b");
    assert!(b.node.linked(PATIENCE));
    let first = b.sees(&["a", "b"]);
    a.signal("STOP");
    let second = b.sees(&["b"]);
    a.signal("CONT");
    assert_eq!(b.sees(&["b", "a"]), second);
    assert!(second.epoch > first.epoch && b.members[1].0 == first.id);
}

#[test]
fn a_program_and_the_command_line_learn_why_a_member_has_gone() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let url = service.chain().to_string();
    let a = Watcher::member(&url, "a");
    let mut b = process(&url, "b");
    let mut c = Watcher::member(&url, "c");
    let d = Node::command(&url, &["--members", "--json"]);
    d.hears(r#""event":"host""#);
    let (leaver, crasher) = (c.members[0].0, c.members[1].0);
    assert_eq!(c.node.sender().why_left(leaver), None);

    a.node.leave().unwrap();
    b.kill();
    c.until(|it| it.departures == 2);
    for (id, why) in [(leaver, DepartureReason::Left), (crasher, DepartureReason::Silent)] {
        assert_eq!(c.node.sender().why_left(id), Some(why));
        d.hears(&format!(r#"{{"event":"left","id":"{id}","why":"{why}"}}"#));
    }
}

#[test]
fn a_disabled_member_list_fails_both_queries_and_watches() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--member-list", "off"]);
    let url = service.chain().to_string();
    let mut watcher = Watcher::join(&url, "a");
    watcher.until(|it| it.failures == [MembersError::Disabled]);
    let other = client::Node::builder(&url).join_blocking().unwrap();
    for node in [&watcher.node, &other] {
        assert_eq!(node.members(), Err(MembersError::Disabled));
        assert_eq!(node.host(), Err(MembersError::Disabled));
        assert!(node.linked(PATIENCE), "the chain itself works");
    }
}

#[test]
fn every_member_is_listed_with_its_key_which_a_secret_file_keeps() {
    let (data, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let service = Service::start(data.path(), &[]);
    let url = format!("emnet://{}", service.chain());
    let join =
        || client::Node::builder(&url).secret_file(dir.path().join("a")).join_blocking().unwrap();
    let keys = |node: &BlockingNode| -> Vec<_> {
        node.members().unwrap().iter().map(|member| member.key.expect("it has one")).collect()
    };
    let a = join();
    let own = keys(&a)[0];
    let permissions = dir.path().join("a.keys").metadata().unwrap().permissions();
    assert_eq!(std::os::unix::fs::PermissionsExt::mode(&permissions) & 0o777, 0o600);
    let b = client::Node::builder(&url).join_blocking().unwrap();
    let both = keys(&b);
    assert!(both.len() == 2 && both[0] == own && both[1] != own, "{both:?}");
    a.leave().unwrap();
    assert_eq!(keys(&join()), [both[1], own]);
}
