//! Parsers for the types of configuration values: addresses, durations, paths, numbers and choices.

use std::{net::SocketAddr, num::NonZeroUsize, ops::RangeInclusive, path::PathBuf, time::Duration};

use super::{Key, ValueError};
use crate::{
    base::ids::{ChainName, InstanceId},
    ops::http::{HttpAddr, access::Open},
    storage::ClusterId,
    telemetry::logging::{LogFormat, LogLevel, OtlpEndpoint},
    wire::AddressPolicy,
};

/// The most items of most lists. Listeners and members are compared with each other, so the work
/// grows with the square of their number.
pub(super) const LIST_ITEMS_MAX: usize = 1000;

/// A type that a configuration key can have.
pub trait Setting: Sized {
    /// The name of the value in `--help`, such as `ADDR`.
    const PLACEHOLDER: &'static str;

    /// Whether the flag may be given without a value, meaning `true`.
    const IS_SWITCH: bool = false;

    /// The most items, if a value is a list, separated by commas.
    const ITEMS_MAX: Option<usize> = None;

    /// The type's own words for on and for off, for which `true`, `no` and the like may stand.
    const ON_OFF: [Option<&'static str>; 2] = [None, None];

    /// Parses a value. The text has been trimmed.
    ///
    /// # Errors
    /// If the text is invalid. The message gives the expected form.
    fn parse(text: &str) -> Result<Self, ValueError>;
}

/// Checks that the list of a key is within its limit, without reading past that limit.
pub(super) fn check_items(key: &Key, mut items: impl Iterator) -> Result<(), ValueError> {
    match key.items_max.filter(|most| items.nth(*most).is_some()) {
        Some(most) => Err(ValueError(format!("the list may have {most} items at most"))),
        None => Ok(()),
    }
}

/// Checks that a value is within a range.
pub(super) fn within<T>(value: &T, range: &RangeInclusive<T>) -> Result<(), ValueError>
where
    T: PartialOrd + FormatSetting,
{
    if range.contains(value) {
        return Ok(());
    }
    let (value, least, most) = (value.format(), range.start().format(), range.end().format());
    Err(ValueError(format!("{value} is out of range; write {least} to {most}")))
}

/// Formats a value in the syntax that [`Setting::parse`] accepts, for range errors.
pub(super) trait FormatSetting {
    fn format(&self) -> String;
}

impl Setting for SocketAddr {
    const PLACEHOLDER: &'static str = "ADDR";

    fn parse(text: &str) -> Result<Self, ValueError> {
        text.parse().map_err(|_| {
            ValueError(format!(
                "{text:?} is not an address; write ip:port or [ip]:port, such as 127.0.0.1:8081 \
                 (names are not looked up)"
            ))
        })
    }
}

impl Setting for Option<SocketAddr> {
    const PLACEHOLDER: &'static str = "ADDR";
    const ON_OFF: [Option<&'static str>; 2] = [None, Some("off")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text == "off" { Ok(None) } else { SocketAddr::parse(text).map(Some) }
    }
}

/// The listen addresses of the chain server, each with the chain for clients that name none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainAddrs(pub Vec<(SocketAddr, ChainName)>);

impl Setting for ChainAddrs {
    const PLACEHOLDER: &'static str = "ADDR";
    const ITEMS_MAX: Option<usize> = Some(LIST_ITEMS_MAX);

    fn parse(text: &str) -> Result<Self, ValueError> {
        let one = |text: &str| {
            let (address, name) = text.split_once('=').unwrap_or((text, ""));
            // Plain JSON clients join this room, and cannot be told that it is full.
            let chain = ChainName::parse(name.trim()).filter(|chain| chain.seats().is_none());
            let wrong = || {
                ValueError(format!(
                    "{name:?}: a port's room must have 1 to 64 ASCII letters, digits, dots, dashes \
                     and underscores, or be left out"
                ))
            };
            let chain = chain.ok_or_else(wrong)?;
            Ok((SocketAddr::parse(address.trim())?, chain))
        };
        text.split(',').map(one).collect::<Result<_, _>>().map(Self)
    }
}

/// Which chains clients of protocol 2 may join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainsOpen {
    /// Any chain.
    Open,
    /// The unnamed chain, and chains that an operator has created.
    Listed,
}

impl Setting for ChainsOpen {
    const PLACEHOLDER: &'static str = "WHICH";

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("open", Self::Open), ("listed", Self::Listed)])
    }
}

/// The listen addresses for STUN and EMUDP; `None` for `auto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UdpAddrs(pub Option<Vec<SocketAddr>>);

impl Setting for UdpAddrs {
    const PLACEHOLDER: &'static str = "ADDR";
    const ITEMS_MAX: Option<usize> = Some(LIST_ITEMS_MAX);
    const ON_OFF: [Option<&'static str>; 2] = [Some("auto"), Some("off")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        (text != "auto").then(|| list(text, "off", SocketAddr::parse)).transpose().map(Self)
    }
}

/// Advertised addresses; clients resolve the host names. `None` for `auto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPorts(pub Option<Vec<String>>);

impl Setting for HostPorts {
    const PLACEHOLDER: &'static str = "HOST:PORT";
    const ITEMS_MAX: Option<usize> = Some(LIST_ITEMS_MAX);
    const ON_OFF: [Option<&'static str>; 2] = [Some("auto"), Some("none")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        let address = |text: &str| {
            let is_good = crate::base::host_port::split(text).is_some();
            let wrong = || ValueError(format!("{text:?} is not an address; write HOST:PORT"));
            is_good.then(|| text.to_owned()).ok_or_else(wrong)
        };
        (text != "auto").then(|| list(text, "none", address)).transpose().map(Self)
    }
}

impl Setting for HttpAddr {
    const PLACEHOLDER: &'static str = "ADDR";
    const ON_OFF: [Option<&'static str>; 2] = [Some("auto"), Some("off")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        match text {
            "auto" => Ok(Self::Auto),
            "off" => Ok(Self::Off),
            address => SocketAddr::parse(address).map(Self::At),
        }
    }
}

impl Setting for Open {
    const PLACEHOLDER: &'static str = "NAMES";
    const ITEMS_MAX: Option<usize> = Some(LIST_ITEMS_MAX);
    const ON_OFF: [Option<&'static str>; 2] = [None, Some("none")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        Self::parse(text).map_err(|name| {
            let names = Self::NAMES.join(", ");
            ValueError(format!("{name:?} is not an endpoint; write a list of {names}, or none"))
        })
    }
}

impl Setting for AddressPolicy {
    const PLACEHOLDER: &'static str = "POLICY";

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("auto", Self::Auto), ("source-ip", Self::SourceIp), ("any", Self::Any)])
    }
}

impl Setting for LogFormat {
    const PLACEHOLDER: &'static str = "FORMAT";

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("text", Self::Text), ("json", Self::Json)])
    }
}

/// Parses a list. `empty` is the word for a list without items.
pub(super) fn list<T>(
    text: &str,
    empty: &str,
    item: impl Fn(&str) -> Result<T, ValueError>,
) -> Result<Vec<T>, ValueError> {
    if text.eq_ignore_ascii_case(empty) {
        return Ok(Vec::new());
    }
    text.split(',').map(|it| item(it.trim())).collect()
}

pub(super) fn choose<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, ValueError> {
    if let Some((_, value)) = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)) {
        return Ok(*value);
    }
    let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
    Err(ValueError(format!("{text:?} is not valid; write one of {}", names.join(", "))))
}

impl Setting for LogLevel {
    const PLACEHOLDER: &'static str = "LEVEL";
    const ITEMS_MAX: Option<usize> = Some(LIST_ITEMS_MAX);

    fn parse(text: &str) -> Result<Self, ValueError> {
        Self::parse(text).ok_or_else(|| {
            ValueError(format!(
                "{text:?} is not a level; write one of {}, or per-module levels such as \
                 info,emnetchain::cluster=debug",
                Self::NAMES.join(", ")
            ))
        })
    }
}

impl Setting for Option<OtlpEndpoint> {
    const PLACEHOLDER: &'static str = "URL";
    const ON_OFF: [Option<&'static str>; 2] = [None, Some("none")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text == "none" {
            return Ok(None);
        }
        if !cfg!(feature = "otlp") {
            let remedy = "rebuild with `cargo build --release --features otlp`";
            return Err(ValueError(format!("this build cannot export traces; {remedy}")));
        }
        OtlpEndpoint::parse(text).map(Some).ok_or_else(|| {
            ValueError(format!(
                "{text:?} is not the address of a collector; write http://HOST:PORT (for TLS, \
                 forward through a collector on this host)"
            ))
        })
    }
}

impl Setting for PathBuf {
    const PLACEHOLDER: &'static str = "DIR";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text.is_empty() {
            return Err(ValueError("the path is empty".to_owned()));
        }
        Ok(Self::from(text))
    }
}

impl Setting for Option<PathBuf> {
    const PLACEHOLDER: &'static str = "FILE";

    fn parse(text: &str) -> Result<Self, ValueError> {
        match text {
            "" => Err(ValueError("the path is empty".to_owned())),
            "none" => Ok(None),
            path => Ok(Some(PathBuf::from(path))),
        }
    }
}

impl Setting for bool {
    const PLACEHOLDER: &'static str = "true|false";
    const IS_SWITCH: Self = true;
    const ON_OFF: [Option<&'static str>; 2] = [Some("true"), Some("false")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("true", true), ("false", false)])
    }
}

/// A switch that is written `on` or `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnOff(pub(crate) bool);

impl Setting for OnOff {
    const PLACEHOLDER: &'static str = "on|off";
    const ON_OFF: [Option<&'static str>; 2] = [Some("on"), Some("off")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("on", Self(true)), ("off", Self(false))])
    }
}

/// A time of up to ten years, or `None` for `auto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutoRetention(pub(super) Option<Duration>);

impl Setting for AutoRetention {
    const PLACEHOLDER: &'static str = Duration::PLACEHOLDER;

    fn parse(text: &str) -> Result<Self, ValueError> {
        let time = (text != "auto").then(|| Duration::parse(text)).transpose()?;
        time.iter().try_for_each(|time| within(time, &(Duration::ZERO..=days(3650))))?;
        Ok(Self(time))
    }
}

impl Setting for Option<ClusterId> {
    const PLACEHOLDER: &'static str = "ID";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text == "auto" {
            return Ok(None);
        }
        let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
        let wrong = || format!("{text:?} is not a cluster id; write 32 hexadecimal digits");
        id.map(|id| Some(ClusterId(id))).ok_or_else(|| ValueError(wrong()))
    }
}

macro_rules! whole_numbers {
    ($($type:ty),+) => {$(
        impl Setting for $type {
            const PLACEHOLDER: &'static str = "N";

            fn parse(text: &str) -> Result<Self, ValueError> {
                let wrong = |_| ValueError(format!("{text:?} is not a whole number in range"));
                text.parse().map_err(wrong)
            }
        }

        impl FormatSetting for $type {
            fn format(&self) -> String {
                self.to_string()
            }
        }
    )+};
}

whole_numbers!(u32, u64, usize);

impl Setting for Option<usize> {
    const PLACEHOLDER: &'static str = "N";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text == "auto" {
            return Ok(None);
        }
        match text.parse::<NonZeroUsize>() {
            Ok(number) => Ok(Some(number.get())),
            Err(_) => {
                Err(ValueError(format!("{text:?} is neither a whole number from 1 nor auto")))
            }
        }
    }
}

impl Setting for InstanceId {
    const PLACEHOLDER: &'static str = "N";

    fn parse(text: &str) -> Result<Self, ValueError> {
        match u64::parse(text)? {
            0 => Err(ValueError("instances are numbered from 1".to_owned())),
            number => Ok(Self(number)),
        }
    }
}

/// The units of time, the longest first.
const UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1000), ("ms", 1)];

impl Setting for Duration {
    const PLACEHOLDER: &'static str = "TIME";

    /// Parses a whole number and a unit; without a unit, seconds.
    fn parse(text: &str) -> Result<Self, ValueError> {
        let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (number, unit) = (&text[..digits], text[digits..].trim_start());
        let unit_ms = match unit {
            "" => Some(1000),
            "m" => Some(60_000),
            _ => UNITS.iter().find(|(name, _)| *name == unit).map(|(_, ms)| *ms),
        };
        let ms = number.parse::<u64>().ok().zip(unit_ms).and_then(|(n, ms)| n.checked_mul(ms));
        ms.map(Self::from_millis).ok_or_else(|| {
            ValueError(format!(
                "{text:?} is not a time; write a whole number and ms, s, min, h or d, as 10s"
            ))
        })
    }
}

impl FormatSetting for Duration {
    fn format(&self) -> String {
        let ms = u64::try_from(self.as_millis()).unwrap_or(u64::MAX);
        let unit = UNITS.iter().find(|(_, unit)| ms >= *unit && ms % unit == 0);
        unit.map_or_else(|| "0".to_owned(), |(name, unit)| format!("{}{name}", ms / unit))
    }
}

/// Returns this number of seconds.
pub(super) const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Returns this number of hours.
pub(super) const fn hours(n: u64) -> Duration {
    seconds(n * 3600)
}

/// Returns this number of days.
pub(super) const fn days(n: u64) -> Duration {
    hours(n * 24)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        let cases = [
            ("10s", 10_000),
            ("10 s", 10_000),
            ("10", 10_000),
            ("0", 0),
            ("500ms", 500),
            ("5m", 300_000),
            ("5min", 300_000),
            ("24h", 86_400_000),
            ("30d", 2_592_000_000),
        ];
        for (text, ms) in cases {
            assert_eq!(Duration::parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "-1s", "1.5s", "10 weeks", "10ss", "18446744073709551615d", "１s"] {
            assert!(Duration::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_limit_is_auto_or_a_positive_number() {
        assert_eq!(Option::<usize>::parse("auto"), Ok(None));
        assert_eq!(Option::<usize>::parse("7"), Ok(Some(7)));
        for text in ["0", "", "-1", "many"] {
            assert!(Option::<usize>::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_are_shown_as_they_are_read() {
        for text in ["10s", "1500ms", "5min", "24h", "30d"] {
            let time = Duration::parse(text).unwrap();
            assert_eq!(Duration::parse(&time.format()), Ok(time), "{text}");
        }
        assert_eq!(hours(24).format(), "1d");
        assert_eq!(Duration::ZERO.format(), "0");
    }

    #[test]
    fn a_socket_address_needs_an_ip_and_a_port() {
        for text in ["127.0.0.1:0", "0.0.0.0:8081", "[::1]:65535", "[::]:1"] {
            assert!(SocketAddr::parse(text).is_ok(), "{text}");
        }
        for text in
            ["", "127.0.0.1", "localhost:80", "::1:80", "1.2.3.4:65536", "01.2.3.4:1", ":80"]
        {
            assert!(SocketAddr::parse(text).unwrap_err().0.contains("ip:port"), "{text}");
        }
    }

    #[test]
    fn udp_and_chain_listeners_accept_address_lists() {
        let of = |text| UdpAddrs::parse(text).map(|UdpAddrs(all)| all.unwrap().len());
        for (text, count) in [
            ("off", 0),
            ("0.0.0.0:3478", 1),
            ("192.0.2.1:3478, [::1]:3478", 2),
            ("[::]:0,[::]:0", 2),
        ] {
            assert_eq!(of(text), Ok(count), "{text}");
        }
        for text in ["", ",", "192.0.2.1:1,", "off,192.0.2.1:1"] {
            assert!(of(text).is_err(), "{text}");
        }
        let chains = |text| ChainAddrs::parse(text).map(|ChainAddrs(all)| all.len());
        assert_eq!(chains("192.0.2.1:8081, [::1]:8081"), Ok(2));
        for text in ["off", "", "192.0.2.1:1,off", "192.0.2.1:1=a b"] {
            assert!(chains(text).is_err(), "{text}");
        }
        let ChainAddrs(named) = ChainAddrs::parse("192.0.2.1:1,192.0.2.1:2=blue").unwrap();
        assert_eq!(named.iter().map(|(_, name)| &*name.0).collect::<Vec<_>>(), ["", "blue"]);
    }

    #[test]
    fn an_out_of_range_error_names_the_bounds() {
        let ValueError(message) = within(&seconds(0), &(seconds(1)..=hours(1))).unwrap_err();
        assert_eq!(message, "0 is out of range; write 1s to 1h");
        assert_eq!(within(&5, &(1..=5_u64)), Ok(()));
    }
}
