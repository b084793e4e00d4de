//! Requests to other members, and the answers to theirs.

use std::{
    ffi::{c_char, c_void},
    mem::MaybeUninit,
    time::Duration,
};

use emnetchain_client::client::{RequestError, RequestErrorKind as Kind, RequestId};

use crate::{
    answer::{CallOutcome, emnet_answer},
    arguments,
    call::{CallKind, emnet_call},
    error::{Failure, emnet_result, emnet_result::*, guard},
    member::emnet_id,
    node::{emnet_node, start_call},
    send::{EMNET_RELIABLE_BYTES_MAX, send},
    text::emnet_bytes,
};

fn failed(error: &RequestError) -> CallOutcome {
    let code = match error.kind {
        Kind::Rejected => EMNET_REJECTED,
        Kind::Timeout => EMNET_TIMEOUT,
        Kind::Gone => EMNET_GONE,
        Kind::NoHandler => EMNET_NO_HANDLER,
        Kind::Busy => EMNET_BUSY,
        Kind::TooLarge => EMNET_TOO_LARGE,
        Kind::NotReceiving => EMNET_INVALID,
        Kind::Ended | _ => EMNET_ENDED,
    };
    let answer = emnet_answer { may_be_handled: error.may_be_handled, ..Default::default() };
    CallOutcome { answer, failure: Some(Failure::new(code, error.to_string())) }
}

/// Starts a call that sends up to EMNET_RELIABLE_BYTES_MAX to a member, in order with this node's
/// messages. The member handles it at most once, and the call's answer has that member's `bytes`.
/// The call fails after `limit_ms`, which is an hour at most. See `may_be_handled` before a retry.
///
/// Ownership: copies `data`; free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_request(
    node: Option<&emnet_node>,
    to: emnet_id,
    data: *const c_void,
    size: usize,
    limit_ms: u32,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    // SAFETY: the header demands `size` readable bytes.
    let bytes = || unsafe { arguments::bytes(data, size, EMNET_RELIABLE_BYTES_MAX) };
    let check = || Ok((to.member()?, bytes()?.to_vec()));
    start_call(CallKind::Query, node, call, check, move |sender, (to, bytes)| async move {
        Ok(match sender.request_within(to, bytes, Duration::from_millis(limit_ms.into())).await {
            Ok(it) => emnet_answer { bytes: emnet_bytes::new(it), ..Default::default() }.into(),
            Err(error) => failed(&error),
        })
    })
}

/// Answers the EMNET_EVENT_REQUEST that had this `id` and `request`, now or in a later frame. The
/// results are as for emnet_send_to(). A second answer is dropped, and so is a late one.
///
/// Ownership: copies `data`. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_respond(
    node: Option<&emnet_node>,
    id: emnet_id,
    request: u64,
    data: *const c_void,
    size: usize,
    timeout_ms: i32,
) -> emnet_result {
    guard(|| {
        let id = RequestId { from: id.member()?, number: request };
        // SAFETY: the header demands `size` readable bytes.
        let bytes = unsafe { arguments::bytes(data, size, EMNET_RELIABLE_BYTES_MAX) }?;
        send(node, timeout_ms, async |sender| sender.respond(id, bytes).await)
    })
}

/// Like emnet_respond(), but the call fails with EMNET_REJECTED and 256 bytes of `reason` at most.
///
/// Ownership: copies `reason`. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_reject(
    node: Option<&emnet_node>,
    id: emnet_id,
    request: u64,
    reason: *const c_char,
    timeout_ms: i32,
) -> emnet_result {
    guard(|| {
        let id = RequestId { from: id.member()?, number: request };
        // SAFETY: the header demands a final zero byte.
        let reason = unsafe { arguments::text("reason", reason) }?;
        send(node, timeout_ms, async |sender| sender.reject(id, &reason).await)
    })
}
