//! `EMNetChain room find`: prints the players that match a text.

use std::fmt::Write as _;

use emnetchain_common::base::sanitise::plain;
use emnetchain_service::ops::api::{FindReport, Finding};

use super::{
    admin_client::AdminClient, args::FormatArgs, failure::Failure, inspect::query_and_print,
    table::readable,
};

pub(super) fn run(client: &AdminClient, text: String, format: &FormatArgs) -> Result<(), Failure> {
    query_and_print(client, "find", &[("text", Some(text))], format, format_report)
}

fn format_report(report: &FindReport) -> String {
    let notes = report.notes.iter().map(|note| plain(note) + "\n");
    Vec::from_iter(report.results.iter().map(format_finding).chain(notes)).join("\n")
}

/// Each text of a client has the end of a line to itself. So it cannot move other text, even in a
/// terminal that ignores the isolates of [`readable`].
fn format_finding(finding: &Finding) -> String {
    let Finding { kind, reason, says, name, user, id, address, socket, origin, message, .. } =
        finding;
    let mut text = format!("{} ({}): {}\n", plain(kind), plain(reason), plain(says));
    for (label, value) in [
        ("name", name.as_ref()),
        ("user", user.as_ref()),
        ("id", id.as_ref()),
        ("address", Some(address)),
        ("socket", socket.as_ref()),
        ("origin", origin.as_ref()),
        ("message", message.as_ref()),
    ] {
        if let Some(value) = value {
            let _ = writeln!(text, "  {label:8} {}", readable(value));
        }
    }
    text
}
