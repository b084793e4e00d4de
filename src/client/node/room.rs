//! The calls of a [`NodeSender`] about its room: access token, member data, state and removal.

use std::time::Duration;

use tokio::sync::oneshot;

use super::NodeSender;
use crate::{
    base::{
        ids::MemberId,
        limits::ACCESS_TOKEN_BYTES_MAX,
        room::{Expulsion, MemberAction, OverLimit, RoomError, StateBytes},
    },
    client::{
        core::service::MemberQueryKind, driver::members::MemberQuery, members::RoomState,
        options::trim,
    },
    wire::v2::Secret,
};

/// The largest integer that JSON carries exactly. No epoch or version reaches it.
const NUMBER_MAX: u64 = (1 << 53) - 1;

/// Calls about the room: its state, its bans and whether it is closed.
///
/// A call that changes the room returns once a quorum of the service's instances has stored the
/// change. A node sends its changes in order, at up to ten a second; each 2 KiB of state counts as
/// one change. A call waits up to 15 seconds for the service, and is retried after a failover. A
/// call that is cancelled may still take effect.
impl NodeSender {
    /// Replaces the access token that the node presents when it next connects to the service.
    ///
    /// A member can reconnect with an expired token, unless it has been absent for ten minutes (by
    /// default). In that case the node reports a
    /// [`Trouble`](crate::client::Trouble::is_about_access_token), and keeps retrying until this
    /// method gives it a valid token.
    ///
    /// # Errors
    /// [`RoomError::TokenTooLarge`] if the token has more than 8,192 bytes, [`RoomError::NeedsTls`]
    /// if it would be sent to a public address without TLS, or another error if the node has
    /// stopped. The node then keeps its previous token.
    pub async fn set_access_token(&self, token: impl AsRef<str>) -> Result<(), RoomError> {
        let token = trim(token.as_ref());
        if token.len() > ACCESS_TOKEN_BYTES_MAX {
            return Err(RoomError::TokenTooLarge);
        }
        let token = Secret(token.to_owned());
        if !token.0.is_empty() && self.shared().may_send_token.get() == Some(&false) {
            return Err(RoomError::NeedsTls);
        }
        self.queries.send(MemberQuery::AccessToken(token)).await.map_err(|_| self.room_ended())
    }

    /// Replaces this node's [`Member::data`](crate::client::Member::data), which holds up to 256
    /// bytes. The node keeps its membership and its links. Once the call has returned,
    /// [`Self::members`] has the new data.
    ///
    /// # Errors
    /// If the data is too large, or the service is unreachable. An unreachable service
    /// gives [`RoomError::Unconfirmed`], and the node sets the data when the service is back.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// node.set_data(r#"{"team": "red", "ready": true}"#).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_data(&self, data: impl AsRef<str>) -> Result<(), RoomError> {
        OverLimit::check_data(data.as_ref())?;
        self.change(MemberAction::SetData(data.as_ref().to_owned())).await.map(drop)
    }

    /// Returns the room's state.
    ///
    /// With [`watch_room`](crate::client::ChainBuilder::watch_room), this is the node's local copy.
    /// The copy includes this node's own writes, and may lag a tenth of a second behind the writes
    /// of other nodes.
    ///
    /// # Errors
    /// If the service keeps no state or cannot be reached, or the node has stopped.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let state = node.state().await?;
    /// println!("version {}: {:?}", state.version, String::from_utf8_lossy(&state.data));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn state(&self) -> Result<RoomState, RoomError> {
        self.query(MemberQueryKind::State).await?.state
    }

    /// Replaces the room's state, which holds up to 16 KiB, and returns the new version. Only the
    /// host may call it, and a member with the grant [`write`](crate::client::Grants::write).
    ///
    /// Pass the `epoch` in which this node is the [`Host`](crate::client::Host), and the `version`
    /// of the state that it last read. The service checks both, so neither a replaced host nor a
    /// stale write can overwrite a newer state. With the grant `write`, it checks only the version.
    ///
    /// # Errors
    /// [`RoomError::NotHost`] if this node is not the host in that epoch, and
    /// [`RoomError::Conflict`] if the state has another version by now. Once a member with `write`
    /// has written the state, a host without it gets [`RoomError::Forbidden`]. [`RoomError`] lists
    /// the other errors.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use emnetchain::client::RoomError;
    ///
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let host = node.host().await?;
    /// let state = node.state().await?;
    /// match node.set_state(host.epoch, state.version, "round 2").await {
    ///     Ok(version) => println!("stored as version {version}"),
    ///     Err(RoomError::NotHost) => println!("another member is the host"),
    ///     Err(RoomError::Conflict) => println!("the state has changed: read it again"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_state(
        &self,
        epoch: u64,
        version: u64,
        data: impl AsRef<[u8]>,
    ) -> Result<u64, RoomError> {
        let [epoch, version] = [epoch, version].map(|number| number.min(NUMBER_MAX));
        OverLimit::check_state(data.as_ref().len())?;
        let data = StateBytes(data.as_ref().into());
        self.change(MemberAction::SetState { epoch, version, data }).await
    }

    /// Removes another member, and all other members with the same user. Only the host or a
    /// moderator may call it.
    ///
    /// The removed member gets [`Refused`](crate::client::NodeEvent::Refused) with the `reason`, of
    /// up to 128 bytes, and every node discards its messages. During the `ban`, of up to 24 hours,
    /// neither its secret nor its user can join again. **Without access tokens there are no users,
    /// so the member can evade the ban with a new secret.**
    ///
    /// # Errors
    /// [`RoomError::NotHost`] if this node is neither the host nor a moderator, and
    /// [`RoomError::NoSuchMember`] if no other member has that id. [`RoomError`] lists the other
    /// errors.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// use std::time::Duration;
    ///
    /// # async fn run(node: emnetchain::client::Node, id: emnetchain::client::MemberId)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// node.remove_member(id, "idle for too long", Duration::from_secs(600)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn remove_member(
        &self,
        member: MemberId,
        reason: impl AsRef<str>,
        ban: Duration,
    ) -> Result<(), RoomError> {
        OverLimit::check_removal(reason.as_ref(), ban)?;
        let ban_ms = u64::try_from(ban.as_millis()).unwrap_or(u64::MAX);
        let order = Expulsion::new(member.number(), reason.as_ref().to_owned(), ban_ms);
        self.change(MemberAction::Remove(order)).await.map(drop)
    }

    /// Closes the room to newcomers, or reopens it. Only the host or a moderator may call it.
    ///
    /// Existing members can still reconnect to a closed room. A room reopens when it has no members
    /// left, unless the application's back end closed it.
    ///
    /// # Errors
    /// [`RoomError::NotHost`] if this node is neither the host nor a moderator. [`RoomError`] lists
    /// the other errors.
    ///
    /// # Examples
    /// ```no_run
    /// # use emnetchain_client as emnetchain;
    /// # async fn run(node: emnetchain::client::Node)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// if node.members().await?.len() >= 4 {
    ///     node.set_closed(true).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_closed(&self, is_closed: bool) -> Result<(), RoomError> {
        self.change(MemberAction::SetClosed(is_closed)).await.map(drop)
    }

    /// Returns whether the room is closed to newcomers, by a member or by the back end. Each call
    /// asks the service, which answers ten requests a second.
    ///
    /// # Errors
    /// If the service does not list members, is too old to tell or cannot be reached, or the node
    /// has stopped.
    pub async fn is_closed(&self) -> Result<bool, RoomError> {
        self.query(MemberQueryKind::Closed).await?.is_closed.ok_or(RoomError::Unsupported)
    }

    async fn change(&self, action: MemberAction) -> Result<u64, RoomError> {
        let (reply, answer) = oneshot::channel();
        self.queries
            .send(MemberQuery::Change(action, reply))
            .await
            .map_err(|_| self.room_ended())?;
        answer.await.map_err(|_| self.room_ended())?
    }

    fn room_ended(&self) -> RoomError {
        self.shared().why_gone(RoomError::Ended, RoomError::Crashed)
    }
}
