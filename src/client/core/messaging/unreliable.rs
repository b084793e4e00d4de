//! Unreliable messages to any member. Each node passes one on until it reaches its addressee or an
//! end of the chain, so only the sender has to choose a side.

use std::{collections::BTreeMap, time::Duration};

use super::Messaging;
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part},
    },
    client::{
        core::{
            channel::{LinkChannels, LinkDatagram},
            multicast::LaneMode,
        },
        node_event::NodeEvent,
    },
    wire::{frames::parse_unreliable, multicast::RoutedDatagram},
};

/// How long a member is presumed to stay on the side that it was heard on. A repair, which can move
/// it, takes longer.
const ROUTE_TIME: Duration = Duration::from_secs(2);

const ROUTES_MAX: usize = 1024;

/// The side on which each member was last heard.
#[derive(Debug, Default)]
pub(super) struct MemberRoutes(BTreeMap<MemberId, (Part, Instant)>);

impl MemberRoutes {
    fn learn(&mut self, member: MemberId, part: Part, now: Instant) {
        if self.0.len() >= ROUTES_MAX {
            self.0.clear();
        }
        self.0.insert(member, (part, now + ROUTE_TIME));
    }

    fn side_of(&self, member: MemberId, now: Instant) -> Option<Part> {
        self.0.get(&member).filter(|(_, until)| now < *until).map(|(part, _)| *part)
    }
}

impl Messaging {
    /// Sends an unreliable message to one member, or to all.
    pub(crate) fn send_routed(
        &mut self,
        to: Option<MemberId>,
        bytes: &[u8],
        links: &mut impl LinkChannels,
    ) {
        if to.is_some() && to == self.multicast.id() {
            return self.deliver_unreliable(to, bytes, false, None);
        }
        let toward = to.and_then(|to| {
            self.multicast.side_of_neighbour(to).or_else(|| self.routes.side_of(to, self.now))
        });
        for part in
            Part::BOTH.into_iter().filter(|part| toward.is_none_or(|toward| toward == *part))
        {
            match self.multicast.id() {
                Some(from) => {
                    self.route(part, RoutedDatagram { from, to, hops_left: u16::MAX, bytes }, links)
                }
                None if to.is_none() => links.send_unreliable(part.into(), bytes),
                None => {}
            }
        }
    }

    /// Delivers and forwards the unreliable messages that have arrived on one side.
    pub(super) fn receive_unreliable(&mut self, part: Part, links: &mut impl LinkChannels) {
        while let Some(datagram) = links.poll_datagram(part.into()) {
            let bytes = match &datagram {
                LinkDatagram::Bare(bytes) => Some(&bytes[..]),
                LinkDatagram::Framed(frame) => match RoutedDatagram::parse(frame) {
                    Some(routed) => {
                        self.handle_routed(part, routed, links);
                        continue;
                    }
                    None => parse_unreliable(frame),
                },
            };
            if let Some(bytes) = bytes.filter(|_| self.takes_unreliable()) {
                self.deliver_from_neighbour(part, bytes.to_vec());
            }
        }
    }

    fn takes_unreliable(&self) -> bool {
        !self.reader.is_behind && !self.reader.is_backlogged
    }

    fn handle_routed(
        &mut self,
        part: Part,
        datagram: RoutedDatagram<'_>,
        links: &mut impl LinkChannels,
    ) {
        let (RoutedDatagram { from, to, hops_left, bytes }, own) = (datagram, self.multicast.id());
        if Some(from) == own {
            return;
        }
        self.routes.learn(from, part, self.now);
        if to.is_none() || to == own {
            self.deliver_unreliable(Some(from), bytes, to.is_none(), Some(part));
        }
        if let Some(hops_left) = hops_left.checked_sub(1).filter(|_| to.is_none() || to != own) {
            self.route(part.opposite(), RoutedDatagram { hops_left, ..datagram }, links);
        }
    }

    fn deliver_unreliable(
        &mut self,
        from: Option<MemberId>,
        bytes: &[u8],
        is_broadcast: bool,
        part: Option<Part>,
    ) {
        if self.takes_unreliable() && !self.reader.is_stalled {
            self.deliver(NodeEvent::Message {
                from,
                key: None,
                bytes: bytes.to_vec(),
                is_broadcast,
                part,
            });
        }
    }

    fn route(&mut self, part: Part, datagram: RoutedDatagram<'_>, links: &mut impl LinkChannels) {
        let now = self.now;
        if let LaneMode::Bridged(neighbour) = self.multicast.mode(part) {
            // An older client takes it for a message from its neighbour, and passes it on to
            // nobody.
            let is_own = Some(datagram.from) == self.multicast.id();
            if is_own && (datagram.to.is_none() || datagram.to == neighbour) {
                links.send_unreliable(part.into(), datagram.bytes);
            }
        } else if let Some(channel) = links.frames(part.into()) {
            channel.send_datagram(datagram.encode().into(), now);
        }
    }
}
