//! Converts a registry of version 0.2.0 to the first numbered rules version.

use std::{net::Ipv4Addr, sync::Arc};

use super::types::{
    ConnectionState, Dataset, LinkedBy, Meta, PendingRef, PendingRequest, Policy, Record, Side,
};
use crate::{
    base::ids::{HeadAddr, Source, TailAddr},
    registry::{self, Past, Registry, Request, Rules, Violation},
};

/// Converts a registry, with the same validation as for any loaded registry.
pub(super) fn registry(old: Dataset) -> Result<Registry, Violation> {
    let records = old.records.into_iter().filter_map(|(serial, old)| Some((serial, record(old)?)));
    Registry::from_dataset(registry::Dataset { meta: meta(old.meta), records: records.collect() })
}

fn meta(old: Meta) -> registry::Meta {
    let instances = old.instances.into_iter().map(|(id, (incarnation, batches_through))| {
        (id, registry::Instance { incarnation, batches_through, ..Default::default() })
    });
    registry::Meta {
        now: old.now,
        next_serial: old.next_serial,
        policy: policy(old.policy),
        instances: instances.collect(),
        rules: Rules::FIRST,
        ..Default::default()
    }
}

fn policy(old: Policy) -> registry::Policy {
    registry::Policy {
        resume_grace_ms: old.resume_grace_ms,
        gather_ms: old.gather_ms,
        ask_ms_max: old.ask_ms_max,
        retention_ms: old.retention_ms,
        client_retention_ms: old.client_retention_ms,
        clients_max: old.clients_max,
        clients_per_source_max: old.clients_per_source_max,
        repairs_max: old.repairs_max,
        repairs_per_source_max: old.repairs_per_source_max,
        peers_max: old.peers_max,
        ..Default::default()
    }
}

/// Converts a record. A client that was removed from the chain has no link, and is dropped. If it
/// connects again, it joins at the tip, as it did in 0.2.0.
pub(super) fn record(old: Record) -> Option<registry::Record> {
    Some(match old {
        Record::Client(old) if old.is_out => return None,
        Record::Client(old) => registry::Record::Client(registry::Client {
            chain: old.chain,
            kind: registry::ChainKind::default(),
            head: HeadAddr(old.head),
            tail: TailAddr(old.tail),
            source: Source::of(old.source),
            joined: old.joined,
            refreshed: old.refreshed,
            session: old.session,
            is_marked: false,
            is_abandoned: false,
            head_side: side(old.head_side),
            tail_side: side(old.tail_side),
        }),
        Record::Caller { socket, source, ask: old } => {
            let source = Source::of(source);
            registry::Record::Caller(registry::Caller { socket, source, ask: ask(old) })
        }
        Record::Answer { id, socket, source, partner, until } => {
            let source = Source::of(source);
            registry::Record::Answer(registry::Answer { id, socket, source, partner, until })
        }
        Record::Peer { id, address, until } => registry::Record::Peer(registry::Peer {
            id,
            source: Source::of(Ipv4Addr::UNSPECIFIED.into()), // 0.2.0 stored no source
            address,
            until,
            #[cfg(feature = "test-rules")]
            made_by: None,
        }),
    })
}

fn side(old: Side) -> registry::Side {
    match old {
        Side::Open => registry::Side::Open(Past::New),
        Side::Asking(old) => registry::Side::Asking(Arc::new(ask(*old))),
        Side::Linked { since, by } => {
            let by = match by {
                LinkedBy::Gather => registry::LinkedBy::Gather,
                LinkedBy::Join => registry::LinkedBy::Join,
                LinkedBy::Repair => registry::LinkedBy::Repair,
            };
            registry::Side::Linked { since, by }
        }
        Side::Paired { partner, since } => {
            registry::Side::Paired { partner: Box::new(partner), since }
        }
    }
}

fn ask(old: PendingRequest) -> registry::PendingRequest {
    let PendingRequest { session, number, since, until, id, line } = old;
    let (request, past) = match id {
        None => (Request::Connect, Past::New),
        Some(id) => (Request::Reconnect(id), Past::Lost),
    };
    let line = match line {
        ConnectionState::Open => registry::ConnectionState::Open,
        ConnectionState::HalfClosed => registry::ConnectionState::HalfClosed,
        ConnectionState::Offered(PendingRef::Side(serial, part)) => {
            registry::ConnectionState::Offered(registry::PendingRef::Side(serial, part))
        }
        ConnectionState::Offered(PendingRef::Caller(serial)) => {
            registry::ConnectionState::Offered(registry::PendingRef::Caller(serial))
        }
        ConnectionState::Detached => registry::ConnectionState::Detached,
    };
    registry::PendingRequest { session, number, since, until, request, line, past }
}
