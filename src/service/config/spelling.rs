//! Rewrites the other common spellings of a value into the documented one, before anything parses
//! it: `false` for `off`, and an address without its standard port. Any other text is left for the
//! key's parser to accept or reject.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{Key, value::check_items};
use crate::base::host_port;

/// Returns whether a word switches something on or off; `None` for any other text.
pub fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "none" | "0" => Some(false),
        _ => None,
    }
}

/// Returns a value of `key` as its help text spells it.
pub(super) fn canonical(key: &Key, text: String) -> String {
    let [on, off] = key.on_off;
    let keyword = match switch(text.trim()) {
        Some(true) => on,
        Some(false) => off,
        None => on.filter(|on| on.eq_ignore_ascii_case(text.trim())),
    };
    if let Some(keyword) = keyword {
        return keyword.to_owned();
    }
    let is_short = check_items(key, text.split(',')).is_ok();
    let Some(port) = key.extras.port.filter(|_| is_short) else { return text };
    let portless = if key.extras.listens.is_some() { listen_ip } else { advertised_host };
    let complete = |item: &str| {
        // An address of the chain server may be followed by `=CHAIN`.
        let (address, chain) = item.split_at(item.find('=').unwrap_or(item.len()));
        portless(address.trim())
            .map_or_else(|| item.to_owned(), |host| format!("{host}:{port}{chain}"))
    };
    text.split(',').map(complete).collect::<Vec<_>>().join(",")
}

/// Accepts an IP address. IPv6 needs its brackets, or `::1:8080` would be taken for one.
fn listen_ip(text: &str) -> Option<String> {
    let inside = text.strip_circumfix('[', ']');
    let is_ip = inside
        .map_or_else(|| text.parse::<Ipv4Addr>().is_ok(), |text| text.parse::<Ipv6Addr>().is_ok());
    is_ip.then(|| text.to_owned())
}

/// Accepts an IP address or a host name, but neither a port alone nor a keyword.
fn advertised_host(text: &str) -> Option<String> {
    if let Ok(IpAddr::V6(ip)) = text.parse() {
        return Some(format!("[{ip}]"));
    }
    let is_name = host_port::parse(text, "", 0) == Ok((text, 0))
        && text.contains(char::is_alphabetic)
        && switch(text).is_none()
        && !text.eq_ignore_ascii_case("auto");
    listen_ip(text).or_else(|| is_name.then(|| text.to_owned()))
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, Preset, Sources};

    /// Returns all that a line of the file configures, or its errors.
    fn read(line: &str) -> Result<String, String> {
        let required = [
            ("chain_addr", "127.0.0.1:1"),
            ("dis_addr", "127.0.0.1:2"),
            ("access_audience", "games"),
        ];
        let others = required.iter().filter(|(name, _)| !line.starts_with(&format!("{name} ")));
        let others: Vec<_> = others.map(|(name, text)| format!("{name} = '{text}'\n")).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, others.concat() + line).unwrap();
        let mut sources = Sources::default();
        sources.give_file(file.path().to_owned());
        sources.read().map(|it| format!("{it:?}")).map_err(|errors| errors.to_string())
    }

    #[track_caller]
    fn assert_same(key: &str, written: &str, documented: &str) {
        let expected = read(&format!("{key} = '{documented}'")).unwrap();
        assert_eq!(read(&format!("{key} = {written}")), Ok(expected), "{key} = {written}");
    }

    #[test]
    fn every_list_may_be_an_array() {
        let lists = [
            ("chain_addr", "127.0.0.1:3,[::1]:4=blue"),
            ("udp_addr", "127.0.0.1:3,[::1]:4"),
            ("http_open", "livez,views"),
            ("initial_cluster", "1=a:1"),
            ("log_level", "info,emnetchain::cluster=debug"),
            ("client_servers", "a:1,b:2"),
            ("client_reflectors", "a:1,b:2"),
            ("web_origins", "https://a,loopback"),
            ("web_urls", "ws://a:1,wss://b/c"),
            ("web_proxies", "::1,10.0.0.0/8"),
            ("relay_addresses", "192.0.2.1,udp://192.0.2.1:30478"),
        ];
        let declared = Config::KEYS.iter().filter(|key| key.is_list()).map(|key| key.name);
        assert_eq!(Vec::from_iter(declared), lists.map(|(key, _)| key));
        for (key, list) in lists {
            assert_same(key, &format!("{:?}", Vec::from_iter(list.split(','))), list);
        }
        assert_same("udp_addr", "[]", "off");
        assert_same("http_open", "[]", "none");
        assert_same("client_servers", "[]", "none");
        assert_same("web_origins", "[]", "none");
        assert_same("web_urls", "[]", "auto");
    }

    #[test]
    fn every_switch_takes_the_usual_words() {
        let switches = Config::KEYS.iter().filter(|key| {
            matches!(key.preset, Preset::Default("on" | "off" | "true" | "false"))
                && key.placeholder != "ADDR"
                || key.placeholder == "auto|on|off"
        });
        let switches: Vec<_> = switches.collect();
        assert!(switches.len() >= 4);
        for key in switches {
            let [on, off] = if key.is_switch { ["true", "false"] } else { ["on", "off"] };
            ["true", "'Yes'", "'on'", "1"].iter().for_each(|it| assert_same(key.name, it, on));
            ["false", "'no'", "'OFF'", "0"].iter().for_each(|it| assert_same(key.name, it, off));
        }
        for key in ["udp_addr", "http_addr", "emnet_addr", "raft_addr"] {
            ["false", "'none'"].iter().for_each(|it| assert_same(key, it, "off"));
        }
        for key in ["http_open", "client_servers", "client_reflectors", "initial_cluster"] {
            ["false", "'off'"].iter().for_each(|it| assert_same(key, it, "none"));
        }
        for key in ["udp_addr", "http_addr", "client_servers", "relay_addresses"] {
            ["true", "'Auto'"].iter().for_each(|it| assert_same(key, it, "auto"));
        }
    }

    #[test]
    fn a_standard_port_may_be_left_out() {
        assert_same("client_servers", "'chain.example'", "chain.example:8081");
        assert_same("client_servers", "['::1', '[::2]', 'a:1']", "[::1]:8081,[::2]:8081,a:1");
        assert_same("client_reflectors", "'192.0.2.1, b'", "192.0.2.1:3478,b:3478");
        assert_same("chain_addr", "'0.0.0.0,[::1]=blue'", "0.0.0.0:8081,[::1]:8081=blue");
        assert_same("dis_addr", "'[::]'", "[::]:8080");
        assert_same("udp_addr", "'0.0.0.0'", "0.0.0.0:3478");
        assert_same("http_addr", "'0.0.0.0'", "0.0.0.0:9180");
        assert_same("relay_addresses", "'[::1]'", "::1");
        assert_same("relay_addresses", "'[::1]:53'", "udp://[::1]:53,tcp://[::1]:53");
    }

    #[test]
    fn a_rate_takes_the_usual_units() {
        for key in ["relay_rate_max", "relay_link_rate_max"] {
            for rate in ["50Mbps", "50 mbps", "50Mb/s", "50 Mbit/s", "50M", "0.05Gbps", "50000kbps"]
            {
                assert_same(key, &format!("'{rate}'"), "50Mbit");
            }
        }
    }

    #[test]
    fn what_is_ambiguous_is_refused() {
        for (line, expected) in [
            ("relay_rate_max = '50MB/s'", "not a rate in bits"),
            ("relay_rate_max = '50MBps'", "not a rate in bits"),
            ("relay_rate_max = '1.2.3Mbit'", "is not a rate"),
            ("relay_rate_max = '99999999999999999999Gbit'", "is not a rate"),
            ("relay_addresses = []", "write auto"),
            ("relay_addresses = [1]", "write strings"),
            ("client_servers = 8081", "is not an address"),
            ("client_servers = 'auto,a'", "is not an address"),
            ("client_servers = 'a b'", "is not an address"),
            ("chain_addr = '::1:8080'", "is not an address"),
            ("chain_addr = '0.0.0.0'\nemnet_addr = '127.0.0.1:8081'", "overlaps"),
            ("raft_addr = true", "is not an address"),
            ("raft_addr = '127.0.0.1'", "is not an address"),
            ("gather = ['5s']", "a value of type array"),
        ] {
            let error = read(line).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
