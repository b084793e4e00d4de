//! `EMNetChain chain show`, `chain list` and `explain`: what a socket is linked to, since when,
//! why, and what it waits for. What an instance says is shown as it is, names and ids of strangers
//! without their control characters.

use std::fmt::Write as _;

use clap::ArgMatches;

use super::{
    admin_client::{InstanceAnswer, Remote},
    args,
    failure::Failure,
    table::{OrDash as _, table},
};
use crate::{
    base::{
        ids::{Age, ChainName, Socket},
        limits::VIEW_ITEMS_MAX,
        sanitise::{escaped, plain},
    },
    config::Sources,
    ops::api::{Client, Explanation, LastSent, List, Side, Window},
    platform::console::try_say,
};

/// Reads an answer, and shows it to people.
type Page = fn(&InstanceAnswer) -> Result<String, Failure>;

/// Carries out one of the commands.
pub(super) fn run(command: &str, matches: &ArgMatches, sources: &Sources) -> Result<(), Failure> {
    let instance = Remote::of(sources)?;
    let operand = args::operand(matches);
    let operand = operand.as_ref().and_then(|text| text.to_str()).unwrap_or_default();
    let option = |name: &'static str| Some((name, args::option(matches, name)?));
    if command == "explain" {
        socket(operand, "")?;
    }
    if let Some((_, at)) = option("at") {
        socket(&at, "--at ")?;
    }
    for name in ["from", "limit"] {
        if let Some((name, text)) = option(name) {
            number(name, &text)?;
        }
    }
    let (path, query, page): (_, Vec<_>, Page) = match command {
        "chain list" => {
            let order = if args::is_set(matches, "broken") { "broken" } else { "size" };
            let order = ("order", order.to_owned());
            ("chains", [order].into_iter().chain(option("limit")).collect(), |answer| {
                Ok(list(&answer.read()?))
            })
        }
        "chain show" => {
            let options = ["at", "from", "limit"].into_iter().filter_map(option);
            (
                "chain",
                [("name", args::chain_name(matches)?)].into_iter().chain(options).collect(),
                |answer| Ok(chain(&answer.read()?)),
            )
        }
        _ => ("explain", vec![("address", operand.trim().to_owned())], |answer| {
            Ok(explanation(&answer.read()?))
        }),
    };
    let query = serde_urlencoded::to_string(query).map_err(Failure::usage)?;
    let answer = instance.get(&format!("/api/v1/{path}?{query}"))?;
    let page = page(&answer)?;
    let page =
        if args::wants_json(matches) { format!("{}\n", escaped(answer.json())) } else { page };
    Ok(try_say(&page)?)
}

/// Refuses what no instance can take for a socket.
fn socket(text: &str, place: &str) -> Result<(), Failure> {
    let is_one = Socket::parse(text.trim()).is_some();
    let why = || Failure::usage(format!("{place}{text:?} is not an IP:PORT or [IP]:PORT"));
    is_one.then_some(()).ok_or_else(why)
}

/// Refuses what is no serial, or no count that an instance shows at one time.
fn number(name: &str, text: &str) -> Result<(), Failure> {
    let most = if name == "limit" { VIEW_ITEMS_MAX as u64 } else { u64::MAX };
    let is_good = text.parse::<u64>().is_ok_and(|number| (1..=most).contains(&number));
    let why = || Failure::usage(format!("--{name} {text:?} is no whole number from 1 to {most}"));
    is_good.then_some(()).ok_or_else(why)
}

fn list(list: &List) -> String {
    let rows = list.chains.iter().map(|chain| {
        let totals = &chain.totals;
        [
            called(&chain.name),
            totals.clients.to_string(),
            totals.cut_off.to_string(),
            totals.links.to_string(),
            totals.broken_links.to_string(),
            totals.asks.to_string(),
        ]
    });
    let mut page =
        table(["CHAIN", "CLIENTS", "CUT OFF", "LINKS", "BROKEN", "WAITING"], rows.collect());
    if list.more {
        let _ = writeln!(page, "\n{} chains in all; --limit N shows more", list.total);
    }
    let rows = list.terms.iter().map(|terms| {
        let yes_or_no = |is_so: bool| if is_so { "yes" } else { "no" }.to_owned();
        [
            called(&terms.name),
            yes_or_no(terms.token),
            yes_or_no(terms.legacy),
            terms.connected.to_string(),
            terms.max.or_dash(),
        ]
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        page.push('\n');
        page.push_str(&table(["MADE", "TOKEN", "LEGACY", "CONNECTED", "AT MOST"], rows));
    }
    page
}

fn chain(shown: &Window) -> String {
    let totals = &shown.totals;
    let mut page = format!(
        "chain {}: {} clients, {} links, {} broken, {} waiting, {} cut off; the first comes \
         first\n\n",
        called(&shown.name),
        totals.clients,
        totals.links,
        totals.broken_links,
        totals.asks,
        totals.cut_off
    );
    let clients = &shown.window;
    if clients.is_empty() {
        return page;
    }
    let rows = clients.iter().enumerate().map(|(n, client)| {
        let found = if Some(client.serial) == shown.found { "*" } else { "" };
        let is_newest = Some(client.serial) == shown.last;
        [
            format!("{}{found}", client.serial),
            plain(&client.tail),
            plain(&client.head),
            Age(client.joined_ms).to_string(),
            client.instance.0.to_string(),
            next(client, clients.get(n + 1), is_newest),
        ]
    });
    let head = ["SERIAL", "TAIL", "HEAD", "AGE", "INSTANCE", "NEXT"];
    page.push_str(&table(head, rows.collect()));
    page.push_str(&accounts(clients));
    if shown.later {
        let last = clients.last().map(|client| client.serial).or_dash();
        let _ =
            writeln!(page, "\nmore: --from {last}; one client and its neighbours: --at IP:PORT");
    }
    let gaps: Vec<String> = shown.gaps.iter().map(ToString::to_string).collect();
    if !gaps.is_empty() {
        let more = if shown.more_gaps { ", ..." } else { "" };
        let _ = writeln!(page, "\nbroken after: {}{more}", gaps.join(", "));
    }
    for run in &shown.runs_cut_off {
        let _ = writeln!(
            page,
            "\ncut off for {}: {} clients, from {} to {}: {}; show them: --from {}",
            Age(run.since_ms),
            run.clients,
            run.first,
            run.last,
            plain(&run.why),
            run.first
        );
    }
    page
}

/// Shows what only clients of protocol 2 have, if some of these are such.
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
            // A stranger's text comes last: it can look like no other cell.
            plain(&account.name),
        ]
    });
    let rows: Vec<_> = rows.collect();
    let head = ["PROTOCOL 2", "SIGNED IN", "TAIL LINK", "HEAD LINK", "NAME"];
    if rows.is_empty() { String::new() } else { format!("\n{}", table(head, rows)) }
}

/// Says how a client stands to the next one.
fn next(client: &Client, next: Option<&Client>, is_newest: bool) -> String {
    let head = &client.head_side;
    let asks = |side: &Side| match side {
        Side::Asking(ask) => format!(
            "asks for {} by {} at instance {}{}",
            Age(ask.since_ms),
            plain(&ask.by),
            ask.instance.0,
            if ask.line == "open" { String::new() } else { format!(" ({})", plain(&ask.line)) }
        ),
        Side::Paired { partner, .. } => format!("is paired with {}", plain(partner)),
        Side::Linked { .. } | Side::Open | Side::Reported { .. } | Side::Other => {
            "does not ask".to_owned()
        }
    };
    if let Side::Linked { since_ms, by, .. } = head {
        return format!("linked for {} ({})", Age(*since_ms), plain(by));
    }
    let is_first = |client: &Client| plain(&client.standing) == "counts as first";
    match (head, is_newest) {
        (_, true) if plain(&client.standing) == "cut off" => {
            format!("the last of its run; {}", asks(head))
        }
        (_, false) if next.is_some_and(is_first) => {
            format!("not linked, as the next one counts as first; {}", asks(head))
        }
        (Side::Asking(_), true) => format!("waits for a newcomer: {}", asks(head)),
        (_, true) => format!("the newest; {}", asks(head)),
        (_, false) => {
            let next = next.map(|next| format!(", the next one {}", asks(&next.tail_side)));
            format!("BROKEN: {}{}", asks(head), next.unwrap_or_default())
        }
    }
}

fn explanation(explanation: &Explanation) -> String {
    let mut page = String::new();
    for sentence in &explanation.says {
        let _ = writeln!(page, "{}", plain(sentence));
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
        page.push('\n');
        page.push_str(&table(["WHEN", "ENTRY", "REQUEST", "WHAT"], events));
    }
    let _ = match explanation.history.since_ms {
        None => writeln!(page, "\nThis instance remembers nothing that happened yet."),
        Some(ms) => {
            writeln!(page, "\nThis instance remembers what happened in the last {}.", Age(ms))
        }
    };
    page
}

fn called(name: &str) -> String {
    plain(if name.is_empty() { ChainName::DEFAULT } else { name })
}
