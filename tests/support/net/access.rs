//! The kinds of internet access in the test network, and the routers and addresses that implement
//! each kind.

use std::{io::Read as _, path::Path};

use socket2::{Domain, Socket, Type};

use super::{CORE_V4, Host, ipv4, ipv6};

/// How a host reaches the internet. It has IPv4 only, unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Public IPv4 and IPv6 addresses.
    Server,
    /// A public address.
    Public,
    /// A full-cone NAT: it keeps the port, and admits any sender.
    Cone,
    /// A NAT that changes the port, and drops unsolicited packets.
    Home,
    /// A NAT that keeps the port, and rejects unsolicited packets.
    OpenWrt,
    /// Linux masquerading without a firewall. An unsolicited packet occupies its port, so the
    /// host's own packets to that sender get another port.
    Masquerade,
    /// [`Self::OpenWrt`] behind a carrier's [`Self::Home`].
    Carrier,
    /// [`Self::Home`], and IPv6 behind a stateful firewall.
    DualStack,
    /// A NAT with another port for each destination.
    Symmetric,
    /// [`Self::OpenWrt`] behind a carrier's [`Self::Symmetric`].
    CarrierSymmetric,
    /// A NAT with different public addresses for TCP and UDP.
    Split,
    /// A NAT that passes no UDP but DNS.
    NoUdp,
    /// IPv6 alone, behind a stateful firewall.
    Ipv6Only,
}

/// The nftables statements in which routers differ.
#[derive(Clone, Copy)]
struct Router {
    prerouting: &'static str,
    postrouting: &'static str,
    input: &'static str,
    forward: &'static str,
}

const PLAIN: Router = Router { prerouting: "", postrouting: "", input: "drop", forward: "" };
const CONE: Router = Router {
    prerouting: "iifname wan dnat ip to udp dport map @open",
    forward: "oifname wan update @open { udp sport : ip saddr }",
    ..PLAIN
};
const HOME: Router =
    Router { postrouting: "meta l4proto { tcp, udp } masquerade to :10000-29999", ..PLAIN };
const OPENWRT: Router = Router { input: "meta l4proto tcp reject with tcp reset; reject", ..PLAIN };
const MASQUERADE: Router = Router { input: "accept", ..PLAIN };
const SYMMETRIC: Router = Router { postrouting: "masquerade fully-random", ..PLAIN };
const SPLIT: Router = Router { postrouting: "meta l4proto udp snat ip to $second", ..PLAIN };
const NO_UDP: Router = Router { forward: "oifname wan udp dport != 53 drop", ..PLAIN };

impl Access {
    /// Returns the routers, from the outside in.
    fn routers(self) -> &'static [Router] {
        match self {
            Self::Server | Self::Public => &[],
            Self::Cone => &[CONE],
            Self::Home | Self::DualStack | Self::Ipv6Only => &[HOME],
            Self::OpenWrt => &[OPENWRT],
            Self::Masquerade => &[MASQUERADE],
            Self::Carrier => &[HOME, OPENWRT],
            Self::Symmetric => &[SYMMETRIC],
            Self::CarrierSymmetric => &[SYMMETRIC, OPENWRT],
            Self::Split => &[SPLIT],
            Self::NoUdp => &[NO_UDP],
        }
    }

    /// Builds a site, and returns its routers and then its host.
    pub(super) fn build(self, site: u8, core: &Host, resolv_conf: &Path) -> Vec<Host> {
        let routers = self.routers();
        let hosts: Vec<Host> = (0..=routers.len()).map(|_| Host::new(resolv_conf)).collect();
        let has_ipv6 = matches!(self, Self::Server | Self::DualStack | Self::Ipv6Only);
        let (port, global) = (format!("site{site}"), ipv6(site));
        let uplinks = std::iter::once(core).chain(&hosts);
        for (depth, (uplink, host)) in uplinks.zip(&hosts).enumerate() {
            let mut outer = format!(
                "ip link add {port} type veth peer name wan netns {}; ip link set {port} up;",
                host.pid()
            );
            let mut inner = "ip link set wan up;".to_owned();
            if depth == 0 {
                let [subnet, first, second] = [0, 2, 3].map(|host| ipv4(site, host));
                outer += &format!("ip route add {subnet}/24 dev {port} src {CORE_V4};");
                inner += &format!("ip addr add {first}/24 dev wan;");
                inner += &format!("ip route add default via {CORE_V4} dev wan onlink;");
                if self == Self::Split {
                    inner += &format!("ip addr add {second}/24 dev wan;");
                }
            } else if self != Self::Ipv6Only {
                outer += &format!("ip addr add 192.168.{depth}.1/24 dev {port};");
                inner += &format!("ip addr add 192.168.{depth}.2/24 dev wan;");
                inner += &format!("ip route add default via 192.168.{depth}.1;");
            }
            if has_ipv6 {
                outer += &format!("ip addr add fe80::1/64 dev {port};");
                outer += &format!("ip route add {global} via fe80::2 dev {port};");
                inner +=
                    "ip addr add fe80::2/64 dev wan; ip route add default via fe80::1 dev wan;";
                if depth == routers.len() {
                    inner += &format!("ip addr add {global} dev wan;");
                }
            }
            uplink.shell(&outer);
            host.shell(&inner);
        }
        routers.iter().zip(&hosts).for_each(|(router, host)| host.nft(&router.rules(site)));
        hosts
    }
}

/// Connects another host to the LAN of a site's innermost router. `number` is the last byte of its
/// address.
pub(super) fn join_lan(site: u8, routers: &[Host], host: &Host, number: u8) {
    let (router, depth) = (routers.last().expect("the site has a router"), routers.len());
    router.shell(&format!(
        "if ! ip link show lan >/dev/null 2>&1; then
             set -- $(ip -br link show site{site}); ip link add lan address $3 type bridge
             ip -4 addr flush dev site{site}; ip link set site{site} master lan
             ip addr add 192.168.{depth}.1/24 dev lan; ip link set lan up
         fi
         ip link add host{number} type veth peer name wan netns {}
         ip link set host{number} master lan up",
        host.pid()
    ));
    host.shell(&format!(
        "ip link set wan up; ip addr add 192.168.{depth}.{number}/24 dev wan
         ip route add default via 192.168.{depth}.1"
    ));
}

/// Clears a router's NAT mappings and connections. It sends the netlink request of
/// `conntrack --flush` itself, because few systems have that tool.
pub(super) fn flush_router(router: &Host) {
    const CONNTRACK_DELETE: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 2;
    const FLAGS: u16 = (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    router.nft("flush map inet router open");
    let (domain, protocol) = (Domain::from(libc::AF_NETLINK), libc::NETLINK_NETFILTER.into());
    let mut socket = router.within(|| Socket::new(domain, Type::DGRAM, Some(protocol))).unwrap();
    // An `nlmsghdr`, and an `nfgenmsg` that selects every address family.
    let mut request = [0; 20];
    request[..4].copy_from_slice(&20_u32.to_ne_bytes());
    request[4..6].copy_from_slice(&CONNTRACK_DELETE.to_ne_bytes());
    request[6..8].copy_from_slice(&FLAGS.to_ne_bytes());
    socket.send(&request).unwrap();
    let mut answer = [0xff; 64];
    assert!(socket.read(&mut answer).unwrap() >= 20 && answer[16..20] == [0; 4], "{answer:?}");
}

impl Router {
    fn rules(self, site: u8) -> String {
        let Self { prerouting, postrouting, input, forward } = self;
        format!(
            "define second = {}
            table inet router {{
                map open {{ type inet_service : ipv4_addr; flags dynamic,timeout; timeout 120s; }}
                chain pre {{
                    type nat hook prerouting priority dstnat
                    {prerouting}
                }}
                chain post {{
                    type nat hook postrouting priority srcnat
                    meta nfproto ipv6 accept; oifname != wan accept
                    {postrouting}
                    masquerade
                }}
                chain in {{
                    type filter hook input priority filter
                    ct state established,related accept; meta l4proto ipv6-icmp accept
                    iifname != wan accept
                    {input}
                }}
                chain through {{
                    type filter hook forward priority filter
                    {forward}
                    ct state invalid drop; ct state established,related accept
                    ct status dnat accept; iifname wan drop
                }}
            }}",
            ipv4(site, 3)
        )
    }
}
