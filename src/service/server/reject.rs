//! How a session reports a rejection, with all that it knows of its client.

use tokio::select;

use super::{Rejection, counters::SessionProtocol, session::Session};
use crate::{
    base::{
        ids::{ChainName, Source},
        limits::PROFILE_NAME_BYTES_MAX,
    },
    registry::Player,
    wire::Object,
};

impl Session {
    pub(super) fn reject(&self, why: Rejection) {
        let player = self.connection.applicant().or_else(|| self.member()).unwrap_or_else(|| {
            // A plain JSON client names no room, but gets the room of its port.
            let is_plain = matches!(why, Rejection::Ignored(_) | Rejection::PlainWithoutToken);
            let room = is_plain.then(|| self.server.chain.clone());
            Player { room, ..Player::at(Source::of(self.permit.from())) }
        });
        self.registration.refusals().record(&self.connection, player, &why);
    }

    /// Returns the client that a protocol 2 session represents.
    fn member(&self) -> Option<Player> {
        self.labels.filter(|labels| labels.protocol == SessionProtocol::V2)?;
        self.server.read_replica(|it, _| it.player(it.account_at(self.session())?.client))
    }

    /// Keeps the name and the room of a CONNECT for the record of a refusal. It takes them before
    /// any check, so that the sender of an invalid CONNECT can be found too.
    pub(super) fn note_applicant(&self, message: &Object) {
        if message.text("msg") != Some("CONNECT") {
            return;
        }
        let name = message.text("name").unwrap_or_default();
        let room = message.text("chain").filter(|name| !name.is_empty());
        self.connection.set_applicant(Some(Player {
            room: room.map_or_else(|| Some(self.server.chain.clone()), ChainName::parse),
            name: name[..name.floor_char_boundary(PROFILE_NAME_BYTES_MAX)].into(),
            ..Player::at(Source::of(self.permit.from()))
        }));
    }

    /// Leaves a TLS handshake unanswered until the client gives up. A node that gets no answer
    /// tells its user that the instance may have no certificate, which it does not after a close.
    pub(super) async fn refuse_tls(&self) {
        self.reject(Rejection::TlsOff);
        let (deadline, mut discard) =
            (self.server.options.borrow().first_message_deadline, |_: &[u8]| {});
        select! {
            _ = self.connection.next_command() => {}
            () = self.drain(deadline, &mut discard) => {}
        }
    }
}
