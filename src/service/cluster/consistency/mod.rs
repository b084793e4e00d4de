//! Detects a replica whose registry differs from that of the other replicas.

pub(crate) mod checker;
pub(crate) mod divergence;
