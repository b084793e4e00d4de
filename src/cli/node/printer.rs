//! Prints a node's events as text or JSON.

use std::{cell::RefCell, time::Duration};

use emnetchain_client::client::{
    DepartureReason, Grants, Host, Member, MemberId, MemberKey, Neighbour, NodeEvent, NodeSender,
    Part, Status, Trouble,
};
use emnetchain_common::{
    base::sanitise::{escaped, plain},
    platform::console::{OutputError, complain, say_on},
};
use serde_json::{Value, json};

use super::{member_lines::MemberLines, probe::RoundTripProbe};

/// Moves the cursor to the start of the status line and clears it.
const CLEAR: &str = "\r\x1b[K";

/// The output that is collected for one write, while further events are ready.
const UNWRITTEN_BYTES_MAX: usize = 64 * 1024;

/// Why a node exits before it is asked to.
pub(super) enum EarlyExit {
    /// The service refused the node. Already reported on stderr.
    Refused,
    /// The node's task has panicked. Already reported on stderr.
    Crashed,
    /// The reader of standard output closed the pipe.
    BrokenPipe,
    /// Writing to standard output failed. Already reported on stderr.
    WriteFailed,
}

pub(super) fn write(text: &str) -> Result<(), EarlyExit> {
    match say_on(text) {
        Ok(true) => Ok(()),
        Ok(false) => Err(EarlyExit::BrokenPipe),
        Err(OutputError) => Err(EarlyExit::WriteFailed),
    }
}

/// Prints one line per event and, on a terminal, a status line that is redrawn in place.
pub(super) struct Printer {
    pub(super) name: String,
    pub(super) is_json: bool,
    pub(super) has_details: bool,
    pub(super) has_status_line: bool,
    /// Whether to leave out the links to members, whose coming and going is printed anyway.
    pub(super) hides_links: bool,
    /// The lines of messages since the latest [`Self::flush`].
    pub(super) unwritten: RefCell<String>,
}

/// What later lines need to know about earlier events.
#[derive(Default)]
pub(super) struct ShownEvents {
    members: MemberLines,
    /// Whether the service has failed to list the members.
    lacks_members: bool,
    /// Whether the neighbour at the head, and at the tail, is printed as a member.
    is_member: [bool; 2],
}

impl ShownEvents {
    /// Follows an event, and returns whether it concerns a link to a member.
    fn is_link_to_member(&mut self, event: &NodeEvent) -> bool {
        let side = |part: &Part| usize::from(*part == Part::Tail);
        if let NodeEvent::Up { part, .. } = event {
            self.is_member[side(part)] = !self.lacks_members;
        } else if let NodeEvent::WatchFailed(_) | NodeEvent::Host(_) = event {
            self.lacks_members = matches!(event, NodeEvent::WatchFailed(_));
        }
        matches!(
            event,
            NodeEvent::Up { part, .. } | NodeEvent::Link { part, .. } | NodeEvent::Down { part, .. }
                if self.is_member[side(part)]
        )
    }
}

impl Printer {
    pub(super) fn print(&self, text: &str, json: &Value) -> Result<(), EarlyExit> {
        self.add_line(&if self.is_json { escaped(json) } else { text.to_owned() });
        self.flush()
    }

    fn add_line(&self, line: &str) {
        let clear = if self.has_status_line && !self.is_json { CLEAR } else { "" };
        self.unwritten.borrow_mut().extend([clear, line, "\n"]);
    }

    /// Returns whether messages are unwritten, and more of them may share their write.
    pub(super) fn is_collecting(&self) -> bool {
        (1..UNWRITTEN_BYTES_MAX).contains(&self.unwritten.borrow().len())
    }

    pub(super) fn flush(&self) -> Result<(), EarlyExit> {
        let text = self.unwritten.take();
        if text.is_empty() { Ok(()) } else { write(&text) }
    }

    /// Prints an event. The line of a message waits for [`Self::flush`].
    pub(super) fn print_event(
        &self,
        event: &NodeEvent,
        node: &NodeSender,
        shown: &mut ShownEvents,
    ) -> Result<(), EarlyExit> {
        if shown.is_link_to_member(event) && self.hides_links {
            return Ok(());
        }
        let members = &mut shown.members;
        match event {
            NodeEvent::Up { part, peer } => self.print(
                &format!("* {part} linked with {peer}"),
                &json!({
                    "event": "up",
                    "part": part.as_str(),
                    "peer": peer.socket.to_string(),
                    "id": peer.id,
                    "name": peer.name,
                }),
            ),
            NodeEvent::Link { part, info } => self.print(
                &format!("* {part} link: {info}"),
                &json!({
                    "event": "link",
                    "part": part.as_str(),
                    "path": info.path.to_string(),
                    "encrypted": info.is_encrypted,
                }),
            ),
            NodeEvent::Down { part, why } => self.print(
                &format!("* {part} lost its neighbour: {why}"),
                &json!({"event": "down", "part": part.as_str(), "why": why.to_string()}),
            ),
            NodeEvent::Message { from, key, bytes, is_broadcast, is_reliable, .. } => {
                let (from, key) = from.zip(*key).expect("every message is verified");
                self.add_line(&self.message_line(from, key, bytes, *is_broadcast, *is_reliable));
                Ok(())
            }
            NodeEvent::Refused(trouble) if trouble.code == Trouble::CRASHED => {
                self.flush()?;
                complain(&trouble.to_string());
                Err(EarlyExit::Crashed)
            }
            NodeEvent::Refused(trouble) => {
                self.flush()?;
                complain(&format!("the service refuses this node: {trouble}"));
                Err(EarlyExit::Refused)
            }
            NodeEvent::Status(status) => self.print_status(status, node.room()),
            NodeEvent::Gap { from, messages: count, .. } => self.print(
                &format!("* missed up to {count} messages"),
                &json!({"event": "missed", "count": count, "from": from.map(|it| it.to_string())}),
            ),
            NodeEvent::Joined(member) => self.print_member(member, node, members),
            NodeEvent::Left(id) => self.print_departure(*id, node.why_left(*id), members),
            NodeEvent::Away(id) => self.print_presence(*id, "away", members),
            NodeEvent::Back(id) => self.print_presence(*id, "back", members),
            NodeEvent::Host(Host { id, epoch, .. }) => self.print(
                &members.line(*id, "is the host", &format!(", epoch {epoch}")),
                &json!({"event": "host", "id": id.to_string(), "epoch": epoch}),
            ),
            // The command sends only broadcasts, and does not ask for these.
            NodeEvent::Unreached { .. }
            | NodeEvent::Request { .. }
            | NodeEvent::Updated(_)
            | NodeEvent::State(_) => Ok(()),
            NodeEvent::WatchFailed(error) => self.print(
                &format!("* {error}"),
                &json!({"event": "no_members", "why": error.to_string()}),
            ),
            _ => Ok(()), // the type is `non_exhaustive`
        }
    }

    fn print_status(&self, status: &Status, room: Option<&str>) -> Result<(), EarlyExit> {
        let Status { id, trouble, .. } = status;
        // The user has not typed such a name, and needs it to invite a friend.
        let seated = room.filter(|it| it.contains('~')).map(|it| format!(", in room {it}"));
        let seated = seated.unwrap_or_default();
        let text = match (id, trouble) {
            (_, Some(trouble)) if is_about_link(trouble) => format!("* {trouble}"),
            (_, Some(trouble)) => format!("* service unavailable, retrying: {trouble}"),
            (Some(id), None) => format!("* the service knows this node as {id}{seated}"),
            (None, None) => "* the service is reached".to_owned(),
        };
        let trouble = trouble.as_ref().map(ToString::to_string);
        self.print(&text, &json!({"event": "service", "id": id, "room": room, "trouble": trouble}))
    }

    fn print_departure(
        &self,
        id: MemberId,
        why: Option<DepartureReason>,
        members: &mut MemberLines,
    ) -> Result<(), EarlyExit> {
        let reason = why.map(DepartureReason::as_str);
        self.print(
            &members.left(id, why),
            &json!({"event": "left", "id": id.to_string(), "why": reason}),
        )
    }

    /// `state` is `away` or `back`.
    fn print_presence(
        &self,
        id: MemberId,
        state: &str,
        members: &MemberLines,
    ) -> Result<(), EarlyExit> {
        let text = members.line(id, &format!("is {state}"), "");
        self.print(&text, &json!({"event": state, "id": id.to_string()}))
    }

    fn print_member(
        &self,
        Member { id, name, key, user, grants, .. }: &Member,
        node: &NodeSender,
        members: &mut MemberLines,
    ) -> Result<(), EarlyExit> {
        let key = key.map(|key| key.to_string());
        let detail = match &key {
            _ if !self.has_details => String::new(),
            Some(key) => format!(", with the key {key}"),
            None => ", without a key".to_owned(),
        };
        let notes = user.as_ref().map_or_default(|user| format!(", user {user:?}")) + &detail;
        let mut event = json!({
            "event": "joined", "id": id.to_string(), "name": name, "key": key, "user": user,
        });
        if *grants != Grants::default() {
            event["grants"] = json!(grants);
        }
        self.print(&members.joined(*id, name, node.id() == Some(*id), &notes), &event)
    }

    fn message_line(
        &self,
        from: MemberId,
        key: MemberKey,
        bytes: &[u8],
        is_broadcast: bool,
        is_reliable: bool,
    ) -> String {
        let text = String::from_utf8_lossy(bytes);
        if self.is_json {
            return escaped(&json!({
                "event": if is_broadcast { "message" } else { "private" },
                "text": text,
                "from": from.to_string(),
                "verified": true,
                "key": key.to_string(),
                "reliable": is_reliable,
            }));
        }
        // A tab cannot overwrite or reorder what a terminal has shown.
        let shown = Vec::from_iter(text.split('\t').map(plain)).join("\t");
        let shown = if is_broadcast { shown } else { format!("* from {from}: {shown}") };
        // In front, where the sender's text cannot imitate it.
        if self.has_details { format!("[verified {key}] {shown}") } else { shown }
    }

    pub(super) fn print_round(
        &self,
        probe: RoundTripProbe,
        time: Duration,
    ) -> Result<(), EarlyExit> {
        let (nodes, ms) = (probe.hops / 2 + 1, time.as_secs_f64() * 1000.0);
        self.print(
            &format!("round {}: {nodes} nodes there and back in {ms:.1} ms", probe.round),
            &json!({"event": "round", "round": probe.round, "nodes": nodes, "ms": ms}),
        )
    }

    pub(super) fn redraw_status(&self, status: &Status) -> Result<(), EarlyExit> {
        if !self.has_status_line || self.is_json {
            return Ok(());
        }
        let side = |neighbour: &Neighbour| match neighbour {
            Neighbour::Up { peer, round_trip } => {
                format!("↔ {peer}, {:.1} ms", round_trip.as_secs_f64() * 1000.0)
            }
            Neighbour::Greeted { peer } => format!("connecting to {peer}"),
            Neighbour::Missing => "no neighbour yet".to_owned(),
        };
        let trouble = status.trouble.as_ref().filter(|trouble| !is_about_link(trouble));
        let trouble = trouble.map(|why| format!(" · no service: {why}"));
        write(&format!(
            "{CLEAR}{} · tail {} · head {}{}",
            self.name,
            side(&status.tail),
            side(&status.head),
            trouble.unwrap_or_default()
        ))
    }
}

/// Returns whether an error concerns a neighbour rather than the service.
fn is_about_link(trouble: &Trouble) -> bool {
    [Trouble::UNREACHABLE, Trouble::UNDELIVERED].contains(&trouble.code.as_str())
}
