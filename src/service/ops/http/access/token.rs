//! The admin token in force, and the cookie that stands for it on the status page.

use std::{io, net::SocketAddr, path::Path, sync::Arc};

use axum::http::HeaderValue;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::hmac;
use subtle::ConstantTimeEq as _;

use super::LocalToken;
use crate::platform::secrets::{TokenError, read_token};

/// The token from `admin_token_file`, or else the instance's [`LocalToken`].
#[derive(Clone, PartialEq, Eq)]
pub struct AdminToken {
    secret: Arc<str>,
    /// The file of a [`LocalToken`].
    local_file: Option<Arc<Path>>,
}

impl std::fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminToken").field("local_file", &self.local_file).finish_non_exhaustive()
    }
}

impl AdminToken {
    pub(in crate::ops::http) fn new(secret: &str) -> Self {
        Self { secret: secret.into(), local_file: None }
    }

    /// Reads the token from `admin_token_file`, if that is set.
    pub(crate) fn read(path: Option<&Path>) -> Result<Option<Self>, TokenError> {
        Ok(path.map(read_token).transpose()?.as_deref().map(Self::new))
    }

    /// Makes a [`LocalToken`] for the HTTP server at `address`. The caller must hold the lock of
    /// the data directory, or it would replace the token of a running instance.
    pub(crate) fn create_local(data_dir: &Path, address: SocketAddr) -> io::Result<Self> {
        let path = std::path::absolute(LocalToken::path_in(data_dir))?;
        let token = LocalToken::create(&path, address)?;
        Ok(Self { secret: token.text().into(), local_file: Some(path.into()) })
    }

    pub(super) fn is_local(&self) -> bool {
        self.local_file.is_some()
    }

    /// Returns the path of a local token, unless it has characters that no header can carry.
    pub(super) fn file_header(&self) -> Option<HeaderValue> {
        HeaderValue::from_bytes(self.local_file.as_ref()?.as_os_str().as_encoded_bytes()).ok()
    }

    /// Compares `given` with the token in constant time.
    pub(in crate::ops::http) fn is(&self, given: &str) -> bool {
        given.as_bytes().ct_eq(self.secret.as_bytes()).into()
    }

    /// Returns the value of the sign-in cookie. A browser sends a cookie to every port of its host,
    /// so it must not reveal the token. Instances that share a token accept each other's cookies.
    pub(in crate::ops::http) fn cookie_value(&self) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes());
        BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, b"emnetchain status page"))
    }

    /// Compares `given` with the cookie's value in constant time.
    pub(super) fn is_cookie(&self, given: &str) -> bool {
        given.as_bytes().ct_eq(self.cookie_value().as_bytes()).into()
    }
}
