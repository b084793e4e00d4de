//! A node's copy of the room's state, which arrives in parts within the pages of the member list.

use crate::{
    base::{limits::ROOM_STATE_BYTES_MAX, room::RoomError},
    client::members::RoomState,
};

/// The contents of a STATE message.
pub(in crate::client::core::service) struct StatePart<'a> {
    pub(crate) version: u64,
    pub(crate) bytes: &'a [u8],
    pub(crate) has_more: bool,
}

#[derive(Debug, Default)]
pub(super) struct StateCopy {
    /// What the current connection has told. An earlier one may have known a higher version, if the
    /// service was restored from a backup since.
    known: Option<Result<RoomState, RoomError>>,
    /// The parts so far.
    draft: Vec<u8>,
    /// The version that the application was last told of.
    reported: Option<u64>,
}

impl StateCopy {
    pub(super) fn handle_hello(&mut self) {
        self.known = None;
        self.draft = Vec::new();
    }

    pub(super) fn handle_part(&mut self, part: Result<StatePart<'_>, RoomError>) {
        let StatePart { version, bytes, has_more } = match part {
            Ok(part) => part,
            Err(why) => return self.known = Some(Err(why)),
        };
        self.draft.extend(bytes);
        self.draft.truncate(ROOM_STATE_BYTES_MAX);
        if !has_more {
            let data = std::mem::take(&mut self.draft).into();
            self.advance(RoomState { version, data });
        }
    }

    /// The answer to an own write may overtake a page that was read before it.
    pub(super) fn advance(&mut self, state: RoomState) {
        if !matches!(&self.known, Some(Ok(known)) if known.version >= state.version) {
            self.known = Some(Ok(state));
        }
    }

    /// Returns the state, once a page that was to have it has ended.
    pub(super) fn get(&self) -> Result<RoomState, RoomError> {
        self.known.clone().unwrap_or(Err(RoomError::Unavailable))
    }

    /// Returns the state if the application has yet to be told of it.
    pub(super) fn take_unreported(&mut self) -> Option<RoomState> {
        let state = self.known.as_ref()?.as_ref().ok()?;
        let previous = self.reported.replace(state.version);
        (previous != Some(state.version)).then(|| state.clone())
    }
}
