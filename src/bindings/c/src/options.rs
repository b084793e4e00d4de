//! The options of a join. They are set by number, so that a later option needs no new function.

use std::{collections::BTreeMap, ffi::c_char, mem::MaybeUninit, path::PathBuf, time::Duration};

use emnetchain_client::{
    client::{ChainBuilder, CloseMode, GRACE_MAX, IpNetwork, Node},
    limits::{ARGUMENT_BYTES_MAX, PROFILE_DATA_BYTES_MAX, PROFILE_NAME_BYTES_MAX, SEATS_MAX},
};

use self::emnet_option::*;
use crate::{
    arguments::{self, check_size, cleared, required},
    error::{Failure, emnet_result, free, guard},
};

/// The options of emnet_join(). Each takes either text or a number; a flag is the number 0 or 1.
/// The default is empty or 0 unless stated. emnet_join() resolves a relative path before it
/// returns, so a later chdir() does not affect the node.
#[derive(Clone, Copy, Debug)]
#[repr(i32)]
pub enum emnet_option {
    /// Text: names the room in place of the URL, with 1 to 64 ASCII letters, digits, `-`, `.` and
    /// `_`, or as emnet_get_room() names it. Use it for a name that comes from a user, because
    /// emnet_join() rejects any other text.
    EMNET_OPTION_ROOM = 1,
    /// Text: a name of up to 32 bytes, which all members see.
    EMNET_OPTION_NAME = 2,
    /// Text: up to 256 bytes that all members see.
    EMNET_OPTION_DATA = 3,
    /// Text: the shared token of a private room.
    EMNET_OPTION_TOKEN = 4,
    /// Text: a JWT of up to 8 KiB from the application's back end, which admits one user to a room.
    EMNET_OPTION_ACCESS_TOKEN = 5,
    /// Text: a PEM file of certificate authorities for emnets://, in place of the system's.
    EMNET_OPTION_CA_FILE = 6,
    /// Text: a file that keeps the node's id and key across restarts. It is created if missing.
    EMNET_OPTION_SECRET_FILE = 7,
    /// Text: networks that links must stay out of, such as "10.77.0.0/24,fd00::/8" for a VPN that
    /// runs over this node.
    EMNET_OPTION_EXCLUDE_NETWORKS = 8,

    /// Number: for how many milliseconds, up to 30000, this process may be silent and still keep
    /// its membership and the host role.
    EMNET_OPTION_GRACE_MS = 100,
    /// Number: the bits per second of unreliable messages that congestion control may not drop.
    EMNET_OPTION_UNRELIABLE_RATE = 101,
    /// Number: the unread bytes at which senders have to wait. The default is 32 MiB.
    EMNET_OPTION_EVENT_QUEUE_BYTES = 102,
    /// Number: limits the room to 1 to 256 members. The seats become part of its name, so nodes
    /// meet only if they give the same number.
    EMNET_OPTION_SEATS = 103,

    /// Flag: adds the events JOINED, LEFT, HOST and WATCH_FAILED.
    EMNET_OPTION_WATCH_MEMBERS = 200,
    /// Flag: like EMNET_OPTION_WATCH_MEMBERS, and adds the events UPDATED and STATE.
    EMNET_OPTION_WATCH_ROOM = 201,
    /// Flag: like EMNET_OPTION_WATCH_MEMBERS, and adds the events AWAY and BACK.
    EMNET_OPTION_WATCH_AWAY = 202,
    /// Flag: adds the event UNREACHED.
    EMNET_OPTION_WATCH_DELIVERY = 203,
    /// Flag without effect: every message is verified.
    EMNET_OPTION_STRICT = 204,
    /// Flag without effect: every link is encrypted.
    EMNET_OPTION_REQUIRE_ENCRYPTION = 205,
    /// Flag, 1 by default. With 0, the node links only to its two neighbours, so no other member
    /// learns its address.
    EMNET_OPTION_DIRECT_LINKS = 206,
    /// Flag, 1 by default. With 0, the node gets no messages, and need not read its events.
    EMNET_OPTION_RECEIVE = 207,
    /// Flag: joins the oldest open room of this name that has a free seat, or else a new room. It
    /// needs EMNET_OPTION_SEATS.
    EMNET_OPTION_QUICK_MATCH = 208,
    /// Flag: adds the event REQUEST. Without it, a request to this node fails at once.
    EMNET_OPTION_TAKE_REQUESTS = 209,
}

type SetText = fn(ChainBuilder, &str) -> Result<ChainBuilder, Failure>;
type SetNumber = fn(ChainBuilder, u64) -> ChainBuilder;

/// How each text option is checked and applied.
const TEXTS: [(emnet_option, SetText); 8] = [
    (EMNET_OPTION_ROOM, |builder, room| Ok(builder.room(room))),
    (EMNET_OPTION_NAME, |builder, name| {
        check_size("the name", name, PROFILE_NAME_BYTES_MAX).map(|()| builder.name(name))
    }),
    (EMNET_OPTION_DATA, |builder, data| {
        check_size("the data", data, PROFILE_DATA_BYTES_MAX).map(|()| builder.data(data))
    }),
    (EMNET_OPTION_TOKEN, |builder, token| Ok(builder.token(token))),
    (EMNET_OPTION_ACCESS_TOKEN, |builder, token| Ok(builder.access_token(token))),
    (EMNET_OPTION_CA_FILE, |builder, path| {
        Ok(if path.is_empty() { builder } else { builder.ca(absolute(path)?) })
    }),
    (EMNET_OPTION_SECRET_FILE, |builder, path| {
        Ok(if path.is_empty() { builder } else { builder.secret_file(absolute(path)?) })
    }),
    (EMNET_OPTION_EXCLUDE_NETWORKS, |builder, list| {
        list.split_terminator(',').try_fold(builder, |builder, network| {
            let network: IpNetwork = network.trim().parse().map_err(Failure::invalid)?;
            Ok(builder.exclude_network(network))
        })
    }),
];

/// The largest value of each numeric option, and how it is applied.
const NUMBERS: [(emnet_option, u64, SetNumber); 14] = [
    (EMNET_OPTION_GRACE_MS, GRACE_MAX.as_millis() as u64, |builder, milliseconds| {
        builder.grace(Duration::from_millis(milliseconds))
    }),
    (EMNET_OPTION_UNRELIABLE_RATE, u64::MAX, ChainBuilder::unreliable_rate),
    (EMNET_OPTION_EVENT_QUEUE_BYTES, isize::MAX as u64, |builder, bytes| {
        builder.event_queue_bytes(bytes as usize)
    }),
    (EMNET_OPTION_SEATS, SEATS_MAX as u64, |builder, seats| {
        if seats == 0 { builder } else { builder.seats(seats as u16) }
    }),
    (EMNET_OPTION_WATCH_MEMBERS, 1, |builder, flag| builder.watch_members(flag == 1)),
    (EMNET_OPTION_WATCH_ROOM, 1, |builder, flag| builder.watch_room(flag == 1)),
    (EMNET_OPTION_WATCH_AWAY, 1, |builder, flag| builder.watch_away(flag == 1)),
    (EMNET_OPTION_WATCH_DELIVERY, 1, |builder, flag| builder.watch_delivery(flag == 1)),
    (EMNET_OPTION_STRICT, 1, |builder, flag| builder.strict(flag == 1)),
    (EMNET_OPTION_REQUIRE_ENCRYPTION, 1, |builder, flag| builder.require_encryption(flag == 1)),
    (EMNET_OPTION_DIRECT_LINKS, 1, |builder, flag| builder.direct_links(flag == 1)),
    (EMNET_OPTION_RECEIVE, 1, |builder, flag| builder.receive(flag == 1)),
    (EMNET_OPTION_QUICK_MATCH, 1, |builder, flag| builder.quick_match(flag == 1)),
    (EMNET_OPTION_TAKE_REQUESTS, 1, |builder, flag| builder.take_requests(flag == 1)),
];

/// A set of options, which may serve any number of joins.
#[derive(Default)]
pub struct emnet_options {
    texts: BTreeMap<i32, (SetText, String)>,
    numbers: BTreeMap<i32, (SetNumber, u64)>,
}

impl emnet_options {
    pub(crate) fn builder(&self, url: &str) -> Result<ChainBuilder, Failure> {
        let mut builder = Node::builder(url);
        for (set, text) in self.texts.values() {
            builder = set(builder, text)?;
        }
        for (set, number) in self.numbers.values() {
            builder = set(builder, *number);
        }
        emnetchain_client::check_url(&builder).map_err(Failure::invalid)?;
        Ok(builder)
    }

    /// Leaving would discard the identity that a secret file is meant to keep.
    pub(crate) fn default_close_mode(&self) -> CloseMode {
        match self.text(EMNET_OPTION_SECRET_FILE) {
            None | Some("") => CloseMode::Leave,
            Some(_) => CloseMode::Detach,
        }
    }

    pub(crate) fn watches_state(&self) -> bool {
        self.is_set(EMNET_OPTION_WATCH_ROOM)
    }

    pub(crate) fn watches_host(&self) -> bool {
        self.watches_state()
            || self.is_set(EMNET_OPTION_WATCH_MEMBERS)
            || self.is_set(EMNET_OPTION_WATCH_AWAY)
    }

    fn is_set(&self, flag: emnet_option) -> bool {
        matches!(self.numbers.get(&(flag as i32)), Some((_, 1)))
    }

    fn text(&self, option: emnet_option) -> Option<&str> {
        self.texts.get(&(option as i32)).map(|(_, text)| text.as_str())
    }
}

/// The node's thread opens its files after emnet_join() has returned.
fn absolute(path: &str) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|error| {
        Failure::new(emnet_result::EMNET_SYSTEM, format!("cannot resolve the path {path}: {error}"))
    })
}

fn unknown(option: i32, kind: &str) -> Failure {
    let version = env!("CARGO_PKG_VERSION");
    Failure::invalid(format!(
        "option {option} does not take {kind}, or is newer than version {version}"
    ))
}

/// Creates a set of options, all at their defaults.
///
/// Ownership: free `*options` with emnet_options_free(). Threads: any.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_options_new(
    options: Option<&mut MaybeUninit<Option<Box<emnet_options>>>>,
) -> emnet_result {
    guard(|| {
        *required("options", cleared(options))? = Some(Box::default());
        Ok(())
    })
}

/// Sets an emnet_option that takes text. After a failure, the option keeps its earlier value.
///
/// Ownership: copies `value`. Threads: no other thread may be using the options.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn emnet_options_set_text(
    options: Option<&mut emnet_options>,
    option: i32,
    value: *const c_char,
) -> emnet_result {
    guard(|| {
        let options = required("options", options)?;
        let known = TEXTS.into_iter().find(|(known, _)| *known as i32 == option);
        let (_, set) = known.ok_or_else(|| unknown(option, "text"))?;
        // SAFETY: the header demands a final zero byte.
        let value = unsafe { arguments::text("value", value) }?;
        // A trial reports a bad value here, instead of at the join.
        drop(set(Node::builder(""), &value)?);
        check_size("`value`", &value, ARGUMENT_BYTES_MAX)?;
        options.texts.insert(option, (set, value));
        Ok(())
    })
}

/// Sets an emnet_option that takes a number or a flag. After a failure, the option keeps its
/// earlier value.
///
/// Ownership: unchanged. Threads: no other thread may be using the options.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_options_set_number(
    options: Option<&mut emnet_options>,
    option: i32,
    value: u64,
) -> emnet_result {
    guard(|| {
        let options = required("options", options)?;
        let known = NUMBERS.into_iter().find(|(known, ..)| *known as i32 == option);
        let (name, limit, set) = known.ok_or_else(|| unknown(option, "a number"))?;
        if value > limit {
            let text = format!("{name:?} is at most {limit}, not {value}");
            return Err(Failure::new(emnet_result::EMNET_TOO_LARGE, text));
        }
        options.numbers.insert(option, (set, value));
        Ok(())
    })
}

/// Frees a set of options. Nodes that have joined with it are not affected. NULL is ignored.
///
/// Ownership: takes the options. Threads: no other thread may be using them.
#[unsafe(no_mangle)]
pub extern "C" fn emnet_options_free(options: Option<Box<emnet_options>>) {
    free(options);
}
