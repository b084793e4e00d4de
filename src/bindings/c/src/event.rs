//! The client's events as one C structure, and the function that polls for them.

use std::mem::MaybeUninit;

use emnetchain_client::client::{
    DepartureReason, LinkPath, Loss, Member, MemberId, NodeEvent, Part, Status, Trouble,
};

use self::emnet_event_kind::*;
use crate::{
    arguments::{cleared, required},
    engine::NodeLife,
    error::{Failure, emnet_result, free, guard},
    inbox::InboxItem,
    member::{emnet_id, emnet_member, emnet_side},
    node::emnet_node,
    text::{emnet_bytes, emnet_text},
    wait::wait,
};

/// The kinds of event, each with the fields of emnet_event that it sets. The EMNET_OPTION_WATCH
/// options name the kinds that a node gets only on request.
#[derive(Clone, Copy, Debug, Default)]
#[repr(i32)]
pub enum emnet_event_kind {
    /// A message: `id` of the sender, `bytes`, `key`, `is_broadcast`, `is_reliable`.
    #[default]
    EMNET_EVENT_MESSAGE = 1,
    /// This node has missed up to `messages` reliable messages of the sender `id`, because it was
    /// cut off or did not read. EMNET_NOBODY stands for very many senders, or other events.
    EMNET_EVENT_GAP = 2,
    /// Some `messages` of this node have not reached the recipient `id`: see `is_final`.
    EMNET_EVENT_UNREACHED = 3,
    /// The service has accepted this node as `id`, or a temporary problem has begun or ended.
    /// `code` and `text` are empty if there is no problem. The node keeps trying, so leave if the
    /// player should not wait. The codes are:
    ///
    /// - "NO_SERVICE": the service cannot be reached, because of DNS, the network or a certificate.
    /// - "NOT_READY", "TOO_MANY": the service is starting, overloaded or full.
    /// - "CHAIN_FULL": the room is full. The node retries every 10 to 20 seconds.
    /// - "BAD_ACCESS_TOKEN", "TOKEN_EXPIRED": a returning node needs emnet_set_access_token().
    /// - "BAD_ADDRESS": the service refuses this node's address, usually because UDP is blocked.
    /// - "UNREACHABLE": a neighbour cannot be reached.
    /// - "UNDELIVERED": reliable messages to a neighbour were dropped.
    /// - "ADDRESS_TAKEN", "TAKEN_OVER": a conflict that the node resolves by itself.
    EMNET_EVENT_STATUS = 4,
    /// The last event. `result` is EMNET_OK after an orderly leave. A failure also has `text`, and
    /// its `code` is the result's name without the prefix, such as "UNKNOWN_HOST". EMNET_REFUSED
    /// has one of these codes instead:
    ///
    /// - "BAD_TOKEN": the room's shared token is wrong, missing or has changed, the room has no
    ///   token to check the given one against, or the service admits no room of that name.
    /// - "BAD_ACCESS_TOKEN", "TOKEN_EXPIRED": the player needs a new access token.
    /// - "ROOM_CLOSED": the room admits no newcomers.
    /// - "ROOM_FULL": every seat of the room is taken.
    /// - "REMOVED": the player was removed, is banned, or has lost its seat. `text` has the reason.
    /// - "REPLACED", "TAKEN_OVER": a newer node has joined as the same user, or with the same
    ///   secret file.
    /// - "CHAIN_DROPPED": the service's operator has emptied the room.
    /// - "BAD_ADDRESS": the service refuses this node's address.
    /// - "IDENTITY_REQUIRED": the service needs a newer version of this library.
    /// - "BAD_MESSAGE", "TOO_LARGE": the service rejects the URL or an option.
    ///
    /// The error that other languages call "CRASHED" is EMNET_INTERNAL.
    EMNET_EVENT_ENDED = 5,
    /// A new member: `id`, `member`. Existing members come first, in order and with this node.
    /// The member's first message waits for this event, for up to 2 seconds.
    EMNET_EVENT_JOINED = 6,
    /// The member `id`, possibly this node, has left. `code` is "left", "silent", "removed",
    /// "restarted", or empty if the reason is unknown. Its last messages may still follow.
    EMNET_EVENT_LEFT = 7,
    /// The host is known, or has changed: `id`, `epoch`.
    EMNET_EVENT_HOST = 8,
    /// A member's data, user or grants have changed: `id`, `member`.
    EMNET_EVENT_UPDATED = 9,
    /// The room's state is known, or has changed: `bytes`, `version`.
    EMNET_EVENT_STATE = 10,
    /// The member `id` is silent, and within its grace. BACK or LEFT follows.
    EMNET_EVENT_AWAY = 11,
    /// The member `id` has returned within its grace.
    EMNET_EVENT_BACK = 12,
    /// The service does not list members: `result`, `text`, and the `code` "DISABLED".
    /// The node keeps trying.
    EMNET_EVENT_WATCH_FAILED = 13,
    /// The link to a neighbour is up: `side`, `id`.
    EMNET_EVENT_UP = 14,
    /// How the link to a neighbour runs: `side`, `is_relayed`, `is_encrypted`. It follows each UP,
    /// and each change of path.
    EMNET_EVENT_LINK = 15,
    /// The link to a neighbour has ended, and is being repaired: `side`, `text`. `code` is "left",
    /// "silent", "restarted" or "replaced".
    EMNET_EVENT_DOWN = 16,
    /// The member `id` waits for emnet_respond() or emnet_reject(): `request`, `bytes`, `key`.
    EMNET_EVENT_REQUEST = 17,
}

/// An event, which is read-only. The fields that its kind does not name are zero, empty, NULL or
/// EMNET_NOBODY. There is no union, so that other languages can declare the structure easily.
#[derive(Debug, Default)]
#[repr(C)]
pub struct emnet_event {
    /// What has happened.
    kind: emnet_event_kind,
    /// The failure that the event reports.
    result: emnet_result,
    /// The member that the event is about.
    id: emnet_id,
    /// A message, a request, or the room's state.
    bytes: emnet_bytes,
    /// An English description for developers and logs. Its wording may change.
    text: emnet_text,
    /// A reason for programs to compare and translate. Every event with a `text` has one, and
    /// emnet_event_kind lists them. A later service or library may add codes.
    code: emnet_text,
    /// The sender's key. The message is verified to come from that member.
    key: emnet_text,
    /// The member that has joined or changed.
    member: Option<Box<emnet_member>>,
    /// Rises with each change of host. A host that was cut off learns of its successor last, so put
    /// the epoch into the host's messages, and ignore messages with an earlier epoch.
    epoch: u64,
    /// The version of the room's state.
    version: u64,
    /// A number of messages.
    messages: u64,
    /// Which neighbour.
    side: emnet_side,
    /// Whether the message was sent to all members.
    is_broadcast: bool,
    /// Whether the recipient has left. Otherwise it is absent, and still gets the messages if it
    /// returns within 30 seconds.
    is_final: bool,
    /// Whether the link runs through the service's relay.
    is_relayed: bool,
    /// Always true.
    is_encrypted: bool,
    /// Whether the message was sent reliably.
    is_reliable: bool,
    /// The caller's number for its request.
    request: u64,
}

impl emnet_event {
    /// Returns `None` for an event that C does not have.
    fn new(event: NodeEvent, life: &NodeLife) -> Option<Self> {
        Some(match event {
            NodeEvent::Message { from, key, bytes, is_broadcast, is_reliable, .. } => Self {
                bytes: emnet_bytes::new(bytes),
                key: emnet_text::or_empty(key),
                is_broadcast,
                is_reliable,
                ..Self::about(EMNET_EVENT_MESSAGE, from)
            },
            NodeEvent::Request { id, from, key, bytes, .. } => Self {
                request: id.number,
                bytes: emnet_bytes::new(bytes),
                key: emnet_text::new(key),
                ..Self::about(EMNET_EVENT_REQUEST, from)
            },
            NodeEvent::Gap { from, messages, .. } => {
                Self { messages, ..Self::about(EMNET_EVENT_GAP, from) }
            }
            NodeEvent::Unreached { to, messages, is_final, .. } => {
                Self { messages, is_final, ..Self::about(EMNET_EVENT_UNREACHED, to) }
            }
            NodeEvent::Status(Status { id, trouble, .. }) => Self {
                text: emnet_text::or_empty(trouble.as_ref().map(|trouble| &trouble.text)),
                code: emnet_text::or_empty(trouble.as_deref().map(trouble_code)),
                ..Self::about(EMNET_EVENT_STATUS, id.and_then(|id| id.parse().ok()))
            },
            NodeEvent::Joined(member) => Self::of_member(EMNET_EVENT_JOINED, member),
            NodeEvent::Updated(member) => Self::of_member(EMNET_EVENT_UPDATED, member),
            NodeEvent::Left(id) => {
                let why = life.sender_now().and_then(|sender| sender.why_left(id));
                let code = emnet_text::or_empty(why.map(DepartureReason::as_str));
                Self { code, ..Self::about(EMNET_EVENT_LEFT, id) }
            }
            NodeEvent::Host(host) => {
                Self { epoch: host.epoch, ..Self::about(EMNET_EVENT_HOST, host.id) }
            }
            NodeEvent::State(state) => Self {
                bytes: emnet_bytes::new(&*state.data),
                version: state.version,
                ..Self::about(EMNET_EVENT_STATE, None)
            },
            NodeEvent::Away(id) => Self::about(EMNET_EVENT_AWAY, id),
            NodeEvent::Back(id) => Self::about(EMNET_EVENT_BACK, id),
            NodeEvent::WatchFailed(error) => {
                Self::of_failure(EMNET_EVENT_WATCH_FAILED, Some(error.into()))
            }
            NodeEvent::Up { part, peer } => Self {
                id: emnet_id::new(peer.id.parse().ok()),
                ..Self::of_side(EMNET_EVENT_UP, part)
            },
            NodeEvent::Link { part, info } => Self {
                is_relayed: info.path == LinkPath::Relayed,
                is_encrypted: info.is_encrypted,
                ..Self::of_side(EMNET_EVENT_LINK, part)
            },
            NodeEvent::Down { part, why } => Self {
                text: emnet_text::new(why),
                code: emnet_text::new(loss_code(why)),
                ..Self::of_side(EMNET_EVENT_DOWN, part)
            },
            // The inbox turns a refusal into the last event.
            NodeEvent::Refused(_) => return None,
            // Clippy fails here when the client gains an event.
            _ => return None,
        })
    }

    fn about(kind: emnet_event_kind, id: impl Into<Option<MemberId>>) -> Self {
        Self { kind, id: emnet_id::new(id), ..Self::default() }
    }

    fn of_member(kind: emnet_event_kind, member: Member) -> Self {
        let id = member.id;
        Self { member: Some(emnet_member::new(member)), ..Self::about(kind, id) }
    }

    fn of_side(kind: emnet_event_kind, part: Part) -> Self {
        Self { kind, side: emnet_side::new(part), ..Self::default() }
    }

    fn of_failure(kind: emnet_event_kind, failure: Option<Failure>) -> Self {
        let Some(Failure { code, text }) = failure else { return Self::about(kind, None) };
        Self {
            kind,
            result: code,
            code: emnet_text::new(code.name()),
            text: emnet_text::new(text),
            ..Self::default()
        }
    }
}

/// The client has no code for a service that it has not reached.
fn trouble_code(trouble: &Trouble) -> &str {
    if trouble.code.is_empty() { "NO_SERVICE" } else { &trouble.code }
}

fn loss_code(loss: Loss) -> &'static str {
    match loss {
        Loss::Left => "left",
        Loss::Moved => "moved",
        Loss::Replaced => "replaced",
        Loss::Restarted => "restarted",
        Loss::Silent => "silent",
    }
}

async fn next(life: &NodeLife) -> Result<Box<emnet_event>, Failure> {
    loop {
        let event = match life.inbox.next().await.ok_or(Failure::ended())? {
            InboxItem::Event(event) => emnet_event::new(event, life),
            InboxItem::Last(ending) => Some(emnet_event {
                code: emnet_text::new(ending.code),
                ..emnet_event::of_failure(EMNET_EVENT_ENDED, ending.failure)
            }),
        };
        if let Some(event) = event {
            return Ok(Box::new(event));
        }
    }
}

/// Takes the next event. It returns EMNET_AGAIN if there is none within the timeout, and
/// EMNET_ENDED after the last event. With a timeout of 0, finding no event makes no system call.
///
/// Keep reading: a node that leaves 32 MiB unread slows the senders, and after 8 seconds it misses
/// messages. Of the unread unreliable messages, it keeps the newest 1 MiB.
///
/// Ownership: free `*event` with emnet_event_free(). Threads: any. Each event goes to one thread,
/// and threads take turns, so a poll returns EMNET_AGAIN while another thread is in this function.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_next_event(
    node: Option<&emnet_node>,
    timeout_ms: i32,
    event: Option<&mut MaybeUninit<Option<Box<emnet_event>>>>,
) -> emnet_result {
    guard(|| {
        let event = required("event", cleared(event))?;
        let found = wait(timeout_ms, next(required("node", node)?.life()?));
        *event = Some(found.ok_or(Failure::again("there is no event yet"))??);
        Ok(())
    })
}

/// Frees an event, before or after its node. NULL is ignored.
///
/// Ownership: takes the event, and everything that it points to. Threads: no other thread may be
/// using the event.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_event_free(event: Option<Box<emnet_event>>) {
    free(event);
}
