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

    /// Returns how this client can send the token; `is_local` is whether the instance has made it.
    fn token_hint(self, is_local: bool) -> &'static str {
        match (self, is_local) {
            (Self::Cli, false) => {
                "pass --admin-token-file FILE (or set EMNETCHAIN_ADMIN_TOKEN_FILE, or \
                 admin_token_file in the --config file), where FILE contains the instance's token"
            }
            (Self::Cli, true) => {
                "run the command on the instance's host, as its user or as root, or pass \
                 --admin-token-file with the current admin.token from its data directory"
            }
            (Self::Other, false) => {
                "send `Authorization: Bearer TOKEN` with the token from --admin-token-file"
            }
            (Self::Other, true) => {
                "send `Authorization: Bearer TOKEN` with the current content of admin.token in the \
                 instance's data directory (--admin-token-file sets a lasting token)"
            }
        }
    }
}

impl Denial {
    /// Returns the error message: the cause, then the remedy.
    pub(super) fn describe(self, is_local_token: bool, agent: UserAgent) -> String {
        let hint = agent.token_hint(is_local_token);
        let how = match self {
            Self::CrossSite => {
                return "cross-site requests are not allowed; open the status page directly, or \
                        use an HTTP client"
                    .to_owned();
            }
            Self::WrongToken => return format!("{WRONG_TOKEN}; {hint}"),
            Self::NeedsToken => return format!("{TOKEN_REQUIRED}; {hint}"),
            Self::Remote => "this request comes from another host",
            Self::Forwarded => "this request came through a proxy",
            Self::OtherHost => "the `Host` header is not a loopback name",
        };
        match agent {
            UserAgent::Cli => format!("{how}; {hint}"),
            UserAgent::Other => format!("{how}; {hint}, or sign in at the status page"),
        }
    }
}

/// The cause for [`Denial::WrongToken`].
const WRONG_TOKEN: &str = "invalid admin token";

/// The cause for [`Denial::NeedsToken`].
const TOKEN_REQUIRED: &str =
    "changes, backups and rooms require a token, even from the instance's own host";
