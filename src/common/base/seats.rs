//! Reads the seats and the pool from a room's name. The module `seated_name` has the syntax.

use super::{ids::ChainName, seated_name::SeatedName};

impl ChainName {
    /// Returns the seats of a room, or of each room of a pool.
    pub fn seats(&self) -> Option<u64> {
        Some(SeatedName::parse(&self.0)?.seats)
    }

    pub fn is_pool(&self) -> bool {
        self.0.ends_with('~') && SeatedName::parse(&self.0).is_some_and(|it| it.pool.is_some())
    }

    /// Returns the pool and the number of a numbered room.
    pub fn numbered(&self) -> Option<(&str, u64)> {
        let name = SeatedName::parse(&self.0)?;
        name.pool.zip(name.number)
    }

    /// Returns the pool of a numbered room, and any other name unchanged. Secrets, shared tokens
    /// and join policies belong to this name.
    pub fn pool_or_self(&self) -> &str {
        self.numbered().map_or(&self.0, |(pool, _)| pool)
    }

    /// Returns whether `room` is this room, or a room of this pool.
    pub fn covers(&self, room: &Self) -> bool {
        self == room || *self.0 == *room.pool_or_self()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ChainName {
        ChainName::parse(text).expect(text)
    }

    #[test]
    fn a_name_says_its_seats_and_its_pool() {
        let longest = format!("{}~256~{}", "x".repeat(40), (1_u64 << 53) - 1);
        for (text, seats, is_pool, number) in [
            ("blue", None, false, None),
            ("K7QF~1", Some(1), false, None),
            ("default~6", Some(6), false, None),
            ("duel-v3~4~", Some(4), true, None),
            ("duel-v3~4~0", Some(4), false, Some(0)),
            (&longest, Some(256), false, Some((1 << 53) - 1)),
        ] {
            let name = name(text);
            let parsed = (name.seats(), name.is_pool(), name.numbered().map(|it| it.1));
            assert_eq!(parsed, (seats, is_pool, number), "{text}");
        }
    }

    #[test]
    fn any_other_use_of_a_tilde_is_invalid() {
        let long = format!("{}~4", "x".repeat(41));
        let short = "~ ~4 a~ a~~ a~0 a~257 a~04 a~+4 a~-4 a~x a~4~x a~4~07 a~4~+7 a~4~7~ a~4~~ é~4";
        for text in short.split(' ').chain([&*long, "a~4~99999999999999999999"]) {
            assert_eq!(ChainName::parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_pool_covers_its_own_rooms_only() {
        for (scope, room, covers) in [
            ("a~4~", "a~4~", true),
            ("a~4~", "a~4~7", true),
            ("a~4~7", "a~4~7", true),
            ("a~4~7", "a~4~", false),
            ("a~4~7", "a~4~70", false),
            ("a~4~", "a~4", false),
            ("a~4~", "a~40~7", false),
            ("a~4", "a~4~7", false),
            ("a", "a~4", false),
        ] {
            assert_eq!(name(scope).covers(&name(room)), covers, "{scope} {room}");
        }
    }
}
