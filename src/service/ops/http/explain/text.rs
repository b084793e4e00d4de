//! The English text of `explain`: a socket's state, its cause, and what would change it.

use super::OwnSockets;
use crate::{
    base::ids::{Age, Endpoint, Part, RepairId, Socket, Timestamp},
    ops::http::{access::Reader, chains::quoted, client::describe_cause},
    registry::{
        Account, Asked, Caller, Client, ConnectionState, Cut, Ended, EventKind, Forgotten,
        LinkTransport, LinkedBy, Past, PendingRequest, ProbeState, RegistryAndLog, RegistryEvent,
        Request, Serial, Side,
    },
};

const PLACEHOLDER: &str = "An address in 100::/64 is a placeholder: the announced one could not \
    be verified or is in use. Only neighbours that encrypt their links can reach such a socket.";

/// Describes a client that is in a room.
pub(super) fn of_client(
    look: RegistryAndLog<'_>,
    serial: Serial,
    part: Part,
    reader: Reader,
) -> Vec<String> {
    let Some(client) = look.registry.client(serial) else { return Vec::new() };
    let mut says = vec![format!(
        "{} is the {} of a client in room {}, whose {} is {}. It joined {} ago and \
         was last seen {} ago; its last request was {} at instance {}.",
        client.socket(part),
        part.as_str(),
        quoted(&client.chain),
        part.opposite().as_str(),
        client.socket(part.opposite()),
        Age(look.now.ms_since(client.joined)),
        Age(look.now.ms_since(client.refreshed)),
        client.session,
        client.session.instance.0,
    )];
    let account = look.registry.account_of(serial);
    says.extend(account.map(of_account));
    // The name ends its line, so that right-to-left text cannot reorder a sentence.
    let name = account.map(|it| &it.profile.name).filter(|name| !name.is_empty());
    says.extend(name.map(|name| format!("Its name is: {name}")));
    if [Part::Tail, Part::Head].into_iter().any(|part| client.socket(part).is_placeholder()) {
        says.push(PLACEHOLDER.to_owned());
    }
    says.extend(look.registry.cut_of(serial).map(|cut| cut_off(look, cut)));
    says.extend([Part::Tail, Part::Head].map(|part| {
        let side = of_side(look, serial, client, part, reader);
        let link = account.map(|account| account.word(part).link.0);
        let link = link.map(|link| format!(" The client's link number for this state is {link}."));
        side + &link.unwrap_or_default()
    }));
    let may_expire = client.is_idle() || client.is_abandoned;
    let retained_until = client.forgotten_at(look.registry.policy()).filter(|_| may_expire);
    let abandoned_until = client.abandoned_until(&look.registry.dataset().meta);
    if let Some(at) = retained_until.into_iter().chain(abandoned_until).min() {
        let left = Age(at.ms_since(look.now));
        says.push(format!("Unless it sends another request, it expires in {left}."));
    }
    says
}

fn of_account(Account { session, probe, .. }: &Account) -> String {
    match session {
        Some(session) if *probe == ProbeState::Pending => format!(
            "It uses protocol 2. It is connected to instance {} (request {session}), but has not \
             answered a probe: it may be suspended, and gets no partner until it answers.",
            session.instance.0
        ),
        Some(session) => format!(
            "It uses protocol 2. It is connected to instance {} (request {session}), and is \
             notified of every change.",
            session.instance.0
        ),
        None => "It uses protocol 2. It is not connected, but keeps its position.".to_owned(),
    }
}

/// Describes a socket that is in no room but has a pending RECONNECT.
pub(super) fn of_caller(now: Timestamp, caller: &Caller, reader: Reader) -> String {
    format!(
        "{} is in no room. It {}{}, and will be paired with the next other socket that sends the \
         same id.",
        caller.socket,
        waits(now, &caller.ask, reader),
        expiry(now, &caller.ask)
    )
}

/// Describes a socket that the registry does not contain.
pub(super) fn of_unknown(socket: &Socket) -> String {
    format!(
        "{socket} is in no room and has no pending repair. `EMNetChain room find {socket}` says \
         whether its client has left, and why."
    )
}

fn cut_off(look: RegistryAndLog<'_>, cut: &Cut) -> String {
    format!(
        "It has been cut off from the path of its chain for {}, together with its run: {}. The run \
         keeps its links. It rejoins after the tip when the tail of its first client requests a \
         partner, or when the head of its last client does and the tip does not.",
        Age(look.now.ms_since(cut.since)),
        describe_cause(cut.cause)
    )
}

fn of_side(
    look: RegistryAndLog<'_>,
    serial: Serial,
    client: &Client,
    part: Part,
    reader: Reader,
) -> String {
    let whose = format!("Its {}", part.as_str());
    let for_ms = |since: Timestamp| Age(look.now.ms_since(since));
    let neighbour = look.registry.neighbour(serial, part);
    let neighbour = neighbour.and_then(|serial| look.registry.client(serial));
    let facing = neighbour.map(|neighbour| neighbour.socket(part.opposite()));
    match client.side(part) {
        Side::Linked { since, by } => {
            let partner = facing.map_or_default(ToString::to_string);
            let by = match by {
                LinkedBy::Gather => "the clients between them were unresponsive and were cut off",
                LinkedBy::Join => "they were linked when the later one joined",
                LinkedBy::Repair => "a repair linked them",
                LinkedBy::Again => {
                    "they were already neighbours, and both requested a partner again"
                }
            };
            let how = look.registry.link_transport(serial, part).map_or_default(of_transport);
            format!("{whose} has been linked with {partner} for {}: {by}.{how}", for_ms(*since))
        }
        // The answer may come from a repair id, or, before rules version 13, from a link of an
        // earlier client with this socket. The record does not say which.
        Side::Paired { partner, since } if *since == client.joined => format!(
            "{whose} has been paired with {partner} for {}: a RECONNECT for this socket got that \
             answer before this client joined, and the socket has kept it.",
            for_ms(*since)
        ),
        Side::Paired { partner, since } => format!(
            "{whose} has been paired with {partner} for {}: both sent the same repair id, and they \
             are not neighbours in a chain.",
            for_ms(*since)
        ),
        Side::Open(Past::Parted(parting)) if parting.is_reported => format!(
            "{whose} has no partner: its last partner reported this client lost {} ago, and it has \
             sent no request since.",
            for_ms(parting.since)
        ),
        Side::Open(_) => match (part, facing) {
            (_, None) if !look.registry.is_path(serial) => {
                format!("{whose} has no partner: it is at the end of its run.")
            }
            (Part::Tail, None) => {
                format!("{whose} has no partner: it is the oldest client of its chain.")
            }
            (Part::Head, None) => format!(
                "{whose} has no partner and no pending request. It is the newest client of its \
                 room, so after its next request it is linked with the next client to join."
            ),
            (_, Some(facing)) => format!(
                "{whose} has no partner and no pending request; {facing} is on the other side of \
                 the gap."
            ),
        },
        Side::Asking(ask) => {
            let why = why_it_waits(look, serial, client, part, facing);
            // The requests of a connected protocol 2 client are renewed automatically.
            let is_lasting =
                look.registry.account_of(serial).is_some_and(|it| it.session.is_some());
            let end = if is_lasting { String::new() } else { expiry(look.now, ask) };
            format!(
                "{whose} {}{end}{}. {why}",
                waits(look.now, ask, reader),
                of_connection(&ask.line)
            )
        }
    }
}

/// Returns the sentence that follows the description of a link.
fn of_transport(transport: LinkTransport) -> &'static str {
    match (transport.is_encrypted, transport.is_relayed) {
        (false, _) => " The link is direct and unencrypted.",
        (true, None) => " The link is encrypted; neither end has reported a path yet.",
        (true, Some(false)) => " The link is direct and encrypted.",
        (true, Some(true)) => " The link is relayed and encrypted.",
    }
}

/// Describes a RECONNECT, with its id only if the reader may see it.
fn with_id(id: &RepairId, reader: Reader) -> String {
    match reader.sees_ids {
        true => format!("RECONNECT with id {:?}", id.0),
        false => "RECONNECT with an id that only the admin token reveals".to_owned(),
    }
}

fn waits(now: Timestamp, ask: &PendingRequest, reader: Reader) -> String {
    let by = match &ask.request {
        Request::Connect => "CONNECT".to_owned(),
        Request::Reconnect(id) => with_id(id, reader),
    };
    format!(
        "has been waiting for {} on a {by} (request {} at instance {})",
        Age(now.ms_since(ask.since)),
        ask.session,
        ask.session.instance.0,
    )
}

fn expiry(now: Timestamp, ask: &PendingRequest) -> String {
    format!(" and times out in {}", Age(ask.until.ms_since(now)))
}

fn of_connection(line: &ConnectionState) -> &'static str {
    match line {
        ConnectionState::Open => "",
        ConnectionState::HalfClosed => "; the client has half-closed its connection",
        ConnectionState::Offered(_) => "; its partner's address is being sent to it",
        ConnectionState::Detached => {
            "; the instance that held its connection is gone, but the client may resume"
        }
    }
}

fn why_it_waits(
    look: RegistryAndLog<'_>,
    serial: Serial,
    client: &Client,
    part: Part,
    facing: Option<&Socket>,
) -> String {
    if part == Part::Tail && client.is_marked {
        return "No earlier client requested a partner within the grace period, so it counts as the \
             first."
            .to_owned();
    }
    if part == Part::Tail
        && let Some(at) = look.registry.waits_as_first(serial)
    {
        let what = match look.registry.is_path(serial) {
            true => "it counts as the first",
            false => "it rejoins the path, with the clients after it",
        };
        return format!(
            "If no earlier client requests a partner within {}, {what}.",
            Age(at.ms_since(look.now))
        );
    }
    let Some(facing) = facing else {
        return match part {
            Part::Head if !look.registry.is_path(serial) => {
                "It is the last of its run, and waits for the run to rejoin the path."
            }
            Part::Head => {
                "It is the newest of its room: the next client to join will be its partner."
            }
            Part::Tail => {
                "It is the first of its room: only a request with the same repair id can pair it."
            }
        }
        .to_owned();
    };
    match look.registry.gathering(serial, part) {
        Some((other, at)) => {
            let other = look.registry.client(other).map(|other| other.socket(part.opposite()));
            if other == Some(facing) {
                return format!(
                    "The link with {facing} was reported lost soon after a repair, so it is held \
                     down. They are linked again in {}, unless the client on the far side also \
                     reports the one in between, which is then cut off.",
                    Age(at.ms_since(look.now))
                );
            }
            format!(
                "The clients between it and {} are unresponsive: unless they respond within {}, \
                 they are cut off and the two are linked.",
                other.map_or_default(ToString::to_string),
                Age(at.ms_since(look.now))
            )
        }
        None => format!(
            "Its neighbour {facing} has no pending request: they are linked as soon as it sends \
             one, or it is cut off when a client beyond it also requests a partner."
        ),
    }
}

/// Describes an event from the point of view of one client.
pub(super) fn of_event(own: &OwnSockets, note: &RegistryEvent, reader: Reader) -> String {
    let sockets = || note.about.iter().flatten().copied();
    let mine = sockets().find_map(|socket| own.part(socket));
    let its = match mine.flatten() {
        Some(part) => format!("its {}", part.as_str()),
        None => "it".to_owned(),
    };
    let other = sockets().find(|socket| own.part(*socket).is_none());
    let other = other.as_ref().map_or_default(Endpoint::to_string);
    match &note.what {
        // Passive, because someone other than the client may have sent the request.
        EventKind::Asked(id) => {
            format!("a new partner was requested for {its} by {}", with_id(id, reader))
        }
        EventKind::CameBack => "it resumed with CONNECT".to_owned(),
        EventKind::Detached => format!(
            "the instance that held the connection of {its} is gone; the grace period for resuming \
             started"
        ),
        EventKind::Ended(Ended::Expired(Asked::Connect | Asked::Reconnect)) => {
            format!("{its} stopped waiting: the request timed out")
        }
        EventKind::Ended(Ended::HungUp) => format!("{its} stopped waiting: its connection closed"),
        EventKind::Ended(Ended::MadeRoom) => {
            format!("{its} stopped waiting: the request was evicted")
        }
        EventKind::Ended(Ended::Superseded) => format!("a newer request superseded one for {its}"),
        EventKind::Forgotten(Forgotten::Answer) => {
            "the result cached for its retries expired".to_owned()
        }
        EventKind::Forgotten(Forgotten::Client | Forgotten::Peer | Forgotten::State) => {
            "it expired".to_owned()
        }
        EventKind::MadeRoom(Forgotten::Answer) => {
            "the result cached for its retries was evicted".to_owned()
        }
        EventKind::MadeRoom(Forgotten::Client | Forgotten::Peer | Forgotten::State) => {
            "it was evicted".to_owned()
        }
        EventKind::Joined => "it joined its chain at the tip".to_owned(),
        EventKind::Linked { by, waited_ms } => {
            let by = match by {
                LinkedBy::Gather => "bypassing unresponsive clients",
                LinkedBy::Join => "by a join",
                LinkedBy::Repair => "by a repair",
                LinkedBy::Again => "again",
            };
            format!("{its} was linked with {other} {by}, after {}", Age(*waited_ms))
        }
        EventKind::Paired { waited_ms } => {
            format!("a RECONNECT for {its} was paired with {other}, after {}", Age(*waited_ms))
        }
        EventKind::Parted => {
            format!("{its} lost its partner {other}: one of the two was reported or removed")
        }
        EventKind::CountsAsFirst => {
            "it counts as the first of its room: no earlier client requests a partner".to_owned()
        }
        EventKind::CutOff { clients, cause } => format!(
            "a run of {clients} that starts or ends with it was cut off: {}",
            describe_cause(*cause)
        ),
        EventKind::Returned { clients } => {
            format!("a run of {clients} that starts or ends with it rejoined after the tip")
        }
        EventKind::Refused(why) => format!("its request was rejected: {why}"),
        EventKind::TakenOut(cause) => format!("it left its room: {cause}"),
    }
}
