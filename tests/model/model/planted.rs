//! Planted bugs, which test the generated sequences themselves. With such a bug in the model, some
//! sequence must show a difference between the model and the registry.

/// A bug that is injected into the model on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Planted {
    /// No bug: the model follows the specification.
    #[default]
    Nothing,
    /// Abandoned clients are evicted no sooner than others.
    AbandonedStay,
    /// A late request is treated as a fresh request.
    AgesIgnored,
    /// A hold-down applies although no other client could take the place.
    EndsHeldDown,
    /// A client without a session is abandoned although its neighbour is connected.
    NeighboursIgnored,
    /// A RECONNECT with a client's earlier repair id reports its current partner.
    OldIdsCount,
    /// A probed client keeps its asks.
    ProbedTipsAsk,
    /// A relink counts as short for 60 s even for protocol 2 clients, instead of 10 s.
    WorkingLinksDoubted,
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
    /// The oldest cached answer is evicted, regardless of which source has the most answers.
    AnswersByAge,
    /// Waiting clients are evicted as readily as silent clients.
    AskingGo,
    /// Waiting clients are never evicted for a newcomer from another source.
    AskingStay,
    /// Quotas apply even while a table is less than half full.
    BoundedAlways,
    /// A client without a partner is removed when its connections break, unless it was reported.
    BreaksForget,
    /// Clients that are cut off are evicted first.
    CutOffGo,
    /// A newcomer is refused when the registry is full.
    FullRefuses,
    /// The operator's own networks have quotas too.
    LocalsBounded,
    /// A hold-down starts again with each new ask.
    DoubtsAnew,
    /// A hold-down lasts 5 s, regardless of the link's duration.
    DoubtsAreShort,
    /// One neighbour's hold-down is enough to cut a client off.
    DoubtsCutAlone,
    /// The first report already causes a hold-down, without a relink.
    DoubtsFromTheFirst,
    /// There are no hold-downs.
    DoubtsNever,
    /// A cut-off run is not split behind a waiting head, even if the next tail holds it down.
    FrontsHold,
    /// A newcomer always joins at the tip.
    GapsStay,
    /// A member that returns gets its old place in the list.
    HostsComeBack,
    /// A socket that was paired by a repair id asks for another partner when its client joins.
    JoinersForget,
    /// Clients that have lost their partners are evicted as early as clients that never had any.
    LosersLone,
    /// Link numbers do not increase.
    LinksGoBack,
    /// A waiting newcomer counts as a witness of a gap (9).
    NewcomersCut,
    /// An offer stands for 60 s instead of 5 s.
    OffersLast,
    /// An expired offer causes no hold-down, so the same neighbour gets the same offer again.
    OffersRenew,
    /// A CONNECT with a stale `seq` is accepted.
    OldSeqs,
    /// A source's oldest client is evicted, instead of its newest.
    OldestGoes,
    /// Reported clients are evicted before the clients of a larger source.
    ReportedGo,
    /// A client without a partner is removed after the retention, which is too early (18).
    ReportedSoonForgotten,
    /// A reset cancels an offer at once, although the client may have read it.
    ResetsFree,
    /// Secrets are compared only by the first byte of their hashes.
    SecretsByPrefix,
    /// An IPv6 /48 has no quota; only each of its sources has.
    SitesUnbounded,
    /// A signal or a path report counts whatever its link number.
    StaleSignalsPass,
    /// A disconnect ends the links of its client.
    SuspectsTear,
    /// Among equally large sources, the highest address loses an entry.
    TiesByAddress,
    /// Among equally large sources, the tip's source is not passed over.
    TipsGo,
}

impl Planted {
    /// The bugs in eviction (19), and in how long a client without a partner is kept (18).
    pub(crate) const OF_ROOM: [Self; 14] = [
        Self::AnswersByAge,
        Self::AskingGo,
        Self::AskingStay,
        Self::BoundedAlways,
        Self::CutOffGo,
        Self::FullRefuses,
        Self::LocalsBounded,
        Self::LosersLone,
        Self::OldestGoes,
        Self::ReportedGo,
        Self::ReportedSoonForgotten,
        Self::SitesUnbounded,
        Self::TiesByAddress,
        Self::TipsGo,
    ];

    /// The bugs in hold-downs and obstacles (7 and 8).
    pub(crate) const OF_DOUBT: [Self; 5] = [
        Self::DoubtsAnew,
        Self::DoubtsAreShort,
        Self::DoubtsCutAlone,
        Self::DoubtsFromTheFirst,
        Self::DoubtsNever,
    ];

    /// The bugs in what rules version 3 adds.
    pub(crate) const OF_CHURN: [Self; 7] = [
        Self::AbandonedStay,
        Self::AgesIgnored,
        Self::EndsHeldDown,
        Self::NeighboursIgnored,
        Self::OldIdsCount,
        Self::ProbedTipsAsk,
        Self::WorkingLinksDoubted,
    ];

    /// The bugs in what rules versions 4 and 5 add.
    pub(crate) const OF_ICE: [Self; 3] =
        [Self::GapsStay, Self::HostsComeBack, Self::StaleSignalsPass];

    /// The bugs in what rules version 6 adds.
    pub(crate) const OF_OUTAGES: [Self; 3] =
        [Self::ExcusedAreCut, Self::LostEndsStay, Self::ProbesStop];

    /// The bugs in what rules version 7 adds.
    pub(crate) const OF_KEYS: [Self; 2] = [Self::KeysStay, Self::StrictAdmitsAll];

    /// The bugs in the handling of protocol 2 clients (21).
    pub(crate) const OF_SECRETS: [Self; 4] =
        [Self::LinksGoBack, Self::OldSeqs, Self::SecretsByPrefix, Self::SuspectsTear];

    /// The bugs that let one client harm another.
    pub(crate) const OF_LIVES: [Self; 7] = [
        Self::BreaksForget,
        Self::DoubtsNever,
        Self::FrontsHold,
        Self::JoinersForget,
        Self::NewcomersCut,
        Self::OffersLast,
        Self::ResetsFree,
    ];
}
