//! Tells a client the addresses of the instances: in HELLO, in MOVE, and whenever they change.

use std::time::Duration;

use super::state::V2Session;
use crate::{
    net::directory::Route,
    server::session::{Next, Session},
    wire::v2::ServerMessage,
};

/// How long a client may wait before it follows a MOVE that only brings new addresses. Every client
/// takes the addresses from a MOVE at once, and this is the longest delay that it accepts. So the
/// sessions spread over a grown cluster without a rush.
const NEW_ADDRESSES_MOVE_WITHIN: Duration = Duration::from_secs(3600);

impl Session {
    /// Sends the client to another instance.
    pub(super) async fn send_move(&self, within: Duration) -> Next {
        self.server.metrics.v2_moves.inc();
        let (servers, _) = self.advertised();
        self.send_message(&ServerMessage::Move { servers, within: within.as_secs() }).await
    }

    /// Sends MOVE if the client's list of instances is out of date. It could not ask for the list
    /// after this instance has failed.
    pub(super) async fn update_servers(&self, state: &mut V2Session) -> Next {
        let (servers, _) = self.advertised();
        let digest = digest_of(&servers);
        let is_known = std::mem::replace(&mut state.servers_digest, digest) == digest;
        // Another MOVE would postpone the move. The client gets a new list with its next HELLO.
        let is_moving = state.is_moved || state.is_sent_away || state.is_rebalanced;
        if is_known || is_moving || servers.is_empty() {
            return Next::Continue;
        }
        self.send_move(NEW_ADDRESSES_MOVE_WITHIN).await
    }

    /// Returns the chain servers and the STUN servers for this client.
    /// Configured addresses take precedence over discovered addresses.
    pub(super) fn advertised(&self) -> (Vec<String>, Vec<String>) {
        let route =
            Route { client: self.permit.from(), local: self.connection.stream().local_ip() };
        let (options, directory) = (self.server.options.borrow(), self.server.directory.borrow());
        let (stream, web) = (self.connection.web(), self.server.web.borrow());
        let servers = match options.client_servers.as_slice() {
            // The instances' own addresses would make a page bypass its proxy.
            _ if stream.is_proxied() || (stream.is_websocket() && !web.urls.is_empty()) => {
                web.urls.iter().map(ToString::to_string).collect()
            }
            [] if stream.is_websocket() && self.connection.stream().is_tls() => {
                directory.servers_by_name(route, &self.server.chain)
            }
            [] => directory.servers(route, &self.server.chain),
            configured => configured.to_vec(),
        };
        let reflectors = match options.client_reflectors.as_slice() {
            [] => directory.reflectors(route),
            configured => configured.to_vec(),
        };
        (servers, reflectors)
    }
}

/// Returns a hash of a list that ignores its order. A session keeps this instead of the list.
pub(super) fn digest_of(servers: &[String]) -> u32 {
    servers.iter().map(|server| crc32fast::hash(server.as_bytes())).fold(0, u32::wrapping_add)
}
