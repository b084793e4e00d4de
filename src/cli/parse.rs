//! Parsers for the arguments of commands. An invalid argument is a usage error, reported before
//! any instance is contacted.

use std::{path::PathBuf, time::Duration};

use clap::builder::{OsStringValueParser, TypedValueParser};
use emnetchain_client::client::MemberKey;
use emnetchain_common::base::{
    ids::{ChainName, InstanceId, Socket},
    limits::{TRANSFER_RECEIVERS_MAX, VIEW_ITEMS_MAX},
};
use emnetchain_service::{
    config::{Setting as _, ValueError, parse_member, switch},
    storage::raft_types::Member,
};

/// Accepts any path. Unlike clap's parser this includes the empty one, which then fails with the
/// exit code of a file error.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// Accepts any path but `-`.
pub(super) fn output_path() -> impl TypedValueParser<Value = PathBuf> {
    path().try_map(|path| {
        if path.as_os_str() != "-" {
            return Ok(path);
        }
        let why = "the output is synced and read back, so it cannot be `-`; give a path";
        Err(ValueError(why.to_owned()))
    })
}

/// Rejects the empty name, so that an unset shell variable cannot select the default room.
pub(super) fn chain_name(text: &str) -> Result<String, ValueError> {
    if text.is_empty() || ChainName::parse(text).is_none() {
        return Err(ValueError(format!(
            "{text:?} is not a room name; use 1 to 64 ASCII letters, digits, dots, dashes and \
             underscores, a name with seats such as duel~4~17, or `default` for the unnamed room"
        )));
    }
    Ok(text.to_owned())
}

pub(super) fn chain_name_or_all(text: &str) -> Result<String, ValueError> {
    if text == "*" { Ok(text.to_owned()) } else { chain_name(text) }
}

pub(super) fn socket(text: &str) -> Result<String, ValueError> {
    match Socket::parse(text.trim()) {
        Some(_) => Ok(text.trim().to_owned()),
        None => Err(ValueError(format!(
            "{text:?} is not an IP:PORT or [IP]:PORT; `EMNetChain room find` searches for \
             other text"
        ))),
    }
}

pub(super) fn search(text: &str) -> Result<String, ValueError> {
    if text.trim().is_empty() {
        return Err(ValueError("give a name, a user, an id, an IP address or a room".to_owned()));
    }
    Ok(text.to_owned())
}

pub(super) fn member_key(text: &str) -> Result<MemberKey, ValueError> {
    text.trim().parse().map_err(|error| ValueError(format!("{text:?} is not a key; {error}")))
}

pub(super) fn member_id(text: &str) -> Result<emnetchain_common::base::ids::MemberId, ValueError> {
    let id = format!("n{}", text.strip_prefix('n').unwrap_or(text)).parse();
    id.map_err(|_| ValueError(format!("{text:?} is not the id of a member; write it like n17")))
}

pub(super) fn limit(text: &str) -> Result<u64, ValueError> {
    positive(text, VIEW_ITEMS_MAX as u64)
}

/// Parses a member's id, with or without its `n`, into the number.
pub(super) fn serial(text: &str) -> Result<u64, ValueError> {
    positive(text.strip_prefix('n').unwrap_or(text), u64::MAX)
}

pub(super) fn receivers(text: &str) -> Result<u64, ValueError> {
    positive(text, TRANSFER_RECEIVERS_MAX as u64)
}

/// Parses a time after which a peer counts as dead, although it should speak every second.
pub(super) fn silence(text: &str) -> Result<Duration, ValueError> {
    let time = Some(Duration::parse(text)?).filter(|time| time.as_secs() >= 3);
    time.ok_or_else(|| ValueError(format!("{text:?} is too short; write at least 3s")))
}

/// Parses a number of bytes, with an optional decimal or binary unit.
pub(super) fn size(text: &str) -> Result<u64, ValueError> {
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let is_unit = |name: &str| name.eq_ignore_ascii_case(unit.trim_start());
    let factor = (1..).zip(["k", "M", "G", "T"]).find_map(|(power, prefix)| {
        let decimal = is_unit(&format!("{prefix}B")).then(|| 1000_u64.pow(power));
        decimal.or_else(|| is_unit(&format!("{prefix}iB")).then(|| 1024_u64.pow(power)))
    });
    let factor = if is_unit("") || is_unit("B") { Some(1) } else { factor };
    let bytes = number.parse::<u64>().ok().zip(factor).and_then(|(n, it)| n.checked_mul(it));
    bytes.ok_or_else(|| {
        ValueError(format!(
            "{text:?} is not a size; write a whole number and a unit, as 500MB or 2GiB"
        ))
    })
}

fn positive(text: &str, max: u64) -> Result<u64, ValueError> {
    let number = text.parse().ok().filter(|number| (1..=max).contains(number));
    number.ok_or_else(|| ValueError(format!("{text:?} is not an integer from 1 to {max}")))
}

pub(super) fn yes_or_no(text: &str) -> Result<bool, ValueError> {
    switch(text).ok_or_else(|| ValueError(format!("{text:?} is not valid; write yes or no")))
}

pub(super) fn instance_id(text: &str) -> Result<InstanceId, ValueError> {
    InstanceId::parse(text.trim())
        .map_err(|_| ValueError(format!("{text:?} is not a node id; ids are integers from 1")))
}

/// Parses `ID=HOST:PORT`.
pub(super) fn member(text: &str) -> Result<(InstanceId, Member), ValueError> {
    parse_member(text.trim())
}

/// Parses `ID` or `ID=HOST:PORT`.
pub(super) fn id_and_address(text: &str) -> Result<(InstanceId, Option<String>), ValueError> {
    if text.contains('=') {
        member(text).map(|(id, member)| (id, Some(member.raft_addr)))
    } else {
        instance_id(text).map(|id| (id, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        let sizes = ["0", "7B", "2kB", "500 MB", "2GiB", "1tib"].map(|text| size(text).unwrap());
        assert_eq!(sizes, [0, 7, 2000, 500_000_000, 2 << 30, 1 << 40]);
        for text in ["", "MB", "-1", "1.5GB", "1G", "99999999TB"] {
            assert!(size(text).is_err(), "{text}");
        }
    }
}
