//! Limits a member's requests about its room, and joins the parts of a state into one command.

use super::state::{RoomIntake, V2Session};
use crate::{
    base::{
        clock,
        limits::{ROOM_MESSAGE_RATE, ROOM_STATE_BYTES_MAX},
        room::{MemberAction, RoomError, StateBytes},
    },
    net::ratelimit::TokenBucket,
    registry::{Command, MemberCommand},
    server::session::{Next, Session},
    wire::room::done_line,
};

impl Session {
    /// With `has_more`, the next message has the next part of the same SET_STATE.
    pub(super) async fn change_room(
        &self,
        id: u64,
        mut action: MemberAction,
        has_more: bool,
        state: &mut V2Session,
    ) -> Next {
        let now = clock::now();
        let new = || Box::new(RoomIntake { messages: TokenBucket::new(now), draft: None });
        let intake = state.room.get_or_insert_with(new);
        let is_admitted = intake.messages.take(ROOM_MESSAGE_RATE, now);
        let earlier = intake.draft.take().filter(|(of, _)| *of == id);
        let mut draft = earlier.map_or(Ok(Vec::new()), |(_, draft)| draft);
        if !is_admitted || has_more && draft.is_ok() && !self.server.rooms.admit_part() {
            draft = Err(RoomError::Busy);
        }
        if let MemberAction::SetState { data, .. } = &mut action {
            draft = draft.and_then(|bytes| self.append_part(bytes, data));
            if let (Ok(bytes), false) = (&draft, has_more) {
                *data = StateBytes(bytes.as_slice().into());
            }
        }
        let refusal = draft.as_ref().err().copied();
        intake.draft = has_more.then_some((id, draft));
        if !is_admitted {
            // Only excess requests count as ordinary messages. That throttles a flood, and never
            // delays the PINGs of a client that keeps to the limit.
            state.charge_message();
        }
        if has_more {
            return Next::Continue;
        }
        if let Some(why) = refusal.or(action.check_limits().err()) {
            self.server.metrics.room_requests.with_label_values(&[why.as_str()]).inc();
            return self.send(&done_line(id, Err(why))).await;
        }
        let command = Command::Room(Box::new(MemberCommand::new(self.session(), id, action)));
        self.submit_with_timeout(state.after_connect(command)).await
    }

    fn append_part(&self, mut bytes: Vec<u8>, part: &StateBytes) -> Result<Vec<u8>, RoomError> {
        if self.server.rooms.options().is_state_off {
            return Err(RoomError::Disabled);
        }
        if bytes.len() + part.0.len() > ROOM_STATE_BYTES_MAX {
            return Err(RoomError::TooLarge);
        }
        bytes.extend_from_slice(&part.0);
        Ok(bytes)
    }
}
