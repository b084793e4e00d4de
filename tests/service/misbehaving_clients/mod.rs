//! Misbehaving clients against the real program: idle connections, floods, very slow requests,
//! disconnects, descriptor exhaustion and forged datagrams. Honest clients must meanwhile get
//! exactly the right responses. Their latency is printed, but not asserted.

#![allow(clippy::print_stdout, reason = "measurements are for people")]

mod addresses;
mod churn;
mod crowds;
mod datagrams;
mod descriptors;
mod endings;
mod floods;
mod honest;
mod kernel;
mod operators;
mod pieces;
