//! The refusals, each with a way out. Each caller gets it in its own terms: a command
//! of this program takes a file, a program that speaks HTTP sends a header.

use axum::http::{HeaderMap, header};

/// The name by which a command of this program introduces itself; its version follows.
pub(crate) const CLI_USER_AGENT: &str = "EMNetChain/";

/// Why a request may not be made.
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

/// The kind of the program that asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UserAgent {
    /// The command line of this program.
    Cli,
    /// Anything else that speaks HTTP.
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

    /// Returns the way in which it shows the token.
    fn token_hint(self) -> &'static str {
        match self {
            Self::Cli => {
                "give --admin-token-file FILE (or EMNETCHAIN_ADMIN_TOKEN_FILE, or admin_token_file \
                 in the file of --config) with the file that holds the instance's token"
            }
            Self::Other => {
                "send `Authorization: Bearer TOKEN` with the token of --admin-token-file"
            }
        }
    }

    /// Returns the way in which it asks an instance that has no token.
    fn no_token_hint(self) -> &'static str {
        match self {
            Self::Cli => {
                "start the instance with --admin-token-file and give this command the same token, \
                 or run it on the instance's own machine, at 127.0.0.1 or localhost"
            }
            Self::Other => {
                "start the instance with --admin-token-file and send that token as `Authorization: \
                 Bearer TOKEN`, or ask on its own machine, at 127.0.0.1 or localhost"
            }
        }
    }
}

impl Denial {
    /// Says what to do.
    pub(super) fn describe(self, has_token: bool, agent: UserAgent) -> String {
        let how = match self {
            Self::CrossSite => {
                return "another web site had a browser ask this; open the status page itself, or \
                        ask with a program"
                    .to_owned();
            }
            Self::NoToken => {
                return "this instance has no operators' token; start it with --admin-token-file, \
                        or ask without a token on its own machine"
                    .to_owned();
            }
            Self::WrongToken => return format!("{WRONG_TOKEN}; {}", agent.token_hint()),
            Self::NeedsToken => return format!("{TOKEN_REQUIRED}; {}", agent.token_hint()),
            Self::Remote => "this request comes from another machine",
            Self::Forwarded => "this request came through a proxy",
            Self::OtherHost => "this request does not name this machine (`Host`)",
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

/// The answer to a wrong token.
const WRONG_TOKEN: &str = "this is not the operators' token";

/// The answer to a request without a token.
const TOKEN_REQUIRED: &str = "this instance has an operators' token, and changes and backups need it, on \
                      its own machine as well";
