//! What a node knows about itself, its room and its links without asking the network.

use std::{ffi::c_char, mem::MaybeUninit, ptr};

use emnetchain_client::client::{MemberPath, NodeSender};

use crate::{
    arguments::{cleared, required},
    error::{Failure, emnet_result, guard},
    member::emnet_id,
    node::emnet_node,
};

/// Sets `*id` to this node's id. Until the service has accepted the node, it sets EMNET_NOBODY and
/// returns EMNET_AGAIN.
///
/// Ownership: `*id` is yours. Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_get_id(
    node: Option<&emnet_node>,
    id: Option<&mut MaybeUninit<emnet_id>>,
) -> emnet_result {
    guard(|| {
        let id = required("id", cleared(id))?;
        let own = required("node", node)?.life()?.sender_now().and_then(NodeSender::id);
        *id = emnet_id::new(own.ok_or(Failure::again("the service has not accepted the node"))?);
        Ok(())
    })
}

/// The size of a buffer that holds the name of any room, with its final zero byte.
pub const EMNET_ROOM_SIZE: usize = 65;

const _: () = assert!(EMNET_ROOM_SIZE > emnetchain_client::limits::CHAIN_NAME_BYTES_MAX);

/// Copies the name of this node's room, such as "duel~4~17", into the `size` bytes at `room`.
/// `size` must be at least EMNET_ROOM_SIZE. A friend joins with this name as EMNET_OPTION_ROOM, and
/// without the options for seats and quick match. Until the service has accepted the node, it sets
/// an empty text and returns EMNET_AGAIN.
///
/// Ownership: `room` is yours. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_get_room(
    node: Option<&emnet_node>,
    room: *mut c_char,
    size: usize,
) -> emnet_result {
    guard(|| {
        if room.is_null() || size < EMNET_ROOM_SIZE {
            return Err(Failure::invalid("`room` must be a buffer of EMNET_ROOM_SIZE bytes"));
        }
        // SAFETY: the header demands `size` writable bytes.
        unsafe { room.write_bytes(0, EMNET_ROOM_SIZE) };
        let name = required("node", node)?.life()?.sender_now().and_then(NodeSender::room);
        let name = name.ok_or(Failure::again("the service has not accepted the node"))?;
        // SAFETY: as above, and the client accepts no name that is longer than the limit.
        unsafe { room.copy_from_nonoverlapping(name.as_ptr().cast(), name.len()) };
        Ok(())
    })
}

/// Sets `*id` and `*epoch` from the latest EMNET_EVENT_HOST that you have taken, so they never run
/// ahead of your events. Before the first, it sets EMNET_NOBODY and 0, and returns EMNET_AGAIN. It
/// returns EMNET_INVALID if the node does not watch the members. `epoch` may be NULL.
///
/// Ownership: `*id` and `*epoch` are yours. Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_get_host(
    node: Option<&emnet_node>,
    id: Option<&mut MaybeUninit<emnet_id>>,
    epoch: Option<&mut MaybeUninit<u64>>,
) -> emnet_result {
    guard(|| {
        let (epoch, id) = (cleared(epoch), required("id", cleared(id))?);
        let node = required("node", node)?;
        if !node.watches_host {
            return Err(Failure::invalid("the node has joined without EMNET_OPTION_WATCH_MEMBERS"));
        }
        let host = node.life()?.inbox.seen().host;
        let host = host.ok_or(Failure::again("no EMNET_EVENT_HOST has been taken yet"))?;
        *id = emnet_id::new(host.id);
        if let Some(epoch) = epoch {
            *epoch = host.epoch;
        }
        Ok(())
    })
}

/// Sets `*version` from the latest EMNET_EVENT_STATE that you have taken, so emnet_set_state() with
/// that version never replaces a state that you have not seen. Before the first, it sets 0 and
/// returns EMNET_AGAIN. It returns EMNET_INVALID without EMNET_OPTION_WATCH_ROOM.
///
/// Ownership: `*version` is yours. Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_get_state_version(
    node: Option<&emnet_node>,
    version: Option<&mut MaybeUninit<u64>>,
) -> emnet_result {
    guard(|| {
        let version = required("version", cleared(version))?;
        let node = required("node", node)?;
        if !node.watches_state {
            return Err(Failure::invalid("the node has joined without EMNET_OPTION_WATCH_ROOM"));
        }
        let seen = node.life()?.inbox.seen().state_version;
        *version = seen.ok_or(Failure::again("no EMNET_EVENT_STATE has been taken yet"))?;
        Ok(())
    })
}

/// The state of the link to one member, which is sampled up to four times a second.
#[derive(Debug)]
#[repr(C)]
pub struct emnet_link_stats {
    /// The smoothed round-trip time.
    round_trip_ms: f64,
    /// The fraction of this node's packets that were lost in about the last 5 seconds, from 0 to 1.
    loss: f64,
    /// The bytes of emnet_send_to() that the member has not confirmed yet.
    queued_bytes: u64,
    /// 1 if the link runs through the service's relay, or else 0.
    // Wide, so that the structure ends without padding, and any later field changes its size.
    is_relayed: u64,
}

/// The size of the structure in its first release, which must stay valid when the structure grows.
const FIRST_STATS_BYTES: usize = 32;

/// Fills `*stats` for the link to a member. Pass `sizeof *stats` as `size`: a later library then
/// writes only the fields that your program knows, and an earlier library zeroes the rest.
///
/// It returns EMNET_NO_LINK if messages to that member travel along the chain. A message to the
/// member opens a link.
///
/// Ownership: `*stats` is yours. Threads: any.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_get_link_stats(
    node: Option<&emnet_node>,
    member: emnet_id,
    stats: *mut emnet_link_stats,
    size: usize,
) -> emnet_result {
    guard(|| {
        let sender = required("node", node)?.life()?.sender_now();
        let output = required("stats", ptr::NonNull::new(stats))?.cast::<u8>();
        if size < FIRST_STATS_BYTES {
            return Err(Failure::invalid(format!("`size` must be `sizeof *stats`, not {size}")));
        }
        let member = member.member()?;
        let Some(link) = sender.and_then(|sender| sender.link_stats().remove(&member)) else {
            return Err(Failure::new(emnet_result::EMNET_NO_LINK, "that member has no link here"));
        };
        let stats = emnet_link_stats {
            round_trip_ms: link.round_trip.as_secs_f64() * 1000.0,
            loss: link.loss,
            queued_bytes: link.queued_bytes,
            is_relayed: (link.path == MemberPath::Relayed).into(),
        };
        // SAFETY: the header demands `size` writable bytes.
        unsafe {
            output.write_bytes(0, size);
            output.as_ptr().copy_from((&raw const stats).cast(), size.min(size_of_val(&stats)));
        }
        Ok(())
    })
}

/// Sets `*count` to the number of frames that the node has dropped for a wrong signature or seal.
///
/// Ownership: `*count` is yours. Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_get_rejected(
    node: Option<&emnet_node>,
    count: Option<&mut MaybeUninit<u64>>,
) -> emnet_result {
    guard(|| {
        let sender = required("node", node)?.life()?.sender_now();
        required("count", count)?.write(sender.map_or_default(NodeSender::rejected));
        Ok(())
    })
}
