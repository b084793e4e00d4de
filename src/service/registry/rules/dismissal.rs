//! Ends a member's rights, whether it is removed, banned or replaced (rules 34 and 37).
//!
//! Deleting the client's record is not enough. Its certificate stays valid and its links work
//! without the service, so the other nodes accept its messages until they are told to stop. Nodes
//! that have a session are told at once, and the other nodes when they next connect.

use crate::{
    base::{
        ids::{ChainName, SessionId},
        limits::REMOVALS_MAX,
    },
    registry::{DepartureCause, Registry, RoomNotice, Serial},
};

impl Registry {
    /// Takes clients out of a chain, and tells every other session of the chain.
    ///
    /// `remember` is called for each client while it still exists. It stores the record that keeps
    /// the client's process out, and returns the notice that ends the client's session.
    pub(super) fn dismiss(
        &mut self,
        chain: &ChainName,
        mut clients: Vec<Serial>,
        mut remember: impl FnMut(&mut Self, Serial) -> Option<RoomNotice>,
    ) {
        if clients.is_empty() {
            return;
        }
        for &client in &clients {
            let session = self.session_of(client);
            let Some(notice) = remember(self, client) else { continue };
            self.take_out(client, DepartureCause::Dismissed(Box::new(notice.clone())), None);
            if let Some(session) = session {
                self.notify(session, notice);
            }
        }
        clients.truncate(REMOVALS_MAX);
        let remaining =
            self.index.chains.of_nodes(chain).into_iter().flat_map(|known| known.clients.iter());
        for session in Vec::from_iter(remaining.filter_map(|client| self.session_of(client))) {
            self.notify(session, RoomNotice::Removed(clients.clone()));
        }
    }

    /// Tells a client that has connected of the dismissals that it may have missed.
    pub(super) fn list_dismissals(&mut self, session: SessionId, chain: &ChainName) {
        let removed = self.room(chain).into_iter().flat_map(|room| &room.removals);
        let replaced = self.recently_replaced(chain).filter_map(|node| node.client);
        let clients = Vec::from_iter(removed.map(|removal| removal.client).chain(replaced));
        if !clients.is_empty() {
            self.notify(session, RoomNotice::Removed(clients));
        }
    }
}
