//! An IPv4 VPN for Linux, between hosts that may all be behind NATs. As root, on each host, with an
//! address of its own in one /24:
//!
//! ```sh
//! cargo build --release --example vpn
//! target/release/examples/vpn emnets://chain.example/vpn 10.77.0.1 vpn.secret hosts
//! ping 10.77.0.2
//! ```
//!
//! As in WireGuard, an address belongs to a key: the file `hosts` has a line `ADDRESS KEY` for each
//! host. The first run makes this host's key, keeps it beside the secret file, prints its line and
//! exits. Copy all lines to every host, and start again. `VPN_TOKEN` is the chain's token, if any.
//!
//! Each IP packet is one unreliable message, so TCP inside the VPN sees loss as on any line. It is
//! sent only to the member that has the key of its destination, so no other member can read it. It
//! is accepted only if its verified sender has the key of its source. The service is trusted to say
//! which member has a key, so use `emnets://`.

#![allow(clippy::print_stdout, clippy::wildcard_enum_match_arm, reason = "it is a user's program")]

type Error = Box<dyn std::error::Error>;

#[cfg(not(target_os = "linux"))]
fn main() -> Result<(), Error> {
    Err("this example needs Linux".into())
}

#[cfg(target_os = "linux")]
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, address, secret_file, hosts_file] = &arguments[..] else {
        return Err("usage: vpn URL ADDRESS SECRET_FILE HOSTS_FILE".into());
    };
    let token = std::env::var("VPN_TOKEN").unwrap_or_default();
    let address = address.parse().map_err(|_| "ADDRESS must look like 10.77.0.1")?;
    let hosts = match std::fs::read_to_string(hosts_file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.map_err(|error| format!("cannot read {hosts_file}: {error}"))?,
    };
    let builder = emnetchain::client::Node::builder(url).token(token).secret_file(secret_file);
    linux::run(builder, address, &hosts, tokio::signal::ctrl_c()).await
}

#[cfg(target_os = "linux")]
pub(crate) mod linux {
    use std::{collections::BTreeMap, net::Ipv4Addr, pin::pin};

    use emnetchain::client::{ChainBuilder, MemberId, MemberKey, NodeEvent, Status};
    use tokio_tun::Tun;

    use super::Error;

    /// The size limit of an unreliable message. It is too small for IPv6.
    const MTU: u16 = 1180;

    const NETMASK: Ipv4Addr = Ipv4Addr::new(255, 255, 255, 0);

    /// Carries packets between a new network device and the chain, until `stop` completes.
    pub(crate) async fn run(
        builder: ChainBuilder,
        address: Ipv4Addr,
        hosts: &str,
        stop: impl Future,
    ) -> Result<(), Error> {
        let owners = parse_hosts(hosts)?;
        let builder = builder.name(address.to_string()).watch_members(true);
        // Otherwise a link could take the VPN for a direct path, and run through itself.
        let own_network = format!("{address}/{}", NETMASK.to_bits().count_ones()).parse()?;
        let mut node = builder.exclude_network(own_network).join().await?;
        if owners.get(&address) != Some(&node.key()) {
            return Err(format!("every hosts file needs the line: {address} {}", node.key()).into());
        }
        let device = Tun::builder().mtu(MTU.into()).address(address).netmask(NETMASK).up().build();
        let device = device.map_err(|error| format!("no TUN device: {error}"))?.remove(0);
        println!("{} has the address {address}", device.name());

        let mut routes = BTreeMap::<Ipv4Addr, MemberId>::new();
        let (mut buffer, mut stop) = ([0; MTU as usize], pin!(stop));
        loop {
            tokio::select! {
                length = device.recv(&mut buffer) => {
                    let packet = &buffer[..length?];
                    if let Some(member) = addresses(packet).and_then(|(_, to)| routes.get(&to)) {
                        node.send_unreliable_to(*member, packet)?;
                    }
                }
                event = node.next() => match event.ok_or("the node has ended")? {
                    NodeEvent::Message { key: Some(key), bytes, .. } => {
                        let Some((source, destination)) = addresses(&bytes) else { continue };
                        // No member may use another's address, or this host as a router.
                        if owners.get(&source) == Some(&key) && destination == address {
                            // The kernel refuses a malformed packet, which is then lost.
                            let _ = device.send(&bytes).await;
                        }
                    }
                    // A route outlasts `Left`, because a link works without the service.
                    NodeEvent::Joined(member) => {
                        routes.retain(|_, id| *id != member.id);
                        let owned = owners.iter().filter(|(_, key)| member.key == Some(**key));
                        routes.extend(owned.map(|(address, _)| (*address, member.id)));
                    }
                    NodeEvent::WatchFailed(why) => println!("{why}"),
                    NodeEvent::Up { part, peer } => println!("{part}: linked with {peer}"),
                    NodeEvent::Down { part, why } => println!("{part}: {why}"),
                    NodeEvent::Status(Status { trouble: Some(why), .. }) => println!("{why}"),
                    NodeEvent::Refused(why) => return Err(format!("refused: {why}").into()),
                    _ => {}
                },
                _ = &mut stop => return Ok(node.leave().await?),
            }
        }
    }

    /// Returns the key that owns each address.
    fn parse_hosts(text: &str) -> Result<BTreeMap<Ipv4Addr, MemberKey>, Error> {
        let mut owners = BTreeMap::new();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (address, key) = line.split_once(char::is_whitespace).unwrap_or_default();
            let (Ok(address), Ok(key)) = (address.parse(), key.trim().parse()) else {
                return Err(format!("a line of the hosts file is not ADDRESS KEY: {line}").into());
            };
            if owners.insert(address, key).is_some_and(|other| other != key) {
                return Err(format!("the hosts file has two keys for {address}").into());
            }
        }
        Ok(owners)
    }

    /// Returns the source and the destination of an IPv4 packet.
    fn addresses(packet: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
        let header = packet.first_chunk::<20>().filter(|header| header[0] >> 4 == 4)?;
        let at =
            |offset: usize| Ipv4Addr::from(std::array::from_fn::<u8, 4, _>(|i| header[offset + i]));
        Some((at(12), at(16)))
    }
}
