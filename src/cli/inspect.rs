//! `EMNetChain chain list`, `chain show` and `explain`: query an instance, and print the response
//! as tables or JSON. Names and ids come from untrusted clients, so control characters are
//! sanitised.

use std::fmt::Write as _;

use emnetchain_common::{
    base::{
        ids::{Age, ChainName},
        sanitise::{escaped, plain},
    },
    platform::console::try_say,
};
use emnetchain_service::ops::api::{
    ChainList, ChainReport, Client, Explanation, JoinPolicyReport, KeyReport, LastSent, RoomReport,
    Side, TransportReport, UserReport,
};
use serde::de::DeserializeOwned;

use super::{
    admin_client::AdminClient,
    args::{ChainListArgs, ChainShowArgs, FormatArgs},
    failure::Failure,
    table::{OrDash as _, table},
};

pub(super) fn list_chains(client: &AdminClient, args: &ChainListArgs) -> Result<(), Failure> {
    let order = if args.broken { "broken" } else { "size" };
    let query = [("order", Some(order.to_owned())), ("limit", args.limit.map(|n| n.to_string()))];
    query_and_print(client, "chains", &query, &args.format, format_list)
}

pub(super) fn show_chain(client: &AdminClient, args: ChainShowArgs) -> Result<(), Failure> {
    let query = [
        ("name", Some(args.name.unwrap_or_default())),
        ("at", args.at),
        ("from", args.from.map(|n| n.to_string())),
        ("limit", args.limit.map(|n| n.to_string())),
    ];
    query_and_print(client, "chain", &query, &args.format, format_chain)
}

pub(super) fn explain(
    client: &AdminClient,
    socket: &str,
    format: &FormatArgs,
) -> Result<(), Failure> {
    let query = [("address", Some(socket.to_owned()))];
    query_and_print(client, "explain", &query, format, format_explanation)
}

/// Query parameters without a value are omitted.
fn query_and_print<T: DeserializeOwned>(
    client: &AdminClient,
    route: &str,
    query: &[(&str, Option<String>)],
    format: &FormatArgs,
    to_text: fn(&T) -> String,
) -> Result<(), Failure> {
    let query = serde_urlencoded::to_string(query).map_err(Failure::usage)?;
    let response = client.get(&format!("/api/v1/{route}?{query}"))?;
    let value = response.read()?;
    let text =
        if format.json { format!("{}\n", escaped(response.json())) } else { to_text(&value) };
    Ok(try_say(&text)?)
}

fn format_list(list: &ChainList) -> String {
    let rows = list.chains.iter().map(|chain| {
        let totals = &chain.totals;
        [
            display_name(&chain.name),
            totals.clients.to_string(),
            totals.cut_off.to_string(),
            totals.links.to_string(),
            totals.broken_links.to_string(),
            totals.asks.to_string(),
        ]
    });
    let mut text =
        table(["CHAIN", "CLIENTS", "CUT OFF", "LINKS", "BROKEN", "WAITING"], rows.collect());
    if list.more {
        let _ = writeln!(text, "\n{} chains in all; --limit N shows more", list.total);
    }
    let rows = list.terms.iter().map(
        |JoinPolicyReport { policy: terms, require_encryption, strict, .. }| {
            let yes_or_no = |is_so: bool| if is_so { "yes" } else { "no" }.to_owned();
            [
                display_name(&terms.name),
                yes_or_no(terms.token),
                yes_or_no(terms.legacy),
                terms.connected.to_string(),
                terms.max.or_dash(),
                match (strict, require_encryption) {
                    (true, _) => "strict",
                    (false, true) => "required",
                    (false, false) => "optional",
                }
                .to_owned(),
            ]
        },
    );
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        text.push('\n');
        let head = ["MADE", "TOKEN", "LEGACY", "CONNECTED", "AT MOST", "ENCRYPTION"];
        text.push_str(&table(head, rows));
    }
    text
}

fn format_chain(
    ChainReport { window: shown, transports, host, keys, users, room, .. }: &ChainReport,
) -> String {
    let totals = &shown.totals;
    let mut text = format!(
        "chain {}: {} clients, {} links, {} broken, {} waiting, {} cut off; oldest first\n\n",
        display_name(&shown.name),
        totals.clients,
        totals.links,
        totals.broken_links,
        totals.asks,
        totals.cut_off
    );
    let clients = &shown.window;
    if clients.is_empty() {
        return text + describe_room(users, room.as_ref()).trim_start();
    }
    let rows = clients.iter().enumerate().map(|(n, client)| {
        let found = if Some(client.serial) == shown.found { "*" } else { "" };
        let is_newest = Some(client.serial) == shown.last;
        let transport = transports.iter().find(|link| link.head_serial == client.serial);
        [
            format!("{}{found}", client.serial),
            plain(&client.tail),
            plain(&client.head),
            Age(client.joined_ms).to_string(),
            client.instance.0.to_string(),
            describe_link(client, clients.get(n + 1), is_newest) + &describe_transport(transport),
        ]
    });
    let head = ["SERIAL", "TAIL", "HEAD", "AGE", "INSTANCE", "NEXT"];
    text.push_str(&table(head, rows.collect()));
    text.push_str(&accounts(clients));
    text.push_str(&key_table(keys));
    text.push_str(&describe_room(users, room.as_ref()));
    if let Some(host) = host {
        let _ = writeln!(text, "\nhost: {host}");
    }
    if shown.later {
        let last = clients.last().map(|client| client.serial).or_dash();
        let _ =
            writeln!(text, "\nmore: --from {last}; one client and its neighbours: --at IP:PORT");
    }
    let gaps: Vec<String> = shown.gaps.iter().map(ToString::to_string).collect();
    if !gaps.is_empty() {
        let more = if shown.more_gaps { ", ..." } else { "" };
        let _ = writeln!(text, "\nbroken after: {}{more}", gaps.join(", "));
    }
    for run in &shown.runs_cut_off {
        let _ = writeln!(
            text,
            "\ncut off for {}: {} clients, from {} to {}: {}; show them: --from {}",
            Age(run.since_ms),
            run.clients,
            run.first,
            run.last,
            plain(&run.why),
            run.first
        );
    }
    text
}

/// Returns the table of protocol 2 clients; empty if there are none.
fn accounts(clients: &[Client]) -> String {
    let known = clients.iter().filter_map(|client| Some((client.serial, client.account.as_ref()?)));
    let link = |LastSent { link, why }: &LastSent| match why {
        Some(why) => format!("{link} ({})", plain(why)),
        None => link.to_string(),
    };
    let rows = known.map(|(serial, account)| {
        [
            serial.to_string(),
            account.session.map_or("away".to_owned(), |at| format!("at instance {}", at.0)),
            link(&account.tail),
            link(&account.head),
            // Untrusted text goes last, where it cannot imitate another cell.
            plain(&account.name),
        ]
    });
    let rows: Vec<_> = rows.collect();
    let head = ["PROTOCOL 2", "SIGNED IN", "TAIL LINK", "HEAD LINK", "NAME"];
    if rows.is_empty() { String::new() } else { format!("\n{}", table(head, rows)) }
}

/// Returns the table of users and a line about the room, as far as there are any.
fn describe_room(users: &[UserReport], room: Option<&RoomReport>) -> String {
    let rows = users.iter().map(|it| [it.serial.to_string(), plain(&it.user)]);
    let mut text = String::new();
    if !users.is_empty() {
        text = format!("\n{}", table(["WITH TOKEN", "USER"], rows.collect()));
    }
    if let Some(RoomReport { version, bytes, closed, bans, .. }) = room {
        let door = if *closed { "closed" } else { "open" };
        let _ = writeln!(
            text,
            "\nroom: {door}, {bans} bans, {bytes} bytes of state in version {version}"
        );
    }
    text
}

/// Returns the table of clients with keys; empty if there are none.
fn key_table(keys: &[KeyReport]) -> String {
    let rows = keys.iter().map(|KeyReport { serial, key, direct_links, .. }| {
        [serial.to_string(), if *direct_links { "yes" } else { "no" }.to_owned(), plain(key)]
    });
    let head = ["WITH KEY", "DIRECT LINKS", "KEY"];
    if keys.is_empty() { String::new() } else { format!("\n{}", table(head, rows.collect())) }
}

/// Describes the link between a client and its successor.
fn describe_link(client: &Client, next: Option<&Client>, is_newest: bool) -> String {
    let head = &client.head_side;
    let state = |side: &Side| match side {
        Side::Asking(ask) => format!(
            "pending for {} by {} at instance {}{}",
            Age(ask.since_ms),
            plain(&ask.by),
            ask.instance.0,
            if ask.line == "open" { String::new() } else { format!(" ({})", plain(&ask.line)) }
        ),
        Side::Paired { partner, .. } => format!("paired with {}", plain(partner)),
        Side::Linked { .. } | Side::Open | Side::Reported { .. } | Side::Other => {
            "no request".to_owned()
        }
    };
    if let Side::Linked { since_ms, by, .. } = head {
        return format!("linked for {} ({})", Age(*since_ms), plain(by));
    }
    let is_first = |client: &Client| plain(&client.standing) == "counts as first";
    match (head, is_newest) {
        (_, true) if plain(&client.standing) == "cut off" => {
            format!("the last of its run; {}", state(head))
        }
        (_, false) if next.is_some_and(is_first) => {
            format!("not linked, as the next one counts as first; {}", state(head))
        }
        (Side::Asking(_), true) => format!("waits for a newcomer: {}", state(head)),
        (_, true) => format!("the newest; {}", state(head)),
        (_, false) => {
            let next = next.map(|next| format!("; next tail: {}", state(&next.tail_side)));
            format!("BROKEN: {}{}", state(head), next.unwrap_or_default())
        }
    }
}

/// Returns the text that follows a link's description; empty if there is no link, or if the
/// instance is too old to report it.
fn describe_transport(transport: Option<&TransportReport>) -> String {
    let Some(TransportReport { path, encrypted, .. }) = transport else { return String::new() };
    let path = plain(path.as_deref().unwrap_or("no path reported"));
    format!(", {path}, {}", if *encrypted { "encrypted" } else { "unencrypted" })
}

fn format_explanation(explanation: &Explanation) -> String {
    let mut text = String::new();
    for sentence in &explanation.says {
        let _ = writeln!(text, "{}", plain(sentence));
    }
    let events = explanation.events.iter().map(|event| {
        [
            format!("{} ago", Age(event.ago_ms)),
            event.entry.to_string(),
            event.request.as_deref().map(plain).or_dash(),
            plain(&event.text),
        ]
    });
    let events: Vec<_> = events.collect();
    if !events.is_empty() {
        text.push('\n');
        text.push_str(&table(["WHEN", "ENTRY", "REQUEST", "WHAT"], events));
    }
    let _ = match explanation.history.since_ms {
        None => writeln!(text, "\nThis instance has recorded no events yet."),
        Some(ms) => {
            writeln!(text, "\nThis instance's event history covers the last {}.", Age(ms))
        }
    };
    text
}

fn display_name(name: &str) -> String {
    plain(if name.is_empty() { ChainName::DEFAULT } else { name })
}
