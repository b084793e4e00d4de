//! A transport wrapper that performs the handshake on every new connection, and dials each member
//! at the address in the current membership. If that fails, it tries the address in the configured
//! member list ([`listed`](crate::cluster::identity::listed)).

use std::{io, net::SocketAddr, sync::Arc};

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::handshaker::{HANDSHAKE_TIMEOUT, Handshaker, Roster};
use crate::{
    base::ids::InstanceId,
    cluster::rpc::transport::{Lane, Stream, Transport},
    storage::raft_types::Member,
};

/// A transport that performs the handshake on each connection.
pub(crate) struct VerifiedTransport {
    transport: Arc<dyn Transport>,
    handshaker: Handshaker,
    /// Whether it dials members at their addresses in the current membership.
    follows_membership: bool,
}

impl std::fmt::Debug for VerifiedTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Greeted").field("greeter", &self.handshaker).finish()
    }
}

impl VerifiedTransport {
    /// Wraps `transport`, so that each of its connections begins with the handshake.
    pub(crate) fn new(transport: Arc<dyn Transport>, handshaker: Handshaker) -> Self {
        Self { transport, handshaker, follows_membership: true }
    }

    fn current(&self, target: InstanceId, member: &Member) -> Member {
        if !self.follows_membership {
            return member.clone();
        }
        let roster = self.handshaker.roster();
        let roster = roster.borrow();
        roster.get(&target).unwrap_or(member).clone()
    }
}

/// Waits for a connection, and performs the dialler's side of the handshake on it.
async fn verify(
    connecting: BoxFuture<'static, io::Result<Box<dyn Stream>>>,
    handshaker: &Handshaker,
    target: InstanceId,
    lane: Lane,
    is_members_address: bool,
) -> io::Result<Box<dyn Stream>> {
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "no response to the handshake"));
    let mut stream = connecting.await?;
    let handshake = handshaker.initiate_at(&mut stream, target, lane, is_members_address);
    timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(late)?;
    Ok(stream)
}

impl Transport for VerifiedTransport {
    fn connect(
        &self,
        target: InstanceId,
        member: &Member,
        lane: Lane,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let member = self.current(target, member);
        let connecting = self.transport.connect(target, &member, lane);
        let (handshaker, follows_membership) = (self.handshaker.clone(), self.follows_membership);
        let transport = Arc::clone(&self.transport);
        Box::pin(async move {
            let opened = verify(connecting, &handshaker, target, lane, lane != Lane::Probe).await;
            if !follows_membership {
                return opened;
            }
            let listed = handshaker.peers().listed();
            let Err(error) = opened else {
                listed.record_use(target, false);
                return opened;
            };
            if let Some(address) = listed.other_than(target, &member.raft_addr) {
                let connecting = transport.connect(target, &Member::at(address), lane);
                if let Ok(stream) = verify(connecting, &handshaker, target, lane, false).await {
                    listed.record_use(target, true);
                    return Ok(stream);
                }
            }
            // Report the failure at the recorded address, which is the address that operators see.
            if error.kind() != io::ErrorKind::ConnectionAborted {
                handshaker.peers().not_reached(target, &error.to_string());
            }
            Err(error)
        })
    }

    fn exactly(&self) -> Option<Arc<dyn Transport>> {
        let transport = self.transport.exactly().unwrap_or_else(|| Arc::clone(&self.transport));
        Some(Arc::new(Self {
            transport,
            handshaker: self.handshaker.clone(),
            follows_membership: false,
        }))
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, Vec<SocketAddr>> {
        self.transport.resolve(address)
    }

    fn uses_fallback(&self, target: InstanceId) -> bool {
        self.transport.uses_fallback(target) || self.handshaker.peers().listed().is_in_use(target)
    }

    fn ended(&self, target: InstanceId, is_missed: bool) {
        self.handshaker.peers().ended(target, is_missed);
    }

    fn arrival(&self, target: InstanceId) -> BoxFuture<'static, ()> {
        Box::pin(self.handshaker.peers().arrival(target))
    }

    fn moved(&self, target: InstanceId, member: &Member) -> BoxFuture<'static, ()> {
        let before = self.current(target, member);
        let handshaker = self.handshaker.clone();
        Box::pin(async move {
            let is_elsewhere = |roster: &Roster| {
                roster.get(&target).is_some_and(|now| now.raft_addr != before.raft_addr)
            };
            handshaker.wait_for_roster(is_elsewhere).await;
        })
    }
}
