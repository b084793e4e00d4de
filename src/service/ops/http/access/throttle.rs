//! Rate-limits attempts to guess the admin token.
//!
//! Each source has a limit on invalid tokens, and each IPv6 /48 sixteen times that. Over the limit
//! no token is checked, valid or not; otherwise an attacker could keep guessing at full speed. An
//! attacker therefore locks out those who share its address or /48 while it guesses, and nobody
//! else.
//!
//! A request through a trusted proxy (on this host or a private network) is charged to the client
//! address that the proxy reports, so an attacker locks out neither a local operator nor one behind
//! the same proxy. An attacker can add a header with another address, and we cannot tell which
//! header the proxy set. A request that reports several addresses is therefore charged to all of
//! them, in buckets separate from those of requests that report one. The attacker's real address is
//! among them and limits it, and an operator's request, which reports one, is unaffected.
//!
//! All clients of a proxy also share a limit of 400 times that of one source, in case the proxy
//! lets clients choose the reported address.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::Response,
};

use super::{json, request::TokenStatus};
use crate::{
    base::{
        clock,
        ids::{Source, is_local},
        limits::{TOKEN_GUESS_INTERVAL, TOKEN_GUESSES_BURST},
        mutex,
    },
    net::ratelimit::{Clocks, Rate},
    telemetry::metrics::Metrics,
};

/// Returns the limit for a public source.
fn public() -> Rate {
    Rate::every(TOKEN_GUESS_INTERVAL, TOKEN_GUESSES_BURST)
}

/// The rate limiter for all sources; clones share it.
#[derive(Clone, Debug)]
pub(in crate::ops::http) struct TokenThrottle {
    clocks: Arc<Mutex<Clocks>>,
    metrics: Metrics,
}

/// The rate limiter, bound to the source of one request.
#[derive(Clone, Debug)]
pub(in crate::ops::http) struct SourceThrottle {
    throttle: TokenThrottle,
    source: Source,
    is_forwarded: bool,
    /// The distinct client addresses that a trusted proxy reported.
    clients: Vec<Source>,
}

impl TokenThrottle {
    pub(in crate::ops::http) fn new(metrics: Metrics) -> Self {
        Self { clocks: Arc::new(Mutex::new(Clocks::new(clock::now()))), metrics }
    }

    /// Returns the limiter for a request; `named` are the addresses in its proxy headers.
    pub(super) fn of(
        &self,
        remote: IpAddr,
        is_forwarded: bool,
        named: &[IpAddr],
    ) -> SourceThrottle {
        // Proxy headers from a public address are not trusted.
        let named = named.iter().filter(|_| is_local(remote));
        let clients: BTreeSet<_> = named.map(|address| Source::of(*address)).collect();
        let (source, clients) = (Source::of(remote), clients.into_iter().collect());
        SourceThrottle { throttle: self.clone(), source, is_forwarded, clients }
    }

    fn clocks(&self) -> MutexGuard<'_, Clocks> {
        mutex::lock(&self.clocks)
    }
}

impl SourceThrottle {
    /// Records a token from a header or cookie. Over the limit, returns the time to wait; the token
    /// must then be ignored.
    pub(super) fn check(&self, token: TokenStatus) -> Option<Duration> {
        match token {
            TokenStatus::Missing => None,
            TokenStatus::InHeader => self.count(false, true),
            TokenStatus::Wrong => self.count(false, false),
            // Cookies have their own buckets: an open page keeps polling with a stale cookie, and
            // that must not stop its user from signing in.
            TokenStatus::InCookie => self.count(true, true),
            TokenStatus::Stale => self.count(true, false),
        }
    }

    /// Like [`Self::check`], for the token from the sign-in form.
    pub(in crate::ops::http) fn check_form(&self, is_valid: bool) -> Option<Duration> {
        self.count(false, is_valid)
    }

    fn count(&self, is_cookie: bool, is_valid: bool) -> Option<Duration> {
        let now = clock::now();
        // The proxy's shared bucket. It is a local source, so its limit is scaled up as well.
        let proxy = (!self.clients.is_empty()).then_some(self.source);
        let sources = if proxy.is_some() { &self.clients[..] } else { &[self.source] };
        let key = (proxy, self.is_forwarded, is_cookie, sources.len() > 1);
        let mut clocks = self.throttle.clocks();
        let of_proxy = proxy.map(|it| clocks.wait(it, &is_cookie, public().of_proxy(), now));
        let of_each = sources.iter().map(|source| clocks.wait(*source, &key, public(), now));
        let wait = of_each.max().max(of_proxy).unwrap_or_default();
        let refused = &self.throttle.metrics.http_tokens_refused;
        if !wait.is_zero() {
            refused.with_label_values(&["rate"]).inc();
            return Some(wait);
        }
        if !is_valid {
            for source in sources {
                clocks.charge(*source, &key, public(), now);
            }
            if let Some(proxy) = proxy {
                clocks.charge(proxy, &is_cookie, public().of_proxy(), now);
            }
            refused.with_label_values(&["wrong"]).inc();
        }
        None
    }
}

/// Returns 429 with `Retry-After` (RFC 6585 section 4).
pub(in crate::ops::http) fn too_many_requests(wait: Duration) -> Response {
    let seconds = wait.as_secs() + 1;
    let why = format!(
        "too many invalid tokens from this address or through this proxy, so this token was not \
         checked; try again in {seconds} s"
    );
    let mut response = json::error_response(StatusCode::TOO_MANY_REQUESTS, why);
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A proxy that lets its clients choose the address it names is no way to guess at full speed.
    #[test]
    fn all_addresses_of_a_proxy_have_a_rate_together() {
        let throttle = TokenThrottle::new(Metrics::new());
        let proxy = IpAddr::from([127, 0, 0, 1]);
        let client = |n: u32| [IpAddr::from((0xc633_0000 + n).to_be_bytes())];
        let guess = |n| throttle.of(proxy, true, &client(n)).check(TokenStatus::Wrong);
        let taken = (0..10_000).filter(|n| guess(*n).is_none()).count();
        assert!((1_000..9_000).contains(&taken), "{taken} of 10,000");
        // The machine itself is another source, and so is what asks from elsewhere.
        assert_eq!(throttle.of(proxy, false, &[]).check(TokenStatus::InHeader), None);
        assert_eq!(
            throttle.of([10, 0, 0, 1].into(), true, &client(1)).check(TokenStatus::InHeader),
            None
        );
    }

    /// Which of several headers the proxy set cannot be told: a stranger that adds one has its own
    /// rate all the same, and takes none of an operator's.
    #[test]
    fn a_forged_header_neither_evades_the_throttle_nor_locks_out_an_operator() {
        let proxy = IpAddr::from([127, 0, 0, 1]);
        let [stranger, operator] = [[203, 0, 113, 66], [198, 51, 100, 1]].map(IpAddr::from);
        for is_last in [false, true] {
            let throttle = TokenThrottle::new(Metrics::new());
            let shown = |forged: IpAddr, token| {
                let named = if is_last { [stranger, forged] } else { [forged, stranger] };
                throttle.of(proxy, true, &named).check(token)
            };
            let as_operator =
                (0..20).filter(|_| shown(operator, TokenStatus::Wrong).is_none()).count();
            assert_eq!(as_operator, 5);
            let other = |n: u32| IpAddr::from((0x0a00_0000 + n).to_be_bytes());
            let looked_at =
                (0..600).filter(|n| shown(other(*n), TokenStatus::Wrong).is_none()).count();
            assert!(looked_at <= 1, "{looked_at} more");
            for named in [&[operator][..], &[operator, operator]] {
                assert_eq!(throttle.of(proxy, true, named).check(TokenStatus::InHeader), None);
            }
        }
    }

    /// A stranger that reaches us says what it likes, and is one source all the same.
    #[test]
    fn forwarding_headers_from_a_public_address_are_ignored() {
        let throttle = TokenThrottle::new(Metrics::new());
        let guess = |n: u8| {
            let client = [IpAddr::from([192, 0, 2, n])];
            throttle.of([198, 51, 100, 1].into(), true, &client).check(TokenStatus::Wrong)
        };
        assert!((0..100).filter(|n| guess(*n).is_none()).count() < 10);
    }

    /// One customer has a /48, and so 65,536 sources.
    #[test]
    fn an_ipv6_site_gets_the_token_guesses_of_sixteen_sources() {
        let throttle = TokenThrottle::new(Metrics::new());
        let of = |address: &str| throttle.of(address.parse().unwrap(), false, &[]);
        let shown = |address: &str, token| of(address).check(token);
        let guess = |n: u32| shown(&format!("2001:db8:7:{n:x}::1"), TokenStatus::Wrong);
        let began = clock::now();
        let looked_at = (0..10_000).filter(|n| guess(n / 5).is_none()).count() as u64;
        let more = 16 * (clock::now() - began).as_secs() / TOKEN_GUESS_INTERVAL.as_secs() + 1;
        assert!((80..=80 + more).contains(&looked_at), "{looked_at}");
        assert_eq!(shown("2001:db8:8::1", TokenStatus::InHeader), None, "another site");
        assert_eq!(shown("203.0.113.1", TokenStatus::InHeader), None);
    }
}
