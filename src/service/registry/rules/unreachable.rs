//! Places a newcomer between two neighbours that cannot reach each other (rule 27).
//!
//! Behind the tip, the newcomer would only extend the half of the chain that is split off, and
//! might not reach the tip either. In the gap it may reach both neighbours and so reconnect the
//! chain. No link ends for this, so a false report cannot displace a client.

use crate::{
    base::ids::Part,
    registry::{Cause, ChainKey, LinkedBy, PendingRef, Registry, Serial},
};

/// Two neighbours that a hold-down separates.
#[derive(Clone, Copy, Debug)]
pub(in crate::registry) struct UnreachableGap {
    earlier: Serial,
    later: Serial,
}

impl Registry {
    /// If the path's last gap is between unreachable neighbours, cuts off the later neighbour and
    /// all clients behind it, so that the next client joins in the gap. [`Self::close_gap`] must
    /// follow.
    pub(in crate::registry) fn open_gap(&mut self, chain: &ChainKey) -> Option<UnreachableGap> {
        let known = self.chain(chain).filter(|known| known.has_hold_downs())?;
        let (_, tip) = known.path_ends()?;
        let (later, Part::Tail) = known.next_request((tip, Part::Head), false)? else {
            return None;
        };
        let earlier = known.neighbour(later, Part::Tail)?;
        self.pending_request(PendingRef::Side(earlier, Part::Head))?;
        self.hold_down_between(earlier, later)?;
        if !self.has_ice(earlier) && !self.has_ice(later) {
            return None;
        }
        self.cut(chain, later, tip, Cause::Lost);
        Some(UnreachableGap { earlier, later })
    }

    /// Reattaches the clients behind the newcomer. Its tail is linked first, as in any other join.
    pub(in crate::registry) fn close_gap(
        &mut self,
        chain: &ChainKey,
        gap: Option<UnreachableGap>,
        newcomer: Serial,
    ) {
        let Some(UnreachableGap { earlier, later }) = gap else { return };
        let head = PendingRef::Side(earlier, Part::Head);
        self.link_or_offer(head, PendingRef::Side(newcomer, Part::Tail), LinkedBy::Join);
        self.reattach_run(chain, later);
    }
}
