//! Who may use the routes for rooms: the operator, or a back end with a token that manages.

use super::AdminToken;
use crate::{
    registry::ChainScope,
    server::{AccessRefusal, RoomOptions},
};

/// Returns whether a token that manages is good for a route.
pub fn is_for_back_ends(route: &str) -> bool {
    route == "/api/v1/watch" || route.starts_with("/api/v1/room")
}

/// The author of a request to such a route, as a request extension.
#[derive(Clone)]
pub(in crate::ops::http) enum RoomManager {
    /// With the admin token that was in force.
    Operator(AdminToken),
    BackEnd {
        token: String,
        scope: ChainScope,
    },
}

impl RoomManager {
    pub(super) fn of_token(token: &str, options: &RoomOptions) -> Result<Self, AccessRefusal> {
        Ok(Self::BackEnd { scope: options.verify(token)?.of_back_end()?, token: token.to_owned() })
    }

    pub(in crate::ops::http) fn scope(&self) -> &ChainScope {
        match self {
            Self::Operator(_) => &ChainScope::All,
            Self::BackEnd { scope, .. } => scope,
        }
    }

    /// Returns whether its credential has neither expired nor been withdrawn.
    pub(in crate::ops::http) fn is_valid(&self, admin: &AdminToken, options: &RoomOptions) -> bool {
        match self {
            Self::Operator(then) => then == admin,
            Self::BackEnd { token, .. } => options.verify(token).is_ok(),
        }
    }
}
