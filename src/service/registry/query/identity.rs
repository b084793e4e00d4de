//! Looks up the keys of a chain's clients, and the members with which a client may open a direct
//! link. Every query is limited to the requester's own chain.

use crate::{
    base::{
        ids::{Part, SessionId, Socket},
        limits::{PEER_DRAWS_MAX, PEERS_LISTED_MAX},
        vicinity::Vicinity,
    },
    registry::{Account, AddressedSignal, IssuerSeed, KeyBinding, Registry, Serial},
};

impl Account {
    fn has_direct_links(&self) -> bool {
        self.keys.as_ref().is_some_and(|it| it.has_direct_links)
    }
}

impl Registry {
    /// Returns the seed of the cluster's key for certificates, if it has been set.
    pub(crate) fn issuer(&self) -> Option<IssuerSeed> {
        self.dataset.meta.issuer
    }

    /// Returns the keys of a client of the asker's chain, present or absent.
    pub(crate) fn keys_of(&self, asker: &Account, node: Serial) -> KeyBinding {
        match self.account_of(node).filter(|account| account.chain == asker.chain) {
            Some(Account { keys: Some(bound), .. }) => KeyBinding::Bound(bound.keys),
            Some(Account { keys: None, .. }) => KeyBinding::Keyless,
            None if node < self.dataset.meta.next_serial => KeyBinding::Gone,
            None => KeyBinding::Unassigned,
        }
    }

    /// Returns the accounts of a session's client and of `other`, if the two may open a direct
    /// link.
    pub(crate) fn direct_pair(&self, session: SessionId, other: Serial) -> Option<[&Account; 2]> {
        self.member_pair(session, other).filter(|it| it.iter().all(|it| it.has_direct_links()))
    }

    /// Returns the accounts of a session's client and of `other`, if that is another client of the
    /// same room.
    fn member_pair(&self, session: SessionId, other: Serial) -> Option<[&Account; 2]> {
        let (own, other) = (self.account_at(session)?, self.account_of(other)?);
        (own.client != other.client && own.chain == other.chain).then_some([own, other])
    }

    /// Addresses a session's signal to the member `to`. Returns `None` if the two may not open a
    /// direct link, or if the recipient has no session. A parcel discloses no address, and so may
    /// pass between any two members.
    pub(crate) fn route_member_signal(
        &self,
        session: SessionId,
        to: Serial,
        data: String,
    ) -> Option<AddressedSignal> {
        let ([own, other], socket) = if AddressedSignal::parcel_in(&data).is_some() {
            (self.member_pair(session, to)?, Socket::placeholder(0, Part::Head))
        } else {
            let pair = self.direct_pair(session, to)?;
            (pair, self.client(pair[0].client)?.head.0.clone())
        };
        let (from, vicinity) = (own.client, Vicinity::Unknown);
        Some(AddressedSignal { session: other.session?, to, from, socket, data, vicinity })
    }

    /// Brings a routed signal up to date. Returns whether its session still represents its
    /// recipient.
    pub(crate) fn refresh_member_signal(&self, signal: &mut AddressedSignal) -> bool {
        let pair = if AddressedSignal::parcel_in(&signal.data).is_some() {
            self.member_pair(signal.session, signal.from)
        } else {
            signal.vicinity = self.vicinity([signal.from, signal.to]);
            self.direct_pair(signal.session, signal.from)
        };
        pair.is_some_and(|[own, _]| own.client == signal.to)
    }

    /// Returns a uniform sample of the other connected members that accept direct links, and the
    /// total number of members. `draw` must return a random number below its argument. This visits
    /// a bounded number of members, each in O(log n).
    pub(crate) fn sample_peers(
        &self,
        asker: &Account,
        mut draw: impl FnMut(u64) -> u64,
    ) -> (Vec<Serial>, u64) {
        let Some(chain) = self.index.chains.of_nodes(&asker.chain) else { return (Vec::new(), 0) };
        let count = chain.ranks.len();
        let mut drawn = Vec::new();
        let places = (0..count.min(PEER_DRAWS_MAX)).map(|taken| {
            // Draw among the remaining positions, and then skip over the positions that were
            // already drawn, so that no member is drawn twice.
            let skip = |place, earlier: &u64| place + u64::from(*earlier <= place);
            let place = drawn.iter().fold(draw(count - taken), skip);
            drawn.insert(drawn.partition_point(|earlier| *earlier < place), place);
            place
        });
        let members = places.filter_map(|place| self.member_at(chain.ranks.nth(place)?));
        let peers = members.filter(|it| {
            it.client != asker.client
                && it.is_present()
                && it.session.is_some()
                && it.has_direct_links()
        });
        (peers.map(|it| it.client).take(PEERS_LISTED_MAX).collect(), count)
    }
}
