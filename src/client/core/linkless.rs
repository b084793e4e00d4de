//! The core of a node that has a session and no links, for load tests of the service. It makes the
//! requests of a node whose direct links come up at once and never fail.

use std::{sync::Arc, time::Duration};

use super::{
    action::Action,
    channel::LinkRequest,
    input::Input,
    random::RandomSource,
    service::{JoinSettings, MemberQueryKind, ServiceClient, ServiceEvent},
};
use crate::{
    base::{clock::Instant, ids::Part},
    client::{
        event::{LinkInfo, LinkPath},
        node_event::NodeEvent,
    },
};

/// The typical size of the ICE description that a node signals to its neighbour.
const DESCRIPTION_BYTES: usize = 300;

/// The timeout of a node that has no deadline.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

const DIRECT_LINK: LinkInfo = LinkInfo { path: LinkPath::Direct, is_encrypted: true };

/// A [`ServiceClient`] with simulated links.
pub(crate) struct LinklessCore {
    service: ServiceClient,
    /// Whether the member list has been read since the last WELCOME.
    has_list: bool,
    actions: Vec<Action>,
}

impl LinklessCore {
    pub(crate) fn new(settings: JoinSettings, now: Instant, rng: RandomSource) -> Self {
        let service = ServiceClient::new(settings, now, rng);
        Self { service, has_list: false, actions: Vec::new() }
    }

    /// Returns whether the node has a session, and has read the member list on it.
    pub(crate) fn is_ready(&self) -> bool {
        self.service.is_established() && self.has_list
    }

    /// Processes an input. [`Self::drive`] must follow.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other inputs need links or an application")]
    pub(crate) fn handle(&mut self, input: Input<'_>, now: Instant) {
        let service = &mut self.service;
        service.set_time(now);
        match input {
            Input::Connected { connection, at, name, alternatives, handshake } => {
                service.handle_connected(connection, (at, name), alternatives, handshake);
            }
            Input::Secured(connection) => service.handle_secured(connection),
            Input::Received { connection, decoded } => {
                service.handle_received(connection, decoded.as_ref().ok());
            }
            Input::Rejected { connection, trouble } => {
                service.handle_rejection(connection, trouble);
            }
            Input::Disconnected { connection, why } => service.handle_disconnected(connection, why),
            Input::Discovered(route) => service.handle_discovered(route),
            // Ignoring a new input of the dialler would make the load differ from real nodes.
            other => unreachable!("a node without links does not handle {other:?}"),
        }
        self.route();
    }

    /// Handles the timeouts that are due. Returns the actions to perform, and the next deadline.
    pub(crate) fn drive(&mut self, now: Instant) -> (Vec<Action>, Instant) {
        self.service.set_time(now);
        self.service.drive_members();
        while let Some(event) = self.service.poll_member_event() {
            self.actions.push(Action::Emit(event));
        }
        self.service.take_departures();
        self.service.drive();
        self.route();
        let next = self.service.deadlines().into_iter().flatten().filter(|at| *at > now).min();
        (std::mem::take(&mut self.actions), next.unwrap_or(now + IDLE_TIMEOUT))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "other events are for links and messaging")]
    fn route(&mut self) {
        while let Some(event) = self.service.poll_event() {
            match event {
                ServiceEvent::Act(Action::AnswerQuery { result: Ok(_), .. }) => {
                    self.has_list = true;
                }
                // A watching node answers this query without a request, once its list is complete.
                ServiceEvent::Welcomed(_) | ServiceEvent::Act(Action::AnswerQuery { .. }) => {
                    self.has_list = false;
                    self.service.query_members(MemberQueryKind::Host);
                }
                ServiceEvent::Act(action) => self.actions.push(action),
                ServiceEvent::Status(status) => self.emit(NodeEvent::Status(status)),
                ServiceEvent::Refused(trouble) => self.emit(NodeEvent::Refused(Arc::new(trouble))),
                ServiceEvent::Introduced { part, .. } => {
                    self.service.handle_link_opened(part);
                    self.service.handle_link_path(part, LinkPath::Direct);
                }
                ServiceEvent::Renewed { part, is_new } => self.renew_link(part, is_new),
                _ => {}
            }
        }
    }

    /// In every session, both ends of a link signal their descriptions, and the initiator reports
    /// the path.
    fn renew_link(&mut self, part: Part, is_new: bool) {
        self.service.send_link_request(part, &LinkRequest::Signal("x".repeat(DESCRIPTION_BYTES)));
        if part == Part::Tail {
            self.service.send_link_request(part, &LinkRequest::Path(LinkPath::Direct));
        }
        if is_new {
            self.emit(NodeEvent::Link { part, info: DIRECT_LINK });
        }
    }

    fn emit(&mut self, event: NodeEvent) {
        self.actions.push(Action::Emit(event));
    }
}
