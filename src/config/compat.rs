//! Paths of version 0.2.0 whose items have moved or were renamed.

pub use super::{ConfigFault as Fault, Origin as Place, Setting as Value};
