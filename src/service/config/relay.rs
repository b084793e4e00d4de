//! The keys of the relay. Like those in `extra`, they have no field in `Config`.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    path::PathBuf,
    time::Duration,
};

use super::{
    ConfigError, Key, Preset, Setting, ValueError,
    raw::RawConfig,
    switch,
    value::{FormatSetting, choose, hours, seconds, within},
};
use crate::{
    platform::secrets::{TokenError, read_token},
    relay::{PublicAddress, RelayMode, RelayOptions, SharedSecret},
};

const fn declare<T: Setting>(name: &'static str, default: &'static str, help: &'static str) -> Key {
    Key {
        name,
        section: "Relay",
        help,
        placeholder: T::PLACEHOLDER,
        is_switch: false,
        is_list: T::IS_LIST,
        is_live: true,
        preset: Preset::Default(default),
    }
}

pub(super) const MODE: Key = declare::<RelayMode>(
    "relay",
    "on",
    "The TURN relay for neighbours that have no direct path. `on` serves it on the STUN\n\
     port (UDP) and the chain port (TCP and TLS). `external` sends clients to another TURN\n\
     server, such as coturn; it requires relay_addresses and relay_secret_file. `off`\n\
     leaves such neighbours unlinked.\n",
);

pub(super) const ADDRESSES: Key = declare::<Vec<PublicAddress>>(
    "relay_addresses",
    "auto",
    "Public addresses of this instance's relay, or of the external TURN server. A list of\n\
     `IP`, `IP:PORT`, `udp://IP:PORT` and `tcp://IP:PORT`, with at most four addresses for\n\
     UDP and four for TCP. An IP without a port uses this instance's listening ports, or 3478\n\
     for an external server. `auto` lists this machine's addresses; set it behind a NAT or a\n\
     load balancer. Each address must reach this instance and no other.\n",
);

pub(super) const SECRET_FILE: Key = declare::<Option<PathBuf>>(
    "relay_secret_file",
    "none",
    "File with the secret of the external TURN server (coturn: static-auth-secret),\n\
     readable only by its owner.\n",
);

pub(super) const CREDENTIAL_TTL: Key = declare::<Duration>(
    "relay_credential_ttl",
    "10min",
    "How long a client can use its relay credential to create an allocation (its address on\n\
     the relay). Existing allocations keep working after the credential has expired.\n",
);

pub(super) const LINK_RATE: Key = declare::<BitRate>(
    "relay_link_rate_max",
    "10Mbit",
    "Maximum bits per second that are relayed for one link, in each direction: a number\n\
     followed by kbit, Mbit or Gbit (or kbps, Mbps, Gbps). Excess packets are dropped.\n",
);

pub(super) const RATE: Key = declare::<BitRate>(
    "relay_rate_max",
    "100Mbit",
    "Maximum bits per second that this instance relays. At the limit, each sending address\n\
     (IPv6: each /48) gets a fair share.\n",
);

pub(super) const ALLOCATIONS: Key = declare::<usize>(
    "relay_allocations_max",
    "20000",
    "Maximum relay allocations on this instance. A relayed link uses two, one for each end.\n",
);

pub(super) const ALLOCATIONS_PER_ADDRESS: Key = declare::<usize>(
    "relay_allocations_per_address_max",
    "256",
    "Maximum relay allocations from one public address (IPv6: one /48). Applies while at\n\
     least half of relay_allocations_max are in use.\n",
);

/// The most addresses for each transport in a grant.
const ADDRESSES_MAX: usize = 4;

/// The values of these keys, before the secret is read from its file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RelaySettings {
    options: RelayOptions,
    secret_file: Option<PathBuf>,
}

impl RelaySettings {
    /// Parses the keys, and records the errors in `raw`.
    pub(super) fn read(raw: &mut RawConfig) -> Option<Self> {
        let rates = || BitRate(64_000)..=BitRate(1_000_000_000_000);
        let mode = raw.read(MODE.name, RelayMode::parse);
        let addresses = raw.read(ADDRESSES.name, Vec::<PublicAddress>::parse);
        let secret_file = raw.read(SECRET_FILE.name, Option::<PathBuf>::parse);
        let ttl = bounded(raw, &CREDENTIAL_TTL, seconds(1)..=hours(24));
        let (link, instance) = (bounded(raw, &LINK_RATE, rates()), bounded(raw, &RATE, rates()));
        let allocations = bounded(raw, &ALLOCATIONS, 2..=1_000_000);
        let per_source = bounded(raw, &ALLOCATIONS_PER_ADDRESS, 1..=1_000_000);
        for (key, is_missing) in [
            (ADDRESSES, addresses.as_ref().is_some_and(Vec::is_empty)),
            (SECRET_FILE, secret_file == Some(None)),
        ] {
            if is_missing && mode == Some(RelayMode::External) {
                let why = "it is missing, though relay is `external`".into();
                raw.errors.push(ConfigError::BadValue { place: raw.origin(key.name), why });
            }
        }
        let options = RelayOptions {
            mode: mode?,
            addresses: addresses?,
            secret: None,
            credential_ttl: ttl?,
            link_bits_per_second: link?.0,
            instance_bits_per_second: instance?.0,
            allocations_max: allocations?,
            allocations_per_source_max: per_source?,
        };
        Some(Self { options, secret_file: secret_file? })
    }

    /// Returns the options, with the secret of an external server.
    ///
    /// # Errors
    /// If the secret's file is unreadable, readable by others or invalid.
    pub(crate) fn load(self) -> Result<RelayOptions, TokenError> {
        let secret = self.secret_file.as_deref().map(read_token).transpose()?;
        Ok(RelayOptions { secret: secret.map(SharedSecret), ..self.options })
    }
}

/// Returns the keys whose values differ.
pub(crate) fn changed_relay_keys(old: &RelayOptions, new: &RelayOptions) -> Vec<&'static str> {
    let keys = [
        (MODE, old.mode == new.mode),
        (ADDRESSES, old.addresses == new.addresses),
        (SECRET_FILE, old.secret == new.secret),
        (CREDENTIAL_TTL, old.credential_ttl == new.credential_ttl),
        (LINK_RATE, old.link_bits_per_second == new.link_bits_per_second),
        (RATE, old.instance_bits_per_second == new.instance_bits_per_second),
        (ALLOCATIONS, old.allocations_max == new.allocations_max),
        (ALLOCATIONS_PER_ADDRESS, old.allocations_per_source_max == new.allocations_per_source_max),
    ];
    keys.iter().filter(|(_, is_same)| !is_same).map(|(key, _)| key.name).collect()
}

fn bounded<T: Setting + PartialOrd + FormatSetting>(
    raw: &mut RawConfig,
    key: &Key,
    range: RangeInclusive<T>,
) -> Option<T> {
    raw.read(key.name, |text| T::parse(text).and_then(|it| within(&it, &range).map(|()| it)))
}

impl Setting for RelayMode {
    const PLACEHOLDER: &'static str = "MODE";

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("on", Self::BuiltIn), ("external", Self::External), ("off", Self::Off)])
    }
}

impl Setting for Vec<PublicAddress> {
    const PLACEHOLDER: &'static str = "ADDR";
    const IS_LIST: bool = true;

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
            let ip = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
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
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct BitRate(u64);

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
    use crate::config::{Sources, key};

    fn read(flags: &[(&str, &str)]) -> Result<RelayOptions, String> {
        let mut sources = Sources::default();
        let addresses = [("chain_addr", "127.0.0.1:8081"), ("dis_addr", "127.0.0.1:8080")];
        for (name, text) in flags.iter().chain(&addresses) {
            sources.give_flag(key(name), text.into());
        }
        sources.read().map_err(|errors| errors.to_string())?;
        Ok(sources.relay().options)
    }

    #[test]
    fn the_presets_are_the_default_options() {
        assert_eq!(read(&[]), Ok(RelayOptions::default()));
    }

    #[test]
    fn rates_and_addresses_are_parsed() {
        let list = "192.0.2.1, udp://[2001:db8::1]:53";
        let options = read(&[("relay_rate_max", "2 gbit/s"), ("relay_addresses", list)]).unwrap();
        assert_eq!(options.instance_bits_per_second, 2_000_000_000);
        let udp = PublicAddress::Udp("[2001:db8::1]:53".parse().unwrap());
        assert_eq!(options.addresses, [PublicAddress::Host([192, 0, 2, 1].into()), udp]);
        let changed = changed_relay_keys(&RelayOptions::default(), &options);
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
            let error = read(&[(name, text)]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
