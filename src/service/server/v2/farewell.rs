//! Takes a node's FAREWELL, and tells the room's other nodes what the farewells have named.

use super::state::V2Session;
use crate::{
    base::farewell::HeldMessage,
    registry::{Command, Farewell},
    server::session::{Next, Session},
    wire::{farewell::FarewellNews, v2::ServerMessage},
};

impl Session {
    pub(super) async fn handle_farewell(&self, held: Vec<HeldMessage>, state: &V2Session) -> Next {
        let command = Command::Farewell(Box::new(Farewell { session: self.session(), held }));
        // Until the cluster has been upgraded, an instance of the last release may be in it, which
        // could not read the command.
        if self.read_replica(|registry| Some(registry.rules())) < Some(command.rules()) {
            return Next::Continue;
        }
        self.submit_with_timeout(state.after_connect(command)).await
    }

    /// Sends FAREWELL if the room has had one since the last call. This is called for each PING and
    /// PRESENCE, instead of for every member at each farewell: a node sends either request as soon
    /// as it returns or loses a neighbour, and a node that does neither has rarely missed anything.
    pub(super) async fn send_new_farewells(&self, state: &mut V2Session) -> Next {
        let found = self.server.read_replica(|registry, now| {
            let account = registry.account_at(self.session())?;
            let latest = registry.farewells_of(&account.chain)?.latest;
            (state.last_farewell < latest).then(|| (latest, registry.farewells_for(account, now)))
        });
        let Some((latest, (held, forgotten))) = found else { return Next::Continue };
        state.last_farewell = latest;
        if held.is_empty() && forgotten.is_none() {
            return Next::Continue;
        }
        self.send_message(&ServerMessage::Farewell(FarewellNews { held, forgotten })).await
    }
}
