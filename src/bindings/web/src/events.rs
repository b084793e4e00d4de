//! Passes a node's events to the page, as fast as that reads them.

use emnetchain::client::{DepartureReason, Member, Node, NodeEvent, Trouble};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::shell::Shell;

/// What the page may have unread. The rest waits in the node, which slows the senders when full.
const WINDOW_BYTES: usize = 1 << 20;

/// What an event counts beside its payload.
const EVENT_BYTES: usize = 256;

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
                if let Some((fields, bytes)) = describe(&event, &node) {
                    unread += EVENT_BYTES + bytes.len();
                    shell.emit(&fields.to_string(), bytes, EVENT_BYTES + bytes.len());
                }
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

/// Returns the fields of an event as `events.ts` has them, and its bytes.
fn describe<'a>(event: &'a NodeEvent, node: &Node) -> Option<(Value, &'a [u8])> {
    let fields = match event {
        NodeEvent::Message { from, key, bytes, is_broadcast, is_reliable, .. } => {
            let fields = json!({
                "type": "message",
                "from": text(from),
                "key": text(key),
                "isBroadcast": is_broadcast,
                "isReliable": is_reliable,
            });
            return Some((fields, bytes));
        }
        NodeEvent::State(state) => {
            return Some((json!({"type": "state", "version": state.version}), &state.data));
        }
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
    Some((fields, &[]))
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
