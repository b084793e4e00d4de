//! Translates the registry's room notices into protocol 2 messages.

use crate::{
    base::{
        ids::{MemberId, MemberIdExt as _},
        sanitise::plain,
    },
    registry::RoomNotice,
    wire::{
        room::{
            BAD_ACCESS_TOKEN, REMOVED, REPLACED, ROOM_CLOSED, ROOM_FULL, done_line, removed_lines,
        },
        v2::{Code, ServerMessage},
    },
};

/// Encodes a notice. A notice that ends the session becomes an ERROR, whose code is returned too.
pub(super) fn encode_notice(notice: &RoomNotice) -> (Vec<u8>, Option<&'static str>) {
    if let RoomNotice::Done { id, result } = notice {
        return (done_line(*id, *result), None);
    }
    if let RoomNotice::Removed(clients) = notice {
        let members = Vec::from_iter(clients.iter().map(|client| MemberId::from_raw(client.0)));
        return (removed_lines(&members), None);
    }
    let error = final_error_of(notice);
    error.map_or_default(|(code, text)| {
        (ServerMessage::final_error(code, &text).encode(), Some(code))
    })
}

/// Returns the code and the text of a notice that ends the session.
pub(super) fn final_error_of(notice: &RoomNotice) -> Option<(&'static str, String)> {
    Some(match notice {
        RoomNotice::Done { .. } | RoomNotice::Removed(_) => return None,
        RoomNotice::Expelled { reason, is_by_operator, ban_ms } => {
            let who = if *is_by_operator { "an operator" } else { "the host" };
            (REMOVED, describe_removal(who, reason, *ban_ms))
        }
        RoomNotice::ExpelledByModerator { reason, ban_ms } => {
            (REMOVED, describe_removal("a moderator", reason, *ban_ms))
        }
        RoomNotice::Replaced => {
            (REPLACED, "a newer node of the same user has taken this one's seat".to_owned())
        }
        RoomNotice::Closed => (ROOM_CLOSED, "this room is closed to newcomers".to_owned()),
        RoomNotice::Deserted => {
            (ROOM_CLOSED, "this room has no members; ask for a new match".to_owned())
        }
        RoomNotice::Full => (ROOM_FULL, "every seat of this room is taken".to_owned()),
        RoomNotice::Displaced => {
            (REMOVED, "this node was absent, and a newcomer has taken its seat".to_owned())
        }
        RoomNotice::TokenChanged => (
            Code::BadToken.as_str(),
            "this room has got a new token; ask its operator for it".to_owned(),
        ),
        RoomNotice::TokenRequired => {
            (BAD_ACCESS_TOKEN, "this client needs a valid access token to return".to_owned())
        }
    })
}

fn describe_removal(who: &str, reason: &str, ban_ms: u64) -> String {
    let mut text = format!("{who} has removed this member");
    if ban_ms > 0 {
        text += &format!(", which may not return for {} s", ban_ms.div_ceil(1000));
    }
    if !reason.is_empty() {
        text += &format!(": {}", plain(reason));
    }
    text
}
