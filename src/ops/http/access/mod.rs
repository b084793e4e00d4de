//! The rights of a request: the one place that decides.
//!
//! A request that changes something can take the cluster apart, and a backup holds all that the
//! registry knows. Both take the operators' token where there is one. Without one they take a
//! direct request from this machine that names this machine: a reverse proxy on the same host would
//! otherwise lend its loopback address to strangers, and a web page whose own name leads here, by a
//! trick of its name server (DNS rebinding), would lend a visitor's browser to its author.
//!
//! Views take the same or the token; the token may be in a cookie, for browsers. A cookie changes
//! nothing, so that no other page can use it. Repair ids that wait are told to the token alone: an
//! id is what pairs two clients, and a stranger that reads it could take the place of one.

mod denial;
mod request;
#[cfg(test)]
mod tests;
mod throttle;

use std::{net::IpAddr, path::Path, sync::Arc};

use axum::{
    Extension,
    extract::{MatchedPath, Request, State},
    http::{Method, StatusCode},
    middleware::Next,
    response::Response,
};
use subtle::ConstantTimeEq as _;
use tokio::sync::watch;

pub(crate) use self::denial::CLI_USER_AGENT;
use self::{
    denial::{Denial, UserAgent},
    request::{RequestFacts, TokenStatus, forwarded_for},
};
pub(super) use self::{
    request::{COOKIE, cookie},
    throttle::{SourceThrottle, TokenThrottle, too_many_requests},
};
use super::{json, sign_in};
use crate::platform::secrets::{TokenError, read_token};

/// The secret of the operators; without one, there are fewer ways in.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AdminToken(pub Option<Arc<str>>);

impl std::fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("AdminToken").field(&self.0.is_some()).finish()
    }
}

impl AdminToken {
    /// Reads it from its file, if there is one.
    ///
    /// # Errors
    /// Says what is wrong with the file, and what to do.
    pub fn read(path: Option<&Path>) -> Result<Self, TokenError> {
        Ok(Self(path.map(read_token).transpose()?.map(Arc::from)))
    }

    /// Tells whether this is the token, in a time that does not tell how much of it is right.
    pub(super) fn is(&self, carried: &str) -> bool {
        let Some(token) = &self.0 else { return false };
        carried.as_bytes().ct_eq(token.as_bytes()).into()
    }
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteIp(pub(super) IpAddr);

/// The pages that every reader may have without a token, from everywhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open([bool; 4]);

impl Open {
    /// `--http-open none`.
    pub(super) const NONE: Self = Self([false; 4]);

    /// The names, as `--http-open` takes them. `views` is what the status page shows.
    pub const NAMES: [&'static str; 4] = ["livez", "readyz", "metrics", "views"];

    /// Reads a list such as `livez,readyz`; `none` for nothing.
    ///
    /// # Errors
    /// The first name that is not known.
    pub fn parse(text: &str) -> Result<Self, &str> {
        let mut open = [false; 4];
        if text == "none" {
            return Ok(Self(open));
        }
        for name in text.split(',').map(str::trim) {
            open[Self::NAMES.iter().position(|known| *known == name).ok_or(name)?] = true;
        }
        Ok(Self(open))
    }

    fn has(self, name: &str) -> bool {
        Self::NAMES.iter().zip(self.0).any(|(known, is_open)| is_open && *known == name)
    }
}

impl Default for Open {
    fn default() -> Self {
        Self([true, true, true, false])
    }
}

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AccessClass {
    /// It is open to every reader.
    Open,
    /// Shows an operator what goes on.
    View,
    /// Shows the token, to be given a cookie.
    SignIn,
    /// Changes something, or takes everything.
    Change,
}

impl AccessClass {
    /// Returns the kind of a route. What is not known to be harmless is a change.
    pub(super) fn of(method: &Method, route: &str, open: Open) -> Self {
        let is_read = method == Method::GET || method == Method::HEAD;
        let is_open = |name: &str| if open.has(name) { Self::Open } else { Self::View };
        match route {
            // The parts of the page are the same for all, and the page to sign in needs one.
            _ if is_read && route.starts_with("/page/") => Self::Open,
            "/sign-in" => Self::SignIn,
            "/api/v1/backup" => Self::Change,
            _ if !is_read => Self::Change,
            "/livez" | "/readyz" | "/metrics" => is_open(&route[1..]),
            _ => is_open("views"),
        }
    }
}

/// The right of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reader {
    /// Whether it may see repair ids.
    pub(super) sees_ids: bool,
}

/// Decides; `has_token` says whether the instance has one.
fn decide(kind: AccessClass, facts: RequestFacts, has_token: bool) -> Result<Reader, Denial> {
    let RequestFacts {
        is_local,
        is_forwarded,
        is_loopback_host,
        token,
        is_cross_site,
        is_followed_link,
    } = facts;
    let sees_ids = matches!(token, TokenStatus::InCookie | TokenStatus::InHeader);
    match kind {
        AccessClass::Open => return Ok(Reader { sees_ids }),
        // A person that follows a link to a view reads it; the page with the link does not.
        AccessClass::View if is_cross_site && !is_followed_link => return Err(Denial::CrossSite),
        AccessClass::Change | AccessClass::SignIn if is_cross_site => {
            return Err(Denial::CrossSite);
        }
        AccessClass::SignIn => return Ok(Reader { sees_ids: false }),
        AccessClass::View | AccessClass::Change => {}
    }
    match token {
        TokenStatus::InHeader => return Ok(Reader { sees_ids }),
        TokenStatus::InCookie if kind == AccessClass::View => return Ok(Reader { sees_ids }),
        TokenStatus::Wrong if has_token => return Err(Denial::WrongToken),
        TokenStatus::Wrong => return Err(Denial::NoToken),
        TokenStatus::InCookie | TokenStatus::Missing | TokenStatus::Stale => {}
    }
    if kind == AccessClass::Change && has_token {
        Err(Denial::NeedsToken)
    } else if !is_local {
        Err(Denial::Remote)
    } else if is_forwarded {
        Err(Denial::Forwarded)
    } else if !is_loopback_host {
        Err(Denial::OtherHost)
    } else {
        Ok(Reader { sees_ids: false })
    }
}

/// The knowledge of the gate.
#[derive(Clone, Debug)]
pub(super) struct AccessControl {
    pub(super) token: watch::Receiver<AdminToken>,
    pub(super) open: Open,
    pub(super) throttle: TokenThrottle,
}

/// Lets a request pass, with what it may be told, or refuses it.
pub(super) async fn authorise(
    State(control): State<AccessControl>,
    Extension(remote): Extension<RemoteIp>,
    mut request: Request,
    next: Next,
) -> Response {
    let (parts, token) = (request.extensions(), control.token.borrow().clone());
    // A path that no route has is a view: a list of the paths that there are.
    let route = parts.get::<MatchedPath>().map_or("", MatchedPath::as_str).to_owned();
    let kind = AccessClass::of(request.method(), &route, control.open);
    let mut facts = RequestFacts::of(&request, &token);
    let source =
        control.throttle.of(remote.0, facts.is_forwarded, &forwarded_for(request.headers()));
    if let Some(wait) = source.check(facts.token) {
        if kind != AccessClass::Open {
            return too_many_requests(wait);
        }
        facts.token = TokenStatus::Missing;
    }
    request.extensions_mut().insert(source);
    let decided = decide(kind, facts, token.0.is_some());
    match decided {
        Ok(reader) => {
            request.extensions_mut().insert(reader);
            next.run(request).await
        }
        Err(denial) => {
            let why = denial.describe(token.0.is_some(), UserAgent::of(request.headers()));
            if route == "/" && request.method() != Method::POST {
                return sign_in::form(StatusCode::FORBIDDEN, &why, token.0.is_some());
            }
            json::error_response(StatusCode::FORBIDDEN, why)
        }
    }
}
