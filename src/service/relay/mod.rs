//! A sans-IO TURN server (RFC 8656) that joins the two ends of a link, and nothing else.
//!
//! A *grant* is a pair of credentials, one for each end. Each end may hold one allocation, and its
//! only possible peer is the other end's. Relayed addresses are virtual: no port is opened, so the
//! relay cannot be made to send to a third party. `proto-docs/protocol/relay.md` is the reference.
//!
//! - `credentials` issues and verifies credentials and nonces, without state.
//! - `requests` answers requests, and `table` holds the allocations.
//! - `quota` limits the bandwidth.
//! - `framing` recognises TURN among other protocols and splits a stream into messages.
//!
//! The caller, `server::relay`, owns the sockets and the clock.

mod counters;
mod credentials;
pub(crate) mod framing;
mod options;
mod quota;
mod requests;
mod table;
#[cfg(test)]
mod tests;
mod turn;

pub(crate) use counters::{DropReason, allocation_count};
pub(crate) use credentials::{
    CredentialIssuer, GrantKind, external_shared_grant, relayed_addresses, rest_credentials,
};
pub(crate) use options::{PublicAddress, RelayMode, RelayOptions, SharedSecret};
pub(crate) use table::{ClientTransport, FiveTuple};
pub(crate) use turn::{TurnOutput, TurnServer};
