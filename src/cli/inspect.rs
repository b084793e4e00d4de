//! `EMNetChain room list`, `room show` and `explain`: query an instance, and print the response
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
    Chain, ChainList, ChainReport, Client, Explanation, JoinPolicyReport, PoolReport, RoomReport,
    Side, TransportReport, seats_of,
};
use serde::de::DeserializeOwned;

use super::{
    admin_client::AdminClient,
    args::{ChainListArgs, ChainShowArgs, FormatArgs},
    failure::Failure,
    table::{OrDash as _, counted, occupants, readable, table},
};

pub(super) fn list_chains(client: &AdminClient, args: &ChainListArgs) -> Result<(), Failure> {
    let order = if args.broken { "broken" } else { "size" };
    let query = [("order", Some(order.to_owned())), ("limit", args.limit.map(|n| n.to_string()))];
    query_and_print(client, "chains", &query, &args.format, |list| format_list(list, args.broken))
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
pub(super) fn query_and_print<T: DeserializeOwned>(
    client: &AdminClient,
    route: &str,
    query: &[(&str, Option<String>)],
    format: &FormatArgs,
    to_text: impl Fn(&T) -> String,
) -> Result<(), Failure> {
    let query = serde_urlencoded::to_string(query).map_err(Failure::usage)?;
    let response = client.get(&format!("/api/v1/{route}?{query}"))?;
    let value = response.read()?;
    let text =
        if format.json { format!("{}\n", escaped(response.json())) } else { to_text(&value) };
    Ok(try_say(&text)?)
}

fn format_list(list: &ChainList, is_only_broken: bool) -> String {
    let mut text = room_table(&list.chains);
    if list.more {
        let all = match is_only_broken {
            true => counted(list.broken, "broken room"),
            false => counted(list.total, "room"),
        };
        let _ = writeln!(text, "\n{all} in all; --limit N shows more");
    }
    if !list.pools.is_empty() {
        let rows = list.pools.iter().map(|PoolReport { name, seats, rooms, members }| {
            [plain(name), members.to_string(), rooms.to_string(), seats.to_string()]
        });
        let head = ["POOL", "MEMBERS", "ROOMS", "SEATS IN EACH"];
        let _ = write!(text, "\n{}", table(head, rows.collect()));
    }
    if list.more_pools {
        text += "\nthere are more pools; --limit N shows more\n";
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
        let head = ["JOIN POLICY", "TOKEN", "LEGACY", "CONNECTED", "AT MOST", "ENCRYPTION"];
        text.push_str(&table(head, rows));
    }
    text
}

/// The columns of seats and of plain JSON clients appear only if a room has any.
fn room_table(rooms: &[Chain]) -> String {
    let has_seats = rooms.iter().any(|room| room.seats.is_some());
    let has_plain = rooms.iter().any(|room| room.totals.plain_clients > 0);
    let rows = rooms.iter().map(|Chain { name, totals, seats, .. }| {
        [
            display_name(name),
            totals.members.to_string(),
            if has_seats { seats.or_dash() } else { String::new() },
            if has_plain { totals.plain_clients.to_string() } else { String::new() },
            totals.links.to_string(),
            totals.broken_links.to_string(),
        ]
    });
    let seats = if has_seats { "SEATS" } else { "" };
    let plain_clients = if has_plain { "PLAIN JSON" } else { "" };
    table(["ROOM", "MEMBERS", seats, plain_clients, "LINKS", "BROKEN"], rows.collect())
}

fn format_chain(report: &ChainReport) -> String {
    let shown = &report.window;
    let mut text = summary(report);
    if !shown.window.is_empty() {
        let _ = write!(text, "\n{}", client_table(report));
    }
    if let Some(RoomReport { version, bytes, closed, bans, .. }) = &report.room {
        let door = if *closed { "closed" } else { "open" };
        let state = match version {
            0 => "no state".to_owned(),
            _ => format!("{} of state in version {version}", counted(*bytes, "byte")),
        };
        let _ = writeln!(text, "\nroom: {door}, {}, {state}", counted(*bans, "ban"));
    }
    if let Some(Client { serial, .. }) = shown.window.last().filter(|_| shown.later) {
        let hint = "one client and its neighbours: --at IP:PORT";
        let _ = writeln!(text, "\nmore: --from n{serial}; {hint}");
    }
    let gaps: Vec<String> = shown.gaps.iter().map(|serial| format!("n{serial}")).collect();
    if !gaps.is_empty() {
        let more = if shown.more_gaps { ", ..." } else { "" };
        let _ = writeln!(text, "\nbroken after: {}{more}", gaps.join(", "));
    }
    for run in &shown.runs_cut_off {
        let _ = writeln!(
            text,
            "\ncut off for {}: {}, from n{first} to n{}: {}; show them: --from n{first}",
            Age(run.since_ms),
            counted(run.clients, "client"),
            run.last,
            plain(&run.why),
            first = run.first
        );
    }
    text
}

/// Returns a line with the room's totals and its host.
fn summary(report @ ChainReport { window: shown, host, .. }: &ChainReport) -> String {
    let totals = &shown.totals;
    let mut text = format!(
        "room {}: {}, {}, {} broken",
        display_name(&shown.name),
        occupants(totals.members, totals.plain_clients),
        counted(totals.links, "link"),
        totals.broken_links
    );
    if totals.cut_off > 0 {
        let _ = write!(text, ", {} cut off", totals.cut_off);
    }
    if let Some((taken, seats)) = seats_of(report) {
        let _ = write!(text, "; {taken} of {} taken", counted(seats, "seat"));
    } else if shown.name.ends_with('~') {
        text += "; this is a pool, whose players are in its rooms (see `EMNetChain room list`)";
    }
    if let Some(host) = host {
        // The host may lie outside the window.
        let _ = match shown.window.iter().find(|client| client.serial == *host).and_then(name_of) {
            Some(name) => write!(text, "; the host is {name} (n{host})"),
            None => write!(text, "; the host is n{host}"),
        };
    }
    text + "\n"
}

fn name_of(client: &Client) -> Option<String> {
    Some(readable(&client.account.as_ref()?.name)).filter(|name| !name.is_empty())
}

fn client_table(report: &ChainReport) -> String {
    let ChainReport { window: shown, transports, users, .. } = report;
    let rows = shown.window.iter().enumerate().map(|(index, client)| {
        let serial = client.serial;
        let user = users.iter().find(|user| user.serial == serial).map(|it| readable(&it.user));
        let instance = client.account.as_ref().map_or(Some(client.instance), |it| it.session);
        let transport = transports.iter().find(|link| link.head_serial == serial);
        let is_newest = Some(serial) == shown.last || shown.tips.contains(&serial);
        let link = match matches!(client.head_side, Side::Linked { .. }) {
            true => describe_transport(transport),
            false => {
                let is_broken = shown.gaps.contains(&serial) || shown.more_gaps;
                describe_gap(client, shown.window.get(index + 1), is_newest, is_broken)
            }
        };
        [
            format!("n{serial}{}", if Some(serial) == shown.found { "*" } else { "" }),
            name_of(client).or_dash(),
            if users.is_empty() { String::new() } else { user.or_dash() },
            roles(client, report),
            instance.map_or("disconnected".to_owned(), |id| id.0.to_string()),
            Age(client.joined_ms).to_string(),
            plain(&client.tail),
            plain(&client.head),
            link,
        ]
    });
    let user = if users.is_empty() { "" } else { "USER" };
    let header =
        ["ID", "NAME", user, "ROLE", "INSTANCE", "AGE", "TAIL", "HEAD", "LINK TO THE NEXT"];
    table(header, rows.collect())
}

fn roles(Client { serial, account, .. }: &Client, report: &ChainReport) -> String {
    let all = [
        (report.host == Some(*serial), "host"),
        (report.users.iter().any(|user| user.serial == *serial && user.moderator), "moderator"),
        (report.absent.contains(serial), "absent"),
        (report.pages.contains(serial), "web page"),
        (account.is_none(), "legacy"),
    ];
    let roles = Vec::from_iter(all.into_iter().filter_map(|(has, role)| has.then_some(role)));
    (!roles.is_empty()).then(|| roles.join(", ")).or_dash()
}

/// Says why a client has no link to a successor.
fn describe_gap(
    client: &Client,
    next: Option<&Client>,
    is_newest: bool,
    is_broken: bool,
) -> String {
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
    let is_first = |client: &Client| plain(&client.standing) == "counts as first";
    match (head, is_newest) {
        (_, true) if plain(&client.standing) == "cut off" => {
            format!("the last of its run; {}", state(head))
        }
        (_, false) if next.is_some_and(is_first) => {
            format!("not linked, as the next one counts as first; {}", state(head))
        }
        // The normal end of a chain: the client is ready for a newcomer.
        (Side::Asking(ask), true) if ask.line == "open" => "none (the newest)".to_owned(),
        (_, true) => format!("none (the newest); {}", state(head)),
        (_, false) => {
            let next = next.map(|next| format!("; next tail: {}", state(&next.tail_side)));
            let verdict = if is_broken { "BROKEN" } else { "none is due" };
            format!("{verdict}: {}{}", state(head), next.unwrap_or_default())
        }
    }
}

/// Describes a link.
fn describe_transport(transport: Option<&TransportReport>) -> String {
    let Some(TransportReport { path, encrypted, .. }) = transport else {
        return "linked".to_owned();
    };
    let path = plain(path.as_deref().unwrap_or("no path reported"));
    format!("{path}, {}", if *encrypted { "encrypted" } else { "unencrypted" })
}

fn format_explanation(explanation: &Explanation) -> String {
    let mut text = String::new();
    for sentence in &explanation.says {
        let _ = writeln!(text, "{}", readable(sentence));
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
