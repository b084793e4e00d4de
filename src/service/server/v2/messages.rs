//! Translates the registry's notifications, refusals and close reasons into protocol 2 messages.

use crate::{
    base::{
        ids::{MemberId, MemberIdExt as _},
        keys::MemberKey,
        runtime,
    },
    registry::{CloseReason, LinkedBy, Notification, PartnerUpdate, Profile, Refusal},
    wire::{
        identity::Welcome,
        v2::{Code, ErrorReply, IntroducedPeer, ServerMessage},
    },
};

/// Returns an unguessable id. It has only digits, like the ids of legacy clients.
pub(super) fn new_id() -> String {
    runtime::random().expect("the kernel's random numbers do not run out").to_string()
}

pub(super) fn error_reply(code: Code, field: Option<&'static str>, text: &str) -> ErrorReply {
    ErrorReply { code, field, text: text.to_owned() }
}

pub(super) fn not_ready() -> ErrorReply {
    let text = "no leader has taken the request in time; try another instance, or this one again";
    error_reply(Code::NotReady, None, text)
}

pub(super) fn refused(why: Refusal) -> ErrorReply {
    match why {
        Refusal::AddressTaken(part) => error_reply(
            Code::AddressTaken,
            Some(part.as_str()),
            "another client uses this socket; try again when it is gone, or bind another one",
        ),
        // One text for every cause, so that a stranger cannot probe which rooms exist.
        Refusal::BadToken => error_reply(
            Code::BadToken,
            Some("token"),
            "the token is wrong or missing, or no room of this exact name, seats included, has a \
             token; its operator sets one with `EMNetChain room create NAME --token-file FILE`",
        ),
        Refusal::ChainFull => {
            let text = "the chain has as many clients as it may; try again when one has left";
            error_reply(Code::ChainFull, Some("chain"), text)
        }
        Refusal::TakenOver { newest } => {
            let text = format!("the last seq of this secret was {newest}; take a higher one");
            error_reply(Code::TakenOver, Some("seq"), &text)
        }
        Refusal::NotOwner => taken_over(),
    }
}

pub(super) fn released(why: CloseReason) -> ErrorReply {
    match why {
        CloseReason::Superseded => taken_over(),
        CloseReason::Answered
        | CloseReason::Expired
        | CloseReason::Left
        | CloseReason::TakenOut => evicted(),
    }
}

/// NOT_READY is the only code at which clients try the next instance at once.
pub(super) fn full() -> ErrorReply {
    let text = "this instance is full, or has too many clients from this address; try another \
                instance, or this one later";
    error_reply(Code::NotReady, None, text)
}

pub(super) fn displaced() -> ErrorReply {
    let text = "this instance is full, and this address has more than its share of the sessions; \
                try another instance";
    error_reply(Code::NotReady, None, text)
}

fn evicted() -> ErrorReply {
    let text = "this client made room for another one: there are too many here; connect again";
    error_reply(Code::TooMany, None, text)
}

fn taken_over() -> ErrorReply {
    let text =
        "a CONNECT with this secret and a seq that is not lower came over another connection";
    error_reply(Code::TakenOver, Some("seq"), text)
}

/// Encodes a notification as one line. `signing` is the key of a partner that it introduces.
pub(in crate::server) fn encode(
    notification: &Notification,
    signing: Option<MemberKey>,
) -> Vec<u8> {
    let message = match notification {
        Notification::Alone { part, link, why } => {
            ServerMessage::None { part: *part, link: link.0, why: why.as_str() }
        }
        Notification::Partner(partner) => return encode_partner(partner, signing),
        Notification::Status(chain) => ServerMessage::Status {
            clients: chain.clients,
            waiting: chain.asks,
            broken: chain.broken_links,
            cut_off: chain.cut_off,
        },
        Notification::Suspect { part, link } => {
            ServerMessage::Suspect { part: *part, link: link.0 }
        }
        Notification::Welcome { node, chain, is_resumed } => {
            ServerMessage::Welcome(Welcome::new(MemberId::from_raw(node.0), &chain.0, *is_resumed))
        }
    };
    message.encode()
}

fn encode_partner(
    PartnerUpdate { part, ip, link, by, peer }: &PartnerUpdate,
    signing: Option<MemberKey>,
) -> Vec<u8> {
    let of_none = Profile::default();
    let profile = peer.as_ref().map_or(&of_none, |(_, profile)| profile);
    let message = IntroducedPeer {
        part: *part,
        ip: ip.clone(),
        link: link.0,
        why: match by {
            LinkedBy::Join => "join",
            LinkedBy::Again | LinkedBy::Gather | LinkedBy::Repair => "repair",
        },
        peer: peer.as_ref().map(|(serial, _)| MemberId::from_raw(serial.0)),
        name: &profile.name,
        key: &profile.key,
        data: &profile.data,
        ice: profile.has_ice,
        signing,
    };
    ServerMessage::Connect(message).encode()
}
