//! The room of a transfer. Anybody who knows an open room's name can join it, so without a token
//! the name gets a *secret part*, and the other side learns it from a printed command.

use emnetchain_client::{
    check_url,
    client::{ChainBuilder, JoinFailed, Node, ServiceUrl},
    with_secret_room,
};
use emnetchain_common::base::{
    host_port::UrlParts,
    limits::{CHAIN_NAME_BYTES_MAX, SEATED_NAME_BYTES_MAX},
    sanitise::plain,
};

use crate::cli::{args::JoinArgs, failure::Failure, random_id};

/// Begins a secret part. Digits alone could be a commit's hash, or another public value.
const MARK: &str = "secret-";

/// The hex digits of a secret part, which hold 128 bits.
const DIGITS: usize = 32;

/// A valid URL or list of URLs, with the room that it names.
pub(super) struct TransferRoom {
    pub(super) join: JoinArgs,
    name: String,
    /// Whether this process has chosen the secret part, so that nobody else knows it.
    is_new: bool,
}

impl TransferRoom {
    pub(super) fn parse(args: &JoinArgs) -> Result<Self, Failure> {
        let urls = args.url.to_string_lossy();
        let builder = args.room.iter().fold(Node::builder(&urls), ChainBuilder::room);
        check_url(&builder).map_err(JoinFailed::from)?;
        let first = urls.split(',').next().unwrap_or_default();
        let url = ServiceUrl::with_room(first, args.room.as_deref()).map_err(JoinFailed::from)?;
        Ok(Self { join: args.clone(), name: url.name, is_new: false })
    }

    /// The service refuses a token that nothing checks, so a token is proof of a private room.
    pub(super) fn is_private(&self) -> bool {
        let access = &self.join.access;
        access.token_file.is_some()
            || access.access_token_file.is_some()
            || has_secret_part(&self.name)
    }

    /// Adds a secret part to the name, unless the room is private already.
    pub(super) fn into_private(mut self) -> Result<Self, Failure> {
        if self.is_private() {
            return Ok(self);
        }
        let name = with_secret_part(&self.name, random_id()?);
        let urls = self.join.url.to_string_lossy();
        let urls = Vec::from_iter(urls.split(',').map(|url| with_room(url, &name)));
        self.join.url = urls.join(",").into();
        self.join.room = None;
        Ok(Self { name, is_new: true, ..self })
    }

    /// A name with a secret part admits whoever reads it, so it needs TLS as a token does.
    pub(super) fn protect(&self, builder: ChainBuilder) -> ChainBuilder {
        if has_secret_part(&self.name) { with_secret_room(builder) } else { builder }
    }

    /// Returns the URL as a word for a shell, if the user has not given it.
    pub(super) fn new_url(&self) -> Option<String> {
        self.is_new.then(|| shell_word(&self.join.url.to_string_lossy()))
    }

    /// Returns the other side's command, unless the other side knows the room already.
    pub(super) fn command(&self, verb: &str, arguments: &str) -> Option<String> {
        let ca = self.join.access.ca.as_ref().map(|path| {
            // An absolute path works in any directory, and cannot be taken for a flag.
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            format!(" --ca {}", shell_word(&path.to_string_lossy()))
        });
        let (url, ca) = (self.new_url()?, ca.unwrap_or_default());
        Some(format!("EMNetChain {verb} {url}{ca} {arguments}"))
    }
}

fn has_secret_part(name: &str) -> bool {
    let mut after_marks = name.split(MARK).skip(1);
    after_marks.any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= DIGITS)
}

/// Keeps the seats of a name, and as much of the rest as fits.
fn with_secret_part(name: &str, random: u128) -> String {
    let mut pieces = name.split('~');
    let (label, seats) = (pieces.next().unwrap_or_default(), pieces.next());
    let part = format!("{MARK}{random:0DIGITS$x}");
    let limit = if seats.is_some() { SEATED_NAME_BYTES_MAX } else { CHAIN_NAME_BYTES_MAX };
    let label = &label[..label.floor_char_boundary(limit - part.len() - ".".len())];
    let dot = if label.is_empty() { "" } else { "." };
    format!("{label}{dot}{part}{}", seats.map_or_default(|it| format!("~{it}")))
}

/// Replaces the room in a valid URL, and keeps the rest as the user has written it.
fn with_room(url: &str, name: &str) -> String {
    let url = url.trim().trim_end_matches('#');
    let UrlParts { scheme, address, query, .. } = UrlParts::split(url, "emnet");
    format!("{scheme}://{address}/{name}{query}")
}

/// Quotes a text for a POSIX shell. The other side may run Windows, so it prefers no quotes and
/// then double quotes, which mean the same in PowerShell and `cmd`.
fn shell_word(text: &str) -> String {
    let is_made_of =
        |signs: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c));
    if is_made_of("-./:_") {
        text.to_owned()
    } else if is_made_of("-./:_ &+,=?@[]~") {
        format!("\"{text}\"")
    } else {
        format!("'{}'", plain(text).replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use emnetchain_common::base::ids::ChainName;

    use super::*;

    const PART: &str = "secret-000000000000000000000000000000ff";

    #[test]
    fn every_name_can_get_a_secret_part() {
        for (name, expected) in [
            ("", PART.to_owned()),
            ("files", format!("files.{PART}")),
            (&"x".repeat(64), format!("{}.{PART}", "x".repeat(24))),
            ("files~4", format!("{PART}~4")),
            ("files~4~17", format!("{PART}~4")),
        ] {
            let private = with_secret_part(name, 255);
            assert_eq!(private, expected);
            assert!(ChainName::parse(&private).is_some());
            assert!(has_secret_part(&private) && !has_secret_part(name));
        }
    }

    #[test]
    fn a_hash_or_a_part_that_is_cut_short_is_no_secret() {
        let commit = "build-f93c3b4c014607671e044c167ab3907da4ad713c";
        for name in [commit, &PART[MARK.len()..], &PART[..PART.len() - 1], "secret-files"] {
            assert!(!has_secret_part(name), "{name}");
        }
        assert!(has_secret_part(&format!("secret-files.{PART}-2")));
    }

    #[test]
    fn only_the_room_of_a_url_changes() {
        for (url, expected) in [
            ("a.example", "emnet://a.example/new"),
            (" emnets://a.example:1/old# ", "emnets://a.example:1/new"),
            ("ws://[::1]/", "ws://[::1]/new"),
            ("a?udp=b:9/", "emnet://a/new?udp=b:9/"),
            ("a/old?udp=:9&dis=b", "emnet://a/new?udp=:9&dis=b"),
        ] {
            assert_eq!(with_room(url, "new"), expected);
        }
    }

    #[test]
    fn a_word_has_the_most_portable_quotes_that_keep_it_text() {
        for (text, word) in [
            ("emnet://a:1/b.c-d", "emnet://a:1/b.c-d"),
            ("emnet://[::1]/b?udp=:9&dis=c,d", "\"emnet://[::1]/b?udp=:9&dis=c,d\""),
            ("$a `b` \"c\" \\ !d %e%", "'$a `b` \"c\" \\ !d %e%'"),
            ("it's\x1b\n", "'it'\\''s\u{fffd}\u{fffd}'"),
        ] {
            assert_eq!(shell_word(text), word);
        }
    }
}
