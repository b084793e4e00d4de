//! Calls about the room: its members, its host, its state and its admission.

use std::{
    ffi::{c_char, c_void},
    mem::MaybeUninit,
    time::Duration,
};

use emnetchain_client::OverLimit;

use crate::{
    answer::{emnet_answer, emnet_member_list},
    arguments,
    call::{CallKind::Change, emnet_call},
    error::emnet_result,
    member::emnet_id,
    node::{emnet_node, start_call, start_query},
    text::emnet_bytes,
};

/// The largest state of a room: 16 KiB.
pub const EMNET_STATE_BYTES_MAX: usize = 16384;

/// Starts a call whose answer has the `members`, including this node. A node that watches the
/// members answers from its own copy, which may be ahead of unread events. Any other node asks the
/// service.
///
/// Ownership: free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_members(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    start_query(node, call, |sender| async move {
        let members = emnet_member_list::new(sender.members().await?);
        Ok(emnet_answer { members, ..Default::default() })
    })
}

/// Starts a call whose answer has the `id` and the `epoch` of the host: the member that has been
/// present the longest.
///
/// Ownership: free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_host(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    start_query(node, call, |sender| async move {
        let host = sender.host().await?;
        Ok(emnet_answer { id: emnet_id::new(host.id), epoch: host.epoch, ..Default::default() })
    })
}

/// Starts a call whose answer has the room's state in `bytes`, and its `version`, which is 0 before
/// the first write.
///
/// Ownership: free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_state(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    start_query(node, call, |sender| async move {
        let state = sender.state().await?;
        let bytes = emnet_bytes::new(&*state.data);
        Ok(emnet_answer { bytes, version: state.version, ..Default::default() })
    })
}

/// As the host of `epoch`, starts to replace `version` of the room's state by up to
/// EMNET_STATE_BYTES_MAX. The answer has the new `version`. The call fails with EMNET_NOT_HOST if
/// the epoch is over, and with EMNET_CONFLICT if the state has another version. With the grant
/// `write`, any member may call it, and `epoch` is ignored.
///
/// Like every change of the room, it finishes once a majority of the service has stored it. A
/// node's changes are made in order, at ten a second, where each 2 KiB of state counts as a change.
///
/// Ownership: copies `data`; free `*call` with emnet_call_free(), or pass NULL for `call` to ignore
/// the outcome. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_set_state(
    node: Option<&emnet_node>,
    epoch: u64,
    version: u64,
    data: *const c_void,
    size: usize,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    let check = || {
        OverLimit::check_state(size)?;
        // SAFETY: the header demands `size` readable bytes.
        unsafe { arguments::bytes(data, size, EMNET_STATE_BYTES_MAX) }.map(Vec::from)
    };
    start_call(Change, node, call, check, move |sender, bytes| async move {
        let version = sender.set_state(epoch, version, bytes).await?;
        Ok(emnet_answer { version, ..Default::default() })
    })
}

/// Starts to replace this member's `data` by text of up to 256 bytes. Once the call has finished,
/// emnet_members() has the new data.
///
/// Ownership: copies `data`; free `*call` with emnet_call_free(), or pass NULL for `call` to ignore
/// the outcome. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_set_data(
    node: Option<&emnet_node>,
    data: *const c_char,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    // SAFETY: the header demands a final zero byte.
    let check = || unsafe { arguments::text("data", data) };
    start_call(Change, node, call, check, |sender, data| async move {
        OverLimit::check_data(&data)?;
        Ok(sender.set_data(data).await?)
    })
}

/// As the host or a moderator, starts to remove a member, and all other members of its user. They
/// are told the `reason`, of up to 128 bytes, and cannot return for `ban_ms`, of up to 24 hours.
/// Without access tokens, a new secret evades the ban.
///
/// Ownership: copies `reason`; free `*call` with emnet_call_free(), or pass NULL for `call` to
/// ignore the outcome. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_remove_member(
    node: Option<&emnet_node>,
    member: emnet_id,
    reason: *const c_char,
    ban_ms: u32,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    // SAFETY: the header demands a final zero byte.
    let check = || Ok((member.member()?, unsafe { arguments::text("reason", reason) }?));
    start_call(Change, node, call, check, move |sender, (member, reason)| async move {
        let ban = Duration::from_millis(ban_ms.into());
        OverLimit::check_removal(&reason, ban)?;
        Ok(sender.remove_member(member, reason, ban).await?)
    })
}

/// As the host or a moderator, starts to close the room to newcomers, or to open it. Members may
/// still return.
///
/// Ownership: free `*call` with emnet_call_free(), or pass NULL for `call` to ignore the outcome.
/// Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_set_closed(
    node: Option<&emnet_node>,
    is_closed: bool,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    let check = || Ok(is_closed);
    start_call(Change, node, call, check, |sender, is_closed| async move {
        Ok(sender.set_closed(is_closed).await?)
    })
}

/// Starts a call whose answer has `is_closed`: whether the room is closed to newcomers. Each call
/// asks the service.
///
/// Ownership: free `*call` with emnet_call_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_is_closed(
    node: Option<&emnet_node>,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    start_query(node, call, |sender| async move {
        Ok(emnet_answer { is_closed: sender.is_closed().await?, ..Default::default() })
    })
}

/// Starts to replace the access token, for the next time that the node connects.
///
/// Ownership: copies `token`; free `*call` with emnet_call_free(), or pass NULL for `call` to
/// ignore the outcome. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_set_access_token(
    node: Option<&emnet_node>,
    token: *const c_char,
    call: Option<&mut MaybeUninit<Option<Box<emnet_call>>>>,
) -> emnet_result {
    // SAFETY: the header demands a final zero byte.
    let check = || unsafe { arguments::text("token", token) };
    start_call(Change, node, call, check, |sender, token| async move {
        Ok(sender.set_access_token(token).await?)
    })
}
