//! Injects faults into a cluster while legacy clients join and leave. Instances are killed, frozen,
//! partitioned, restarted and replaced. Disks are slow, hang, lose power, or are wiped, swapped or
//! rolled back. No response may contradict an earlier response, clients must be served again within
//! each fault's deadline, and all registries must be equal at the end.
//!
//! The instances run on hosts of the test network. Clients resolve one name at a real DNS server,
//! connect to a random instance, and retry after a timeout. `EMNETCHAIN_TEST_SEED` repeats the
//! random choices of a run, but not its timing.
//!
//! Namespaces need root: `cargo harness --test network faults:: -- --ignored`, with `ip`, `nft` and
//! `dnsmasq` installed, and for disks `cc`, `mkfs.ext4` and `python3`. `EMNETCHAIN_FAULTS=10` makes
//! runs ten times as long: then 10,000 CONNECTs and 2,000 repairs are answered while one instance
//! after the other is killed.

#![allow(
    clippy::print_stderr,
    clippy::wildcard_enum_match_arm,
    reason = "a test fails by panicking, and says why"
)]

pub(crate) mod disk;
pub(crate) mod fleet;
pub(crate) mod kinds;
mod members;
pub(crate) mod name;
mod runs;

use crate::support::{cluster as replicas, crowd, history, mount, net, site, slow};
