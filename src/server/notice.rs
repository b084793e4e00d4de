//! Translates what the registry says about a room into protocol 2 messages.

use crate::{
    base::{ids::MemberId, sanitise::plain},
    registry::RoomNotice,
    wire::{
        extensions,
        room::{BAD_ACCESS_TOKEN, REMOVED, ROOM_CLOSED, done_line, removed_lines},
    },
};

/// Encodes a notice. One that ends the session is an ERROR, and comes with its code.
pub(super) fn encode_notice(notice: &RoomNotice) -> (Vec<u8>, Option<&'static str>) {
    let (code, text) = match notice {
        RoomNotice::Done { id, result } => return (done_line(*id, *result), None),
        RoomNotice::Removed(clients) => {
            let members = Vec::from_iter(clients.iter().map(|client| MemberId(client.0)));
            return (removed_lines(&members), None);
        }
        RoomNotice::Expelled { reason, is_by_operator, ban_ms } => {
            let who = if *is_by_operator { "an operator" } else { "the host" };
            let mut text = format!("{who} has removed this member");
            if *ban_ms > 0 {
                text += &format!(", which may not return for {} s", ban_ms.div_ceil(1000));
            }
            if !reason.is_empty() {
                text += &format!(": {}", plain(reason));
            }
            (REMOVED, text)
        }
        RoomNotice::Closed => {
            (ROOM_CLOSED, "the host has closed this room to newcomers".to_owned())
        }
        RoomNotice::TokenRequired => {
            (BAD_ACCESS_TOKEN, "this client needs a valid access token to return".to_owned())
        }
    };
    (extensions::final_error(code, &text), Some(code))
}
