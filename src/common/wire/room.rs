//! The error codes of rooms in protocol 2, and the room messages that need more than their
//! declaration (`proto-docs/protocol/rooms.md`).

use super::{
    object::TEXTS_MAX,
    v2::{ClientMessage, ServerMessage},
};
use crate::base::{
    ids::MemberId,
    limits::ROOM_STATE_PART_BYTES,
    room::{Expulsion, MemberAction, RoomError, StateBytes},
};

/// The error code for an access token that is missing or invalid.
pub const BAD_ACCESS_TOKEN: &str = "BAD_ACCESS_TOKEN";

/// The error code for an access token that has expired.
pub const TOKEN_EXPIRED: &str = "TOKEN_EXPIRED";

/// The error code for a member that was removed, and for its user and secret during the ban.
pub const REMOVED: &str = "REMOVED";

/// The error code for a node that a newer node of the same user has replaced.
pub const REPLACED: &str = "REPLACED";

/// The error code for a newcomer to a closed room.
pub const ROOM_CLOSED: &str = "ROOM_CLOSED";

/// The error code for a newcomer to a room whose seats are all taken.
pub const ROOM_FULL: &str = "ROOM_FULL";

/// Returns the number of messages that carry this many bytes of state.
pub fn state_parts(bytes: usize) -> usize {
    bytes.div_ceil(ROOM_STATE_PART_BYTES).max(1)
}

/// Returns one of the [`state_parts`] of a state, and whether more follow.
fn state_part(StateBytes(state): &StateBytes, index: usize) -> (StateBytes, bool) {
    let part = state.chunks(ROOM_STATE_PART_BYTES).nth(index).unwrap_or_default();
    (StateBytes(part.into()), index + 1 < state_parts(state.len()))
}

/// Encodes a request. Only SET_STATE may take several lines.
pub fn request_lines(id: u64, action: &MemberAction) -> String {
    let message = match action.clone() {
        MemberAction::SetData(data) => ClientMessage::SetData { id, data },
        MemberAction::SetState { epoch, version, data } => {
            let line = |index| {
                let (data, more) = state_part(&data, index);
                ClientMessage::SetState { id, epoch, version, data, more }.encode()
            };
            return (0..state_parts(data.0.len())).map(line).collect();
        }
        MemberAction::Remove(Expulsion { member, reason, ban_ms }) => {
            ClientMessage::Remove { id, node: MemberId(member), reason, ban: ban_ms.div_ceil(1000) }
        }
        MemberAction::SetClosed(closed) => ClientMessage::Close { id, closed },
    };
    message.encode()
}

/// Encodes the answer to a request: the state's new version for SET_STATE, or else 0.
pub fn done_line(id: u64, result: Result<u64, RoomError>) -> Vec<u8> {
    let forbidden = result == Err(RoomError::Forbidden);
    let why = if forbidden { Some(RoomError::NotHost) } else { result.err() };
    ServerMessage::Done { id, version: result.unwrap_or_default(), why, forbidden }.encode()
}

/// Encodes the ids in as many REMOVED messages as they need.
pub fn removed_lines(members: &[MemberId]) -> Vec<u8> {
    let line = |part: &[MemberId]| ServerMessage::Removed { nodes: part.to_vec() }.encode();
    members.chunks(TEXTS_MAX).flat_map(line).collect()
}

/// Encodes one of the [`state_parts`] of a state with its version, or the refusal.
pub fn state_line(state: &Result<(u64, StateBytes), RoomError>, index: usize) -> Vec<u8> {
    match *state {
        Ok((version, ref state)) => {
            let (data, more) = state_part(state, index);
            ServerMessage::State { version, data, more }.encode()
        }
        Err(why) => ServerMessage::StateRefused { why }.encode(),
    }
}
