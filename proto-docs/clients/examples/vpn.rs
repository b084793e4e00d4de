//! An IPv4 VPN for Linux, between hosts that may all be behind NATs. As root, on each host, with an
//! address of its own in one /24:
//!
//! ```sh
//! cargo build --release --example vpn
//! VPN_TOKEN=... target/release/examples/vpn emnets://chain.example/vpn 10.77.0.1
//! ping 10.77.0.2
//! ```
//!
//! To try it on a service without TLS and tokens, use `emnet://` and no `VPN_TOKEN`.
//!
//! Each IP packet is one unreliable message, so TCP inside the VPN sees loss as on any line. Like a
//! learning switch, a host sends a packet to the member that last used its destination address, and
//! to all members if it knows none.
//!
//! It keeps out only those who cannot join the chain, so give the chain a token. Links are encrypted
//! hop by hop: every member can read, change or drop the packets that it forwards, and can claim any
//! address. The service decides who is a member, so it must be trusted too.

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
    let [url, address] = &arguments[..] else { return Err("usage: vpn URL ADDRESS".into()) };
    let token = std::env::var("VPN_TOKEN").unwrap_or_default();
    let address = address.parse().map_err(|_| "ADDRESS must look like 10.77.0.1")?;
    linux::run(url, &token, address, tokio::signal::ctrl_c()).await
}

#[cfg(target_os = "linux")]
pub(crate) mod linux {
    use std::{collections::BTreeMap, net::Ipv4Addr, pin::pin, time::Duration};

    use emnetchain::client::{MemberId, Node, NodeEvent, Status};
    use tokio_tun::Tun;

    use super::Error;

    /// The size limit of an unreliable message. It is too small for IPv6.
    const MTU: u16 = 1180;

    const NETMASK: Ipv4Addr = Ipv4Addr::new(255, 255, 255, 0);

    /// Routes are forgotten at this interval, because a host that restarts gets a new id.
    const ROUTE_LIFETIME: Duration = Duration::from_secs(10);

    /// Carries packets between a new network device and the chain, until `stop` completes.
    pub(crate) async fn run(
        url: &str,
        token: &str,
        address: Ipv4Addr,
        stop: impl Future,
    ) -> Result<(), Error> {
        let device = Tun::builder().mtu(MTU.into()).address(address).netmask(NETMASK).up().build();
        let device = device.map_err(|error| format!("no TUN device: {error}"))?.remove(0);
        let builder = Node::builder(url).name(address.to_string()).token(token);
        // Otherwise a link could take the VPN for a direct path, and run through itself.
        let own_network = format!("{address}/{}", NETMASK.to_bits().count_ones()).parse()?;
        let mut node = builder.exclude_network(own_network).require_encryption(true).join().await?;
        println!("{} has the address {address}", device.name());

        let is_inside = |other: Ipv4Addr| other & NETMASK == address & NETMASK;
        let mut routes = BTreeMap::<Ipv4Addr, MemberId>::new();
        let mut expiry = tokio::time::interval(ROUTE_LIFETIME);
        let (mut buffer, mut stop) = ([0; MTU as usize], pin!(stop));
        loop {
            tokio::select! {
                length = device.recv(&mut buffer) => {
                    let packet = &buffer[..length?];
                    let Some((_, destination)) = addresses(packet) else { continue };
                    match routes.get(&destination) {
                        Some(member) => node.send_unreliable_to(*member, packet)?,
                        None if is_inside(destination) => node.broadcast_unreliable(packet)?,
                        None => {}
                    }
                }
                event = node.next() => match event.ok_or("the node has ended")? {
                    NodeEvent::Message { from: Some(member), bytes, .. } => {
                        let Some((source, destination)) = addresses(&bytes) else { continue };
                        // No member may use this host as a router, or fill its table.
                        if destination == address && is_inside(source) {
                            routes.insert(source, member);
                            // The kernel refuses a malformed packet, which is then lost.
                            let _ = device.send(&bytes).await;
                        }
                    }
                    NodeEvent::Up { part, peer } => println!("{part}: linked with {peer}"),
                    NodeEvent::Down { part, why } => println!("{part}: {why}"),
                    NodeEvent::Status(Status { trouble: Some(why), .. }) => println!("{why}"),
                    NodeEvent::Refused(why) => return Err(format!("refused: {why}").into()),
                    _ => {}
                },
                _ = expiry.tick() => routes.clear(),
                _ = &mut stop => return Ok(node.leave().await?),
            }
        }
    }

    /// Returns the source and the destination of an IPv4 packet.
    fn addresses(packet: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
        let header = packet.first_chunk::<20>().filter(|header| header[0] >> 4 == 4)?;
        let at =
            |offset: usize| Ipv4Addr::from(std::array::from_fn::<u8, 4, _>(|i| header[offset + i]));
        Some((at(12), at(16)))
    }
}
