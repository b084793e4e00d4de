//! The calls of a [`NodeSender`] about its room: access token, member data, state and removal.

use std::time::Duration;

use tokio::sync::oneshot;

use super::NodeSender;
use crate::{
    base::{
        ids::MemberId,
        room::{Expulsion, RoomAction, RoomError, StateBytes},
    },
    client::{
        core::service::MemberQueryKind, driver::members::MemberQuery, members::RoomState,
        options::trim,
    },
    wire::v2::Secret,
};

/// The largest number that JSON carries exactly. No epoch or version reaches it.
const NUMBER_MAX: u64 = (1 << 53) - 1;

/// A change returns once a majority of the service has stored it. Changes are made in order, ten a
/// second, where each 2 KiB of state counts as one. They wait up to 15 seconds for the service, and
/// survive a failover. One that is cancelled may still take effect.
impl NodeSender {
    /// Replaces the access token, for the next time that the node connects. A member needs a valid
    /// one only after an absence of ten minutes, by default. It then reports a
    /// [`Trouble`](crate::client::Trouble::is_about_access_token), and keeps trying.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn set_access_token(&self, token: impl AsRef<str>) -> Result<(), RoomError> {
        let token = Secret(trim(token.as_ref()).to_owned());
        self.queries.send(MemberQuery::AccessToken(token)).await.map_err(|_| RoomError::Ended)
    }

    /// Replaces this node's [`Member::data`](crate::client::Member::data) by up to 256 bytes. The
    /// node keeps its membership and its links.
    ///
    /// # Errors
    /// If the data is too large, or the service too old or out of reach. In the last case the
    /// error is [`RoomError::Unconfirmed`], and the node sets the data when it is back.
    pub async fn set_data(&self, data: impl Into<String>) -> Result<(), RoomError> {
        self.change(RoomAction::SetData(data.into())).await.map(drop)
    }

    /// Returns the room's state. A node that watches answers from its own copy, which has its own
    /// writes and may be a tenth of a second behind those of others.
    ///
    /// # Errors
    /// If the service keeps no state or cannot be reached, or the node has stopped.
    pub async fn state(&self) -> Result<RoomState, RoomError> {
        self.query(MemberQueryKind::State).await?.state
    }

    /// Replaces the room's state by up to 16 KiB, and returns its new version. `epoch` is this
    /// node's as the [`Host`](crate::client::Host), and `version` that of the state it has read.
    ///
    /// # Errors
    /// [`RoomError::NotHost`] if the epoch is over, [`RoomError::Conflict`] if the version is not
    /// the current one, and as [`RoomError`] says.
    pub async fn set_state(
        &self,
        epoch: u64,
        version: u64,
        data: impl AsRef<[u8]>,
    ) -> Result<u64, RoomError> {
        let [epoch, version] = [epoch, version].map(|number| number.min(NUMBER_MAX));
        let data = StateBytes(data.as_ref().into());
        self.change(RoomAction::SetState { epoch, version, data }).await
    }

    /// As the host or a moderator, removes another member and all others of its user. It is
    /// [`Refused`](crate::client::NodeEvent::Refused) with the `reason`, of up to 128 bytes, and
    /// every node refuses its messages. Its secret and its user cannot return during the `ban`, of
    /// up to 24 hours. **Without access tokens, a new secret evades the ban.**
    ///
    /// # Errors
    /// [`RoomError::NotHost`], [`RoomError::NoSuchMember`], and as [`RoomError`] says.
    pub async fn remove_member(
        &self,
        member: MemberId,
        reason: impl Into<String>,
        ban: Duration,
    ) -> Result<(), RoomError> {
        let ban_ms = u64::try_from(ban.as_millis()).unwrap_or(u64::MAX);
        let order = Expulsion::new(member.0, reason.into(), ban_ms);
        self.change(RoomAction::Remove(order)).await.map(drop)
    }

    /// As the host or a moderator, closes the room to newcomers, or opens it. Members may still
    /// return. A room without any member is open, unless the back end has closed it.
    ///
    /// # Errors
    /// [`RoomError::NotHost`], and as [`RoomError`] says.
    pub async fn set_closed(&self, is_closed: bool) -> Result<(), RoomError> {
        self.change(RoomAction::SetClosed(is_closed)).await.map(drop)
    }

    async fn change(&self, action: RoomAction) -> Result<u64, RoomError> {
        let (reply, answer) = oneshot::channel();
        self.queries
            .send(MemberQuery::Change(action, reply))
            .await
            .map_err(|_| RoomError::Ended)?;
        answer.await.unwrap_or(Err(RoomError::Ended))
    }
}
