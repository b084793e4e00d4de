//! Decides who leads: when this instance campaigns, and when a leader gives way.

pub(crate) mod campaign;
pub(super) mod heartbeats;
pub(super) mod leader_probe;
pub(super) mod leadership;
pub(super) mod prober;
mod succession;
