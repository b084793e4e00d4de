//! Runs the example `ledger.py` on the wheel behind NATs, while the room's hosts fail.

use std::{collections::BTreeSet, ops::Range};

use crate::{
    hosted::Hosted,
    support::{
        net::{Access, SERVICE_NAME},
        python::{PAGES, wheel_python},
    },
    terminal::Terminal,
};

const FIRST_SITE: u8 = 10;

/// The networks of the nodes, in the order in which they join. The third needs the relay.
const KINDS: [Access; 5] =
    [Access::Home, Access::Carrier, Access::Symmetric, Access::Masquerade, Access::Cone];

struct LedgerNode {
    number: u8,
    terminal: Terminal,
}

impl LedgerNode {
    /// Starts a node, and waits until it is a member.
    fn start(hosted: &Hosted, number: u8) -> Self {
        let mut command = hosted.net.host(FIRST_SITE + number).command(wheel_python());
        command.args(["-IB", &format!("{PAGES}/examples/ledger.py")]);
        command.arg(format!("emnet://{SERVICE_NAME}/ledger"));
        let terminal = Terminal::start(command);
        terminal.expect("the host is");
        Self { number, terminal }
    }

    fn submit(&mut self, numbers: Range<usize>) {
        for number in numbers {
            self.terminal.type_line(&format!("entry-{}-{number}", self.number));
        }
    }

    /// Returns the lines `HASH EPOCH TEXT` that the node has printed as committed.
    fn committed(&self) -> Vec<String> {
        let lines = self.terminal.lines_after(&mut 0).into_iter().map(|(_, line)| line);
        lines.filter(|line| line.contains(" entry-")).collect()
    }

    fn wait_for(&self, sender: u8, number: usize) {
        self.terminal.expect(&format!(" entry-{sender}-{number}\n"));
    }
}

/// Returns the numbers of one node's entries, in the ledger's order.
fn entries_of(ledger: &[String], node: u8) -> Vec<usize> {
    let prefix = format!(" entry-{node}-");
    ledger.iter().filter_map(|line| line.split_once(&prefix)?.1.parse().ok()).collect()
}

#[test]
#[ignore = "needs root, nft, dnsmasq, maturin"]
fn the_ledger_survives_a_killed_host_and_fences_a_paused_one() {
    const ENTRIES: usize = 30;
    wheel_python();
    let mut hosted = Hosted::new(40);
    (FIRST_SITE..).zip(KINDS).for_each(|(site, kind)| hosted.add_client(site, kind));
    let mut nodes: Vec<_> = (0..4).map(|number| LedgerNode::start(&hosted, number)).collect();

    // A node submits one entry at a time, so each fault meets entries in flight.
    nodes.iter_mut().for_each(|node| node.submit(0..10));
    nodes[0].wait_for(3, 3);
    let killed = nodes.remove(0);
    killed.terminal.signal("KILL");

    nodes.iter_mut().for_each(|node| node.submit(10..20));
    nodes[0].wait_for(3, 13);
    nodes[0].terminal.signal("STOP");
    nodes.iter_mut().for_each(|node| node.submit(20..ENTRIES));
    nodes[1].wait_for(3, 23);
    // The paused node wakes up believing that it is still the host, with entries left to order.
    nodes[0].terminal.signal("CONT");

    let mut newcomer = LedgerNode::start(&hosted, 4);
    newcomer.submit(0..ENTRIES);
    nodes.push(newcomer);
    for node in &nodes {
        for sender in &nodes {
            node.wait_for(sender.number, ENTRIES - 1);
        }
    }

    let ledger = nodes[0].committed();
    for node in &nodes {
        assert_eq!(node.committed(), ledger, "node {} differs", node.number);
        assert_eq!(entries_of(&ledger, node.number), Vec::from_iter(0..ENTRIES));
    }
    assert!(ledger.starts_with(&killed.committed()), "the dead host had committed other entries");
    let orphans = entries_of(&ledger, killed.number);
    assert_eq!(orphans, Vec::from_iter(0..orphans.len()));
    let epochs: Vec<u64> =
        ledger.iter().map(|line| line.split(' ').nth(1).unwrap().parse().unwrap()).collect();
    assert!(epochs.is_sorted() && BTreeSet::from_iter(&epochs).len() >= 3, "{epochs:?}");
}
