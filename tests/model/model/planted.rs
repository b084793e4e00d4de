//! Mistakes that show that the sequences find what they are for: with one in the model, the
//! registry must seem wrong.

/// A mistake that is built into the model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Planted {
    /// None: this is the page.
    #[default]
    Nothing,
    /// Abandoned clients are evicted no sooner than others.
    AbandonedStay,
    /// A late request is treated as a fresh one.
    AgesIgnored,
    /// A hold-down applies although no other client could take the place.
    EndsHeldDown,
    /// A client without a session is abandoned although its neighbour is connected.
    NeighboursIgnored,
    /// A repair id that the client used before its current one reports the current partner.
    OldIdsCount,
    /// A probed client keeps the asks that it had.
    ProbedTipsAsk,
    /// The threshold of doubt is a minute for protocol 2 clients too.
    WorkingLinksDoubted,
    /// A deserted client is cut off although it is excused.
    ExcusedAreCut,
    /// Silent clients at the end of the path stay there.
    LostEndsStay,
    /// Only reported clients are probed.
    ProbesStop,
    /// A resume without keys keeps the earlier ones.
    KeysStay,
    /// A strict chain admits clients without keys.
    StrictAdmitsAll,
    /// Of all answers the oldest makes room, whichever source has the most.
    AnswersByAge,
    /// Clients that ask make room as readily as silent ones.
    AskingGo,
    /// Clients that ask make no room for those of other sources.
    AskingStay,
    /// Sources are bounded in a table that is less than half full.
    BoundedAlways,
    /// A client without a partner is forgotten when its connections break, unless it was reported.
    BreaksForget,
    /// Clients that are cut off make room before others.
    CutOffGo,
    /// A newcomer is refused when the registry is full.
    FullRefuses,
    /// The operator's own networks are bounded like others.
    LocalsBounded,
    /// A doubt begins again with each ask.
    DoubtsAnew,
    /// A doubt lasts for one gather window.
    DoubtsAreShort,
    /// One neighbour that doubts a client is enough to cut it off.
    DoubtsCutAlone,
    /// The first report is as good as the second.
    DoubtsFromTheFirst,
    /// No client is doubted, however often it is reported.
    DoubtsNever,
    /// What is cut off is not split behind a client that asks, however often it is doubted.
    FrontsHold,
    /// A newcomer always joins at the tip.
    GapsStay,
    /// A member that returns gets its old place in the list.
    HostsComeBack,
    /// A socket that an id gave a partner asks for another one when its client joins.
    JoinersForget,
    /// Clients whose partners went count as lone.
    LosersLone,
    /// The numbers of links do not rise.
    LinksGoBack,
    /// A newcomer that waits is as good a witness of a loss as a neighbour.
    NewcomersCut,
    /// Offers stand for as long as a connection may hang.
    OffersLast,
    /// A neighbour that does not take an offer is offered the same again.
    OffersRenew,
    /// A CONNECT of before counts.
    OldSeqs,
    /// The oldest client of a source makes room.
    OldestGoes,
    /// Clients that others reported make room before those of a source that has more.
    ReportedGo,
    /// Clients that were reported are forgotten after the retention.
    ReportedSoonForgotten,
    /// A reset says that an offer was not read.
    ResetsFree,
    /// Two secrets that begin alike are one.
    SecretsByPrefix,
    /// The sources of one IPv6 /48 are bounded one by one only.
    SitesUnbounded,
    /// A signal or a path report counts whatever its link number.
    StaleSignalsPass,
    /// A session that breaks ends the links of its client.
    SuspectsTear,
    /// Of equal sources the one with the highest address makes room.
    TiesByAddress,
    /// Of equal sources also that of the tip makes room.
    TipsGo,
}

impl Planted {
    /// Those about rule 19, and about how long what is lost is remembered.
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

    /// Those about rules 7 and 8.
    pub(crate) const OF_DOUBT: [Self; 5] = [
        Self::DoubtsAnew,
        Self::DoubtsAreShort,
        Self::DoubtsCutAlone,
        Self::DoubtsFromTheFirst,
        Self::DoubtsNever,
    ];

    /// Those about what rules version 3 adds.
    pub(crate) const OF_CHURN: [Self; 7] = [
        Self::AbandonedStay,
        Self::AgesIgnored,
        Self::EndsHeldDown,
        Self::NeighboursIgnored,
        Self::OldIdsCount,
        Self::ProbedTipsAsk,
        Self::WorkingLinksDoubted,
    ];

    /// Those about what rules versions 4 and 5 add.
    pub(crate) const OF_ICE: [Self; 3] =
        [Self::GapsStay, Self::HostsComeBack, Self::StaleSignalsPass];

    /// Those about what rules version 6 adds.
    pub(crate) const OF_OUTAGES: [Self; 3] =
        [Self::ExcusedAreCut, Self::LostEndsStay, Self::ProbesStop];

    /// Those about what rules version 7 adds.
    pub(crate) const OF_KEYS: [Self; 2] = [Self::KeysStay, Self::StrictAdmitsAll];

    /// Those about rule 21.
    pub(crate) const OF_SECRETS: [Self; 4] =
        [Self::LinksGoBack, Self::OldSeqs, Self::SecretsByPrefix, Self::SuspectsTear];

    /// Those that let one client hurt another.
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
