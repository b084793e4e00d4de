//! Bounds the work on a text that an application passes to a node, before anything copies it.

use super::limits::ARGUMENT_BYTES_MAX;

/// Returns the whole text, or a prefix that is still longer than [`ARGUMENT_BYTES_MAX`]. Every text
/// has a limit of at most that, so the prefix is refused for the same reason as the whole text.
pub fn clip(text: &str) -> &str {
    &text[..text.ceil_char_boundary(ARGUMENT_BYTES_MAX + 1)]
}

/// Returns whether the text may be a prefix from [`clip`], whose length is not the argument's.
pub fn is_clipped(text: &str) -> bool {
    text.len() > ARGUMENT_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_text_over_the_limit_is_clipped_and_it_stays_over_the_limit() {
        let longest = "ü".repeat(ARGUMENT_BYTES_MAX / 2);
        assert_eq!((clip(&longest), is_clipped(&longest)), (&*longest, false));
        assert_eq!(clip(&longest.repeat(2)).len(), ARGUMENT_BYTES_MAX + 2);
        assert_eq!(clip(""), "");
    }
}
