//! Parses `host:port` and the URLs around it, for nodes, flags, the configuration and member lists.
//! The crate url would add 28 crates to the client, and push a page's download beyond its limit.

/// The parts of `[scheme://]address[/path][?query]`, which the caller validates.
#[derive(Debug)]
pub struct UrlParts<'a> {
    /// In lower case.
    pub scheme: String,
    pub address: &'a str,
    /// Without its leading slash.
    pub path: &'a str,
    /// With its question mark, or empty.
    pub query: &'a str,
}

impl<'a> UrlParts<'a> {
    pub fn split(url: &'a str, default_scheme: &str) -> Self {
        let (scheme, rest) = url.split_once("://").unwrap_or((default_scheme, url));
        let (rest, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        Self { scheme: scheme.to_ascii_lowercase(), address, path, query }
    }

    /// Returns the port that a browser assumes for the scheme.
    pub fn web_port(&self) -> u16 {
        if matches!(&*self.scheme, "https" | "wss") { 443 } else { 80 }
    }
}

/// Why a text is not a valid `host:port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostPortError {
    /// An IPv6 address lacks its brackets.
    Brackets,
    /// The host is missing or contains an invalid character.
    Host,
    /// The port is not a number from 0 to 65535.
    Port,
}

/// Parses `[host][:port]`, using the defaults for omitted parts. An IPv6 address must be written in
/// brackets, and is returned without them.
pub fn parse<'a>(
    text: &'a str,
    default_host: &'a str,
    default_port: u16,
) -> Result<(&'a str, u16), HostPortError> {
    if !text.contains(']') && text.matches(':').count() > 1 {
        return Err(if text.contains('[') { HostPortError::Host } else { HostPortError::Brackets });
    }
    let (host, port) = split_optional(text)?;
    let host = host.strip_circumfix('[', ']').unwrap_or(host);
    let host = if host.is_empty() { default_host } else { host };
    let is_valid = |c: char| c.is_alphanumeric() || "-._:%".contains(c);
    if host.is_empty() || !host.chars().all(is_valid) {
        return Err(HostPortError::Host);
    }
    Ok((host, port.unwrap_or(default_port)))
}

/// Splits `host:port`, requiring a host and a non-zero port. The host is returned as written,
/// brackets included, for the caller to validate.
pub fn split(text: &str) -> Option<(&str, u16)> {
    let (host, port) = split_optional(text).ok()?;
    Some((host, port?)).filter(|(host, port)| !host.is_empty() && *port != 0)
}

/// The inverse of [`parse`].
pub fn join(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Splits at the last colon outside brackets. An empty port counts as omitted.
fn split_optional(text: &str) -> Result<(&str, Option<u16>), HostPortError> {
    match text.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
        Some((host, "")) => Ok((host, None)),
        Some((host, port)) => Ok((host, Some(port.parse().map_err(|_| HostPortError::Port)?))),
        None => Ok((text, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_parts_take_their_defaults() {
        for (text, expected) in [
            ("a:1", Ok(("a", 1))),
            ("a:", Ok(("a", 7))),
            (":0", Ok(("default", 0))),
            ("[::1]", Ok(("::1", 7))),
            ("[fe80::1%2]:1", Ok(("fe80::1%2", 1))),
            ("fe80::a", Err(HostPortError::Brackets)),
            ("[::1", Err(HostPortError::Host)),
            ("[::1]x:1", Err(HostPortError::Host)),
            ("[::1]:1:2", Err(HostPortError::Host)),
            ("a:65536", Err(HostPortError::Port)),
        ] {
            assert_eq!(parse(text, "default", 7), expected, "{text}");
        }
    }

    #[test]
    fn split_requires_both_parts_and_keeps_the_host_as_written() {
        assert_eq!(split("[::1]:1"), Some(("[::1]", 1)));
        assert_eq!(split("::1:2"), Some(("::1", 2)));
        for text in ["", "a", "a:", ":1", "a:0", "a:b", "[::1]"] {
            assert_eq!(split(text), None, "{text}");
        }
    }
}
