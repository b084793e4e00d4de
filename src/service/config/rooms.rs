//! The types of the settings for access tokens.

use std::sync::Arc;

use super::{Setting, ValueError, value::choose};

/// The value of `access_audience`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenAudience(pub Option<Arc<str>>);

impl Setting for TokenAudience {
    const PLACEHOLDER: &'static str = "TEXT";

    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(Self((!matches!(text, "" | "none")).then(|| text.into())))
    }
}

/// The value of `access_tokens`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenRule {
    Optional,
    Required,
}

impl Setting for TokenRule {
    const PLACEHOLDER: &'static str = "optional|required";

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("optional", Self::Optional), ("required", Self::Required)])
    }
}
