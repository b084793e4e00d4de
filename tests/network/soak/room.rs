//! The soak's nodes and pages, and what happens to them.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use emnetchain_common::base::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    hosted::{Hosted, INSTANCES},
    links::{FIRST_SITE, node::Node, poll},
    soak_oracle::Life,
    support::{
        TestRng,
        backend::sign,
        eventually, eventually_eq,
        net::{Access, SERVICE_NAME},
        proofs::write_token,
    },
    web::browser::{Browser, SITE, Tab},
};

pub(super) const CHAIN: &str = "soak";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// `EMNetChain node` with a secret file, so that it keeps its identity through a restart.
    Rust,
    Python,
    Page,
}

/// The first member is never restarted, so that a leak in its process would show.
pub(super) const MEMBERS: [(Kind, Access); 7] = [
    (Kind::Rust, Access::Home),
    (Kind::Page, Access::Home),
    (Kind::Python, Access::OpenWrt),
    (Kind::Rust, Access::NoUdp),
    (Kind::Page, Access::Symmetric),
    (Kind::Rust, Access::Carrier),
    (Kind::Python, Access::Ipv6Only),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberFault {
    Pause,
    Unplug,
    Kill,
    Leave,
    Reload,
    Close,
}

enum Program<'a> {
    Native(Node),
    Page(Tab<'a>),
}

/// One process or page.
struct Player<'a> {
    program: Program<'a>,
    sent: Vec<(Instant, String)>,
    is_paused: bool,
}

impl Player<'_> {
    fn name(&self) -> &str {
        match &self.program {
            Program::Native(node) => &node.name,
            Program::Page(tab) => &tab.name,
        }
    }

    fn has_recently(&mut self, matches: impl Fn(&Value) -> bool) -> bool {
        const RECENT: usize = 2000;
        match &mut self.program {
            Program::Native(node) => {
                node.events().iter().rev().take(RECENT).any(|it| matches(&it.1))
            }
            Program::Page(tab) => tab.has_among_last(RECENT, matches),
        }
    }

    fn events(&mut self) -> Vec<(Instant, Value)> {
        match &mut self.program {
            Program::Native(node) => node.events().to_vec(),
            Program::Page(tab) => tab.events_of(&tab.name),
        }
    }

    fn life(&mut self, ended_at: Option<Instant>) -> Life {
        Life {
            name: self.name().to_owned(),
            events: self.events(),
            sent: std::mem::take(&mut self.sent),
            ended_at,
        }
    }
}

#[derive(Default)]
struct State<'a> {
    players: [Option<Player<'a>>; MEMBERS.len()],
    /// The tabs that were reloaded and have yet to join again, with the ids that they must keep.
    reloaded: [Option<(Tab<'a>, Value)>; MEMBERS.len()],
    ended: Vec<Life>,
}

pub(super) struct Room<'a> {
    state: Mutex<State<'a>>,
    browsers: &'a [Option<Browser>],
    ca: String,
    files: TempDir,
}

fn site(slot: usize) -> u8 {
    FIRST_SITE + slot as u8
}

/// Returns how many of a member's two links are up after these events.
fn links_up(events: &[(Instant, Value)]) -> usize {
    let is_up = |part: &&str| {
        // A Python member prints the `repr` of these events.
        let is = |event: &Value, name: &str, class: &str| {
            event["event"] == name && event["part"] == *part
                || event["event"]
                    .as_str()
                    .is_some_and(|it| it.strip_prefix(class).is_some_and(|it| it.starts_with(part)))
        };
        let latest = events.iter().rev().find_map(|(_, event)| {
            let is_up = is(event, "up", "Up(part='");
            (is_up || is(event, "down", "Down(part='")).then_some(is_up)
        });
        latest == Some(true)
    };
    ["tail", "head"].into_iter().filter(is_up).count()
}

impl<'a> Room<'a> {
    /// Adds the members' sites, and returns a browser for each that has a page.
    pub(super) fn start_browsers(hosted: &mut Hosted) -> Vec<Option<Browser>> {
        let browsers = MEMBERS.into_iter().enumerate().map(|(slot, (kind, access))| {
            hosted.add_client(site(slot), access);
            (kind == Kind::Page).then(|| Browser::start(hosted.net.host(site(slot))))
        });
        browsers.collect()
    }

    pub(super) fn start(hosted: &Hosted, browsers: &'a [Option<Browser>], ca: &Path) -> Self {
        let (ca, files) = (ca.display().to_string(), TempDir::new().unwrap());
        let room = Self { state: Mutex::default(), browsers, ca, files };
        (0..MEMBERS.len()).for_each(|slot| room.join(hosted, slot));
        room
    }

    fn state(&self) -> MutexGuard<'_, State<'a>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn join(&self, hosted: &Hosted, slot: usize) {
        let (host, url) = (hosted.net.host(site(slot)), format!("emnets://{SERVICE_NAME}/{CHAIN}"));
        let token = sign(json!({"chain": CHAIN, "sub": format!("user{slot}")}));
        let [token_file, secret] = ["token", "secret"]
            .map(|name| self.files.path().join(format!("{name}{slot}")).display().to_string());
        write_token(Path::new(&token_file), &token);
        let flags = ["--ca", &self.ca, "--access-token-file", &token_file];
        let program = match MEMBERS[slot].0 {
            Kind::Rust => {
                let own = [&url, "--members", "--secret-file", &secret];
                Program::Native(Node::start(host, &[own, flags].concat()))
            }
            Kind::Python => Program::Native(Node::start_python(host, &url, &flags)),
            Kind::Page => {
                let open = || self.browsers[slot].as_ref().unwrap().open(&format!("{SITE}/test/"));
                let (reloaded, old_id) = self.state().reloaded[slot].take().unzip();
                let mut tab = reloaded.unwrap_or_else(open);
                let urls = INSTANCES.map(|id| format!("wss://host{id}.test:8081/{CHAIN}"));
                let id = tab.join_with(urls.to_vec(), json!({"accessToken": token}));
                assert!(old_id.is_none_or(|old| old == id), "a reload has made it {id}");
                Program::Page(tab)
            }
        };
        self.state().players[slot] = Some(Player { program, sent: Vec::new(), is_paused: false });
    }

    pub(super) fn draw(slot: usize, chance: &mut TestRng) -> MemberFault {
        use MemberFault::{Close, Kill, Leave, Pause, Reload, Unplug};
        chance.pick(match MEMBERS[slot].0 {
            _ if slot == 0 => &[Pause, Unplug][..],
            Kind::Rust => &[Pause, Unplug, Kill, Leave],
            Kind::Python => &[Pause, Unplug, Kill],
            Kind::Page => &[Pause, Unplug, Reload, Close],
        })
    }

    pub(super) fn begin(&self, hosted: &Hosted, slot: usize, fault: MemberFault) {
        match fault {
            MemberFault::Pause => return self.set_paused(slot, true),
            MemberFault::Unplug => return hosted.net.unplug(site(slot)),
            MemberFault::Kill | MemberFault::Leave | MemberFault::Reload | MemberFault::Close => {}
        }
        let (mut player, now) = (self.state().players[slot].take().unwrap(), clock::now());
        let mut kept_id = None;
        match &mut player.program {
            Program::Native(node) if fault == MemberFault::Kill => node.terminal.signal("KILL"),
            Program::Native(node) => assert!(node.terminal.close().success(), "its flush fails"),
            Program::Page(tab) if fault == MemberFault::Reload => {
                kept_id = Some(tab.run("node.id"));
                tab.ask("reload", ());
            }
            Program::Page(tab) => _ = tab.ask("close", ()),
        }
        let life = player.life(Some(now));
        let mut state = self.state();
        state.ended.push(life);
        if let (Program::Page(tab), Some(id)) = (player.program, kept_id) {
            state.reloaded[slot] = Some((tab, id));
        }
    }

    pub(super) fn end(&self, hosted: &Hosted, slot: usize, fault: MemberFault) {
        match fault {
            MemberFault::Pause => self.set_paused(slot, false),
            MemberFault::Unplug => hosted.net.plug_in(site(slot)),
            MemberFault::Kill | MemberFault::Leave | MemberFault::Reload | MemberFault::Close => {
                self.join(hosted, slot);
            }
        }
    }

    fn set_paused(&self, slot: usize, is_paused: bool) {
        let mut state = self.state();
        let player = state.players[slot].as_mut().unwrap();
        player.is_paused = is_paused;
        match &player.program {
            Program::Native(node) => node.terminal.signal(if is_paused { "STOP" } else { "CONT" }),
            Program::Page(tab) => _ = tab.ask("freeze", is_paused),
        }
    }

    /// Has each running member broadcast a line, unless the member is paused.
    pub(super) fn talk(&self) {
        for player in self.state().players.iter_mut().flatten().filter(|it| !it.is_paused) {
            let now = clock::now();
            let line = match &mut player.program {
                Program::Native(node) => node.say(""),
                Program::Page(tab) => tab.say(),
            };
            player.sent.push((now, line));
        }
    }

    pub(super) fn wait_until_all_hear_all(&self) {
        // Wait for all members to join: a member is not owed messages from before its start.
        for slot in 0..MEMBERS.len() {
            eventually(&format!("member {slot} joins"), || {
                let mut state = self.state();
                let is_sign = |it: &Value| it["event"] == "host" || it["event"] == "message";
                state.players[slot].as_mut().unwrap().has_recently(is_sign).then_some(())
            });
        }
        self.talk();
        let last = |player: &Player<'_>| player.sent.last().unwrap().1.clone();
        let lines = Vec::from_iter(self.state().players.iter().flatten().map(last));
        let mut missing = Vec::from_iter((0..MEMBERS.len()).flat_map(|slot| {
            lines.iter().enumerate().filter(move |it| it.0 != slot).map(move |it| (slot, it.1))
        }));
        poll(|| {
            let players = &mut self.state().players;
            missing.retain(|(slot, line)| {
                !players[*slot].as_mut().unwrap().has_recently(|event| event["text"] == **line)
            });
            missing.is_empty().then_some(())
        });
        assert!(missing.is_empty(), "these members lack lines: {missing:?}");
    }

    /// Waits until all links of the chain are up. That all members hear each other does not show
    /// this, because broadcasts also travel over direct links.
    pub(super) fn wait_until_chain_is_whole(&self) {
        let ends = || -> usize {
            self.state().players.iter_mut().flatten().map(|it| links_up(&it.events())).sum()
        };
        eventually_eq("the number of linked sockets", ends, 2 * (MEMBERS.len() - 1));
    }

    /// Waits until the first two members, a native node and a page, exchange their messages on a
    /// direct path.
    pub(super) fn expect_direct_path_to_page(&self) {
        eventually("the page has a direct path to the native node", || {
            let mut state = self.state();
            let mut programs = state.players.iter_mut().flatten().map(|it| &mut it.program);
            let (Some(Program::Native(node)), Some(Program::Page(page))) =
                (programs.next(), programs.next())
            else {
                unreachable!("between two rounds, all members run")
            };
            let mut events = node.events().iter().map(|(_, event)| event);
            let id = &events.find(|it| it["event"] == "service" && it["id"].is_string())?["id"];
            (page.run(&format!("node.paths().then((it) => it.get({id}))")) == "direct")
                .then_some(())
        });
    }

    /// Returns the members' recent events other than messages, for a failure report.
    pub(super) fn story(&self) -> String {
        let lives =
            Vec::from_iter(self.state().players.iter_mut().flatten().map(|it| it.life(None)));
        String::from_iter(lives.iter().map(|life| life.story(clock::now())))
    }

    pub(super) fn name(&self, slot: usize) -> String {
        self.state().players[slot].as_ref().unwrap().name().to_owned()
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        (0..MEMBERS.len()).map(|slot| self.name(slot)).collect()
    }

    /// Returns the process that is never restarted.
    pub(super) fn long_lived_pid(&self) -> u32 {
        let state = self.state();
        let Some(Player { program: Program::Native(node), .. }) = &state.players[0] else {
            unreachable!("the first member is native, and runs")
        };
        node.terminal.pid()
    }

    pub(super) fn end_all(&self) -> Vec<Life> {
        let State { players, ended, .. } = &mut *self.state();
        ended.drain(..).chain(players.iter_mut().flatten().map(|it| it.life(None))).collect()
    }
}

#[test]
fn only_the_latest_event_of_a_link_counts() {
    let count = |events: &[&Value]| {
        links_up(&Vec::from_iter(events.iter().map(|it| (clock::now(), (*it).clone()))))
    };
    let up = json!({"event": "up", "part": "tail"});
    let down = json!({"event": "down", "part": "tail"});
    let python_up = json!({"event": "Up(part='head', peer=Peer())"});
    let python_down = json!({"event": "Down(part='head', why='it left')"});
    assert_eq!(count(&[&down, &up, &python_down, &python_up]), 2);
    assert_eq!(count(&[&up, &down, &python_up]), 1);
    assert_eq!(count(&[&python_up, &python_down]), 0);
}
