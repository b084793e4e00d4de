//! Recognises an HTTP request that has passed a proxy, and so is not as local as its connection.

/// Matches the headers of RFC 7239 and RFC 9110 section 7.6.3, and the de facto ones, in lower
/// case.
pub(crate) fn is_proxy_header(name: &str) -> bool {
    const NAMES: [&str; 7] = [
        "cf-connecting-ip",
        "forwarded",
        "true-client-ip",
        "via",
        "x-client-ip",
        "x-forwarded",
        "x-real-ip",
    ];
    NAMES.contains(&name) || name.starts_with("x-forwarded-")
}
