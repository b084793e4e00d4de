//! The soak's cluster, and what happens to it.

use std::{fs, path::PathBuf, time::Duration};

use serde_json::{Value, json};

use super::partial::PartialFault;
use crate::{
    hosted::{Hosted, INSTANCES},
    is_soak, program,
    support::{
        TestRng,
        backend::{call, keys_file},
        eventually,
        operator::read_status,
    },
};

/// The instance that keeps its process from the upgrade to the restore, so that a leak would show.
pub(super) const LONG_LIVED: u8 = 1;

const ROUND_TRIP_MS: u64 = 40;

/// Keeps finished repairs for the whole soak, because legacy clients repeat repairs of any age.
const FLAGS: [&str; 2] = ["--retention", "24h"];

/// Gives the data a file system that can be filled, and adds tokens, pages and the watch.
const SETUP: &str = r#"
systemctl stop emnetchain
cp -a /var/lib/emnetchain data
mount -t tmpfs -o mode=755,size=1g tmpfs /var/lib
cp -a data /var/lib/emnetchain
install -m 640 -g emnetchain access.keys /etc/emnetchain/
cat >> /etc/emnetchain/emnetchain.toml <<END
access_keys_file = "/etc/emnetchain/access.keys"
access_tokens = "optional"
http_addr = "[::]:9180"
web_urls = ["wss://host1.test:8081", "wss://host2.test:8081", "wss://host3.test:8081"]
END
systemctl start --no-block emnetchain
"#;

/// Starts the last release, and returns the certificate that clients must trust.
pub(super) fn start() -> (Hosted, PathBuf) {
    // An unoptimised build cannot serve the long form's thousands of members on TLS.
    let released = crate::support::release::build(if is_soak() { "optimised" } else { "program" });
    let mut hosted = Hosted::running(&released, ROUND_TRIP_MS, &FLAGS);
    let ca = hosted.enable_tls();
    hosted.control_disks();
    for id in INSTANCES {
        keys_file(&hosted.home(id));
        hosted.follow(id, SETUP);
        hosted.net.host(id).nft("insert rule inet firewall in tcp dport 9180 accept");
        hosted.wait_ready();
    }
    (hosted, ca)
}

pub(super) fn leader(hosted: &Hosted) -> u8 {
    let is_leader = |id: &u8| hosted.at(*id, |it| read_status(it, "/status")["role"] == "leader");
    eventually("there is a leader", || INSTANCES.into_iter().find(is_leader))
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ServiceFault {
    Upgrade(u8),
    Kill(u8),
    /// Kills all instances except [`LONG_LIVED`].
    KillMajority,
    Pause(u8),
    /// Clients still reach it, but the other instances do not.
    Partition(u8),
    Unplug(u8),
    FullDisk(u8),
    /// The number is the leader's id.
    Partial(PartialFault, u8),
}

pub(super) fn others(id: u8) -> impl Iterator<Item = u8> {
    INSTANCES.into_iter().filter(move |other| *other != id)
}

impl ServiceFault {
    /// Returns one fault of each kind except upgrades and partial faults, in a random order.
    pub(super) fn one_of_each(chance: &mut TestRng) -> Vec<Self> {
        let mortal = Vec::from_iter(others(LONG_LIVED));
        let faults = [
            Self::Kill(chance.pick(&mortal)),
            Self::KillMajority,
            Self::Pause(chance.pick(&INSTANCES)),
            Self::Partition(chance.pick(&INSTANCES)),
            Self::Unplug(chance.pick(&INSTANCES)),
            Self::FullDisk(chance.pick(&mortal)),
        ];
        chance.shuffled(&faults)
    }

    pub(super) fn begin(self, hosted: &mut Hosted) {
        match self {
            Self::Upgrade(id) => {
                fs::copy(program(), hosted.home(id).join("EMNetChain")).unwrap();
                hosted.upgrade(id);
            }
            Self::Kill(id) => hosted.kill(id),
            Self::KillMajority => others(LONG_LIVED).for_each(|id| hosted.kill(id)),
            Self::Pause(id) => hosted.signal(id, "STOP"),
            Self::Partition(id) => {
                let pairs = others(id).flat_map(|other| [(id, other), (other, id)]);
                pairs.for_each(|(from, to)| hosted.net.cut(from, to));
            }
            Self::Unplug(id) => hosted.net.unplug(id),
            Self::FullDisk(id) => {
                hosted.fill_disk(id, "/var/lib");
                let mut instance = hosted.take(id);
                let status = eventually("it meets the full disk", || {
                    (0..4).for_each(|_| _ = write_ballast(hosted, LONG_LIVED));
                    instance.wait_within(Duration::ZERO)
                });
                assert_eq!(status.code(), Some(74), "{}", instance.log());
            }
            Self::Partial(fault, leader) => fault.begin(hosted, leader),
        }
    }

    pub(super) fn end(self, hosted: &mut Hosted) {
        match self {
            Self::Upgrade(_) => {}
            Self::Kill(id) => hosted.start(id),
            Self::KillMajority => others(LONG_LIVED).for_each(|id| hosted.start(id)),
            Self::Pause(id) => hosted.signal(id, "CONT"),
            Self::Partition(_) => INSTANCES.into_iter().for_each(|id| hosted.net.heal(id)),
            Self::Unplug(id) => hosted.net.plug_in(id),
            Self::FullDisk(id) => {
                hosted.net.host(id).shell("mount -o remount,size=1g /var/lib");
                hosted.recover_from_full_disk(id);
            }
            Self::Partial(_, leader) => PartialFault::end(hosted, leader),
        }
    }
}

/// Writes a large state through an instance, which uses up some of the Raft log's preallocated disk
/// space. Returns whether the write has succeeded; it fails during an election.
pub(super) fn write_ballast(hosted: &Hosted, id: u8) -> bool {
    hosted.at(id, |instance| {
        let version = call(instance, "/state?chain=ballast", &Value::Null).1["version"].as_u64();
        let data = "A".repeat(21_000);
        let body = json!({"chain": "ballast", "version": version.unwrap_or(0), "data": data});
        call(instance, "/state", &body).0 == 200
    })
}
