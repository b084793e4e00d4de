//! `EMNetChain chain watch`: prints the watch, and follows it from one instance to the next.

use std::{thread::sleep, time::Duration};

use emnetchain_common::{
    base::sanitise::{escape_controls, plain},
    platform::console::{complain, say_on},
};
use emnetchain_service::{
    config::Sources,
    ops::api::{RoomMember, WatchEvent},
};

use super::{
    admin_client::AdminClient, args::WatchArgs, endpoint::StreamEnd, failure::Failure,
    table::readable,
};

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Many times the longest event.
const EVENT_BYTES_MAX: usize = 1024 * 1024;

/// Runs until it is interrupted or refused, unless no instance serves it at first.
pub(super) fn run(args: &WatchArgs, sources: &Sources) -> Result<(), Failure> {
    let query = args.name.as_ref().map_or_default(|name| format!("?chain={name}"));
    let (mut last_id, mut has_begun) = (String::new(), false);
    loop {
        // Anew in each round, because names may have moved, and a token may have been renewed.
        let mut clients = AdminClient::new(sources)?.endpoints().into_iter().peekable();
        while let Some(client) = clients.next() {
            let (mut unread, mut has_read) = (Vec::new(), false);
            let end = client.follow(&format!("/api/v1/watch{query}"), &last_id.clone(), |bytes| {
                has_read = true;
                unread.extend_from_slice(bytes);
                print_events(&mut unread, &mut last_id, args.format.json)
            });
            has_begun |= has_read;
            match end {
                StreamEnd::Final(why) => return Err(why),
                StreamEnd::Lost(why) if !has_begun && clients.peek().is_none() => return Err(why),
                StreamEnd::Lost(why) if has_read => complain(&format!("{why}; reconnecting")),
                StreamEnd::Lost(_) => {}
            }
        }
        sleep(RETRY_DELAY);
    }
}

/// Prints and removes the complete events.
fn print_events(unread: &mut Vec<u8>, last_id: &mut String, is_json: bool) -> Result<(), Failure> {
    let foreign = || Failure::unavailable("the response is not the watch of an instance");
    let end = unread.windows(2).rposition(|pair| pair == b"\n\n").map_or_default(|at| at + 2);
    let mut text = String::new();
    for line in String::from_utf8_lossy(&unread[..end]).lines() {
        if let Some(id) = line.strip_prefix("id:") {
            id.trim().clone_into(last_id);
        } else if let Some(data) = line.strip_prefix("data: ") {
            let said = describe(serde_json::from_str(data).map_err(|_| foreign())?);
            let shown = said.map(|it| if is_json { escape_controls(data.into()) } else { it });
            text.extend(shown.map(|line| line + "\n"));
        }
    }
    unread.drain(..end);
    if unread.len() > EVENT_BYTES_MAX {
        return Err(foreign());
    }
    say_on(&text)?.ok_or_else(Failure::unread)
}

/// Returns a client's text in quotes, which it cannot close itself.
fn quoted(text: &str) -> String {
    format!("\"{}\"", readable(&text.replace('\\', "\\\\").replace('"', "\\\"")))
}

/// Returns an event as a line that is safe for a terminal.
fn describe(event: WatchEvent) -> Option<String> {
    let what = event.name();
    let line = match event {
        WatchEvent::Heartbeat => return None,
        WatchEvent::Reset { why } => format!("* the list begins ({why})"),
        WatchEvent::Listed => "* the list is complete; changes follow".to_owned(),
        WatchEvent::Joined { chain, member } | WatchEvent::Updated { chain, member } => {
            let RoomMember { id, user, name, data, .. } = member;
            let user = user.map_or_default(|user| format!(", user {}", quoted(&user)));
            let (start, name) = (plain(&format!("{chain}: {id} {what}")), quoted(&name));
            return Some(format!("{start}{user}, name {name}, data {data:?}"));
        }
        WatchEvent::Left { chain, id, why } => format!("{chain}: {id} left ({why})"),
        WatchEvent::Host { chain, id, epoch } => match id.zip(epoch) {
            Some((id, epoch)) => format!("{chain}: {id} is the host, in epoch {epoch}"),
            None => format!("{chain}: no member is left"),
        },
        WatchEvent::State { chain, version } => format!("{chain}: state of version {version}"),
        WatchEvent::Closed { chain } | WatchEvent::Opened { chain } => format!("{chain}: {what}"),
        WatchEvent::Unknown => "* an event of a later version".to_owned(),
    };
    Some(plain(&line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_emoji_and_can_neither_end_its_quotes_nor_reorder_the_line() {
        let event = serde_json::json!({
            "event": "joined", "chain": "blue", "id": "n1", "user": "שרה", "data": "",
            "name": "👩\u{200d}👧\"\n", "grants": {"exclusive": false},
        });
        assert_eq!(
            describe(serde_json::from_value(event).unwrap()).unwrap(),
            "blue: n1 joined, user \"\u{2068}שרה\u{2069}\", \
             name \"👩\u{200d}👧\\\"\u{fffd}\", data \"\""
        );
    }
}
