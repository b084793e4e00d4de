//! The names of rooms that have seats (rules 43 and 44).
//!
//! | name | meaning |
//! |---|---|
//! | `K7QF~6` | a room with six seats |
//! | `duel~4~` | a *pool*, which stands for any of its rooms |
//! | `duel~4~17` | a *numbered room* of that pool, with four seats |

use super::limits::{SEATED_NAME_BYTES_MAX, SEATS_MAX};

/// The parts of a name that has seats.
pub(super) struct SeatedName<'a> {
    pub(super) seats: u64,
    /// The name of the pool, if this is a pool or a numbered room.
    pub(super) pool: Option<&'a str>,
    pub(super) number: Option<u64>,
}

impl<'a> SeatedName<'a> {
    pub(super) fn parse(name: &'a str) -> Option<Self> {
        let (stem, rest) = name.split_once('~')?;
        let (seats, number) = rest.split_once('~').map_or((rest, None), |(a, b)| (a, Some(b)));
        let seats = decimal(seats).filter(|seats| (1..=SEATS_MAX.into()).contains(seats))?;
        if !(1..=SEATED_NAME_BYTES_MAX).contains(&stem.len()) {
            return None;
        }
        let pool = number.map(|number| &name[..name.len() - number.len()]);
        let number = match number {
            None | Some("") => None,
            Some(number) => Some(decimal(number)?),
        };
        Some(Self { seats, pool, number })
    }
}

/// Parses a number without a sign or leading zeros, so that each room has one spelling.
fn decimal(text: &str) -> Option<u64> {
    let is_canonical = text == "0" || !text.starts_with(['0', '+']);
    text.parse().ok().filter(|_| is_canonical)
}
