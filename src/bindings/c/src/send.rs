//! Sends and flushes.

use std::{ffi::c_void, mem::MaybeUninit};

use emnetchain_client::{
    client::{NodeSender, SendError},
    limits,
};

use crate::{
    answer::CallOutcome,
    arguments::{self, required},
    call::{CallKind, emnet_call},
    error::{Failure, emnet_result, guard},
    member::{emnet_id, emnet_side},
    node::{emnet_node, start_call, start_query},
    wait::wait,
};

/// The largest reliable message: 16 MiB.
pub const EMNET_RELIABLE_BYTES_MAX: usize = 16_777_216;

/// The largest unreliable message.
pub const EMNET_UNRELIABLE_BYTES_MAX: usize = 1180;

/// The largest message of emnet_send_to_neighbour().
pub const EMNET_NEIGHBOUR_BYTES_MAX: usize = 1200;

// cbindgen needs the numbers themselves.
const _: () = {
    assert!(EMNET_RELIABLE_BYTES_MAX == limits::RELIABLE_BYTES_MAX);
    assert!(EMNET_UNRELIABLE_BYTES_MAX == limits::UNRELIABLE_BYTES_MAX);
    assert!(EMNET_NEIGHBOUR_BYTES_MAX == limits::LINK_MESSAGE_BYTES_MAX);
};

/// Sends up to EMNET_RELIABLE_BYTES_MAX to every other member. Each member gets this node's
/// reliable messages once and in order; otherwise a flush fails. In all functions, `data` may be
/// NULL if `size` is 0.
///
/// EMNET_OK means that the message is queued. EMNET_AGAIN means that nothing was sent, because the
/// send buffer stayed full for the whole timeout, or the node was still starting. It has started by
/// the time of its first event. After EMNET_AGAIN, `data` has not been read, so a retry is cheap.
///
/// Ownership: copies `data`. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_broadcast(
    node: Option<&emnet_node>,
    data: *const c_void,
    size: usize,
    timeout_ms: i32,
) -> emnet_result {
    guard(|| {
        // SAFETY: the header demands `size` readable bytes.
        let bytes = unsafe { arguments::bytes(data, size, EMNET_RELIABLE_BYTES_MAX) }?;
        send(node, timeout_ms, async |sender| sender.broadcast(bytes).await)
    })
}

/// Like emnet_broadcast(), privately to one member, which may be this node. Each recipient has its
/// own send buffer, so EMNET_AGAIN for a slow member says nothing about other members.
///
/// Ownership: copies `data`. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_send_to(
    node: Option<&emnet_node>,
    to: emnet_id,
    data: *const c_void,
    size: usize,
    timeout_ms: i32,
) -> emnet_result {
    guard(|| {
        let to = to.member()?;
        // SAFETY: the header demands `size` readable bytes.
        let bytes = unsafe { arguments::bytes(data, size, EMNET_RELIABLE_BYTES_MAX) }?;
        send(node, timeout_ms, async |sender| sender.send_to(to, bytes).await)
    })
}

/// Sends up to EMNET_UNRELIABLE_BYTES_MAX to every other member, like UDP: the message may be lost
/// or reordered, and never waits behind reliable messages. A node that is congested or still
/// starting drops it, and returns EMNET_OK.
///
/// Ownership: copies `data`. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_broadcast_unreliable(
    node: Option<&emnet_node>,
    data: *const c_void,
    size: usize,
) -> emnet_result {
    guard(|| {
        // SAFETY: the header demands `size` readable bytes.
        let bytes = unsafe { arguments::bytes(data, size, EMNET_UNRELIABLE_BYTES_MAX) }?;
        send_unreliable(node, |sender| sender.broadcast_unreliable(bytes))
    })
}

/// Like emnet_broadcast_unreliable(), privately to one member.
///
/// Ownership: copies `data`. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_send_unreliable_to(
    node: Option<&emnet_node>,
    to: emnet_id,
    data: *const c_void,
    size: usize,
) -> emnet_result {
    guard(|| {
        let to = to.member()?;
        // SAFETY: the header demands `size` readable bytes.
        let bytes = unsafe { arguments::bytes(data, size, EMNET_UNRELIABLE_BYTES_MAX) }?;
        send_unreliable(node, |sender| sender.send_unreliable_to(to, bytes))
    })
}

/// Sends up to EMNET_NEIGHBOUR_BYTES_MAX reliably to the neighbour at EMNET_TAIL or EMNET_HEAD.
/// The message is not ordered with those of the other functions.
/// The results are as for emnet_broadcast().
///
/// Ownership: copies `data`. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_send_to_neighbour(
    node: Option<&emnet_node>,
    side: i32,
    data: *const c_void,
    size: usize,
    timeout_ms: i32,
) -> emnet_result {
    guard(|| {
        let part = emnet_side::parse(side)?;
        // SAFETY: the header demands `size` readable bytes.
        let bytes = unsafe { arguments::bytes(data, size, EMNET_NEIGHBOUR_BYTES_MAX) }?;
        send(node, timeout_ms, async |sender| sender.send_to_neighbour(part, bytes).await)
    })
}

/// Starts a call that finishes when every recipient has the reliable messages sent so far. Messages
/// travel without a flush; it only confirms them. It fails with EMNET_LOST, EMNET_NOT_RECEIVED,
/// EMNET_ALONE or EMNET_UNCONFIRMED, and its answer then has `messages` and `is_expected`. Each
/// loss is reported once, even if emnet_flush_to() has reported it too.
///
/// Ownership: free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_flush(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    start_query(node, call, |sender| async move { Ok(CallOutcome::of_flush(sender.flush().await)) })
}

/// Like emnet_flush(), for the messages that emnet_send_to() has sent to one member. A slow
/// transfer to another member does not delay it.
///
/// Ownership: free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_flush_to(
    node: Option<&emnet_node>,
    to: emnet_id,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    let check = || to.member();
    start_call(CallKind::Query, node, call, check, |sender, to| async move {
        Ok(CallOutcome::of_flush(sender.flush_to(to).await))
    })
}

pub(crate) fn send(
    node: Option<&emnet_node>,
    timeout_ms: i32,
    submit: impl AsyncFnOnce(&NodeSender) -> Result<(), SendError>,
) -> Result<(), Failure> {
    let life = required("node", node)?.life()?;
    life.check_running()?;
    let sent = wait(timeout_ms, async { Ok(submit(life.sender().await?).await?) });
    sent.unwrap_or_else(|| match life.sender_now() {
        Some(_) => Err(SendError::Full.into()),
        None => Err(Failure::again("the node is still starting")),
    })
}

fn send_unreliable(
    node: Option<&emnet_node>,
    submit: impl FnOnce(&NodeSender) -> Result<(), SendError>,
) -> Result<(), Failure> {
    match send(node, 0, async |sender| submit(sender)) {
        Err(Failure { code: emnet_result::EMNET_AGAIN, .. }) => Ok(()),
        outcome => outcome,
    }
}
