//! Two members that cannot link with each other exchange messages through a third member.

use emnetchain::client::{BlockingNode, MemberPath, Node, NodeEvent, Part};
use tempfile::TempDir;

use crate::{
    program,
    support::{
        PATIENCE, Service, eventually,
        net::{Access, Net},
    },
};

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn unlinkable_members_exchange_verified_messages_along_the_chain() {
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let mut command = net.add(1, Access::Server).command(program());
    let ip = net.ip(1);
    command.args(["--chain-addr", &format!("{ip}:8081"), "--dis-addr", &format!("{ip}:8080")]);
    command.args(["--udp-addr", &format!("{ip}:3478"), "--relay", "off", "--data-dir"]);
    command.arg(dir.path());
    let _service = Service::try_start_as(command, dir.path(), Vec::new()).unwrap();

    let sites = [(2, Access::Symmetric), (3, Access::Public), (4, Access::Symmetric)];
    let [mut a, middle, mut c] = sites.map(|(site, access)| {
        let builder = Node::builder(&format!("emnet://{ip}"));
        let node = net.add(site, access).within(|| builder.join_blocking()).unwrap();
        eventually("it joins", || node.id());
        node
    });
    for part in [Part::Tail, Part::Head] {
        eventually("the chain is whole", || middle.sender().link(part));
    }

    // The large message first waits for a member link, which cannot form, and then uses the chain.
    for size in [10, 100_000] {
        tell(&a, &mut c, size);
        tell(&c, &mut a, size);
    }
    assert_eq!(a.sender().path_to(c.id().unwrap()), MemberPath::Chain);
    assert_eq!(a.sender().path_to(middle.id().unwrap()), MemberPath::Direct);
}

fn tell(sender: &BlockingNode, receiver: &mut BlockingNode, size: usize) {
    sender.send_to(receiver.id().unwrap(), vec![7; size]).unwrap();
    let message = std::iter::from_fn(|| receiver.next_timeout(PATIENCE)).find_map(|event| {
        let NodeEvent::Message { from, key, bytes, .. } = event else { return None };
        Some((from, key, bytes == vec![7; size]))
    });
    assert_eq!(message, Some((sender.id(), Some(sender.sender().key()), true)));
    assert_eq!(sender.flush(), Ok(()));
}
