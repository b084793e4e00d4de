//! Converts clients' messages into registry commands, hashing secrets and tokens on the way.

use std::net::IpAddr;

use ring::digest::{Context, SHA256};

use super::Rejection;
use crate::{
    base::{
        ids::{ChainName, HeadAddr, PeerId, SessionId, Source, TailAddr},
        runtime,
    },
    registry::{Command, Message, Profile, SecretHash, SignIn},
    wire::{
        AddressPolicy, Object, chain::ConnectRequest, decoder::WireEvent, emnet::PeerRequest,
        repair::ReconnectRequest, v2::Connect,
    },
};

/// A parsed client request.
#[derive(Debug)]
pub(super) enum ClientRequest {
    /// A command to propose to the registry.
    Command(Command),
    /// An EMNet request that is answered without the registry.
    Answer(Message),
    /// The first message of a client of protocol 2.
    V2(WireEvent),
}

impl ClientRequest {
    /// Reads a request to the chain server, sent over `session` from this address to the port of
    /// `chain`.
    pub(super) fn connect(
        object: &Object,
        session: SessionId,
        from: IpAddr,
        policy: AddressPolicy,
        chain: &ChainName,
    ) -> Result<Self, Rejection> {
        let request = ConnectRequest::parse(object, policy, from);
        let ConnectRequest { head, tail } = request.map_err(Rejection::Ignored)?;
        let (source, chain) = (Source::of(from), chain.clone());
        Ok(Self::Command(Command::Connect { session, source, chain, head, tail }))
    }

    /// Reads a request to the repair server.
    pub(super) fn reconnect(
        object: &Object,
        session: SessionId,
        from: IpAddr,
        policy: AddressPolicy,
    ) -> Result<Self, Rejection> {
        let request = ReconnectRequest::parse(object, policy, from);
        let ReconnectRequest { id, orphan } = request.map_err(Rejection::Ignored)?;
        Ok(Self::Command(Command::Reconnect { session, source: Source::of(from), id, orphan }))
    }

    /// Parses an EMNet request. An invalid request is answered with FAILED instead of being
    /// ignored.
    pub(super) fn emnet(object: &Object, session: SessionId, from: IpAddr) -> Self {
        match PeerRequest::parse(object) {
            Ok(PeerRequest::AddPeer(address)) => {
                let (source, candidate) = (Source::of(from), random_peer_id());
                Self::Command(Command::AddPeer { session, source, address, candidate })
            }
            Ok(PeerRequest::AskIp(id)) => Self::Command(Command::AskIp { session, id }),
            Err(_) => Self::Answer(Message::PeerFailed),
        }
    }
}

/// Builds the request for a protocol 2 CONNECT that arrived at the port of chain `own`. If
/// `are_listed`, the chain must have a join policy, unless it is `own` or the default chain.
pub(crate) fn sign_in(
    connect: Connect,
    (head, tail): (HeadAddr, TailAddr),
    session: SessionId,
    source: Source,
    (own, are_listed): (&ChainName, bool),
) -> SignIn {
    let chain = connect.chain().unwrap_or_else(|| own.clone());
    let Connect { secret, token, seq, name, key, data, .. } = connect;
    let is_given = chain.0.is_empty() || chain == *own;
    SignIn {
        session,
        source,
        secret: hash_of(&chain, &secret.0),
        token: (!token.0.is_empty()).then(|| hash_of(&chain, &token.0)),
        needs_terms: are_listed && !is_given,
        chain,
        head,
        tail,
        seq,
        profile: Profile { name, key, data, has_ice: true, ..Profile::default() },
    }
}

/// Returns the hash under which the registry stores a secret or a token: the SHA-256 of the chain's
/// name, a zero byte and the secret. A name contains no zero byte. A numbered room uses the name of
/// its pool, so that a secret is known whichever of the two its CONNECT names.
pub fn hash_of(chain: &ChainName, secret: &str) -> SecretHash {
    let mut hash = Context::new(&SHA256);
    for part in [chain.pool_or_self().as_bytes(), &[0], secret.as_bytes()] {
        hash.update(part);
    }
    SecretHash(hash.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// The id is drawn here and replicated in the log, so that all replicas agree.
fn random_peer_id() -> PeerId {
    let random = runtime::random().expect("the kernel's random numbers do not run out");
    PeerId(u32::try_from(random % u128::from(PeerId::COUNT)).expect("it is below a million"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_ids_stay_below_a_million_and_differ() {
        let ids: std::collections::BTreeSet<_> = (0..64).map(|_| random_peer_id()).collect();
        assert!(ids.len() > 32 && ids.iter().all(|id| id.0 < PeerId::COUNT));
    }
}
