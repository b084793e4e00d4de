//! Who has left a room or was refused, as an operator is shown it. None of this is stored.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Account, Client, DepartureCause, RefusalCause, Serial, SignIn};
use crate::base::ids::{ChainName, Endpoint, SessionId, Source, Timestamp};

/// What is known of a client, or of a connection that wants to become one. It holds no token or
/// secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Player {
    pub(crate) source: Source,
    pub(crate) room: Option<ChainName>,
    /// Its record, once it has been admitted.
    pub(crate) client: Option<Serial>,
    /// Empty if it has no name.
    pub(crate) name: Box<str>,
    pub(crate) user: Option<Arc<str>>,
    /// Its head and its tail.
    pub(crate) sockets: [Option<Endpoint>; 2],
}

impl Player {
    /// Returns a player of which only the address is known.
    pub(crate) fn at(source: Source) -> Self {
        let (name, sockets) = Default::default();
        Self { source, room: None, client: None, name, user: None, sockets }
    }

    pub(super) fn of_request(request: &SignIn, user: Option<&Arc<str>>) -> Self {
        Self {
            room: Some(request.chain.clone()),
            name: request.profile.name.as_str().into(),
            user: user.cloned(),
            sockets: [Some(request.head.0.endpoint()), Some(request.tail.0.endpoint())],
            ..Self::at(request.source)
        }
    }

    pub(super) fn of_client(
        (serial, client): (Serial, &Client),
        account: Option<&Account>,
        user: Option<&Arc<str>>,
    ) -> Self {
        Self {
            source: client.source,
            room: Some(client.chain.clone()),
            client: Some(serial),
            name: account.map_or_default(|it| it.profile.name.as_str().into()),
            user: user.cloned(),
            sockets: client.sockets(),
        }
    }
}

/// The end of a membership, or the removal of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlayerDeparture {
    pub(crate) at: Timestamp,
    pub(crate) player: Player,
    pub(crate) cause: DepartureCause,
}

/// A request that the registry has refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RefusedRequest {
    pub(crate) session: SessionId,
    pub(crate) player: Player,
    pub(crate) cause: RefusalCause,
}
