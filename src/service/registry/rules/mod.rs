//! The rules of `proto-docs/protocol/chains.md`, as methods of [`Registry`](super::Registry).
//!
//! `chain`, `repair` and `sign_in` handle the requests that join and repair chains, and `time`
//! handles deadlines. After each command or deadline, `settle` makes the links and cuts that have
//! become possible, using `pending` and `run`. The other modules each add one feature.
//!
//! Replicas of different releases must apply a log entry identically. So a change of behaviour is
//! guarded by the rules version that introduced it, as in `self.rules().has_receipts()`, and
//! the older behaviour stays.

pub(super) mod abandoned;
mod access;
pub(super) mod address_book;
mod away;
mod ban;
pub(super) mod chain;
mod dismissal;
pub(super) mod eviction;
mod exclusive;
mod farewell;
mod grace;
mod ice;
mod identity;
pub(super) mod join_policy;
pub(super) mod late;
pub(super) mod members;
mod operation;
mod order;
pub(super) mod pending;
pub(super) mod probe;
mod receipt;
mod recovery;
mod removal;
pub(super) mod repair;
mod restored_seats;
mod retention;
mod room;
pub(super) mod run;
mod seats;
mod separation;
pub(super) mod settle;
pub(super) mod sign_in;
pub(super) mod time;
mod unreachable;
