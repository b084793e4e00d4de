//! The types of the settings for the relay.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
};

use super::{
    Setting, ValueError, switch,
    value::{FormatSetting, LIST_ITEMS_MAX, choose},
};
use crate::relay::{PublicAddress, RelayMode};

/// The most addresses for each transport in a grant.
const ADDRESSES_MAX: usize = 4;

impl Setting for RelayMode {
    const PLACEHOLDER: &'static str = "MODE";
    const ON_OFF: [Option<&'static str>; 2] = [Some("on"), Some("off")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("on", Self::BuiltIn), ("external", Self::External), ("off", Self::Off)])
    }
}

impl Setting for Vec<PublicAddress> {
    const PLACEHOLDER: &'static str = "ADDR";
    const ITEMS_MAX: Option<usize> = Some(LIST_ITEMS_MAX);
    const ON_OFF: [Option<&'static str>; 2] = [Some("auto"), None];

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text == "auto" {
            return Ok(Self::new());
        }
        if switch(text) == Some(false) {
            let remedy = "write auto for the host's addresses, or set relay to off";
            return Err(ValueError(format!("a relay needs an address; {remedy}")));
        }
        let all = text.split(',').map(|it| addresses(it.trim()));
        let all = all.collect::<Result<Vec<_>, _>>()?.concat();
        let udp = all.iter().filter(|it| !matches!(it, PublicAddress::Tcp(_))).count();
        let tcp = all.iter().filter(|it| !matches!(it, PublicAddress::Udp(_))).count();
        if udp.max(tcp) > ADDRESSES_MAX {
            return Err(ValueError(format!("write at most {ADDRESSES_MAX} for each transport")));
        }
        Ok(all)
    }
}

/// Parses one item of the list. `IP:PORT` stands for both transports.
fn addresses(text: &str) -> Result<Vec<PublicAddress>, ValueError> {
    use PublicAddress::{Host, Tcp, Udp};
    let is_host = |ip: &IpAddr| !ip.is_unspecified() && !ip.is_multicast();
    let socket = |text: &str| {
        text.parse().ok().filter(|it: &SocketAddr| is_host(&it.ip()) && it.port() != 0)
    };
    let found = match text.split_once("://") {
        Some(("udp", rest)) => socket(rest).map(|at| vec![Udp(at)]),
        Some(("tcp", rest)) => socket(rest).map(|at| vec![Tcp(at)]),
        Some(_) => None,
        None => socket(text).map(|at| vec![Udp(at), Tcp(at)]).or_else(|| {
            let ip = text.strip_circumfix('[', ']').unwrap_or(text);
            ip.parse().ok().filter(is_host).map(|ip| vec![Host(ip)])
        }),
    };
    found.ok_or_else(|| {
        ValueError(format!(
            "{text:?} is not a relay address; write IP, IP:PORT, udp://IP:PORT or tcp://IP:PORT \
             (names are not looked up)"
        ))
    })
}

/// Bits per second.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct BitRate(pub(super) u64);

impl BitRate {
    pub(super) const RANGE: RangeInclusive<Self> = Self(64_000)..=Self(1_000_000_000_000);
}

/// The units of a rate, the largest first.
const RATE_UNITS: [(&str, u64); 3] = [("Gbit", 1_000_000_000), ("Mbit", 1_000_000), ("kbit", 1000)];

impl Setting for BitRate {
    const PLACEHOLDER: &'static str = "RATE";

    fn parse(text: &str) -> Result<Self, ValueError> {
        let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (number, unit) = (&text[..digits], text[digits..].trim_start());
        let (prefix, rest) = unit.split_at_checked(1).unwrap_or_default();
        let rest = rest.strip_suffix("/s").unwrap_or(rest);
        let wrong = |why| {
            ValueError(format!(
                "{text:?} is not a rate{why}; write a number and kbit, Mbit or Gbit, as 10Mbit"
            ))
        };
        // By custom a capital B is a byte, but not everyone follows that.
        if ["B", "Bps", "BPS"].contains(&rest) {
            return Err(wrong(" in bits"));
        }
        let is_bits = ["", "b", "bps", "bit", "bits"].contains(&&*rest.to_ascii_lowercase());
        let unit = RATE_UNITS.iter().find(|(name, _)| name[..1].eq_ignore_ascii_case(prefix));
        let bits = unit.filter(|_| is_bits).and_then(|(_, unit)| multiply(number, *unit));
        bits.map(Self).ok_or_else(|| wrong(""))
    }
}

/// Returns a decimal number times `unit`, rounded down.
fn multiply(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
    Some(digits.checked_mul(unit)? / 10_u64.checked_pow(fraction.len().try_into().ok()?)?)
}

impl FormatSetting for BitRate {
    fn format(&self) -> String {
        let unit =
            RATE_UNITS.iter().find(|(_, unit)| self.0 >= *unit && self.0.is_multiple_of(*unit));
        let (name, unit) = unit.unwrap_or(&("bit", 1));
        format!("{}{name}", self.0 / unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::tests::from_flags as read, relay::RelayOptions};

    #[test]
    fn the_presets_are_the_default_options() {
        assert_eq!(read(&[]).unwrap().load_relay().unwrap(), RelayOptions::default());
    }

    #[test]
    fn rates_and_addresses_are_parsed() {
        let list = "192.0.2.1, udp://[2001:db8::1]:53";
        let settings = read(&[("relay_rate_max", "2 gbit/s"), ("relay_addresses", list)]).unwrap();
        let options = settings.load_relay().unwrap();
        assert_eq!(options.instance_bits_per_second, 2_000_000_000);
        let udp = PublicAddress::Udp("[2001:db8::1]:53".parse().unwrap());
        assert_eq!(options.addresses, [PublicAddress::Host([192, 0, 2, 1].into()), udp]);
        let changed = read(&[]).unwrap().adopt(settings).adopted;
        assert_eq!(changed, ["relay_addresses", "relay_rate_max"]);
    }

    #[test]
    fn errors_name_the_key_and_the_remedy() {
        for (name, text, expected) in [
            ("relay", "external", "--relay-secret-file"),
            ("relay", "external", "--relay-addresses"),
            ("relay_rate_max", "100", "kbit, Mbit or Gbit"),
            ("relay_link_rate_max", "1kbit", "write 64kbit to 1000Gbit"),
            ("relay_addresses", "0.0.0.0", "not a relay address"),
            ("relay_addresses", "::1,::2,::3,::4,tcp://[::5]:1", "at most 4"),
        ] {
            let error = read(&[(name, text)]).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
