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
pub enum TokenRule {
    Auto,
    Optional,
    Required,
}

impl Setting for TokenRule {
    const PLACEHOLDER: &'static str = "auto|optional|required";

    fn parse(text: &str) -> Result<Self, ValueError> {
        let choices =
            [("auto", Self::Auto), ("optional", Self::Optional), ("required", Self::Required)];
        choose(text, &choices)
    }
}

/// The value of `access_audience_required`; `None` for `auto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AudienceRule(pub(super) Option<bool>);

impl Setting for AudienceRule {
    const PLACEHOLDER: &'static str = "auto|on|off";
    const ON_OFF: [Option<&'static str>; 2] = [Some("on"), Some("off")];

    fn parse(text: &str) -> Result<Self, ValueError> {
        choose(text, &[("auto", None), ("on", Some(true)), ("off", Some(false))]).map(Self)
    }
}
