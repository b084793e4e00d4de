//! File names that are safe to create and to print, and a substitute for every other name.

use std::path::{Component, Path};

use emnetchain_common::base::sanitise::plain;

use super::content::FileContent;

/// The limit of most file systems.
const NAME_BYTES_MAX: usize = 255;

/// What follows a later dot is no extension.
const EXTENSION_BYTES_MAX: usize = 16;

const SEPARATORS: [char; 2] = ['/', '\\'];

/// What Windows reserves for patterns, drives and streams. The colon is last because this text
/// also probes a file system: NTFS takes what follows a colon for a stream, and allows it.
pub(super) const WINDOWS_CHARACTERS: &str = "*?\"<>|:";

/// Which names a file system allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameRules {
    /// Only those that [`check_name`] accepts.
    Portable,
    /// Also those that are special only on Windows.
    Unix,
}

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
    #[error("the name is a path on the receiver's system")]
    Path,
}

/// Checks that this system takes a name for one entry of a directory. Joining any other name, such
/// as `C:..` on Windows, could replace the directory's path or lead out of it.
pub(super) fn check_component(name: &str) -> Result<(), UnsafeName> {
    let is_one = Path::new(name).components().eq([Component::Normal(name.as_ref())]);
    if is_one { Ok(()) } else { Err(UnsafeName::Path) }
}

/// Checks that a name means one ordinary file within a directory on every system.
pub(super) fn check_name(name: &str) -> Result<(), UnsafeName> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        Err(UnsafeName::Length)
    } else if !name.chars().all(|c| is_allowed(c, NameRules::Portable)) {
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

/// Returns the name, with each byte that is not allowed where it stands written as `%` and two hex
/// digits. Unlike one replacement character for all, that keeps different names apart.
pub(super) fn safe_name(name: &[u8], rules: NameRules) -> String {
    let escaped = |bytes: &[u8]| bytes.iter().map(|it| format!("%{it:02X}")).collect::<String>();
    let mut safe = String::new();
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_allowed(c, rules) {
                safe.push(c);
            } else {
                safe += &escaped(c.to_string().as_bytes());
            }
        }
        safe += &escaped(chunk.invalid());
    }
    let is_portable = rules == NameRules::Portable;
    if safe.trim_start_matches(is_ignored_by_hfs).starts_with('.') {
        safe = safe.replacen('.', &escaped(b"."), 1);
    } else if is_portable && is_device(&safe) {
        safe = escaped(&safe.as_bytes()[..1]) + &safe[1..];
    }
    if is_portable && safe.ends_with(['.', ' ']) {
        let last = safe.split_off(safe.len() - 1);
        safe += &escaped(last.as_bytes());
    }
    if is_short_name(&safe) {
        safe = safe.replace('~', &escaped(b"~"));
    }
    let fits = (1..=NAME_BYTES_MAX).contains(&safe.len());
    if fits { safe } else { tagged(&safe, &FileContent::of(name)) }
}

/// As [`safe_name`]. A folder is entered if it exists, so on a Windows share it must not be a short
/// name of any form: Samba's need not end in a number.
pub(super) fn safe_folder_name(name: &[u8], rules: NameRules) -> String {
    let safe = safe_name(name, rules);
    let may_be_short = rules == NameRules::Portable && safe.chars().count() <= "FILENAME.EXT".len();
    if may_be_short { safe.replace('~', "%7E") } else { safe }
}

/// Puts the start of a digest before the extension of a safe name, and shortens it to fit.
pub(super) fn tagged(name: &str, content: &FileContent) -> String {
    let dot = name.rfind(".tar.").or_else(|| name.rfind('.'));
    let dot = dot.filter(|at| name.len() - at <= EXTENSION_BYTES_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    let end = format!("-{}{extension}", &content.hex_digest()[..8]);
    stem[..stem.floor_char_boundary(NAME_BYTES_MAX - end.len())].to_owned() + &end
}

fn is_allowed(c: char, rules: NameRules) -> bool {
    let is_reserved = rules == NameRules::Portable && WINDOWS_CHARACTERS.contains(c);
    !is_reserved && !SEPARATORS.contains(&c) && plain(c.encode_utf8(&mut [0; 4])).starts_with(c)
}

/// HFS+ compares names without these.
fn is_ignored_by_hfs(c: char) -> bool {
    matches!(c, '\u{200c}' | '\u{200d}' | '\u{206a}'..='\u{206f}' | '\u{feff}')
}

/// Returns whether a name could be the 8.3 alias that Windows gives a hidden entry, as `GIT~1` is
/// for `.git`. A file system can have such aliases although it allows Unix names, as under WSL.
fn is_short_name(name: &str) -> bool {
    // Windows finds the same entry with a stream's name, dots or spaces after it.
    let name = name.split(':').next().unwrap_or(name).trim_end_matches(['.', ' ']);
    let (stem, extension) = name.split_once('.').unwrap_or((name, ""));
    let number = stem.rsplit_once('~').map_or_default(|(_, number)| number);
    let is_numbered = !number.is_empty() && number.bytes().all(|it| it.is_ascii_digit());
    is_numbered && stem.chars().count() <= 8 && extension.chars().count() <= 3
}

fn is_device(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or(name).trim_end().to_ascii_uppercase();
    let port = stem.strip_suffix(|c: char| c.is_ascii_digit() || "¹²³".contains(c));
    matches!(port, Some("COM" | "LPT"))
        || matches!(&*stem, "CON" | "PRN" | "AUX" | "NUL" | "CONIN$" | "CONOUT$")
}

#[cfg(test)]
mod tests {
    use emnetchain_common::platform::files::HAS_WINDOWS_NAMES;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn substitutes_are_the_documented_ones() {
        for (name, unix, portable) in [
            (&b"100% a.txt"[..], "100% a.txt", "100% a.txt"),
            (b"14:00.tar", "14:00.tar", "14%3A00.tar"),
            (b"Why?.mp3", "Why?.mp3", "Why%3F.mp3"),
            (b"aux.c", "aux.c", "%61ux.c"),
            (b"etc.", "etc.", "etc%2E"),
            (b".env", "%2Eenv", "%2Eenv"),
            (b"..", "%2E.", "%2E%2E"),
            (b"caf\xe9", "caf%E9", "caf%E9"),
            (b"a/b\\c\n", "a%2Fb%5Cc%0A", "a%2Fb%5Cc%0A"),
        ] {
            let safe = [NameRules::Unix, NameRules::Portable].map(|it| safe_name(name, it));
            assert_eq!(safe, [unix, portable]);
        }
        let tagged = ["a", "a.b.pdf", "a.tar.gz"].map(|it| tagged(it, &FileContent::of(b"abc")));
        assert_eq!(tagged, ["a-ba7816bf", "a.b-ba7816bf.pdf", "a-ba7816bf.tar.gz"]);
        let long =
            |end| safe_name(format!("{}{end}.txt", "日".repeat(99)).as_bytes(), NameRules::Unix);
        assert!(long(1) != long(2) && long(1).len() <= 255 && long(1).ends_with(".txt"));
    }

    #[test]
    fn no_other_spelling_leads_into_a_hidden_folder() {
        for rules in [NameRules::Unix, NameRules::Portable] {
            for name in ["GIT~1", "git~1", "GI7EBA~1", "ENV~12.BAK", "~1"] {
                let safe = [safe_name, safe_folder_name].map(|it| it(name.as_bytes(), rules));
                assert_eq!(safe, [&*name.replace('~', "%7E"); 2]);
            }
            for name in ["notes.txt~", "a~b", "~", "holidays~1.jpg", "a~1.json", "1.0~1"] {
                assert_eq!(safe_name(name.as_bytes(), rules), name);
            }
        }
        for name in ["GIT~1.", "GIT~1 . ", "GIT~1::$INDEX_ALLOCATION"] {
            assert!(safe_folder_name(name.as_bytes(), NameRules::Unix).starts_with("GIT%7E1"));
        }
        assert_eq!(safe_folder_name(b"_GKQ2V~X", NameRules::Portable), "_GKQ2V%7EX");
        assert_eq!(safe_folder_name("\u{200c}.git".as_bytes(), NameRules::Unix), "\u{200c}%2Egit");
    }

    #[test]
    fn a_path_is_not_a_component() {
        for name in ["", ".", "..", "/", "/a", "a/", "a/.", "./a", "a/b"] {
            assert_eq!(check_component(name), Err(UnsafeName::Path), "{name:?}");
        }
        for name in ["C:", "C:..", "C:x", "a\\b", "\\\\host\\share"] {
            assert_eq!(check_component(name).is_err(), HAS_WINDOWS_NAMES, "{name:?}");
        }
    }

    proptest! {
        #[test]
        fn every_name_has_a_safe_form(
            parts in prop::collection::vec(prop_oneof![
                "(\\.|/| |:|nul|COM1|a|C:|~1|\u{202e}|é{130})".prop_map(String::into_bytes),
                prop::collection::vec(any::<u8>(), 1),
            ], 0..6),
        ) {
            let name = parts.concat();
            let [portable, unix] =
                [NameRules::Portable, NameRules::Unix].map(|it| safe_name(&name, it));
            prop_assert_eq!(check_name(&portable).and(check_component(&portable)), Ok(()));
            prop_assert!(!is_short_name(&portable) && !is_short_name(&unix));
            prop_assert!(!unix.starts_with('.') && !unix.contains(SEPARATORS));
            prop_assert!(plain(&unix) == unix && (1..=255).contains(&unix.len()));
            if str::from_utf8(&name).is_ok_and(|it| check_name(it).is_ok() && !is_short_name(it)) {
                prop_assert!(portable.as_bytes() == name && unix == portable);
            }
        }
    }

    #[test]
    fn ordinary_names_pass() {
        for name in ["a", "my photos.tar.gz", "a..b", "Größe 日本", "console.log", "COM10"] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        assert_eq!(check_name(&"x".repeat(255)), Ok(()));
    }

    #[test]
    fn names_that_are_special_on_any_system_are_rejected() {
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
