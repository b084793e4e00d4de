//! The scenarios that [`super`] runs, and the clients of each scenario.

use emnetchain_common::base::ids::Endpoint;

use emnetchain_fuzz::TestRng;

pub(super) const TAIL: usize = 0;
pub(super) const HEAD: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// One or two hostile clients sit between honest clients. If only one client is hostile, a
    /// random client also exits.
    Hostile,
    /// Clients exit, one of them at the end of the chain, just before a newcomer joins.
    Losses,
    /// A client loses both partners, and then all its connections.
    Breaks,
    /// Clients half-close, read the answer, hang up and ask again.
    EarlyHangUps,
    /// Two clients are paired by a repair id, and join the chain later.
    Strangers,
}

impl Scenario {
    pub(crate) const ALL: [Self; 5] =
        [Self::Hostile, Self::Losses, Self::Breaks, Self::EarlyHangUps, Self::Strangers];
}

/// How a client behaves. Every variant except `Honest` is hostile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behaviour {
    Honest,
    /// The client answers no partner, and requests a repair whenever its partner has left it.
    Asks,
    /// Like `Asks`, but the client requests repairs only for its head.
    AsksAhead,
    /// Like `Asks`, but the client half-closes its connection and never acknowledges an offer.
    AsksDeaf,
    /// The client reports its partners as lost before they can report it.
    Reports,
    /// The client answers its later neighbour until the client is cut off or 100 s have passed. It
    /// then reports that neighbour as lost.
    Betrays,
    /// The client reports its earlier neighbour as lost, and uses a repair id to pair its tail with
    /// an extra socket of its own.
    Pairs,
}

const HOSTILE: [Behaviour; 6] = [
    Behaviour::Asks,
    Behaviour::AsksAhead,
    Behaviour::AsksDeaf,
    Behaviour::Reports,
    Behaviour::Betrays,
    Behaviour::Pairs,
];

#[derive(Clone, Debug, Default)]
pub(super) struct Side {
    pub(super) partner: Option<Endpoint>,
    /// Since when the socket has had this partner.
    pub(super) since: u64,
    /// Since when the partner has been silent.
    pub(super) silent: Option<u64>,
    pub(super) session: Option<u64>,
    /// Whether the socket has ever had a partner.
    pub(super) had: bool,
    /// The partner in an offer that the client read before hanging up. A retry must get it again.
    pub(super) read: Option<Endpoint>,
}

#[derive(Clone, Debug)]
pub(super) struct SimClient {
    pub(super) behaviour: Behaviour,
    pub(super) joins: u64,
    pub(super) joined: bool,
    /// When the client exits.
    pub(super) exits: u64,
    /// How long the client takes to notice that a partner is silent.
    pub(super) notices: u64,
    /// When the client's connections break.
    pub(super) breaks: u64,
    pub(super) sides: [Side; 2],
}

pub(super) fn generate_clients(random: &mut TestRng, scenario: Scenario) -> Vec<SimClient> {
    let count = 4 + random.under(5) as usize;
    let mut clients: Vec<SimClient> = (0..count)
        .map(|_| SimClient {
            behaviour: Behaviour::Honest,
            joins: 0,
            joined: false,
            exits: u64::MAX,
            notices: 4_000 + 1_000 * random.under(11),
            breaks: u64::MAX,
            sides: Default::default(),
        })
        .collect();
    let one = |random: &mut TestRng| 1 + random.under(count as u64 - 2) as usize;
    match scenario {
        Scenario::Hostile => {
            let at = one(random);
            // Two hostile clients get only the behaviours that do not report first. Otherwise they
            // could surround an honest client and report it, which the service cannot tell from two
            // honest clients that report a hostile client.
            let hostile = 1 + random.under(2);
            for client in clients.iter_mut().skip(at).take(hostile as usize) {
                client.behaviour = HOSTILE[random.under(if hostile == 1 { 6 } else { 3 }) as usize];
            }
            if hostile == 1 {
                let gone = one(random);
                clients[gone].exits = 10_000 + 1_000 * random.under(30);
                // One neighbour of the exited client notices late, so that the clients between it
                // and the hostile client may be cut off.
                clients[at - 1].notices = 4_000;
                clients[gone - 1].notices = 16_000;
                clients[gone + 1].notices = 4_000;
            }
            clients[count - 1].joins = 1_000 * random.under(100);
        }
        Scenario::Losses => {
            let (gone, exits) = (one(random), 10_000);
            clients[gone].exits = exits;
            clients[gone - 1].notices = 4_000;
            clients[gone + 1].notices = 16_000;
            clients[count - 2].exits = exits;
            clients[count - 1].joins = exits + 1_000 * random.under(3);
        }
        Scenario::Breaks => {
            let at = one(random);
            clients[at - 1].exits = 10_000;
            clients[at + 1].exits = 10_000;
            clients[at].breaks = 27_000;
            clients[count - 1].joins = 1_000 * random.under(100);
        }
        Scenario::EarlyHangUps => {
            clients.iter_mut().for_each(|client| client.joins = 1_000 * random.under(60));
        }
        Scenario::Strangers => {
            clients[count - 2].joins = 1_000 * (1 + random.under(60));
            clients[count - 1].joins = 1_000 * (1 + random.under(60));
        }
    }
    clients
}
