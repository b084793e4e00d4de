//! Access control for the admin HTTP API: the one middleware that authorises every request.
//!
//! A change can break up the cluster, and a backup contains the whole registry. Both need the admin
//! token, even on loopback, because any account of the machine can connect there. An instance
//! without `admin_token_file` makes a [`LocalToken`].
//!
//! Reads need the token or a direct loopback request: from a loopback address, without proxy
//! headers, and with a loopback `Host`. Without the second condition, a reverse proxy on the same
//! host would make remote requests look local. Without the third, a web page could reach the API
//! through its visitor's browser by DNS rebinding.
//!
//! A browser exchanges the token for a cookie, which authorises only reads and so rules out CSRF.
//! Pending repair ids are shown only with the token or the cookie: an id pairs two clients, so
//! anyone who reads it could impersonate one of them.
//!
//! The routes for rooms are guarded like changes, even where they read, because they show the
//! application's data. They alone also take an access token with the grant `manage`.

mod denial;
mod local_token;
mod manager;
mod request;
#[cfg(test)]
mod tests;
mod throttle;
mod token;

use std::net::IpAddr;

use axum::{
    Extension,
    extract::{MatchedPath, Request, State},
    http::{Method, StatusCode},
    middleware::Next,
    response::Response,
};
use tokio::sync::watch;

pub use self::{
    denial::CLI_USER_AGENT, local_token::LocalToken, manager::is_for_back_ends, token::AdminToken,
};
use self::{
    denial::{Denial, UserAgent},
    request::{RequestFacts, TokenStatus, bearer, forwarded_for},
};
pub(super) use self::{
    manager::RoomManager,
    request::{COOKIE, cookie, would_expose_token},
    throttle::{SourceThrottle, TokenThrottle, too_many_requests},
};
use super::{
    json,
    sign_in::{self, SignInPrompt},
};
use crate::server::RoomOptions;

/// The source address of a connection, as a request extension.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteIp(pub(super) IpAddr);

/// The routes that need no authentication from any address: the value of `--http-open`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open([bool; 4]);

impl Open {
    /// `--http-open none`.
    pub(super) const NONE: Self = Self([false; 4]);

    /// The names that `--http-open` accepts. `views` is the status page and the data behind it.
    pub const NAMES: [&'static str; 4] = ["livez", "readyz", "metrics", "views"];

    /// Parses a list such as `livez,readyz`, or `none`.
    ///
    /// # Errors
    /// Returns the first unknown name.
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

/// The level of protection that a route needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AccessClass {
    /// Needs no authentication.
    Open,
    /// Reads operational data.
    View,
    /// Exchanges the token for a cookie.
    SignIn,
    /// Changes state, downloads a backup, or reads a room.
    Change,
}

impl AccessClass {
    /// Classifies a route. Any method other than GET and HEAD is a change, except for sign-in.
    pub(super) fn of(method: &Method, route: &str, open: Open) -> Self {
        let is_read = method == Method::GET || method == Method::HEAD;
        let is_open = |name: &str| if open.has(name) { Self::Open } else { Self::View };
        match route {
            // The page's files hold no data, and the sign-in form needs the style sheet.
            _ if is_read && route.starts_with("/page/") => Self::Open,
            "/sign-in" => Self::SignIn,
            "/api/v1/backup" => Self::Change,
            _ if !is_read || is_for_back_ends(route) => Self::Change,
            "/livez" | "/readyz" | "/metrics" => is_open(&route[1..]),
            _ => is_open("views"),
        }
    }
}

/// What an authorised request may see, as a request extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reader {
    /// Whether it may see repair ids.
    pub(super) sees_ids: bool,
}

/// Authorises a request.
fn decide(class: AccessClass, facts: RequestFacts) -> Result<Reader, Denial> {
    let RequestFacts {
        is_local,
        is_forwarded,
        is_loopback_host,
        token,
        is_cross_site,
        is_followed_link,
    } = facts;
    let sees_ids = matches!(token, TokenStatus::InCookie | TokenStatus::InHeader);
    match class {
        AccessClass::Open => return Ok(Reader { sees_ids }),
        // Following a link is safe: the user sees the response, the linking page does not.
        AccessClass::View if is_cross_site && !is_followed_link => return Err(Denial::CrossSite),
        AccessClass::Change | AccessClass::SignIn if is_cross_site => {
            return Err(Denial::CrossSite);
        }
        AccessClass::SignIn => return Ok(Reader { sees_ids: false }),
        AccessClass::View | AccessClass::Change => {}
    }
    match token {
        TokenStatus::InHeader => return Ok(Reader { sees_ids }),
        TokenStatus::InCookie if class == AccessClass::View => return Ok(Reader { sees_ids }),
        TokenStatus::Wrong => return Err(Denial::WrongToken),
        TokenStatus::InCookie | TokenStatus::Missing | TokenStatus::Stale => {}
    }
    if class == AccessClass::Change {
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

/// The state of the [`authorise`] middleware.
#[derive(Clone, Debug)]
pub(super) struct AccessControl {
    pub(super) token: watch::Receiver<AdminToken>,
    pub(super) rooms: watch::Receiver<RoomOptions>,
    pub(super) open: Open,
    pub(super) throttle: TokenThrottle,
}

/// Middleware that passes a request on with its [`Reader`], or responds with 403 or 429.
pub(super) async fn authorise(
    State(control): State<AccessControl>,
    Extension(remote): Extension<RemoteIp>,
    mut request: Request,
    next: Next,
) -> Response {
    let (parts, token) = (request.extensions(), control.token.borrow().clone());
    // An unknown path is a view, because its 404 lists routes.
    let route = parts.get::<MatchedPath>().map_or_default(MatchedPath::as_str).to_owned();
    let class = AccessClass::of(request.method(), &route, control.open);
    let mut facts = RequestFacts::of(&request, &token);
    let other = bearer(request.headers())
        .filter(|_| facts.token == TokenStatus::Wrong && class != AccessClass::Open);
    let refusal = match other.map(|it| RoomManager::of_token(it, &control.rooms.borrow())) {
        Some(Ok(manager)) if is_for_back_ends(&route) => {
            request.extensions_mut().insert(manager);
            return next.run(request).await;
        }
        Some(Ok(_)) => {
            let why = "this needs the admin token; one that manages rooms is only for \
                       /api/v1/watch and /api/v1/room, as `chain watch` and `chain ban` use them";
            return json::error_response(StatusCode::FORBIDDEN, why);
        }
        Some(Err(why)) if why.is_authentic() => {
            return json::error_response(StatusCode::FORBIDDEN, why);
        }
        Some(Err(why)) => is_for_back_ends(&route).then_some(why),
        None => None,
    };
    let source =
        control.throttle.of(remote.0, facts.is_forwarded, &forwarded_for(request.headers()));
    if let Some(wait) = source.check(facts.token) {
        let is_cookie = matches!(facts.token, TokenStatus::InCookie | TokenStatus::Stale);
        facts.token = TokenStatus::Missing;
        // A restart outdates the cookie of a page that is open. On loopback it works without one.
        let needs_none = is_cookie && decide(class, facts).is_ok();
        if class != AccessClass::Open && !needs_none {
            return too_many_requests(wait);
        }
    }
    request.extensions_mut().insert(source);
    match decide(class, facts) {
        Ok(reader) => {
            request.extensions_mut().insert(reader);
            if is_for_back_ends(&route) {
                request.extensions_mut().insert(RoomManager::Operator(token));
            }
            next.run(request).await
        }
        Err(denial) => {
            let why = denial.describe(token.is_local(), UserAgent::of(request.headers()));
            let why = refusal.map_or_default(|it| format!("{it}; or else: ")) + &why;
            if route == "/" && request.method() != Method::POST {
                let why = match denial {
                    Denial::CrossSite | Denial::WrongToken => SignInPrompt::Error(&why),
                    Denial::NeedsToken | Denial::Remote | Denial::Forwarded => {
                        SignInPrompt::Greeting("Sign in to see the status page")
                    }
                    // A reader on the instance's own host does not expect to be asked.
                    Denial::OtherHost => SignInPrompt::Greeting(
                        "Sign in to see the status page, because the `Host` header is not a \
                         loopback name",
                    ),
                };
                return sign_in::ask(would_expose_token(&request), StatusCode::FORBIDDEN, why);
            }
            let mut response = json::error_response(StatusCode::FORBIDDEN, why);
            if let Some(file) = token.file_header().filter(|_| facts.is_direct()) {
                response.headers_mut().insert(local_token::FILE_HEADER, file);
            }
            response
        }
    }
}
