//! The result of one check.

use std::fmt::Display;

use serde::Serialize;

/// The most characters of a server's text that a finding quotes.
const QUOTE_CHARS_MAX: usize = 200;

/// What may drop packets on the server's side.
pub(super) const SERVER_FILTERS: &str = "the server's firewall and security group";

/// What was checked, in the order of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DoctorCheck {
    Dns,
    Instance,
    Tls,
    Join,
    Stun,
    Nat,
    Relay,
    Web,
}

/// How a check ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckStatus {
    /// The check passed.
    Ok,
    /// The check does not apply, or could not be made.
    Skip,
    /// Nodes work from here, but with less redundancy or fewer possible neighbours.
    Warn,
    /// Nodes cannot join from here, or something that the service offers does not work.
    Fail,
}

/// One line of the report. Its texts may quote a server, so sanitise them for display.
#[derive(Clone, Debug, Serialize)]
pub struct Diagnosis {
    /// The kind of check.
    pub check: DoctorCheck,
    /// How the check ended.
    pub status: CheckStatus,
    /// The name or address that was checked.
    pub subject: String,
    /// The check's result, in words.
    pub detail: String,
    /// What to change. Every warning and failure has it.
    pub advice: Option<String>,
}

/// Makes the findings of one check about one subject.
#[derive(Clone, Debug)]
pub(super) struct Topic(DoctorCheck, String);

impl DoctorCheck {
    pub(super) fn of(self, subject: impl Display) -> Topic {
        Topic(self, subject.to_string())
    }
}

impl Topic {
    pub(super) fn ok(&self, detail: impl Display) -> Diagnosis {
        let (check, subject, detail) = (self.0, self.1.clone(), detail.to_string());
        Diagnosis { check, status: CheckStatus::Ok, subject, detail, advice: None }
    }

    pub(super) fn skip(&self, detail: impl Display, advice: impl Display) -> Diagnosis {
        Diagnosis { status: CheckStatus::Skip, ..self.fail(detail, advice) }
    }

    pub(super) fn warn(&self, detail: impl Display, advice: impl Display) -> Diagnosis {
        Diagnosis { status: CheckStatus::Warn, ..self.fail(detail, advice) }
    }

    pub(super) fn fail(&self, detail: impl Display, advice: impl Display) -> Diagnosis {
        Diagnosis { status: CheckStatus::Fail, advice: Some(advice.to_string()), ..self.ok(detail) }
    }
}

/// Turns failures into warnings if one of these alternatives works, as nodes then use that one.
pub(super) fn excuse_if_any_works(alternatives: &mut [Diagnosis]) {
    if alternatives.iter().any(|finding| finding.status == CheckStatus::Ok) {
        for finding in alternatives.iter_mut().filter(|it| it.status == CheckStatus::Fail) {
            finding.status = CheckStatus::Warn;
        }
    }
}

/// Quotes the beginning of a server's text, with escapes.
pub(super) fn quote(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTE_CHARS_MAX).collect::<String>())
}
