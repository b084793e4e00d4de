//! Connection limits of the raft port. Connections that have not completed the handshake share a
//! few slots. When the slots are full, the oldest connection of the busiest address or network is
//! evicted, so a flood from one address cannot lock out a returning member. Established connections
//! are never evicted.

use std::{
    convert::Infallible,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::oneshot;

use crate::{
    base::{ids::Source, limits::RPC_CONNECTIONS_MAX, mutex},
    net::{
        eviction::{Arrival, EvictionQueue},
        fd_budget::FdBudget,
    },
};

/// Counts the connections of the raft port.
#[derive(Debug)]
pub(super) struct Slots {
    strangers_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The connections that have not completed the handshake. Dropping a sender evicts its
    /// connection.
    strangers: EvictionQueue<oneshot::Sender<Infallible>>,
    introduced: usize,
}

/// One connection's slot, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    of: Arc<Slots>,
    hold: HeldSlot,
    /// Resolves when the connection is evicted.
    evicted: oneshot::Receiver<Infallible>,
}

#[derive(Debug)]
enum HeldSlot {
    Stranger(Arrival),
    Introduced,
    Nothing,
}

impl Slots {
    /// Creates as many slots as the process's budget of file descriptors allows.
    pub(super) fn new() -> Arc<Self> {
        Self::with(FdBudget::of_this_process().strangers)
    }

    fn with(strangers_max: usize) -> Arc<Self> {
        Arc::new(Self { strangers_max, state: Mutex::default() })
    }

    /// Returns whether another connection may be accepted. `connections` includes evicted
    /// connections that still hold a descriptor.
    pub(super) fn has_room(&self, connections: usize) -> bool {
        connections.saturating_sub(self.state().introduced) <= self.strangers_max
    }

    /// Gives a new connection a slot, evicting another unauthenticated connection if necessary.
    pub(super) fn admit(self: &Arc<Self>, from: IpAddr) -> ConnectionSlot {
        let (slot, evicted) = oneshot::channel();
        let mut state = self.state();
        // An evicted connection holds its descriptor until its task runs. A quarter of the slots is
        // reserved for such connections, so that a flood does not make the listener wait for each.
        let kept = self.strangers_max - self.strangers_max / 4;
        while state.strangers.len() >= kept
            && let Some(oldest) = state.strangers.oldest_of_largest()
        {
            state.strangers.leave(oldest);
        }
        let arrival = state.strangers.enter(Source::of(from), slot);
        ConnectionSlot { of: Arc::clone(self), hold: HeldSlot::Stranger(arrival), evicted }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        mutex::lock(&self.state)
    }
}

impl ConnectionSlot {
    /// Waits until the connection is evicted.
    pub(super) async fn evicted(&mut self) {
        let _ = (&mut self.evicted).await;
    }

    /// Marks the handshake as complete. Returns false if the connection was evicted, or too many
    /// are established.
    pub(super) fn introduce(&mut self) -> bool {
        let mut state = self.of.state();
        let HeldSlot::Stranger(arrival) = std::mem::replace(&mut self.hold, HeldSlot::Nothing)
        else {
            return false;
        };
        let is_held = state.strangers.leave(arrival).is_some();
        if is_held && state.introduced < RPC_CONNECTIONS_MAX {
            state.introduced += 1;
            self.hold = HeldSlot::Introduced;
            return true;
        }
        false
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut state = self.of.state();
        match self.hold {
            HeldSlot::Stranger(arrival) => drop(state.strangers.leave(arrival)),
            HeldSlot::Introduced => state.introduced -= 1,
            HeldSlot::Nothing => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn is_evicted(slot: &mut ConnectionSlot) -> bool {
        slot.evicted().now_or_never().is_some()
    }

    #[test]
    fn only_unauthenticated_connections_are_evicted() {
        let slots = Slots::with(3);
        let [member, flood] = [[198, 51, 100, 2], [203, 0, 113, 66]].map(IpAddr::from);
        let mut first = slots.admit(member);
        let mut strangers: Vec<_> = (0..9).map(|_| slots.admit(flood)).collect();
        assert!(!is_evicted(&mut first) && first.introduce());
        assert_eq!(strangers.iter_mut().filter_map(|it| is_evicted(it).then_some(())).count(), 7);
        assert!(!strangers[0].introduce() && strangers[8].introduce());
        assert!(slots.has_room(5) && !slots.has_room(6), "two are introduced");
        let mut second = slots.admit(member);
        let more: Vec<_> = (0..9).map(|_| slots.admit(flood)).collect();
        assert!(!is_evicted(&mut second) && slots.state().introduced == 2);
        drop((first, second, strangers, more));
        let state = slots.state();
        assert_eq!((state.strangers.len(), state.introduced), (0, 0));
    }

    #[test]
    fn established_raft_connections_are_limited() {
        let slots = Slots::with(3);
        let mut introduced = Vec::new();
        for _ in 0..RPC_CONNECTIONS_MAX {
            let mut slot = slots.admit([198, 51, 100, 2].into());
            assert!(slot.introduce());
            introduced.push(slot);
        }
        assert!(!slots.admit([198, 51, 100, 2].into()).introduce());
        introduced.pop();
        assert!(slots.admit([198, 51, 100, 2].into()).introduce());
    }
}
