//! The reasons for a 403, and their messages. Each message includes a remedy that suits the caller:
//! a flag for the command line, a header for other HTTP clients.

use axum::http::{HeaderMap, header};

/// The `User-Agent` prefix of this program's command line; the version follows.
pub const CLI_USER_AGENT: &str = "EMNetChain/";

/// Why a request is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Denial {
    CrossSite,
    WrongToken,
    NoToken,
    NeedsToken,
    Remote,
    Forwarded,
    OtherHost,
}

/// The kind of client that sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UserAgent {
    /// The command line of this program.
    Cli,
    /// Any other HTTP client.
    Other,
}

impl UserAgent {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        match agent.is_some_and(|agent| agent.starts_with(CLI_USER_AGENT)) {
            true => Self::Cli,
            false => Self::Other,
        }
    }

    /// Returns how this client can send the token.
    fn token_hint(self) -> &'static str {
        match self {
            Self::Cli => {
                "pass --admin-token-file FILE (or set EMNETCHAIN_ADMIN_TOKEN_FILE, or \
                 admin_token_file in the --config file), where FILE contains the instance's token"
            }
            Self::Other => {
                "send `Authorization: Bearer TOKEN` with the token from --admin-token-file"
            }
        }
    }

    /// Returns how this client can reach an instance that has no token.
    fn no_token_hint(self) -> &'static str {
        match self {
            Self::Cli => {
                "start the instance with --admin-token-file and pass the same token to this \
                 command, or run it on the instance's host against 127.0.0.1 or localhost"
            }
            Self::Other => {
                "start the instance with --admin-token-file and send that token as `Authorization: \
                 Bearer TOKEN`, or connect from its own host to 127.0.0.1 or localhost"
            }
        }
    }
}

impl Denial {
    /// Returns the error message: the cause, then the remedy.
    pub(super) fn describe(self, has_token: bool, agent: UserAgent) -> String {
        let how = match self {
            Self::CrossSite => {
                return "cross-site requests are not allowed; open the status page directly, or \
                        use an HTTP client"
                    .to_owned();
            }
            Self::NoToken => {
                return "this instance has no admin token; start it with --admin-token-file, or \
                        send the request from its own host without a token"
                    .to_owned();
            }
            Self::WrongToken => return format!("{WRONG_TOKEN}; {}", agent.token_hint()),
            Self::NeedsToken => return format!("{TOKEN_REQUIRED}; {}", agent.token_hint()),
            Self::Remote => "this request comes from another host",
            Self::Forwarded => "this request came through a proxy",
            Self::OtherHost => "the `Host` header is not a loopback name",
        };
        match (has_token, agent) {
            (false, _) => format!("{how}; {}", agent.no_token_hint()),
            (true, UserAgent::Cli) => format!("{how}; {}", agent.token_hint()),
            (true, UserAgent::Other) => {
                format!("{how}; {}, or sign in at the status page", agent.token_hint())
            }
        }
    }
}

/// The cause for [`Denial::WrongToken`].
const WRONG_TOKEN: &str = "invalid admin token";

/// The cause for [`Denial::NeedsToken`].
const TOKEN_REQUIRED: &str =
    "changes, backups and rooms require a token, even from the instance's own host";
