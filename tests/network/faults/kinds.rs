//! The faults. Each begins, lasts for a while, and ends with all instances running and ready.

use std::{os::unix::process::ExitStatusExt as _, thread, time::Duration};

use super::{
    disk::cut_power,
    fleet::{Fleet, RAFT_PORT},
    net::{Bottleneck, Firewall},
    slow::FOR_EVER,
};
use crate::support::TestRng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// kill -9 of one instance, which is started again at once.
    Kill,
    /// kill -9 of all instances, which are restarted in a random order.
    KillAll,
    /// One instance is paused with SIGSTOP.
    Freeze,
    /// One instance is partitioned from all other instances.
    Part,
    /// One instance can send to the other instances but not receive from them, or the reverse.
    PartOneWay,
    /// Two instances are partitioned from each other, but still reach the rest.
    PartTwo,
    /// One instance loses 20 % of its incoming packets.
    Lose,
    /// Large packets between one instance and its peers are lost, in one direction or both.
    LoseLarge,
    /// A firewall closes one instance's Raft port. Its outgoing connections work.
    ClosePort,
    /// The paths from one instance to the others carry only 256 kbit/s.
    ThinPaths,
    /// The instances are stopped gracefully and restarted, one after the other.
    RollingRestart,
    /// The power of one instance's disk is cut.
    CutPower,
    /// The power of all disks is cut at once.
    CutPowerOfAll,
    /// The syncs of one instance are slow.
    SlowDisk,
    /// The syncs of all instances are slow, and the leader is killed meanwhile.
    SlowDisks,
    /// The syncs of one instance do not return for a while.
    HangingDisk,
    /// The file system of one instance is frozen for a moment.
    FrozenDisk,
    /// The file system of one instance is frozen until the instance's 30 s disk timeout expires.
    DeadDisk,
    /// One instance restarts with an empty disk, is refused, and is replaced by a new instance.
    Wipe,
    /// One instance comes back with an older copy of its disk, is refused, and replaced.
    OlderCopy,
    /// Two instances restart with swapped disks, are refused, and get their own disks back.
    Exchange,
    /// A new instance is added, and a running instance is removed.
    Replace,
}

const LOST_PERCENT: u8 = 20;

/// The largest packets that [`Fault::LoseLarge`] may let pass. Few batches of legacy requests
/// exceed a real tunnel's 1,400 bytes, so the lower limit makes sure that entries are lost.
const PACKET_BYTES_MAX: [u16; 2] = [1400, 300];

/// The bandwidth limit of [`Fault::ThinPaths`].
pub(crate) const THIN: Bottleneck =
    Bottleneck { bits_per_second: 256_000, queue: Duration::from_millis(200), loss: 0.0 };

/// The latencies of slow syncs. Values from 500 ms on are used for a single instance only: if all
/// instances were that slow, clients would time out before they got a response.
const SYNCS: [Duration; 5] = [
    Duration::from_millis(20),
    Duration::from_millis(100),
    Duration::from_millis(150),
    Duration::from_millis(500),
    Duration::from_millis(1500),
];

/// The usual bound on the time without a response. See [`Fault::answers_within`].
const SOON: Duration = Duration::from_secs(10);

impl Fault {
    /// Returns how long all clients may go without a response during this fault, or `None`
    /// if the fault breaks the quorum. The bound allows for an election (1 to 2 s), for a client's
    /// timeout before it tries another instance (about as long), and for a busy machine.
    pub(crate) fn answers_within(self, members: usize) -> Option<Duration> {
        match self {
            Self::KillAll | Self::CutPowerOfAll => None,
            Self::Exchange => (members > 4).then_some(SOON),
            Self::SlowDisks => Some(2 * SOON),
            Self::Kill
            | Self::Freeze
            | Self::Part
            | Self::PartOneWay
            | Self::PartTwo
            | Self::Lose
            | Self::LoseLarge
            | Self::ClosePort
            | Self::ThinPaths
            | Self::RollingRestart
            | Self::CutPower
            | Self::SlowDisk
            | Self::HangingDisk
            | Self::FrozenDisk
            | Self::DeadDisk
            | Self::Wipe
            | Self::OlderCopy
            | Self::Replace => Some(SOON),
        }
    }

    /// Injects the fault, and waits until it is over. Returns how many processes were killed.
    pub(crate) fn happen(self, fleet: &mut Fleet, chance: &mut TestRng) -> usize {
        let ids = fleet.ids();
        // Favour the leader as the victim, because its failure also forces an election.
        let victim = match (chance.below(3), fleet.leader()) {
            (0, Some(leader)) => leader,
            _ => chance.pick(&ids),
        };
        let others = fleet.others(victim);
        let other = chance.pick(&others);
        let mut kills = 0;
        match self {
            Self::Kill => {
                kills += 1;
                fleet.take(victim).kill();
                fleet.start_one(victim);
            }
            Self::KillAll => {
                kills += ids.len();
                ids.iter().for_each(|id| fleet.take(*id).kill());
                chance.shuffled(&ids).into_iter().for_each(|id| fleet.start_one(id));
            }
            Self::Freeze => {
                fleet.at(victim).signal("STOP");
                last(chance);
                fleet.at(victim).signal("CONT");
            }
            Self::Part
            | Self::PartOneWay
            | Self::PartTwo
            | Self::Lose
            | Self::LoseLarge
            | Self::ClosePort
            | Self::ThinPaths => self.break_network(fleet, chance, victim, other),
            Self::RollingRestart => {
                for id in ids {
                    let mut service = fleet.take(id);
                    let status = service.stop();
                    assert_eq!(status.code(), Some(0), "{}", service.log());
                    fleet.start_one(id);
                    fleet.wait_ready();
                }
            }
            Self::CutPower
            | Self::CutPowerOfAll
            | Self::SlowDisk
            | Self::SlowDisks
            | Self::HangingDisk
            | Self::FrozenDisk
            | Self::DeadDisk => self.slow_or_cut(fleet, chance, victim, &mut kills),
            Self::Wipe | Self::OlderCopy | Self::Exchange => {
                kills += self.lose_a_disk(fleet, victim, other);
            }
            Self::Replace => {
                fleet.grow();
                fleet.shrink(victim);
            }
        }
        fleet.wait_ready();
        kills
    }

    /// Injects a disk fault that preserves all synced data.
    fn slow_or_cut(self, fleet: &mut Fleet, chance: &mut TestRng, victim: u8, kills: &mut usize) {
        match self {
            Self::CutPower => lose_power(fleet, &[victim]),
            Self::CutPowerOfAll => {
                let ids = chance.shuffled(&fleet.ids());
                lose_power(fleet, &ids);
            }
            Self::SlowDisk => {
                fleet.disk(victim).take(chance.pick(&SYNCS));
                last(chance);
                fleet.disk(victim).take(Duration::ZERO);
            }
            Self::SlowDisks => {
                *kills += 1;
                let time = chance.pick(&SYNCS[..3]);
                fleet.disks().for_each(|disk| disk.take(time));
                last(chance);
                let leader = fleet.leader().unwrap_or(victim);
                fleet.take(leader).kill();
                last(chance);
                fleet.start_one(leader);
                last(chance);
                fleet.disks().for_each(|disk| disk.take(Duration::ZERO));
            }
            Self::HangingDisk => {
                fleet.disk(victim).take(FOR_EVER);
                last(chance);
                fleet.disk(victim).take(Duration::ZERO);
                fleet.start_if_it_gave_up(victim);
            }
            Self::FrozenDisk | Self::DeadDisk => {
                let frozen = fleet.disk(victim).freeze();
                fleet.wait_for_hang(victim);
                if self == Self::DeadDisk {
                    fleet.wait_for_log(victim, "the disk has not answered for 30 s");
                }
                last(chance);
                drop(frozen);
                fleet.start_if_it_gave_up(victim);
            }
            other => unreachable!("{other:?} is none of them"),
        }
    }

    /// Injects a disk fault that loses synced data. Returns how many processes were killed.
    fn lose_a_disk(self, fleet: &mut Fleet, victim: u8, other: u8) -> usize {
        let mut kills = 0;
        match self {
            Self::Wipe => {
                kills += 1;
                fleet.take(victim).kill();
                fleet.disk(victim).wipe();
                fleet.start_refused(victim);
                fleet.grow();
                fleet.shrink(victim);
            }
            Self::OlderCopy => {
                kills += 2;
                fleet.take(victim).kill();
                fleet.disk(victim).copy();
                fleet.start_one(victim);
                fleet.wait_ready();
                fleet.wait_for_progress(victim);
                fleet.take(victim).kill();
                fleet.disk(victim).put_back();
                fleet.start_refused(victim);
                fleet.grow();
                fleet.shrink(victim);
            }
            Self::Exchange => {
                kills += 2;
                [victim, other].iter().for_each(|id| fleet.take(*id).kill());
                fleet.disk(victim).exchange(fleet.disk(other));
                [victim, other].iter().for_each(|id| drop(fleet.start_refused(*id)));
                fleet.disk(victim).exchange(fleet.disk(other));
                [victim, other].iter().for_each(|id| fleet.start_one(*id));
            }
            other => unreachable!("{other:?} is none of them"),
        }
        kills
    }

    /// Injects a network fault, and heals the network after a random time.
    fn break_network(self, fleet: &Fleet, chance: &mut TestRng, victim: u8, other: u8) {
        let others = fleet.others(victim);
        match self {
            Self::Part => fleet.net.separate(victim, &others),
            Self::PartOneWay => {
                let is_deaf = chance.below(2) == 0;
                for other in others {
                    let (from, to) = if is_deaf { (other, victim) } else { (victim, other) };
                    fleet.net.cut(from, to);
                }
            }
            Self::PartTwo => fleet.net.separate(victim, &[other]),
            Self::Lose => fleet.net.lose(LOST_PERCENT, victim),
            Self::LoseLarge => {
                let bytes = chance.pick(&PACKET_BYTES_MAX);
                let (out, back) = chance.pick(&[(true, false), (false, true), (true, true)]);
                for other in others {
                    let paths = [out.then_some((victim, other)), back.then_some((other, victim))];
                    for (from, to) in paths.into_iter().flatten() {
                        fleet.net.lose_large(bytes, from, to);
                    }
                }
            }
            Self::ClosePort => {
                let firewall = chance.pick(&[Firewall::Drop, Firewall::Reject]);
                fleet.net.close_port(victim, RAFT_PORT, firewall);
            }
            Self::ThinPaths => {
                others.into_iter().for_each(|other| fleet.net.throttle_path(victim, other, THIN));
            }
            other => unreachable!("{other:?} is none of the network"),
        }
        last(chance);
        fleet.ids().into_iter().for_each(|id| fleet.net.heal(id));
    }
}

/// Cuts the power of these instances' disks at once, then restarts the instances in this order.
fn lose_power(fleet: &mut Fleet, ids: &[u8]) {
    cut_power(ids.iter().map(|id| fleet.disk(*id)));
    for id in ids {
        let mut service = fleet.take(*id);
        // An instance that has noticed the cut exits with code 74. Otherwise `end` kills it.
        let status = service.end();
        let is_right = status.code() == Some(74) || status.signal() == Some(9);
        assert!(is_right, "{status}: {}", service.log());
    }
    for id in ids {
        fleet.disk(*id).restore_power();
        fleet.start_one(*id);
    }
}

/// Sleeps for 0.2 to 4.7 s, so that only some faults outlast the cluster's failure detection.
fn last(chance: &mut TestRng) {
    thread::sleep(Duration::from_millis(200 + chance.next() % 4500));
}
