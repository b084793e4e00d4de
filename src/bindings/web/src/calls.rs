//! The methods of a page's `Node`, and their errors.

use std::{fmt::Display, time::Duration};

use emnetchain::client::{
    DeliveryError, LinkStats, MemberId, NodeSender, RequestError, RequestId, RoomError, SendError,
    browser::OverLimit,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// `Call` in `messages.ts`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum Call {
    Broadcast,
    SendTo(String),
    Request { to: String, timeout_ms: u64 },
    Respond { to: String, number: String, reason: Option<String> },
    Flush,
    FlushTo(String),
    Linked,
    LinkStats,
    Rejected,
    SetAccessToken(String),
    SetData(String),
    SetState { epoch: u64, version: u64 },
    RemoveMember { id: String, reason: String, ban_ms: u64 },
    SetClosed(bool),
    IsClosed,
}

/// The fields of an `EMNetChainError`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CallError {
    code: &'static str,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<u64>,
    is_expected: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    may_be_handled: Option<bool>,
}

impl CallError {
    fn new(code: &'static str, message: impl Display) -> Self {
        Self {
            code,
            message: message.to_string(),
            messages: None,
            is_expected: false,
            may_be_handled: None,
        }
    }

    pub(crate) fn aborted() -> Self {
        Self::new("aborted", "the call was aborted")
    }
}

impl From<SendError> for CallError {
    fn from(error: SendError) -> Self {
        let is_too_large = matches!(error, SendError::TooLarge { .. });
        Self::new(if is_too_large { "too_large" } else { "ended" }, error)
    }
}

impl From<RequestError> for CallError {
    fn from(error: RequestError) -> Self {
        Self {
            may_be_handled: Some(error.may_be_handled),
            ..Self::new(error.kind.as_str(), &error)
        }
    }
}

impl From<RoomError> for CallError {
    fn from(error: RoomError) -> Self {
        Self::new(error.as_str(), error)
    }
}

impl From<OverLimit> for CallError {
    fn from(value: OverLimit) -> Self {
        Self::new(RoomError::from(value).as_str(), value)
    }
}

impl From<DeliveryError> for CallError {
    fn from(error: DeliveryError) -> Self {
        let (code, messages) = match error {
            DeliveryError::Lost { messages, .. } => ("lost", Some(messages)),
            DeliveryError::NotReceived { messages, .. } => ("not_received", Some(messages)),
            DeliveryError::Alone { messages, .. } => ("alone", Some(messages)),
            DeliveryError::NotConfirmed { messages, .. } => ("not_confirmed", Some(messages)),
            DeliveryError::Unconfirmed => ("unconfirmed", None),
            DeliveryError::Aborted | DeliveryError::Crashed | _ => ("ended", None),
        };
        Self { messages, is_expected: error.is_expected(), ..Self::new(code, error) }
    }
}

fn member(id: &str) -> Result<MemberId, CallError> {
    id.parse().map_err(|error| CallError::new("invalid", error))
}

/// Returns an entry for a `Map` of `LinkStats`, which is in `events.ts`.
fn link_entry((id, stats): (MemberId, LinkStats)) -> Value {
    json!([id.to_string(), {
        "path": stats.path.to_string(),
        "roundTripMs": stats.round_trip.as_secs_f64() * 1000.0,
        "loss": stats.loss,
        "queuedBytes": stats.queued_bytes,
    }])
}

/// `reply` takes the answer to a request, which JSON could not hold.
pub(crate) async fn perform(
    node: &NodeSender,
    call: &str,
    bytes: Vec<u8>,
    is_abortable: bool,
    reply: impl FnOnce(&[u8]),
) -> Result<Value, CallError> {
    match serde_json::from_str(call).map_err(|error| CallError::new("invalid", error))? {
        Call::SendTo(to) if is_abortable => node.send_to(member(&to)?, bytes).await?,
        // A page need not await its sends, and relies on their order. So a message that cannot be
        // taken back is queued at once, and only its promise waits for the recipient.
        Call::SendTo(to) => node.send_to_in_order(member(&to)?, bytes).await?,
        Call::Request { to, timeout_ms } => {
            let timeout = Duration::from_millis(timeout_ms);
            reply(&node.request_within(member(&to)?, bytes, timeout).await?);
        }
        Call::Respond { to, number, reason } => {
            let id = RequestId { from: member(&to)?, number: number.parse().unwrap_or_default() };
            match reason {
                Some(reason) => node.reject(id, &reason).await?,
                None => node.respond(id, bytes).await?,
            }
        }
        Call::Broadcast => node.broadcast(bytes).await?,
        Call::Flush => node.flush().await?,
        Call::FlushTo(to) => node.flush_to(member(&to)?).await?,
        Call::Linked => node.linked().await?,
        Call::LinkStats => return Ok(node.link_stats().into_iter().map(link_entry).collect()),
        Call::Rejected => return Ok(node.rejected().into()),
        Call::SetAccessToken(token) => node.set_access_token(token).await?,
        Call::SetData(data) => {
            OverLimit::check_data(&data)?;
            node.set_data(data).await?;
        }
        Call::SetState { epoch, version } => {
            return Ok(node.set_state(epoch, version, bytes).await?.into());
        }
        Call::RemoveMember { id, reason, ban_ms } => {
            let (id, ban) = (member(&id)?, Duration::from_millis(ban_ms));
            OverLimit::check_removal(&reason, ban)?;
            node.remove_member(id, reason, ban).await?;
        }
        Call::SetClosed(is_closed) => node.set_closed(is_closed).await?,
        Call::IsClosed => return Ok(node.is_closed().await?.into()),
    }
    Ok(Value::Null)
}
