//! How long a newcomer waits for its link when the instances are far apart.

use std::iter;

use super::{add_pairs, in_pool, node::Pair, print_times};
use crate::{hosted::Hosted, is_soak, support::net::Access};

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn newcomers_link_if_instances_are_far_apart() {
    let mut hosted = Hosted::with(100, &[]);
    for sites in add_pairs(&mut hosted, &[[Access::Home; 2], [Access::Symmetric; 2]]) {
        let starts = iter::repeat_n(sites, if is_soak() { 45 } else { 1 });
        let times = in_pool(starts, 4, |sites| Pair::link(&hosted, sites).first_message.unwrap());
        print_times(&format!("first message between {:?}", sites.kinds), &times);
    }
}
