//! The names in `caps`, each of which stands for a group of messages.

use crate::wire::{Object, Value};

/// The client answers PROBE with PING.
pub const PROBE: &str = "probe";

/// The client links by ICE and QUIC.
pub const ICE: &str = "ice";

/// The client reads the member list.
pub const MEMBERS: &str = "members";

/// The client has keys, which it sends in IDENTIFY.
pub const IDENTITY: &str = "id";

/// ACCESS follows the CONNECT.
pub const ACCESS: &str = "access";

/// Returns those capabilities of a message that this version knows, and those that they imply.
/// Returns `None` if `caps` is missing or is not a list of strings.
pub fn confirmed(message: &Object) -> Option<Vec<&'static str>> {
    // The longest CONNECT has no room for the implied names.
    let known = [&[PROBE][..], &[ICE], &[MEMBERS, "presence"], &[IDENTITY, "room"], &[ACCESS]];
    let Some(Value::Texts(names)) = message.get("caps") else { return None };
    let announced = known.into_iter().filter(|group| names.iter().any(|name| name == group[0]));
    Some(announced.flatten().copied().collect())
}
