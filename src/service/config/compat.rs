//! Paths and names of earlier releases.

pub use super::{ConfigError as ConfigFault, ConfigErrors as Faults, ValueError as ValueFault};
pub use super::{ConfigError as Fault, Origin as Place, Setting as Value};
