//! A range of IP addresses in CIDR notation. The crate ipnet would save only a dozen lines, and
//! count against the client's limit of crates.

use std::{net::IpAddr, str::FromStr};

use super::{argument::clip, sanitise::shorten};

/// An IP network, parsed from text such as `10.77.0.0/24` or `fd00::/8`. An address without a
/// prefix length stands for itself, and bits beyond the prefix are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IpNetwork {
    address: IpAddr,
    prefix_len: u8,
}

/// A text that is not an [`IpNetwork`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{:?} is not an IP network; write it like 10.77.0.0/24 or fd00::/8", shorten(text))]
pub struct IpNetworkError {
    text: String,
}

impl FromStr for IpNetwork {
    type Err = IpNetworkError;

    fn from_str(text: &str) -> Result<Self, IpNetworkError> {
        let parse = || {
            let (address, prefix) = text.split_once('/').unzip();
            let address: IpAddr = address.unwrap_or(text).parse().ok()?;
            let bits = if address.is_ipv4() { 32 } else { 128 };
            let prefix_len = prefix.map_or(Some(bits), |it| it.parse().ok())?;
            (prefix_len <= bits).then_some(Self { address, prefix_len })
        };
        parse().ok_or_else(|| IpNetworkError { text: clip(text).to_owned() })
    }
}

/// The part of [`IpNetwork`] that the other crates use, but that is not public API.
pub trait IpNetworkExt: Sized {
    fn contains(self, ip: IpAddr) -> bool;
}

impl IpNetworkExt for IpNetwork {
    fn contains(self, ip: IpAddr) -> bool {
        let common = match (self.address, ip.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(ip)) => (own.to_bits() ^ ip.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(ip)) => (own.to_bits() ^ ip.to_bits()).leading_zeros(),
            _ => return false,
        };
        common >= self.prefix_len.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_holds_the_addresses_with_its_prefix() {
        for (network, inside, outside) in [
            ("10.77.0.9/24", "10.77.0.255", "10.77.1.0"),
            ("10.77.0.9", "::ffff:10.77.0.9", "10.77.0.8"),
            ("0.0.0.0/0", "255.0.0.1", "::1"),
            ("fd00::/8", "fdff::1", "fc00::1"),
        ] {
            let network: IpNetwork = network.parse().unwrap();
            let found = [inside, outside].map(|ip| network.contains(ip.parse().unwrap()));
            assert_eq!(found, [true, false], "{network:?}");
        }
        for text in ["", "10.77.0.0/33", "10.77.0.0/", "10.77/16", "::/129", "host/8"] {
            assert!(text.parse::<IpNetwork>().is_err(), "{text}");
        }
    }
}
