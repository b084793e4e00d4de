//! Formats counts, and rows as aligned columns, for a terminal.

use std::fmt::Write as _;

/// Returns the header and the rows, each column as wide as its widest cell. A column whose header
/// and cells are all empty is left out.
pub(super) fn table<const N: usize>(header: [&str; N], rows: Vec<[String; N]>) -> String {
    let rows: Vec<[String; N]> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().zip(widths).filter(|(_, width)| *width > 0);
        let cells = cells.map(|(cell, width)| format!("{cell:width$}"));
        let line = cells.collect::<Vec<_>>().join("  ");
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

/// Returns "1 link" or "2 links".
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns who is in a room, or in all rooms, as in `3 members and 1 plain JSON client`.
pub(super) fn occupants(members: u64, plain_clients: u64) -> String {
    let plain = counted(plain_clients, "plain JSON client");
    match (members, plain_clients) {
        (_, 0) => counted(members, "member"),
        (0, _) => plain,
        _ => format!("{} and {plain}", counted(members, "member")),
    }
}

/// A cell that may be empty.
pub(super) trait OrDash {
    /// Returns its text, or a dash.
    fn or_dash(self) -> String;
}

impl<T: ToString> OrDash for Option<T> {
    fn or_dash(self) -> String {
        self.map_or_else(|| "-".to_owned(), |it| it.to_string())
    }
}
