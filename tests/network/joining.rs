//! New nodes behind NATs join while one instance is unavailable.

use std::{thread, time::Duration};

use crate::{
    checks_speed,
    hosted::{Hosted, INSTANCES},
    support::{
        eventually,
        net::{Access, SERVICE_NAME},
    },
    terminal::{LINKED, Terminal, WELCOMED, chat},
};

const HOME: u8 = 10;

/// The longest time from the start of a newcomer's process to its WELCOME.
const JOIN_TIME_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum Outage {
    Killed,
    Frozen,
    /// Its host neither sends nor receives.
    Unplugged,
    /// Clients reach it, but the other instances do not.
    Partitioned,
    /// Partitioned and then restarted, so the new process never reaches the other instances.
    RestartedPartitioned,
}

impl Outage {
    fn begin(self, hosted: &mut Hosted, id: u8) {
        match self {
            Self::Killed => hosted.kill(id),
            Self::Frozen => hosted.signal(id, "STOP"),
            Self::Unplugged => {
                Self::Partitioned.begin(hosted, id);
                hosted.net.lose(100, id);
            }
            Self::Partitioned => INSTANCES.into_iter().for_each(|other| {
                hosted.net.cut(other, id);
                hosted.net.cut(id, other);
            }),
            Self::RestartedPartitioned => {
                Self::Partitioned.begin(hosted, id);
                hosted.kill(id);
                hosted.start(id);
            }
        }
    }

    fn end(self, hosted: &mut Hosted, id: u8) {
        match self {
            Self::Killed => hosted.start(id),
            Self::Frozen => hosted.signal(id, "CONT"),
            Self::Unplugged | Self::Partitioned | Self::RestartedPartitioned => {
                INSTANCES.into_iter().for_each(|id| hosted.net.heal(id));
            }
        }
        hosted.wait_ready();
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn newcomers_join_while_any_one_instance_is_unavailable() {
    use Outage::{Frozen, Killed, Partitioned, RestartedPartitioned, Unplugged};
    let mut hosted = Hosted::new(100);
    hosted.add_client(HOME, Access::Home);
    let mut slowest = Duration::ZERO;
    for outage in [Killed, Frozen, Unplugged, Partitioned, RestartedPartitioned] {
        for id in INSTANCES {
            let role =
                if hosted.metric(id, "raft_is_leader") > 0.0 { "leader" } else { "follower" };
            outage.begin(&mut hosted, id);
            // Spread the newcomers over 2 s, from the start of the outage until after an election.
            let newcomers = (0..10).map(|_| {
                let chat = hosted.chat(HOME, SERVICE_NAME, "new");
                thread::sleep(Duration::from_millis(200));
                chat
            });
            let mut newcomers: Vec<_> = newcomers.collect();
            let times = newcomers.iter().map(|chat| chat.expect(WELCOMED));
            let times: Vec<_> = times.collect();
            eprintln!("{role} {id} {outage:?}: joined after {times:.1?}");
            slowest = times.into_iter().fold(slowest, Duration::max);
            newcomers.iter().for_each(|chat| chat.signal("INT"));
            newcomers.iter_mut().for_each(|chat| _ = chat.close());
            outage.end(&mut hosted, id);
        }
    }
    assert!(!checks_speed() || slowest <= JOIN_TIME_MAX, "the slowest took {slowest:?}");
}

/// Starts a node at each of two new sites, and waits until they have exchanged lines.
fn assert_chat(hosted: &mut Hosted, site: u8, kinds: [Access; 2], url: &str) {
    let chats = [0, 1].map(|index| {
        hosted.add_client(site + index as u8, kinds[index]);
        hosted.chat(site + index as u8, url, "node")
    });
    assert_linked(&chats);
}

/// Waits until two chats, both named `node`, have exchanged lines.
pub(crate) fn assert_linked(chats: &[Terminal; 2]) {
    for chat in chats {
        chat.expect(LINKED);
        chat.type_line("hello");
    }
    chats.iter().for_each(|chat| _ = chat.expect("node: hello"));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn one_name_serves_both_address_families() {
    use Access::{Carrier, DualStack, Home, Ipv6Only};
    let mut hosted = Hosted::new(100);
    let pairs = [[Ipv6Only, Ipv6Only], [DualStack, Home], [Carrier, DualStack]];
    for (site, kinds) in (HOME..).step_by(2).zip(pairs) {
        assert_chat(&mut hosted, site, kinds, &format!("emnet://{SERVICE_NAME}/room{site}"));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn neighbours_that_cannot_link_both_report_the_nat_and_the_peers_address() {
    let mut hosted = Hosted::with(0, &["--relay", "off"]);
    hosted.add_client(11, Access::Home);
    hosted.add_client(12, Access::Symmetric);
    let ada = hosted.chat(11, SERVICE_NAME, "ada");
    let bob = hosted.chat(12, SERVICE_NAME, "bob");
    for (chat, neighbour) in [(ada, 12), (bob, 11)].each_ref() {
        chat.expect("NAT");
        chat.expect(&hosted.net.ip(*neighbour).to_string());
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn nodes_with_tls_fail_over_to_instances_that_the_dns_name_omits() {
    let mut hosted = Hosted::new(100);
    let authority = hosted.enable_tls();
    hosted.net.name(&[1]);
    let chats = [11, 12].map(|site| {
        hosted.add_client(site, Access::Home);
        let url = format!("emnets://{SERVICE_NAME}");
        let mut command = chat(hosted.net.host(site), &url, "node");
        command.env("SSL_CERT_FILE", &authority);
        Terminal::start(command)
    });
    assert_linked(&chats);
    hosted.kill(1);
    eventually("both have resumed elsewhere", || {
        let resumes = [2, 3].map(|id| hosted.metric(id, "v2_resumes_total"));
        (resumes.iter().sum::<f64>() >= 2.0).then_some(())
    });
}
