//! The *talkers* are real nodes in their own room, which broadcast throughout a scenario. Two have
//! a direct link, and a third is relayed over TCP. The long form adds a relayed web page.

use std::{
    collections::BTreeSet,
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;
use serde_json::{Value, json};

use super::{baseline, instances::Instances};
use crate::{
    is_soak,
    links::{FIRST_SITE, node::Node, poll},
    program,
    soak_oracle::{Life, check_lives},
    support::{backend::sign, net::Access, proofs::write_token},
    web::browser::{Browser, SITE, Tab},
};

const CHAIN: &str = "talk";
const NETWORKS: [Access; 3] = [Access::Home, Access::OpenWrt, Access::NoUdp];
const PAGE_SITE: u8 = FIRST_SITE + NETWORKS.len() as u8;
const BROADCAST_INTERVAL: Duration = Duration::from_millis(500);

/// The number of talkers, including the page.
pub(super) const TALKERS_MAX: usize = NETWORKS.len() + 1;

/// What a scenario demands of the talkers' messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Lossless,
    /// A recovery may outlast the time for which messages are kept. A `Gap` must cover any loss.
    LossIsReported,
}

enum Talker<'a> {
    Native(Node),
    Page(Tab<'a>),
}

impl Talker<'_> {
    fn say(&mut self) -> String {
        match self {
            Self::Native(node) => node.say(""),
            Self::Page(tab) => tab.say(),
        }
    }

    fn life(&mut self, sent: Vec<(Instant, String)>) -> Life {
        let (events, name) = match self {
            Self::Native(node) => (node.events().to_vec(), node.name.clone()),
            Self::Page(tab) => (tab.events_of(&tab.name), tab.name.clone()),
        };
        Life { name, events, sent, ended_at: None }
    }
}

/// The talkers, each with the lines that it has sent.
struct Conversation<'a>(Vec<(Talker<'a>, Vec<(Instant, String)>)>);

impl Conversation<'_> {
    fn broadcast(&mut self) {
        for (talker, sent) in &mut self.0 {
            sent.push((clock::now(), talker.say()));
        }
    }

    fn lives(&mut self) -> Vec<Life> {
        self.0.iter_mut().map(|(talker, sent)| talker.life(sent.clone())).collect()
    }

    /// Has every talker broadcast, and returns whether all lines arrive before the timeout.
    fn exchange(&mut self) -> bool {
        self.broadcast();
        let has_last = |receiver: &Life, sender: &Life| {
            let (_, line) = sender.sent.last().unwrap();
            receiver.name == sender.name || receiver.events.iter().any(|it| it.1["text"] == *line)
        };
        let is_done = |all: &[Life]| all.iter().all(|to| all.iter().all(|from| has_last(to, from)));
        poll(|| is_done(&self.lives()).then_some(())).is_some()
    }
}

/// The thread that runs the conversation. It ends when this is dropped.
pub(super) struct Talkers {
    /// Stops the thread. After `true`, the talkers first exchange a last round of messages.
    stop: mpsc::Sender<bool>,
    thread: Option<JoinHandle<Vec<Life>>>,
}

impl Talkers {
    /// Returns once all talkers hear each other.
    pub(super) fn start(instances: &mut Instances) -> Self {
        let sites = (FIRST_SITE..).zip(NETWORKS);
        let nodes = Vec::from_iter(sites.map(|(site, access)| start_node(instances, site, access)));
        // The short form has no browser: CI runs it beside builds, which would starve a browser.
        let browser = is_soak().then(|| Browser::start(instances.net.add(PAGE_SITE, Access::Home)));
        let urls =
            instances.setup.web_urls().into_iter().map(|url| format!("{url}/{CHAIN}?insecure"));
        let (linked, has_linked) = mpsc::channel();
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let page = browser.as_ref().map(|browser| {
                let mut tab = browser.open(&format!("{SITE}/test/"));
                tab.join_with(Value::from_iter(urls), json!({"accessToken": token(PAGE_SITE)}));
                Talker::Page(tab)
            });
            let talkers = nodes.into_iter().map(Talker::Native).chain(page);
            let mut conversation = Conversation(talkers.map(|it| (it, Vec::new())).collect());
            assert!(conversation.exchange(), "the talkers do not hear each other");
            linked.send(()).unwrap();
            loop {
                match stopped.recv_timeout(BROADCAST_INTERVAL) {
                    Err(RecvTimeoutError::Timeout) => conversation.broadcast(),
                    Ok(true) => break,
                    Ok(false) | Err(RecvTimeoutError::Disconnected) => return Vec::new(),
                }
            }
            assert!(conversation.exchange(), "the talkers no longer hear each other");
            conversation.lives()
        });
        has_linked.recv().expect("the talkers link");
        Self { stop, thread: Some(thread) }
    }

    /// Ends the talkers, and checks what they have received.
    pub(super) fn finish(&mut self, delivery: Delivery) -> Vec<Life> {
        self.stop.send(true).unwrap();
        let lives = self.thread.take().unwrap().join().expect("the talkers recover");
        let mut events = lives.iter().flat_map(|life| &life.events);
        assert!(events.any(|(_, event)| event["path"] == "relayed"), "no link was relayed");
        match delivery {
            Delivery::Lossless => check_lives(&lives, 0),
            Delivery::LossIsReported => lives.iter().for_each(|it| check_reported(it, &lives)),
        }
        lives
    }
}

impl Drop for Talkers {
    fn drop(&mut self) {
        let _ = self.stop.send(false);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn token(site: u8) -> String {
    sign(json!({"chain": CHAIN, "sub": format!("talker{site}")}))
}

/// Starts a node, and waits until it has joined. The first node, which is the room's host, runs
/// the baseline if there is one, so that a released client takes part.
fn start_node(instances: &mut Instances, site: u8, access: Access) -> Node {
    let program = baseline().filter(|_| site == FIRST_SITE).unwrap_or(program().to_owned());
    // Not every scenario has TLS. Release 0.7.0 needs no such query, and rejects it.
    let query = if program == crate::program() { "?insecure" } else { "" };
    let token_file = instances.file(&format!("talker{site}.token"));
    write_token(&token_file, &token(site));
    let mut node = Node::start_as(|name| {
        // Raise the priority: a node that the crowd starves of CPU would miss its heartbeats.
        let mut command = instances.net.add(site, access).command("nice");
        command.args(["-n", "-10", &program, "node", &(instances.setup.url(CHAIN) + query)]);
        command.args(["--json", "--stdin", "--members", "--name", name]).args(instances.ca_flag());
        command.arg("--access-token-file").arg(token_file);
        command
    });
    node.wait_joined().expect("the talker joins");
    node
}

/// Checks that a talker's `Gap` events cover all lines that it lacks.
fn check_reported(receiver: &Life, lives: &[Life]) {
    let events = || receiver.events.iter().map(|(_, event)| event);
    let heard = BTreeSet::from_iter(events().filter_map(|event| event["text"].as_str()));
    let due = lives.iter().filter(|sender| sender.name != receiver.name).flat_map(|it| &it.sent);
    let lost = due.clone().filter(|(_, line)| !heard.contains(line.as_str())).count() as u64;
    let gaps = events().filter(|event| event["event"] == "missed");
    let reported: u64 = gaps.map(|gap| gap["count"].as_u64().unwrap()).sum();
    eprintln!("{}: {lost} of {} lines lost, {reported} reported", receiver.name, due.count());
    assert!(lost <= reported, "a loss was not reported:{}", receiver.story(clock::now()));
}
