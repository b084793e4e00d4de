//! Paths of version 0.2.0 whose items have moved or were renamed.

pub use super::ChainOrder as Order;
use super::Registry;
use crate::base::ids::{Incarnation, InstanceId};

impl Registry {
    /// The former name of [`Self::instances_with_sessions`].
    pub fn instances_that_hold_asks(&self) -> Vec<(InstanceId, Incarnation)> {
        self.instances_with_sessions()
    }
}
