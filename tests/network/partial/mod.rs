//! Partial failures: a network path or a disk of the cluster degrades, while clients reach every
//! instance. The cluster must keep serving, without repeated elections and without losing a member.
//!
//! Each of the [`rows`] is a fault with its bounds, and runs with and without TLS between the
//! instances. CI runs the tests below, and the module [`long`] has the rest. With
//! `EMNETCHAIN_SOAK=1` each fault lasts ten minutes (the search `long-partial`).

/// Declares a module with a test for each of these rows.
macro_rules! row_tests {
    ($module:ident, $protection:ident: $($row:ident),* $(,)?) => {
        mod $module {
            use crate::{faults::fleet::Protection, partial::rows};
            $(
                #[test]
                #[ignore = "needs root, nft, dnsmasq, cc"]
                fn $row() {
                    let name = concat!(stringify!($row), ", ", stringify!($module));
                    rows::$row().run(name, Protection::$protection);
                }
            )*
        }
    };
}

mod impostors;
pub(crate) mod joins;
mod long;
mod monitored;
mod names;
mod rig;
mod room;
mod rows;

row_tests!(tls, Certificates:
    large_packets_are_lost,
    leaders_port_drops,
    leader_and_follower_are_separated,
    one_slow_follower,
);

row_tests!(plain, None:
    transfer_from_a_leader_with_a_closed_port,
    transfer_target_stalls_in_a_star,
);
