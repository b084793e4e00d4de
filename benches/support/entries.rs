//! Builds Raft log entries in which clients join one chain, for the micro-benchmarks.

use std::net::{IpAddr, Ipv4Addr};

use emnetchain_common::{
    base::ids::{ChainName, Incarnation, InstanceId, SessionId, Source, Timestamp},
    wire::{AddressPolicy, Decoder, Dialect, chain::ConnectRequest},
};
use emnetchain_service::registry::{BatchId, Command, Proposal};

use super::protocol;

/// The number of requests in a log entry, which is typical when many clients join at once.
pub(crate) const ENTRY: usize = 16;

pub(crate) const INSTANCE: InstanceId = InstanceId(1);
const INCARNATION: Incarnation = Incarnation(1);
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Decodes and parses a CONNECT request, as the service does.
pub(crate) fn understood(text: &str) -> ConnectRequest {
    let object = Decoder::new(Dialect::Seed).next(&mut text.as_bytes());
    let object = object.expect("it is whole").expect("it is a message");
    ConnectRequest::parse(&object, AddressPolicy::Any, LOOPBACK).expect("it is a request")
}

/// Returns the first log entry, which starts the instance's incarnation.
pub(crate) fn start() -> Proposal {
    let start = Command::Start { instance: INSTANCE, incarnation: INCARNATION };
    Proposal { at: Timestamp(1), batch: None, commands: vec![start] }
}

/// Returns the log entry with this index, in which [`ENTRY`] clients join.
pub(crate) fn entry(number: usize) -> Proposal {
    let commands = (number * ENTRY..(number + 1) * ENTRY).map(|client| {
        let ConnectRequest { head, tail } = understood(&protocol::connect(client));
        let connection = client as u64;
        let session = SessionId { instance: INSTANCE, incarnation: INCARNATION, connection };
        let (source, chain) = (Source::of(LOOPBACK), ChainName::default());
        Command::Connect { session, source, chain, head, tail }
    });
    let number = number as u64 + 1;
    let batch = BatchId { instance: INSTANCE, incarnation: INCARNATION, number };
    Proposal { at: Timestamp(number), batch: Some(batch), commands: commands.collect() }
}
