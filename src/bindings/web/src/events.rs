//! Passes a node's events to the page, as fast as that reads them.

use emnetchain::client::{DepartureReason, Member, MemberId, MemberKey, Node, NodeEvent, Trouble};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::shell::Shell;

/// What the page may have unread. The rest waits in the node, which slows the senders when full.
const WINDOW_BYTES: usize = 1 << 20;

/// What an event counts beside its payload.
pub(crate) const EVENT_BYTES: usize = 256;

/// The most bytes of messages that share a buffer. The page copies each message out of it.
const RUN_BYTES_MAX: usize = 64 * 1024;

/// The fields of a message: its sender, its key, and whether it is a broadcast and reliable.
type MessageFields = (Option<MemberId>, Option<MemberKey>, bool, bool);

/// Consecutive events that differ only in their payload, and so are described once.
#[derive(Default)]
struct EventRun {
    /// `None` unless they are messages.
    shared: Option<MessageFields>,
    fields: String,
    bytes: Vec<u8>,
    sizes: Vec<usize>,
}

impl EventRun {
    /// Adds an event, which may begin a new run. Returns its cost.
    fn push(&mut self, event: &NodeEvent, node: &Node, shell: &Shell) -> usize {
        let (shared, payload) =
            if let NodeEvent::Message { from, key, bytes, is_broadcast, is_reliable, .. } = event {
                (Some((*from, *key, *is_broadcast, *is_reliable)), &bytes[..])
            } else if let NodeEvent::Request { bytes, .. } = event {
                (None, &bytes[..])
            } else if let NodeEvent::State(state) = event {
                (None, &state.data[..])
            } else {
                (None, &[][..])
            };
        let is_full = self.bytes.len() + payload.len() > RUN_BYTES_MAX;
        if shared.is_none() || shared != self.shared || is_full {
            let Some(fields) = describe(event, node) else { return 0 };
            let next = Self { shared, fields: fields.to_string(), ..Self::default() };
            std::mem::replace(self, next).emit(shell);
        }
        self.bytes.extend_from_slice(payload);
        self.sizes.push(payload.len());
        EVENT_BYTES + payload.len()
    }

    fn emit(self, shell: &Shell) {
        if !self.sizes.is_empty() {
            shell.emit(&self.fields, &self.bytes, &self.sizes);
        }
    }
}

/// What the page tells the owner of its node.
pub(crate) enum ReaderOrder {
    Read(usize),
    End { id: u32, is_leaving: bool },
}

/// Runs until the node has ended.
pub(crate) async fn forward(
    mut node: Node,
    mut orders: mpsc::UnboundedReceiver<ReaderOrder>,
    shell: Shell,
) {
    let mut unread = 0;
    loop {
        tokio::select! {
            event = node.next(), if unread < WINDOW_BYTES => {
                let Some(event) = event else { break };
                let mut run = EventRun::default();
                unread += run.push(&event, &node, &shell);
                while unread < WINDOW_BYTES && let Some(event) = node.try_next() {
                    unread += run.push(&event, &node, &shell);
                }
                run.emit(&shell);
            }
            order = orders.recv() => match order {
                Some(ReaderOrder::Read(cost)) => unread -= cost,
                Some(ReaderOrder::End { id, is_leaving }) => {
                    let ended = if is_leaving { node.leave().await } else { node.detach().await };
                    let error = ended.err().filter(|error| !error.is_expected());
                    shell.settle(id, error.map_or(Ok(Value::Null), |error| Err(error.into())));
                    break;
                }
                None => break,
            },
        }
    }
    shell.ended();
}

/// Returns the fields of an event as `events.ts` has them, without its payload.
fn describe(event: &NodeEvent, node: &Node) -> Option<Value> {
    let fields = match event {
        NodeEvent::Message { from, key, is_broadcast, is_reliable, .. } => {
            json!({
                "type": "message",
                "from": text(from),
                "key": text(key),
                "isBroadcast": is_broadcast,
                "isReliable": is_reliable,
            })
        }
        NodeEvent::Request { id, from, key, .. } => {
            let [from, key, number] = [from.to_string(), key.to_string(), id.number.to_string()];
            json!({"type": "request", "from": from, "key": key, "number": number})
        }
        NodeEvent::State(state) => json!({"type": "state", "version": state.version}),
        NodeEvent::Gap { from, messages, .. } => {
            json!({"type": "gap", "from": text(from), "messages": messages})
        }
        NodeEvent::Unreached { to, messages, is_final, .. } => {
            let to = to.to_string();
            json!({"type": "unreached", "to": to, "messages": messages, "isFinal": is_final})
        }
        NodeEvent::Up { part, peer } => json!({"type": "up", "side": part.as_str(), "id": peer.id}),
        NodeEvent::Link { part, info } => {
            json!({"type": "link", "side": part.as_str(), "path": info.path.to_string()})
        }
        NodeEvent::Down { part, why } => {
            json!({"type": "down", "side": part.as_str(), "why": why.to_string()})
        }
        NodeEvent::Joined(it) => json!({"type": "joined", "member": member(it)}),
        NodeEvent::Updated(it) => json!({"type": "updated", "member": member(it)}),
        NodeEvent::Left(id) => {
            let why = node.why_left(*id).map(DepartureReason::as_str);
            json!({"type": "left", "id": id.to_string(), "why": why})
        }
        NodeEvent::Away(id) => json!({"type": "away", "id": id.to_string()}),
        NodeEvent::Back(id) => json!({"type": "back", "id": id.to_string()}),
        NodeEvent::Host(host) => {
            json!({"type": "host", "id": host.id.to_string(), "epoch": host.epoch})
        }
        NodeEvent::WatchFailed(error) => json!({"type": "watchfailed", "why": error.to_string()}),
        NodeEvent::Status(status) => {
            let trouble = status.trouble.as_deref().map(trouble);
            json!({"type": "status", "id": status.id, "room": node.room(), "trouble": trouble})
        }
        NodeEvent::Refused(it) => json!({"type": "refused", "trouble": trouble(it)}),
        _ => return None,
    };
    Some(fields)
}

fn text(value: &Option<impl ToString>) -> Option<String> {
    value.as_ref().map(ToString::to_string)
}

fn member(Member { id, name, data, key, user, grants, .. }: &Member) -> Value {
    let (id, key) = (id.to_string(), text(key));
    json!({"id": id, "name": name, "data": data, "key": key, "user": user, "grants": grants})
}

fn trouble(Trouble { code, text, .. }: &Trouble) -> Value {
    json!({"code": code.to_ascii_lowercase(), "text": text})
}
