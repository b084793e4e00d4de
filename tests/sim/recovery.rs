//! Checks that the cluster has recovered after the last fault (I7): it has one leader and equal
//! registries, and the surviving clients of each chain form one path and know their partners.

use emnetchain_common::base::ids::{ChainName, InstanceId, Part};
use emnetchain_service::registry::{Client, Rules, Side, WindowEntry};

use crate::{sim_client::SimClient, world::World};

impl World {
    pub(crate) fn check_recovered(&self) -> Result<(), String> {
        self.instances_agree()?;
        if !self.has_common_ids {
            if self.oracle.read(|registry| registry.rules()) < Rules::V14 {
                self.survivors_are_one_path(|_| true)?;
            } else {
                self.survivors_are_one_path(|is_node| is_node)?;
                self.survivors_are_one_path(|is_node| !is_node)?;
            }
        }
        self.pairs_are_told()
    }

    fn instances_agree(&self) -> Result<(), String> {
        let mut states = Vec::new();
        let members = self.oracle.members().all();
        for (id, instance) in self.instances.iter().filter(|(id, _)| members.contains(id)) {
            let cluster = instance.cluster().ok_or(format!("{id:?} has not started"))?;
            if !instance.is_serving() {
                return Err(format!("{id:?} does not serve"));
            }
            let status = cluster.status();
            let image = cluster.view().digest().digest;
            states.push((status.leader, status.term, status.applied_index, image));
            if status.role == "leader" && status.leader != Some(*id) {
                return Err(format!("{id:?} leads beside {:?}", status.leader));
            }
        }
        // The probers keep writing, so some instances may be an entry behind. Compare digests only
        // at the same applied index.
        let agree = |(leader, term, applied, image): &(Option<InstanceId>, u64, u64, u64)| {
            let (first_leader, first_term, first_applied, first_image) = &states[0];
            let is_led = leader.is_some() && (leader, term) == (first_leader, first_term);
            is_led && (applied != first_applied || image == first_image)
        };
        let same = states.iter().all(agree);
        if same { Ok(()) } else { Err(format!("instances differ: {states:?}")) }
    }

    /// Checks one chain. `has` says whether it has the nodes, and the plain JSON clients.
    fn survivors_are_one_path(&self, has: fn(bool) -> bool) -> Result<(), String> {
        // The second field is `None` if the client is dead, or has changed its sockets since.
        let path: Vec<(Client, Option<&SimClient>)> = self.oracle.read(|registry| {
            let window = registry.window(&ChainName::default(), WindowEntry::Start, usize::MAX);
            let members = window.unwrap_or_default().clients.into_iter();
            let members = members.filter(|serial| has(registry.account_of(*serial).is_some()));
            let owner = |client: &Client| {
                let head = client.head.0.endpoint();
                self.clients.iter().find(|client| client.alive && client.head.endpoint() == head)
            };
            let clients = members.filter_map(|serial| registry.client(serial));
            clients.map(|client| (client.clone(), owner(client))).collect()
        });
        for client in
            self.clients.iter().filter(|p| p.alive && p.joins_chain && has(p.v2.is_some()))
        {
            if !path.iter().any(|(_, member)| member.is_some_and(|it| it.number == client.number)) {
                return Err(format!("{} is in no path", client.number));
            }
        }
        let is_alive = |(_, client): &(Client, Option<&SimClient>)| client.is_some();
        let first = path.iter().position(is_alive).unwrap_or_default();
        let last = path.iter().rposition(is_alive).unwrap_or_default();
        for pair in path.get(first..=last).unwrap_or_default().windows(2) {
            let [(a, left), (b, right)] = pair else { unreachable!("two at a time") };
            let (Some(left), Some(right)) = (left, right) else {
                return Err(format!("the dead are in the path: {left:?} {right:?}"));
            };
            let what = format!("from {} to {}", left.number, right.number);
            let knows = left.told_head == Some(right.tail.endpoint())
                && right.told_tail == Some(left.head.endpoint());
            if !knows {
                return Err(format!("not told {what}: {left:?} {right:?}"));
            }
            let [one, other] = [left.link_number(Part::Head), right.link_number(Part::Tail)];
            if one.is_some() && other.is_some() && one != other {
                return Err(format!("the link {what} has two numbers: {one:?} {other:?}"));
            }
            // A request that was forwarded to the leader cannot be cancelled. Suppose that its
            // route is cut just then, and the client disconnects and gets its answer from another
            // instance. When the route heals, the request arrives late and ends a link in the
            // registry. Both clients still use that link, so neither asks for a repair. (The
            // simulator holds bytes for as long as a route is cut. A real kernel gives up after
            // 3 s.)
            let sides = [a.side(Part::Head), b.side(Part::Tail)];
            let ended_late = sides.iter().any(|side| side.is_reported())
                && sides.iter().all(|side| matches!(side, Side::Open(_)));
            if !(a.side(Part::Head).is_linked() || ended_late) {
                return Err(format!("no link {what}: {sides:?}"));
            }
        }
        Ok(())
    }

    /// Checks that every pair of unknown sockets with the same repair id got each other's address.
    fn pairs_are_told(&self) -> Result<(), String> {
        let strangers: Vec<&SimClient> =
            self.clients.iter().filter(|client| !client.joins_chain).collect();
        for pair in strangers.chunks(2) {
            let [a, b] = pair else { unreachable!("they come in pairs") };
            let knows =
                a.told_head == Some(b.head.endpoint()) && b.told_head == Some(a.head.endpoint());
            if !knows {
                return Err(format!("the pair {} is not told: {a:?} {b:?}", a.number));
            }
        }
        Ok(())
    }
}
