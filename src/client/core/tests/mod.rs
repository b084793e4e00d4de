//! Tests of whole nodes in virtual time, and the helpers that they share. Tests with several nodes
//! run on a [`testbed::Testbed`], or as [`histories`]. Both use the same simulated network.

#[cfg(feature = "webrtc")]
mod browser;
mod calls;
mod crashes;
mod download;
mod encrypted;
mod end_to_end;
mod fuzz;
mod game;
mod grace;
mod histories;
mod instance;
mod joining;
mod lines;
mod lossy;
mod member_links;
mod mesh;
#[cfg(feature = "webrtc")]
mod native_pipes;
mod neighbours;
mod newcomers;
mod outage;
mod pages;
mod parcels;
mod paths;
mod rare_messages;
mod repairs;
mod round_trips;
mod sealed;
mod setup;
mod shortcuts;
mod standby;
mod testbed;
mod times;
mod trees;
mod uplinks;

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::Mutex,
    time::Duration,
};

use self::instance::Instance;
use super::{
    action::{ConnectionId, PipeId},
    service::{Alternatives, ServiceRoute},
    *,
};
use crate::{
    base::{clock, ids::MemberId, limits::RELIABLE_BYTES_MAX},
    client::event::Neighbour,
    fuzz::TestRng as Seeded,
    wire::{Decoder, Dialect, Object, call::CallTag, v2::client::Credentials},
};

/// A connection: the node's index, and its id for the connection.
type Open = (usize, ConnectionId);

/// Something that the service does: to which node, and what it notices.
type Answer = (usize, Input<'static>);

/// Returns the settings of a node that does not announce its key.
fn settings(url: &str, ports: [u16; 2], secret: &str) -> NodeSettings {
    let join = JoinSettings {
        watches_away: false,
        grace: Duration::ZERO,
        url: url.parse().unwrap(),
        credentials: Credentials { secret: secret.to_owned(), ..Credentials::default() },
        keys: keys::NodeKeys::of_number(ports[0].into()),
        seq: 0,
        ports,
        watches_members: false,
        watches_room: false,
        has_direct_links: true,
    };
    let transport = TransportOptions::default();
    let delivery = DeliveryOptions {
        message_bytes_max: RELIABLE_BYTES_MAX,
        is_receiving: true,
        is_watching: false,
        takes_requests: true,
    };
    NodeSettings { join, transport, excluded: Arc::default(), delivery }
}

fn seeded(chance: Seeded) -> RandomSource {
    let chance = Mutex::new(chance);
    Arc::new(move || {
        let mut chance = chance.lock().unwrap();
        u128::from(chance.next()) << 64 | u128::from(chance.next())
    })
}

impl Core {
    /// Processes one input, and returns the actions to perform.
    fn handle_input(&mut self, input: Input<'_>, now: Instant) -> Vec<Action> {
        self.handle(input, now);
        self.drive(ReaderSpace::UNLIMITED, now).actions
    }
}

/// Returns a reliable message, for a test that never fills a send queue.
fn reliable(to: Option<MemberId>, bytes: Vec<u8>, now: Instant) -> Input<'static> {
    Input::Reliable(messaging::SubmittedMessage::unbudgeted(to, bytes, now))
}

/// Returns a request or an answer, for such a test.
fn of_call(to: MemberId, tag: CallTag, bytes: Vec<u8>, now: Instant) -> Input<'static> {
    let message = messaging::SubmittedMessage::unbudgeted(Some(to), bytes, now);
    Input::Reliable(messaging::SubmittedMessage { call: Some(tag), ..message })
}

fn close(mode: CloseMode) -> Input<'static> {
    Input::Close { mode, linger: crate::base::limits::LINK_DELIVERY_TIMEOUT }
}

fn object(bytes: &[u8]) -> Object {
    Decoder::new(Dialect::Seed).next(&mut &bytes[..]).unwrap().unwrap()
}

fn received((node, connection): Open, request: &[u8]) -> Answer {
    (node, Input::Received { connection, decoded: Ok(object(request)) })
}

fn socket(node: usize, part: Part) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 2000 + 2 * node as u16 + u16::from(part == Part::Head)))
}
