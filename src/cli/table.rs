//! Formats counts, the text of clients, and rows as aligned columns, for a terminal.

use std::{fmt::Write as _, ops::RangeInclusive};

use emnetchain_common::base::sanitise::plain;

/// The text between these two characters cannot reorder the text around it (Unicode Standard Annex
/// 9). They have no width.
const ISOLATES: [char; 2] = ['\u{2068}', '\u{2069}'];

/// The invisible marks of direction, which keyboards for right-to-left scripts insert.
const DIRECTION_MARKS: [char; 3] = ['\u{61c}', '\u{200e}', '\u{200f}'];

/// The blocks that Unicode reserves for right-to-left scripts.
const RIGHT_TO_LEFT: [RangeInclusive<char>; 5] = [
    '\u{590}'..='\u{8ff}',
    '\u{fb1d}'..='\u{fdff}',
    '\u{fe70}'..='\u{feff}',
    '\u{10800}'..='\u{10fff}',
    '\u{1e800}'..='\u{1efff}',
];

/// Returns a client's text in a form that can neither control the terminal nor reorder its line.
pub(super) fn readable(text: &str) -> String {
    let text = plain(&text.replace(DIRECTION_MARKS, ""));
    let is_right_to_left = |c| RIGHT_TO_LEFT.iter().any(|block| block.contains(&c));
    let [start, end] = ISOLATES;
    if text.chars().any(is_right_to_left) { format!("{start}{text}{end}") } else { text }
}

fn width_of(cell: &str) -> usize {
    cell.chars().filter(|c| !ISOLATES.contains(c)).count()
}

/// Returns the header and the rows, each column as wide as its widest cell. A column whose header
/// and cells are all empty is left out.
pub(super) fn table<const N: usize>(header: [&str; N], rows: Vec<[String; N]>) -> String {
    let rows: Vec<[String; N]> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| width_of(&row[column])).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().zip(widths).filter(|(_, width)| *width > 0);
        let cells = cells.map(|(cell, width)| cell.clone() + &" ".repeat(width - width_of(cell)));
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
