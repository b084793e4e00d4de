//! The EMNet address book: stores an address under a short id, and returns it once (rule 20). It is
//! independent of chains.

use crate::{
    base::ids::{PeerId, SessionId, Source},
    registry::{AfterSend, Message, Peer, Record, Registry},
};

impl Registry {
    pub(in crate::registry) fn add_peer(
        &mut self,
        session: SessionId,
        source: Source,
        address: &str,
        candidate: PeerId,
    ) {
        self.admit_peer(source);
        let message = match self.free_peer_id(candidate) {
            Some(id) => {
                let until = self.now().plus_ms(self.policy().retention_ms);
                let peer = Peer {
                    id,
                    source,
                    address: address.to_owned(),
                    until,
                    #[cfg(feature = "test-rules")]
                    made_by: self.mark_peer(),
                };
                self.insert(Record::Peer(peer));
                Message::PeerAdded { id }
            }
            None => Message::PeerFailed,
        };
        self.tell(session, message, AfterSend::Stay);
    }

    pub(in crate::registry) fn take_peer(&mut self, session: SessionId, id: PeerId) {
        let taken = self.index.peers.get(&id).copied().and_then(|serial| self.remove(serial));
        let message = match taken {
            Some(Record::Peer(peer)) => Message::PeerFound { address: peer.address },
            Some(
                Record::Account(_)
                | Record::Client(_)
                | Record::Caller(_)
                | Record::Answer(_)
                | Record::Section(_)
                | Record::Terms(_)
                | Record::Farewells(_)
                | Record::Replaced(_)
                | Record::Room(_)
                | Record::Attributes(_),
            )
            | None => Message::PeerFailed,
        };
        self.tell(session, message, AfterSend::Stay);
    }

    /// Returns the candidate, or the next id after it that is free.
    fn free_peer_id(&self, candidate: PeerId) -> Option<PeerId> {
        if self.index.peers.len() >= PeerId::COUNT as usize {
            return None;
        }
        let mut free = candidate.0 % PeerId::COUNT;
        while self.index.peers.contains_key(&PeerId(free)) {
            free = (free + 1) % PeerId::COUNT;
        }
        Some(PeerId(free))
    }
}
