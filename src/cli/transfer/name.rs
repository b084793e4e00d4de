//! Which file names a receiver accepts. The rules are the same on every system, so that a file that
//! one receiver takes is not refused by the next.

use crate::base::sanitise::plain;

/// The limit of most file systems.
const NAME_BYTES_MAX: usize = 255;

/// Separators, and what Windows reserves for drives, streams and patterns.
const RESERVED_CHARACTERS: [char; 9] = ['/', '\\', ':', '*', '?', '"', '<', '>', '|'];

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UnsafeName {
    #[error("the name is empty, or longer than {NAME_BYTES_MAX} bytes")]
    Length,
    #[error("the name contains a control character or one of / \\ : * ? \" < > |")]
    Character,
    /// Covers `..`, drafts, and files that a shell would run, such as `.profile`.
    #[error("the name starts with a dot")]
    Hidden,
    /// Windows drops these, so the file would get another name.
    #[error("the name ends with a dot or a space")]
    Ending,
    #[error("the name is that of a device on Windows")]
    Device,
}

/// Checks that a name means one ordinary file within a directory, and is safe to print.
pub(super) fn check_name(name: &str) -> Result<(), UnsafeName> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        Err(UnsafeName::Length)
    } else if name.contains(RESERVED_CHARACTERS) || plain(name) != name {
        Err(UnsafeName::Character)
    } else if name.starts_with('.') {
        Err(UnsafeName::Hidden)
    } else if name.ends_with(['.', ' ']) {
        Err(UnsafeName::Ending)
    } else if is_device(name) {
        Err(UnsafeName::Device)
    } else {
        Ok(())
    }
}

fn is_device(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or(name).trim_end().to_ascii_uppercase();
    let port = stem.strip_suffix(|c: char| c.is_ascii_digit() || "¹²³".contains(c));
    matches!(port, Some("COM" | "LPT"))
        || matches!(&*stem, "CON" | "PRN" | "AUX" | "NUL" | "CONIN$" | "CONOUT$")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_names_pass() {
        for name in ["a", "my photos.tar.gz", "a..b", "Größe 日本", "console.log", "COM10"] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        assert_eq!(check_name(&"x".repeat(255)), Ok(()));
    }

    #[test]
    fn names_that_are_special_on_any_system_do_not() {
        let long = "é".repeat(128);
        for (why, names) in [
            (UnsafeName::Length, &["", &long][..]),
            (UnsafeName::Character, &["../a", "/a", "a/", "..\\a", "C:a", "a:stream", "a*"]),
            (UnsafeName::Character, &["a\0", "a\nb", "\x1b[2J", "a\u{9b}", "a\u{202e}gpj.exe"]),
            (UnsafeName::Hidden, &[".", "..", ".profile"]),
            (UnsafeName::Ending, &["a.", "a ", " "]),
            (UnsafeName::Device, &["nul", "Con.txt", "aux .tar.gz", "COM1", "lpt².x", "CONIN$"]),
        ] {
            for name in names {
                assert_eq!(check_name(name), Err(why), "{name:?}");
            }
        }
    }
}
