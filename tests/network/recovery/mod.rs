//! Nodes that stay alive while the service fails, and nodes that fall silent while it runs.

mod outages;
mod room;
mod silence;

use crate::hosted::Hosted;

/// Starts the hosting guide's cluster. Only the long form, which checks times, runs alone.
fn start_service() -> Hosted {
    Hosted::with(20, &[])
}
