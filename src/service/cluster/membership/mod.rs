//! Who belongs to the cluster: the bootstrap, the changes that the leader makes to the membership,
//! and upgrades of the rules version.

pub(super) mod announcer;
pub(crate) mod bootstrap;
pub(super) mod bootstrap_status;
pub mod change;
pub(super) mod local_member;
pub(super) mod moves;
mod reconcile;
#[cfg(feature = "test-rules")]
pub(super) mod test_version;
pub mod upgrade;
