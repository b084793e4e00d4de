//! Links between members that are not neighbours, on lines with a round trip of 40 ms between any
//! two sites. The service names no random members here, so there are no shortcuts.

use super::{
    channel::{FrameLinks as _, OpenLink},
    testbed::{AccessLine, Testbed, head},
    *,
};
use crate::{
    base::ids::MemberIdExt as _,
    client::LinkPath::{self, Direct, Relayed},
    wire::v2::ServerMessage,
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
const MILLI: Duration = Duration::from_millis(1);

pub(super) fn line() -> AccessLine {
    AccessLine::new(40, true)
}

pub(super) fn network() -> Testbed {
    let mut area = Testbed::new(true, "a.test/chain");
    area.internet.paths.delay = Some(20);
    area
}

impl Testbed {
    pub(super) fn id(&self, node: usize) -> MemberId {
        self.nodes[node].status().id.unwrap().parse().unwrap()
    }

    /// Adds nodes one after another, each when the last is linked.
    pub(super) fn grow(&mut self, count: usize) {
        for _ in 0..count {
            self.join(line(), |_| {});
            let last = self.nodes.len() - 1;
            self.until(|area| last == 0 || area.nodes[last].links()[Part::Tail].is_some());
        }
    }

    pub(super) fn link(&self, node: usize, peer: MemberId) -> Option<OpenLink> {
        self.nodes[node].links.open_links().into_iter().find(|it| it.id == LinkId::Member(peer))
    }

    /// Returns the path of a member link, if both ends have it.
    pub(super) fn path_between(&self, one: usize, other: usize) -> Option<LinkPath> {
        let path = |node, peer| Some(self.link(node, self.id(peer))?.path);
        path(one, other).filter(|it| Some(*it) == path(other, one))
    }

    pub(super) fn want(&mut self, node: usize, peer: usize) -> bool {
        let member = self.id(peer);
        self.with_links(node, |links| links.want(member))
    }

    /// Has a node want a link until something is so, and returns how long that took.
    #[track_caller]
    pub(super) fn want_until(
        &mut self,
        [node, peer]: [usize; 2],
        is_so: impl Fn(&Self) -> bool,
    ) -> Duration {
        let (began, member) = (self.now, self.id(peer));
        while !is_so(self) {
            assert!(self.now < began + 300 * SECOND, "never");
            self.with_links(node, |links| links.want(member));
            let next = self.now + 250 * MILLI;
            self.pass_until(next, &is_so);
        }
        self.now - began
    }

    /// Returns the requests of a kind about other members, since a time.
    pub(super) fn member_requests(
        &self,
        kind: &str,
        since: Instant,
    ) -> Vec<(Instant, usize, Object)> {
        let recent =
            self.requests.iter().filter(|(at, _, text)| *at >= since && text.contains(kind));
        let parsed = recent.map(|(at, node, text)| (*at, *node, object(text.as_bytes())));
        parsed
            .filter(|(.., it)| it.text("msg") == Some(kind) && it.text("part").is_none())
            .collect()
    }

    /// Delivers a signal as the service would.
    fn signal(&mut self, node: usize, from: MemberId, socket: SocketAddr, data: &str) {
        let connection = self.nodes[node].service.connection().unwrap();
        let line =
            ServerMessage::MemberSignal { node: from, ip: socket, data, near: <_>::default() }
                .encode();
        self.give(node, received((node, connection), &line).1);
    }
}

fn chain(nodes: usize) -> Testbed {
    let mut area = network();
    area.ignored = Some("\"PEERS\"");
    area.grow(nodes);
    area.pass(4 * SECOND);
    area
}

/// Returns a chain of three whose ends are linked by this path.
fn linked(path: LinkPath) -> Testbed {
    let mut area = chain(3);
    area.internet.paths.blocked.extend((path == Relayed).then_some([0, 2]));
    area.want_until([0, 2], |area| area.path_between(0, 2) == Some(path));
    area
}

#[test]
fn the_ends_of_three_link_in_a_quarter_of_a_second_whichever_begins() {
    for starters in [&[[0, 2]][..], &[[2, 0]], &[[0, 2], [2, 0]]] {
        let mut area = chain(3);
        let (began, status) = (area.now, area.nodes[0].status().trouble);
        assert!(starters.iter().all(|[node, peer]| area.want(*node, *peer)));
        let time = area.until(|area| area.path_between(0, 2) == Some(Direct));
        assert!(time <= 250 * MILLI, "{starters:?}: {time:?}");
        assert!(!area.want(0, 2), "nothing is left to wait for");
        let link = area.link(0, area.id(2)).unwrap();
        assert_eq!(link.key, keys::NodeKeys::of_number(2004).public.signing);
        assert!(!area.nodes[0].links.is_shortcut(link.id));
        area.pass(5 * SECOND);
        assert!(area.member_requests("SIGNAL", began).len() <= 4);
        let is_other = |it: &&(Instant, usize, String)| {
            it.0 > began && ["RELAY", "PATH", "LOST"].iter().any(|word| it.2.contains(word))
        };
        assert_eq!(area.requests.iter().find(is_other), None);
        assert_eq!((area.internet.early_arrivals, area.links_lost), (0, 0));
        assert_eq!(area.nodes[0].status().trouble, status);
    }
}

#[test]
fn an_offer_discloses_no_address() {
    let mut area = chain(3);
    let began = area.now;
    area.stopped.push(2);
    area.want(0, 2);
    area.pass(SECOND / 2);
    let [(.., offer)] = &area.member_requests("SIGNAL", began)[..] else { panic!("one offer") };
    assert!(!offer.text("data").unwrap().contains("203."));
}

#[test]
fn an_idle_link_only_keeps_its_path_open_and_closes_after_a_minute() {
    for path in [Direct, Relayed] {
        let mut area = linked(path);
        let serial = area.link(0, area.id(2)).unwrap().serial;
        area.pass(10 * SECOND);
        let (since, channels) = (area.now, area.internet.relay_channels());
        area.pass(45 * SECOND);
        assert_eq!(
            (channels, area.internet.relay_channels()),
            if path == Direct { (0, 0) } else { (2, 2) }
        );
        let datagrams = area.direct_sends.iter().filter(|it| it.0 >= since && it.1 == head(2));
        assert!(path == Relayed || (2..=4).contains(&datagrams.count()));

        // The firewalls would have closed by now.
        let end = area.now + 5 * SECOND;
        area.want_until([2, 0], |area| area.now >= end);
        assert_eq!(area.link(0, area.id(2)).map(|it| it.serial), Some(serial), "{path}");
        let time = area.until(|area| area.link(0, area.id(2)).is_none());
        area.pass(SECOND);
        assert!(time <= 71 * SECOND && area.link(2, area.id(0)).is_none(), "{path}: {time:?}");
        assert_eq!((area.internet.relay_channels(), area.links_lost), (0, 0));
    }
}

#[test]
fn a_link_that_only_one_end_uses_stays() {
    let mut area = linked(Direct);
    let (peer, serial) = (area.id(2), area.link(0, area.id(2)).unwrap().serial);
    for _ in 0..4 {
        area.give(0, Input::Unreliable { to: Some(peer), bytes: b"still here" });
        area.pass(25 * SECOND);
    }
    assert_eq!(area.link(0, peer).map(|it| it.serial), Some(serial));
}

#[test]
fn a_wanted_link_notices_a_dead_path_in_two_seconds_and_an_idle_one_in_45() {
    for (idle_for, is_wanted, limit) in [(5, true, 2100), (17, true, 2100), (7, false, 45_000)] {
        let mut area = linked(Direct);
        area.pass(idle_for * SECOND);
        area.internet.paths.blocked.push([0, 2]);
        if is_wanted {
            area.want(0, 2);
        }
        let time = area.until(|area| area.link(0, area.id(2)).is_none());
        assert!(time <= limit * MILLI, "after {idle_for} s: {time:?}");
        assert_eq!(area.links_lost, 0);
    }
}

#[test]
fn a_link_that_has_moved_to_the_relay_stays_there_when_it_is_idle() {
    let mut area = linked(Direct);
    area.pass(SECOND);
    area.internet.paths.blocked.push([0, 2]);
    area.until(|area| area.path_between(0, 2) == Some(Relayed));
    let end = area.now + 20 * SECOND;
    area.pass_until(end, |area| area.path_between(0, 2) != Some(Relayed));
    assert_eq!(area.now, end);
}

#[test]
fn an_idle_link_outlives_the_service_and_a_pause() {
    let mut area = linked(Direct);
    let serial = area.link(0, area.id(2)).unwrap().serial;
    area.ignored = Some("msg");
    area.pass(12 * SECOND);
    area.stopped.push(0);
    area.pass(20 * SECOND);
    area.stopped.clear();
    area.want(0, 2);
    area.pass(5 * SECOND);
    assert!(!area.nodes[0].service.is_established());
    assert_eq!(area.link(0, area.id(2)).map(|it| it.serial), Some(serial));
    assert!(!area.with_links(0, |links| links.want(MemberId::from_raw(99))), "there is no session");
}

#[test]
fn a_link_that_has_worked_is_replaced_at_once_when_its_peer_restarts() {
    for starter in [0, 2] {
        let mut area = linked(Direct);
        let (peer, serial) = (area.id(2), area.link(0, area.id(2)).unwrap().serial);
        area.pass(20 * SECOND);
        area.restart(2);
        area.until(|area| area.nodes[2].service.is_established());
        let began = area.now;
        let is_new = |area: &Testbed| area.link(0, peer).is_some_and(|it| it.serial != serial);
        let time = area.want_until([starter, 2 - starter], is_new);
        // The end that has stayed must first notice the silence.
        assert!(time <= if starter == 2 { 250 * MILLI } else { 2600 * MILLI }, "{time:?}");
        area.pass(5 * SECOND);
        assert_eq!(area.path_between(0, 2), Some(Direct));
        assert!(area.member_requests("SIGNAL", began).len() <= 4);
    }
}

#[test]
fn late_signals_of_an_earlier_link_change_nothing() {
    let mut area = chain(3);
    let began = area.now;
    for _ in 0..2 {
        area.with_links(0, Links::close_member_links);
        area.pass(20 * SECOND);
        area.want_until([0, 2], |area| area.path_between(0, 2).is_some());
        area.pass(20 * SECOND);
    }
    let (since, serial) = (area.now, area.link(2, area.id(0)).unwrap().serial);
    for (_, node, signal) in area.member_requests("SIGNAL", began) {
        area.signal(2 - node, area.id(node), head(node), signal.text("data").unwrap());
    }
    area.pass(5 * SECOND);
    assert_eq!(area.link(2, area.id(0)).map(|it| it.serial), Some(serial));
    assert!(area.member_requests("SIGNAL", since).is_empty());
}

#[test]
fn a_member_without_direct_links_is_tried_with_backoff_and_opens_none() {
    let mut area = chain(2);
    area.join(line(), |settings| settings.join.has_direct_links = false);
    area.pass(2 * SECOND);
    let began = area.now;
    assert!(!area.want(2, 0) && area.want(0, 2));
    area.want_until([0, 2], |area| area.now >= began + 60 * SECOND);
    assert!(!area.want(0, 2), "only the first attempt is worth waiting for");
    let offers = area.member_requests("SIGNAL", began);
    let pauses = offers.windows(2).map(|pair| (pair[1].0 - pair[0].0).as_secs());
    // An attempt times out a second after its last offer.
    assert_eq!(
        Vec::from_iter(pauses.map(|it| it.saturating_sub(1)).filter(|it| *it > 0)),
        [4, 8, 16]
    );

    area.signal(2, area.id(0), head(0), offers[0].2.text("data").unwrap());
    area.pass(SECOND);
    assert_eq!(area.nodes[2].links.count_member_links(), 0);
    let is_its = |it: &(Instant, usize, Object)| it.1 == 2;
    let requests = ["SIGNAL", "PEERS"].map(|kind| area.member_requests(kind, began - 2 * SECOND));
    assert!(!requests.iter().flatten().any(is_its));
}

#[test]
fn a_node_that_ends_closes_its_links() {
    for mode in [CloseMode::Leave, CloseMode::Detach] {
        let mut area = linked(Direct);
        let peer = area.id(2);
        area.pass(10 * SECOND);
        area.give(2, close(mode));
        assert!(area.until(|area| area.link(0, peer).is_none()) <= 200 * MILLI, "{mode:?}");
    }
}

#[test]
fn attempts_are_bounded_and_so_are_the_signals_that_they_cause() {
    let mut area = chain(3);
    let (began, strangers) = (area.now, (1000..2000).map(MemberId::from_raw));
    area.with_links(0, |links| strangers.clone().for_each(|member| _ = links.want(member)));
    assert_eq!(area.nodes[0].links.count_member_links(), 32);
    area.pass(100 * MILLI);
    let offers = area.member_requests("SIGNAL", began);
    for member in strangers {
        area.signal(2, member, head(0), offers[0].2.text("data").unwrap());
    }
    assert_eq!(area.nodes[2].links.count_member_links(), 64);
    area.pass(15 * SECOND);
    assert_eq!([0, 2].map(|node| area.nodes[node].links.count_member_links()), [0, 0]);
    assert!(area.member_requests("SIGNAL", began).len() <= (3 * 32 + 64) * 5);
}

#[test]
fn the_idlest_link_makes_room_unless_it_is_in_use() {
    let mut area = chain(5);
    area.nodes[0].links.set_member_links_max(2);
    for peer in [3, 2] {
        area.want_until([0, peer], |area| area.path_between(0, peer).is_some());
    }
    area.want(4, 0);
    area.pass(SECOND / 2);
    assert_eq!(area.nodes[4].links.count_member_links(), 0, "it is refused at once");
    area.pass(6 * SECOND);
    area.want_until([4, 0], |area| area.path_between(0, 4).is_some());
    assert_eq!([2, 3].map(|peer| area.path_between(0, peer)), [Some(Direct), None]);
}

/// Private addresses repeat, and a member may name any address as its own.
#[test]
fn a_link_that_names_the_address_of_another_gets_none_of_its_packets() {
    let mut area = chain(3);
    let began = area.now;
    area.want_until([0, 2], |area| area.path_between(0, 2).is_some());
    let answer = area.member_requests("SIGNAL", began).remove(1).2;
    let mut offer: serde_json::Value = answer.text("data").unwrap().parse().unwrap();
    offer.as_object_mut().unwrap().remove("answers");
    area.with_links(0, Links::close_member_links);
    area.pass(20 * SECOND);
    // This id comes first in the table. Its real owner would refuse the answer.
    area.stopped.push(1);
    area.signal(0, area.id(1), head(2), &offer.to_string());
    let time = area.want_until([2, 0], |area| area.path_between(0, 2).is_some());
    assert!(time <= 250 * MILLI, "{time:?}");
    assert_eq!(area.nodes[0].links.count_member_links(), 2);
}

#[test]
#[ignore = "long"]
fn a_host_links_with_a_hundred_members_whichever_end_begins() {
    let mut area = network();
    area.ignored = Some("\"PEERS\"");
    (0..102).for_each(|_| area.join(line(), |_| {}));
    area.pass(SECOND);
    for is_host_first in [true, false] {
        for peer in 2..102 {
            assert!(if is_host_first { area.want(0, peer) } else { area.want(peer, 0) });
        }
        let time = area.until(|area| area.nodes[0].links.open_links().len() == 101);
        assert!(time <= 1500 * MILLI, "{time:?}");
        area.pass(SECOND / 2);
        area.with_links(0, Links::close_member_links);
        area.pass(5 * SECOND);
    }
}
