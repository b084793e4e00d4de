//! The test network: hosts, NAT routers, delay, loss, partitions and a DNS name. It needs root.
//!
//! ```text
//!  host ────────────────┐
//!  host ── router ───── core (DNS server, the test itself) ── delay line
//!  host ── router ── router ┘
//! ```
//!
//! A *site* is one host with the routers of its [`Access`]. Site `n` has the public addresses
//! `198.18.n.2` and `2001:db8:n::2`. The core routes between sites.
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
mod delay;
mod host;

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    process::{Child, Stdio},
    time::Duration,
};

use tempfile::TempDir;

pub use self::{access::Access, host::Host};
use self::{delay::DelayLine, host::Entered};
use super::{Finish as _, eventually, privileged::require};

/// The name that [`Net::name`] defines. Site `n` is also `hostN.test`.
pub const SERVICE_NAME: &str = "chain.test";

const CORE_V4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const CORE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1);

/// A small internet.
#[derive(Debug)]
pub struct Net {
    /// The routers of each site from the outside in, then its host.
    sites: BTreeMap<u8, Vec<Host>>,
    delay: Option<DelayLine>,
    dns: Child,
    _entered: Entered,
    core: Host,
    dir: TempDir,
}

impl Net {
    /// Creates a network without sites, and moves this thread into its core.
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
        let net = Self { sites: BTreeMap::new(), delay: None, dns, _entered, core, dir };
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
        self.delay.get_or_insert_with(|| DelayLine::start(&self.core)).set(site, one_way);
    }

    /// Drops the packets from one site to another.
    pub fn cut(&self, from: u8, to: u8) {
        self.drop_at(to, &format!("ip saddr {}/24", ipv4(from, 0)));
        self.drop_at(to, &format!("ip6 saddr {}", ipv6(from)));
    }

    /// Drops this percentage of the packets to a site, at random.
    pub fn lose(&self, percent: u8, to: u8) {
        let kept = 100 - percent;
        self.drop_at(to, &format!("meta l4proto != ipv6-icmp numgen random mod 100 >= {kept}"));
    }

    /// Ends the cuts and the loss of packets to a site.
    pub fn heal(&self, site: u8) {
        self.host(site).nft("add table inet fault; delete table inet fault");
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

    fn drop_at(&self, site: u8, selector: &str) {
        self.host(site).nft(&format!(
            "add table inet fault
             add chain inet fault in {{ type filter hook input priority 0; }}
             add rule inet fault in iifname wan {selector} drop"
        ));
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        let _ = self.dns.kill();
        let _ = self.dns.wait();
    }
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
