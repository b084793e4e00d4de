//! Decides where a secret may be sent without TLS: only to loopback and private networks, unless
//! the URL has `?insecure`. Nodes, pages, `doctor` and the admin commands all ask here.

use std::net::IpAddr;

use super::ids::is_local;

/// The query of a URL that lets secrets cross any network in plaintext.
pub const INSECURE: &str = "insecure";

/// Domains whose names never lead to the internet (RFC 6761 and RFC 6762).
const LOCAL_DOMAINS: [&str; 2] = [".localhost", ".local"];

/// A secret that a connection without TLS is about to carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlaintextSecret {
    /// How an error calls it.
    name: &'static str,
    /// The scheme that would protect it.
    secure_scheme: &'static str,
}

/// A secret was withheld from a host. The message does not contain the secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} is not sent without TLS to {host}, which is not a private address; use {}://, or add \
     ?{INSECURE} to the URL to send it in plaintext",
    secret.name,
    secret.secure_scheme
)]
pub struct NeedsTls {
    secret: PlaintextSecret,
    host: String,
}

impl PlaintextSecret {
    /// A native node's shared token or access token.
    pub const TOKEN: Self = Self { name: "the token", secure_scheme: "emnets" };
    /// The same for a web page.
    pub const PAGE_TOKEN: Self = Self { name: "the token", secure_scheme: "wss" };
    pub const ADMIN_TOKEN: Self = Self { name: "the admin token", secure_scheme: "https" };
    /// A room's name that is too random to guess, and so admits whoever knows it.
    pub const ROOM_NAME: Self = Self { name: "the room's secret name", secure_scheme: "emnets" };

    /// Checks a host that would see the secret. Pass its IP address if that is known, because a
    /// name can only be judged by its text.
    pub fn check(self, host: impl ToString) -> Result<(), NeedsTls> {
        let host = host.to_string();
        if is_private_host(&host) { Ok(()) } else { Err(NeedsTls { secret: self, host }) }
    }

    /// Checks that at least one of these hosts may get the secret. The error names the first.
    pub fn check_any(self, hosts: impl IntoIterator<Item: ToString>) -> Result<(), NeedsTls> {
        let verdicts = hosts.into_iter().map(|host| self.check(host));
        verdicts.reduce(|first, next| next.or(first)).unwrap_or(Ok(()))
    }
}

/// Removes `?insecure` from the end of a URL that takes no other query, and says if it was there.
pub fn split_insecure(url: &str) -> (&str, bool) {
    let rest = url.trim_end().strip_suffix(INSECURE).and_then(|rest| rest.strip_suffix('?'));
    (rest.unwrap_or(url), rest.is_some())
}

fn is_private_host(host: &str) -> bool {
    // In an IPv6 address, `%` starts the zone.
    let address = host.split_once('%').filter(|_| host.contains(':')).map_or(host, |it| it.0);
    if let Ok(ip) = address.parse::<IpAddr>() {
        // A connection to the wildcard address goes to this machine.
        return is_local(ip) || ip.to_canonical().is_unspecified();
    }
    let name = host.to_ascii_lowercase();
    let dotted = format!(".{}", name.trim_end_matches('.'));
    // Browsers and resolvers read `134744072` and `0x8080808` as 8.8.8.8, and `%2e` as a dot.
    let is_number = name.starts_with("0x") || name.bytes().all(|it| it.is_ascii_digit());
    let is_label = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
    is_label && !is_number || LOCAL_DOMAINS.iter().any(|domain| dotted.ends_with(domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_goes_only_to_private_addresses_and_local_names() {
        let private = "127.0.0.1 ::1 0.0.0.0 :: 10.1.2.3 172.31.0.1 192.168.0.1 100.64.0.1 \
                       169.254.0.1 fd00::1 fe80::1%eth0 ::ffff:10.0.0.1 localhost LocalHost. \
                       app.localhost chain my_host-2 nas.local chain.default.svc.cluster.local.";
        for host in private.split(' ') {
            assert_eq!(PlaintextSecret::TOKEN.check(host), Ok(()), "{host}");
        }
        let public = "192.0.2.1 172.32.0.1 100.128.0.1 2001:db8::1 ::ffff:192.0.2.1 64:ff9b::a00:1 \
                      chain.example localhost.example nas.local.example chain.notlocal example. \
                      10.0.0.1.example 010.0.0.1 3221225985 0XC0000201 chain%2eexample \
                      10.0.0.1%2eexample ３２２１２２５９８５";
        for host in public.split(' ').chain([""]) {
            assert!(PlaintextSecret::TOKEN.check(host).is_err(), "{host}");
        }
    }

    #[test]
    fn one_private_alternative_is_enough_and_the_error_says_what_to_do() {
        let check = |hosts: [&str; 2]| PlaintextSecret::PAGE_TOKEN.check_any(hosts);
        assert_eq!([check(["a.example", "b"]), check(["b", "a.example"])], [Ok(()), Ok(())]);
        assert_eq!(
            check(["a.example", "b.example"]).unwrap_err().to_string(),
            "the token is not sent without TLS to a.example, which is not a private address; use \
             wss://, or add ?insecure to the URL to send it in plaintext"
        );
    }

    #[test]
    fn only_the_whole_query_counts_as_insecure() {
        assert_eq!(split_insecure("a:1/b?insecure "), ("a:1/b", true));
        for url in ["a/insecure", "a?insecure=no", "a?notinsecure"] {
            assert_eq!(split_insecure(url), (url, false));
        }
    }
}
