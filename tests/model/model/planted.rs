//! Planted bugs, which test the generated sequences themselves. With such a bug in the model, some
//! sequence must show a difference between the model and the registry.

/// A bug that is injected into the model on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Planted {
    /// No bug: the model follows the specification.
    #[default]
    Nothing,
    /// Abandoned clients are not evicted before other clients.
    AbandonedStay,
    /// A late request is treated as a fresh request.
    AgesIgnored,
    /// A hold-down applies although no other client could replace the held-down neighbour.
    EndsHeldDown,
    /// A client without a session is abandoned although its neighbour is connected.
    NeighboursIgnored,
    /// A RECONNECT with an earlier repair id counts as a report that the new partner is lost.
    OldIdsCount,
    /// A probed client keeps its pending requests.
    ProbedTipsAsk,
    /// A relink counts as short for 60 s even for protocol 2 clients, instead of 10 s.
    WorkingLinksHeldDown,
    /// A deserted client is cut off although it is excused.
    ExcusedAreCut,
    /// Silent clients at the end of the path stay there.
    LostEndsStay,
    /// Only reported clients are probed.
    ProbesStop,
    /// A resume without keys keeps the earlier keys.
    KeysStay,
    /// A strict chain admits clients without keys.
    StrictAdmitsAll,
    /// A plain JSON client joins the chain of the nodes.
    KindsMix,
    /// A RECONNECT for a node's socket waits for its repair id.
    IdsReachNodes,
    /// The upgrade to version 14 leaves the stored chains as they are.
    RoomsStayMixed,
    /// The oldest cached answer is evicted, whichever network has the most answers.
    AnswersByAge,
    /// The answers for a removed client's sockets stay cached.
    AnswersOutliveClients,
    /// Waiting clients are evicted as readily as silent clients.
    WaitingEvictedEarly,
    /// Waiting clients are never evicted for a newcomer from another source.
    WaitingNeverEvicted,
    /// Quotas apply even while a table is less than half full.
    BoundedAlways,
    /// A client without a partner is removed when its connections break, unless it was reported.
    BreaksForget,
    /// Clients that are cut off are evicted first.
    CutOffEvictedFirst,
    /// A newcomer is refused when the registry is full.
    FullRefuses,
    /// The operator's own networks have quotas too.
    LocalsBounded,
    /// A hold-down starts again with each new request.
    HoldDownRestarts,
    /// A hold-down lasts 5 s, regardless of the link's duration.
    HoldDownTooShort,
    /// One neighbour's hold-down cuts a client off even if the other neighbour has not parted from
    /// the client.
    HoldDownCutsAlone,
    /// The first report already causes a hold-down, without a relink.
    HoldDownOnFirstReport,
    /// There are no hold-downs.
    NoHoldDowns,
    /// A waiting head keeps its cut-off run whole, even if the next waiting tail has a hold-down.
    FrontsHold,
    /// A newcomer always joins at the tip, even if two neighbours cannot reach each other.
    GapsStay,
    /// A former member that returns gets its old rank.
    HostsComeBack,
    /// A socket that was paired by a repair id asks for another partner when its client joins.
    JoinersForget,
    /// Clients that have lost their partners are evicted as early as clients that never had any.
    LostCountAsLone,
    /// Link numbers do not increase.
    LinksGoBack,
    /// A waiting newcomer counts as a witness of a gap (rule 9).
    NewcomersCut,
    /// An offer times out after 60 s instead of 5 s.
    OffersLast,
    /// An expired offer causes no hold-down, so the same neighbour gets the same offer again.
    OffersRenew,
    /// A CONNECT with a stale `seq` is accepted.
    OldSeqs,
    /// A source's oldest client is evicted, instead of its newest.
    OldestEvicted,
    /// Reported clients are evicted before the clients of a larger network.
    ReportedEvictedFirst,
    /// A client without a partner is removed too early, after `retention_ms` (rule 18).
    ReportedSoonForgotten,
    /// A reset cancels an offer at once, although the client may have read it.
    ResetsFree,
    /// Secrets are compared only by the first byte of their hashes.
    SecretsByPrefix,
    /// Only single sources have a quota, and an IPv6 /48 has none.
    SitesUnbounded,
    /// A signal or a path report is accepted even if it has a stale link number.
    StaleSignalsPass,
    /// A disconnect ends the links of its client.
    SuspectsTear,
    /// Among equally large networks, the highest address loses an entry.
    TiesByAddress,
    /// Among equally large networks, eviction does not spare the tip.
    TipEvicted,
}

impl Planted {
    /// The bugs in eviction (rule 19), and in the timeout of a client without a partner (rule 18).
    pub(crate) const EVICTION_BUGS: [Self; 14] = [
        Self::AnswersByAge,
        Self::WaitingEvictedEarly,
        Self::WaitingNeverEvicted,
        Self::BoundedAlways,
        Self::CutOffEvictedFirst,
        Self::FullRefuses,
        Self::LocalsBounded,
        Self::LostCountAsLone,
        Self::OldestEvicted,
        Self::ReportedEvictedFirst,
        Self::ReportedSoonForgotten,
        Self::SitesUnbounded,
        Self::TiesByAddress,
        Self::TipEvicted,
    ];

    /// The bugs in hold-downs, and in cutting off obstacles (rules 7 and 8).
    pub(crate) const HOLD_DOWN_BUGS: [Self; 5] = [
        Self::HoldDownRestarts,
        Self::HoldDownTooShort,
        Self::HoldDownCutsAlone,
        Self::HoldDownOnFirstReport,
        Self::NoHoldDowns,
    ];

    /// The bugs in the features of rules version 3.
    pub(crate) const CHURN_BUGS: [Self; 7] = [
        Self::AbandonedStay,
        Self::AgesIgnored,
        Self::EndsHeldDown,
        Self::NeighboursIgnored,
        Self::OldIdsCount,
        Self::ProbedTipsAsk,
        Self::WorkingLinksHeldDown,
    ];

    /// The bugs in the features of rules versions 4 and 5.
    pub(crate) const ICE_BUGS: [Self; 3] =
        [Self::GapsStay, Self::HostsComeBack, Self::StaleSignalsPass];

    /// The bugs in the features of rules version 6.
    pub(crate) const OUTAGE_BUGS: [Self; 3] =
        [Self::ExcusedAreCut, Self::LostEndsStay, Self::ProbesStop];

    /// The bugs in the features of rules version 7.
    pub(crate) const KEY_BUGS: [Self; 2] = [Self::KeysStay, Self::StrictAdmitsAll];

    /// The bugs in keeping nodes and plain JSON clients apart (rule 45).
    pub(crate) const SEPARATION_BUGS: [Self; 3] =
        [Self::KindsMix, Self::IdsReachNodes, Self::RoomsStayMixed];

    /// The bugs in the handling of protocol 2 clients (rule 21).
    pub(crate) const PROTOCOL_2_BUGS: [Self; 4] =
        [Self::LinksGoBack, Self::OldSeqs, Self::SecretsByPrefix, Self::SuspectsTear];

    /// The bugs that let one client harm another.
    pub(crate) const HARMFUL_BUGS: [Self; 7] = [
        Self::BreaksForget,
        Self::NoHoldDowns,
        Self::FrontsHold,
        Self::JoinersForget,
        Self::NewcomersCut,
        Self::OffersLast,
        Self::ResetsFree,
    ];
}
