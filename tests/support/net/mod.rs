//! The test network: hosts, NAT routers, delay, jitter, bottlenecks, loss, partitions, firewalls,
//! packet capture and a DNS name. It needs root.
//!
//! ```text
//!  host ────────────────┐
//!  host ── router ───── core (DNS server, the test itself) ── lines
//!  host ── router ── router ┘
//! ```
//!
//! A *site* is one host with the routers of its [`Access`]. Site `n` has the public addresses
//! `198.18.n.2` and `2001:db8:n::2`. The core routes between sites, and stands for at least three
//! routers: a packet that is sent with a TTL of 3 passes its own site's routers and expires there.
//!
//! [`Net::new`] moves the calling thread into the core until the network is dropped. Threads and
//! processes that it starts are there too: they reach every public host without delay, from a
//! private address. No namespace has an interface to the machine's own network, so no packet can
//! leave, and none has a name, so a killed test leaves no namespace behind.
//!
//! ```ignore
//! let mut net = Net::new();
//! net.add(1, Access::Server);
//! net.add(2, Access::Home);
//! net.name(&[1]);
//! net.delay(2, Duration::from_millis(20));
//! net.host(2).command("curl").arg(SERVICE_NAME).finish();
//! ```

mod access;
mod capture;
mod host;
mod line;

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    process::{Child, Stdio},
    sync::OnceLock,
    time::Duration,
};

use tempfile::TempDir;

#[allow(unused_imports, reason = "each test program uses its own part")]
pub use self::{
    access::Access,
    capture::Capture,
    host::Host,
    line::{Bottleneck, SiteTraffic},
};
use self::{host::Entered, line::Lines};
use super::{Finish as _, eventually, privileged::require};

/// The name that [`Net::name`] defines. Site `n` is also `hostN.test`.
pub const SERVICE_NAME: &str = "chain.test";

const CORE_V4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const CORE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1);

/// Makes the core three hops long. Its kernel then reports the expiry by ICMP, as a router does.
const THREE_HOPS: &str = r#"table inet hops {
    chain pre {
        type filter hook prerouting priority raw
        iifname "site*" ip ttl 2-3 ip ttl set 1
        iifname "site*" ip6 hoplimit 2-3 ip6 hoplimit set 1
    }
}"#;

/// What a firewall does with the packets to a closed port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firewall {
    /// It discards them, so the sender times out.
    Drop,
    /// It answers with a reset, as if nothing listened there.
    Reject,
}

/// A small internet.
#[derive(Debug)]
pub struct Net {
    /// The routers of each site from the outside in, then its host.
    sites: BTreeMap<u8, Vec<Host>>,
    lines: OnceLock<Lines>,
    dns: Child,
    _entered: Entered,
    core: Host,
    dir: TempDir,
}

impl Net {
    /// Creates a network without sites, and moves this thread into its core.
    #[expect(clippy::new_without_default, reason = "it creates network namespaces")]
    pub fn new() -> Self {
        require(&["ip", "nft", "dnsmasq", "unshare", "nsenter", "setpriv", "getent"]);
        let dir = TempDir::new().unwrap();
        let resolvers = format!("nameserver {CORE_V4}\nnameserver {CORE_V6}\n");
        fs::write(dir.path().join("resolv.conf"), resolvers).unwrap();
        let sites = (1..=u8::MAX).map(|site| records(site, &format!("host{site}.test")));
        fs::write(dir.path().join("sites"), sites.collect::<String>()).unwrap();
        fs::write(dir.path().join("service"), "").unwrap();
        let core = Host::new(&dir.path().join("resolv.conf"));
        core.shell(&format!("ip addr add {CORE_V4} dev lo; ip addr add {CORE_V6} dev lo"));
        core.nft(THREE_HOPS);
        let dns = core
            .command("setpriv")
            .args(["--pdeathsig", "KILL", "dnsmasq", "--no-daemon", "--conf-file=/dev/null"])
            .args(["--no-resolv", "--no-hosts", "--local=/#/"])
            .arg(format!("--addn-hosts={}", dir.path().join("sites").display()))
            .arg(format!("--addn-hosts={}", dir.path().join("service").display()))
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("dnsmasq starts");
        let _entered = core.enter_thread();
        let net = Self { sites: BTreeMap::new(), lines: OnceLock::new(), dns, _entered, core, dir };
        net.wait_for_name("host1.test", &[1]);
        net
    }

    /// Adds a site, and returns its host.
    pub fn add(&mut self, site: u8, access: Access) -> &Host {
        assert!(site > 0 && !self.sites.contains_key(&site), "site {site} is not free");
        let hosts = access.build(site, &self.core, &self.dir.path().join("resolv.conf"));
        self.sites.insert(site, hosts);
        self.host(site)
    }

    /// Adds a second host to the IPv4 LAN of a site's innermost router, and returns it. It goes by
    /// the number `alias` in [`Self::host`], and shares the site's line and public address. No
    /// router hairpins: the two hosts reach each other only by their private addresses.
    pub fn add_to_lan(&mut self, site: u8, alias: u8) -> &Host {
        assert!(alias > 2 && !self.sites.contains_key(&alias), "site {alias} is not free");
        let [routers @ .., _] = &self.sites[&site][..] else { unreachable!("a site has a host") };
        let host = Host::new(&self.dir.path().join("resolv.conf"));
        access::join_lan(site, routers, &host, alias);
        self.sites.insert(alias, vec![host]);
        self.host(alias)
    }

    /// Returns the host of a site.
    pub fn host(&self, site: u8) -> &Host {
        self.sites[&site].last().expect("a site has a host")
    }

    /// Returns the public IPv4 address of a site.
    pub fn ip(&self, site: u8) -> IpAddr {
        ipv4(site, 2).into()
    }

    /// Returns the IPv6 address of a site's host.
    pub fn ipv6(&self, site: u8) -> IpAddr {
        ipv6(site).into()
    }

    /// Returns the address of the DNS server.
    pub fn dns(&self) -> SocketAddr {
        (CORE_V4, 53).into()
    }

    /// Gives [`SERVICE_NAME`] the A and AAAA records of these sites.
    pub fn name(&self, sites: &[u8]) {
        let lines = sites.iter().map(|site| records(*site, SERVICE_NAME));
        fs::write(self.dir.path().join("service"), lines.collect::<String>()).unwrap();
        self.core.shell(&format!("kill -HUP {}", self.dns.id()));
        self.wait_for_name(SERVICE_NAME, sites);
    }

    fn wait_for_name(&self, name: &str, sites: &[u8]) {
        eventually("the name resolves", || {
            let found = self.core.command("getent").args(["hosts", name]).finish().stdout;
            let found = String::from_utf8(found).unwrap();
            let has_all = sites.iter().all(|site| found.contains(&ipv6(*site).to_string()));
            (has_all && found.lines().count() == sites.len()).then_some(())
        });
    }

    /// Sets the one-way delay of a site's line. A packet between two sites takes the sum of both,
    /// so the round trip between two sites with 25 ms each is 100 ms.
    pub fn delay(&mut self, site: u8, one_way: Duration) {
        self.lines().set_delay(site, one_way);
    }

    /// Adds a bottleneck to a site's downlink.
    pub fn throttle(&self, to: u8, bottleneck: Bottleneck) {
        self.lines().set_downlink(to, bottleneck);
    }

    /// Adds a bottleneck to a site's uplink.
    pub fn throttle_uplink(&self, from: u8, bottleneck: Bottleneck) {
        self.lines().set_uplink(from, bottleneck);
    }

    /// Adds a bottleneck for the packets from one site to another, which replaces the sender's
    /// uplink for them. Calling [`Self::heal`] for the receiver removes it.
    pub fn throttle_path(&self, from: u8, to: u8, bottleneck: Bottleneck) {
        self.lines().set_path([from, to], bottleneck);
    }

    /// Delays each packet to or from a site by a random time of up to `most`, without reordering.
    pub fn jitter(&self, site: u8, most: Duration) {
        self.lines().set_jitter(site, most);
    }

    /// Returns a site's running totals. Subtract two readings to measure the time between them.
    pub fn traffic(&self, site: u8) -> SiteTraffic {
        self.lines().traffic(site)
    }

    /// Limits a site's line in both directions, with a queue of 50 ms. Unlike [`Self::throttle`],
    /// it costs little CPU time, but needs a kernel with the `tbf` queueing discipline.
    pub fn shape(&self, site: u8, bits_per_second: u64) {
        let limit = format!("root tbf rate {bits_per_second}bit burst 32k latency 50ms");
        self.core.shell(&format!("tc qdisc replace dev site{site} {limit}"));
        self.sites[&site][0].shell(&format!("tc qdisc replace dev wan {limit}"));
    }

    /// Records the packets between a site and all others, as they are outside its routers.
    pub fn capture(&self, site: u8) -> Capture {
        self.lines().capture(site)
    }

    fn lines(&self) -> &Lines {
        self.lines.get_or_init(|| Lines::start(&self.core))
    }

    /// Sets the MTU of the line between a site and the core. Its ends report packets that are too
    /// big by ICMP.
    pub fn limit_mtu(&self, site: u8, mtu: u16) {
        self.core.shell(&format!("ip link set site{site} mtu {mtu}"));
        self.sites[&site][0].shell(&format!("ip link set wan mtu {mtu}"));
    }

    /// Sets the nftables rules by which a site's outer router forwards incoming IPv4 connections,
    /// as a cloud's 1:1 NAT or load balancer does. With `is_proxy`, it also replaces their source
    /// address.
    pub fn publish(&self, site: u8, rules: &str, is_proxy: bool) {
        let source = if is_proxy { "iifname wan masquerade" } else { "" };
        self.sites[&site][0].nft(&format!(
            "add table ip published; delete table ip published
             table ip published {{
                 chain pre {{
                     type nat hook prerouting priority dstnat - 1; iifname != wan return
                     {rules}
                 }}
                 chain post {{
                     type nat hook postrouting priority srcnat - 1
                     {source}
                 }}
             }}"
        ));
    }

    /// Makes the TCP connections of an [`Access::Public`] site come from all over `10.site.0.0/16`,
    /// so that one process looks like thousands of hosts. The address is a hash of the source port,
    /// which needs no connection tracking.
    pub fn spread_sources(&self, site: u8) {
        let (own, first) = (ipv4(site, 2), Ipv4Addr::new(10, site, 0, 0));
        self.core.shell(&format!("ip route add {first}/16 via {own}"));
        self.host(site).shell("echo 1024 65535 > /proc/sys/net/ipv4/ip_local_port_range");
        self.host(site).nft(&format!(
            "table ip spread {{
                chain post {{
                    type filter hook postrouting priority 0
                    oifname wan ip saddr set jhash tcp sport mod 65536 seed 1 offset {}
                }}
                chain pre {{
                    type filter hook prerouting priority raw
                    ip daddr {first}/16 ip daddr set {own}
                }}
            }}",
            first.to_bits()
        ));
    }

    /// Makes a site's routers forget their mappings and connections, as a reboot does.
    pub fn flush_nat(&self, site: u8) {
        self.sites[&site].iter().rev().skip(1).for_each(access::flush_router);
    }

    /// Replaces a site's public IPv4 addresses with `198.18.site.host`, and returns that.
    /// [`Self::ip`] and the DNS keep the first address.
    pub fn renumber(&self, site: u8, host: u8) -> IpAddr {
        let address = ipv4(site, host);
        self.sites[&site][0].shell(&format!(
            "ip -4 addr flush dev wan; ip addr add {address}/24 dev wan
             ip route replace default via {CORE_V4} dev wan onlink"
        ));
        address.into()
    }

    /// Drops the packets from one site to another.
    pub fn cut(&self, from: u8, to: u8) {
        self.drop_from(&[from], to, "");
    }

    /// Drops the packets between a site and each of `others`, in both directions.
    pub fn separate(&self, site: u8, others: &[u8]) {
        others.iter().for_each(|other| self.cut(site, *other));
        self.drop_from(others, site, "");
    }

    /// Drops the packets of more than `bytes` from one site to another, as a tunnel with a wrong
    /// MTU does. Unlike with [`Self::limit_mtu`], no ICMP message tells the sender.
    pub fn lose_large(&self, bytes: u16, from: u8, to: u8) {
        // Segmentation offload would pass several small TCP segments on as one large packet.
        self.host(from).shell("ip link set wan gso_max_segs 1");
        self.drop_from(&[from], to, &format!("meta length > {bytes}"));
    }

    /// Closes a TCP port of a site's host, also for established connections. The host's outgoing
    /// connections still work.
    pub fn close_port(&self, site: u8, port: u16, firewall: Firewall) {
        let verdict = match firewall {
            Firewall::Drop => "drop",
            Firewall::Reject => "reject with tcp reset",
        };
        self.filter(site, &[format!("tcp dport {port} {verdict}")]);
    }

    /// Drops the packets of one `family`, `ipv4` or `ipv6`, that reach a site's host, except those
    /// from the `spared` sites.
    pub fn lose_family(&self, family: &str, site: u8, spared: &[u8]) {
        let spared = spared.iter().flat_map(|from| {
            [
                format!("ip saddr {} accept", ipv4(*from, 2)),
                format!("ip6 saddr {} accept", ipv6(*from)),
            ]
        });
        let lost = format!("meta nfproto {family} meta l4proto != ipv6-icmp drop");
        self.filter(site, &Vec::from_iter(spared.chain([lost])));
    }

    /// Makes a site's host get no answers from the DNS server.
    pub fn lose_dns(&self, site: u8) {
        self.filter(site, &["meta l4proto { tcp, udp } th sport 53 drop".to_owned()]);
    }

    /// Drops this percentage of the packets to a site, at random.
    pub fn lose(&self, percent: u8, to: u8) {
        self.filter(to, &[format!("{} drop", random_share(percent))]);
    }

    /// As [`Self::lose`], but only for the packets from these sites.
    pub fn lose_from(&self, percent: u8, from: &[u8], to: u8) {
        self.drop_from(from, to, &random_share(percent));
    }

    /// Ends the cuts, losses, closed ports and throttled paths that affect packets to a site.
    pub fn heal(&self, site: u8) {
        self.host(site).nft("add table inet fault; delete table inet fault");
        self.lines.get().inspect(|lines| lines.clear_paths_to(site));
    }

    /// Takes a site's line down: every packet is dropped silently in both directions, DNS included.
    pub fn unplug(&self, site: u8) {
        self.core.nft(&format!(
            "table inet unplugged{site} {{
                chain in {{ type filter hook prerouting priority 0; iifname site{site} drop; }}
                chain out {{ type filter hook postrouting priority 0; oifname site{site} drop; }}
            }}"
        ));
    }

    /// Ends [`Self::unplug`].
    pub fn plug_in(&self, site: u8) {
        self.core.nft(&format!("delete table inet unplugged{site}"));
    }

    /// Drops the packets from these sites that match an nftables expression.
    fn drop_from(&self, from: &[u8], to: u8, matching: &str) {
        let rules = from.iter().flat_map(|from| {
            [format!("ip saddr {}/24", ipv4(*from, 0)), format!("ip6 saddr {}", ipv6(*from))]
        });
        self.filter(to, &Vec::from_iter(rules.map(|source| format!("{source} {matching} drop"))));
    }

    /// Adds rules for the packets that reach a site's host, until [`Self::heal`].
    fn filter(&self, site: u8, rules: &[String]) {
        let rules = rules.iter().map(|rule| format!("add rule inet fault in iifname wan {rule}\n"));
        self.host(site).nft(&format!(
            "add table inet fault
             add chain inet fault in {{ type filter hook input priority 0; }}
             {}",
            String::from_iter(rules)
        ));
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        let _ = self.dns.kill();
        let _ = self.dns.wait();
    }
}

/// Returns an nftables expression that matches this percentage of the packets, at random.
fn random_share(percent: u8) -> String {
    format!("meta l4proto != ipv6-icmp numgen random mod 100 >= {}", 100 - percent)
}

fn ipv4(site: u8, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, site, host)
}

fn ipv6(site: u8) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, site.into(), 0, 0, 0, 0, 2)
}

/// Returns the lines of a hosts file that give a site this name.
fn records(site: u8, name: &str) -> String {
    format!("{} {name}\n{} {name}\n", ipv4(site, 2), ipv6(site))
}
