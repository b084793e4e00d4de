//! Reads the TOML file into the text of each key. The work on a file with many errors is bounded,
//! because the wrong file may have been named.

use std::{fs, io, path::Path, sync::OnceLock};

use toml::de::{DeTable, DeValue, Error as SyntaxError};

use super::{
    Config, ConfigError, Key, Origin, ValueError, error::REPORTED_MAX, near, value::check_items,
};
use crate::platform::text::read_text_from;

/// The largest configuration file, in MiB: a hundred times the size of the generated file.
const FILE_MIB_MAX: u64 = 1;

/// How much of a file is parsed first: enough for the generated file.
const FIRST_PART_BYTES: usize = 32 * 1024;

/// Reads the file, or standard input for `-`, up to the limit.
pub(super) fn read(path: &Path) -> io::Result<String> {
    /// A second read of the input would find it empty, and so reset every key to its default.
    static STDIN: OnceLock<String> = OnceLock::new();
    if path != Path::new("-") {
        return read_text_from(fs::File::open(path)?, FILE_MIB_MAX);
    }
    if let Some(text) = STDIN.get() {
        return Ok(text.clone());
    }
    let text = read_text_from(crate::platform::stdio::StandardInput, FILE_MIB_MAX)?;
    Ok(STDIN.get_or_init(|| text).clone())
}

/// Returns the values in `text`, the contents of the file at `path`, and its errors.
pub(super) fn parse(path: &Path, text: &str) -> (Vec<(Origin, String)>, Vec<ConfigError>) {
    let (part, table, syntax_errors) = parse_until_hopeless(text);
    let line_feeds = Vec::from_iter(part.match_indices('\n').map(|(at, _)| at));
    let line_at = |offset: usize| 1 + line_feeds.partition_point(|at| *at < offset);
    let (mut values, mut errors) = (Vec::new(), Vec::new());
    for error in syntax_errors.iter().take(REPORTED_MAX + 1) {
        let line = error.span().map_or(1, |span| line_at(span.start));
        let start = line.checked_sub(2).map_or(0, |previous| line_feeds[previous] + 1);
        let why = match part[start..].lines().next().and_then(lookalike) {
            Some(found) => format!("{}; the line has {found}", error.message()),
            None => error.message().to_owned(),
        };
        errors.push(ConfigError::NotToml { path: path.to_owned(), line, why });
    }
    let mut entries = Vec::from_iter(&table);
    entries.sort_by_key(|(name, _)| name.span().start);
    for (name, value) in entries {
        if errors.len() > REPORTED_MAX {
            break;
        }
        let (path, line, name) = (path.to_owned(), line_at(name.span().start), name.get_ref());
        let Some(key) = Config::key(name) else {
            let hint = near(name, Config::KEYS.iter().map(|key| key.name));
            errors.push(ConfigError::UnknownKey { path, line, name: name.to_string(), hint });
            continue;
        };
        let place = Origin::File { path, line, key };
        match text_of(key, value.get_ref()) {
            Ok(text) => values.push((place, text)),
            Err(why) => errors.push(ConfigError::BadValue { place, why: why.into() }),
        }
    }
    if errors.len() > REPORTED_MAX || part.len() < text.len() {
        errors.truncate(REPORTED_MAX);
        errors.push(ConfigError::TooMany);
    }
    (values, errors)
}

/// Parses ever longer parts of the text, up to all of it, but stops at a part that has too many
/// errors. The parser itself never gives up, and 1 MiB of errors takes it seconds and 200 MB.
fn parse_until_hopeless(text: &str) -> (&str, DeTable<'_>, Vec<SyntaxError>) {
    let mut bytes = FIRST_PART_BYTES;
    loop {
        let part = first_part(text, bytes);
        let (table, mut errors) = DeTable::parse_recoverable(part);
        if part.len() < text.len() {
            // The cut may have left an array or a string open.
            let end = part.trim_end().len();
            errors.retain(|error| error.span().is_none_or(|span| span.end < end));
        }
        let table = table.into_inner();
        let surplus = table.iter().map(|(name, value)| surplus(name.get_ref(), value.get_ref()));
        // With this margin, no error that the cut has caused can condemn a valid file.
        if part.len() == text.len() || errors.len() + surplus.sum::<usize>() > 2 * REPORTED_MAX {
            return (part, table, errors);
        }
        bytes *= 2;
    }
}

/// Returns the start of the text, up to this many bytes. It ends with a whole line, unless that
/// would leave less than half.
fn first_part(text: &str, bytes: usize) -> &str {
    let part = &text[..text.floor_char_boundary(bytes)];
    let end = part.rfind('\n').filter(|end| bytes < text.len() && *end > bytes / 2);
    end.map_or(part, |end| &part[..=end])
}

/// Returns by how many values an entry exceeds what its key may have. An unknown key may have none.
fn surplus(name: &str, value: &DeValue<'_>) -> usize {
    let count = value.as_array().map(|it| it.len()).or(value.as_table().map(DeTable::len));
    count.unwrap_or(1).saturating_sub(Config::key(name).map_or(0, |key| key.items_max.unwrap_or(1)))
}

/// Names a character that is invisible or resembles TOML syntax, as in text pasted from the web.
fn lookalike(line: &str) -> Option<String> {
    line.chars().find_map(|c| {
        let name = match c {
            '\u{a0}' | '\u{202f}' => "a no-break space",
            '\u{2018}'..='\u{201f}' => "a typographic quote",
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' => "an invisible character",
            _ if c.is_whitespace() && !c.is_ascii() => "a non-ASCII space",
            _ => return None,
        };
        Some(format!("{name} (U+{:04X})", u32::from(c)))
    })
}

/// Returns a TOML value as it would be written in a flag.
fn text_of(key: &Key, value: &DeValue<'_>) -> Result<String, ValueError> {
    match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().to_owned()),
        DeValue::Boolean(truth) => Ok(truth.to_string()),
        DeValue::Array(items) if key.is_list() && items.is_empty() => Ok("none".to_owned()),
        DeValue::Array(items) if key.is_list() => {
            check_items(key, items.iter())?;
            let texts = items.iter().map(|item| {
                let item = item.get_ref();
                let wrong = || format!("an item of type {}; write strings", item.type_str());
                item.as_str().ok_or_else(|| ValueError(wrong()))
            });
            Ok(texts.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        DeValue::Integer(_)
        | DeValue::Float(_)
        | DeValue::Datetime(_)
        | DeValue::Array(_)
        | DeValue::Table(_) => Err(ValueError(format!(
            "a value of type {}; write a string, a whole number, true or false",
            value.type_str()
        ))),
    }
}
