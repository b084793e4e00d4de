//! Updates the metrics of client sessions: open and started sessions, notifications and errors.

use prometheus::{IntCounter, IntGauge};

use crate::{
    registry::Notification,
    telemetry::metrics::{
        Metrics,
        labels::{SESSION_PROTOCOLS, V2_ERROR_CODES},
    },
    wire::v2::Code,
};

/// The protocol of a session's requests, in the order of [`SESSION_PROTOCOLS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionProtocol {
    Legacy,
    V2,
    Emnet,
}

/// The metric labels of a session. They fit into the padding of the `Session` struct, whereas a
/// gauge handle would make every session larger.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionLabels {
    pub(super) protocol: SessionProtocol,
    pub(super) is_tls: bool,
}

/// The series of each combination of labels, resolved once so that a request hashes no label.
#[derive(Clone, Debug)]
pub(super) struct SessionCounters([[(IntGauge, IntCounter); 2]; SESSION_PROTOCOLS.len()]);

impl SessionCounters {
    pub(super) fn new(metrics: &Metrics) -> Self {
        Self(SESSION_PROTOCOLS.map(|protocol| {
            ["false", "true"].map(|tls| {
                let open = metrics.sessions.with_label_values(&[protocol, tls]);
                (open, metrics.sessions_started.with_label_values(&[protocol, tls]))
            })
        }))
    }

    pub(super) fn start(&self, labels: SessionLabels) {
        let (open, started) = self.series(labels);
        open.inc();
        started.inc();
    }

    pub(super) fn end(&self, labels: SessionLabels) {
        let (open, _) = self.series(labels);
        open.dec();
    }

    fn series(&self, labels: SessionLabels) -> &(IntGauge, IntCounter) {
        &self.0[labels.protocol as usize][usize::from(labels.is_tls)]
    }
}

/// Counts a message from the registry to a protocol 2 client of this instance.
pub(super) fn count_notification(metrics: &Metrics, news: &Notification) {
    match news {
        Notification::Welcome { is_resumed: false, .. } => metrics.v2_joins.inc(),
        Notification::Welcome { is_resumed: true, .. } => metrics.v2_resumes.inc(),
        Notification::Suspect { .. } => metrics.v2_suspects.inc(),
        Notification::Alone { .. } | Notification::Partner(_) | Notification::Status(_) => {}
    }
}

/// Counts an ERROR message under its code as the wire spells it.
pub(super) fn count_error(metrics: &Metrics, code: Code) {
    let code = code.as_str();
    debug_assert!(V2_ERROR_CODES.contains(&code), "{code} must be exported at zero");
    metrics.v2_errors.with_label_values(&[code]).inc();
}

/// Returns an error code as a `reason` label.
pub(super) fn error_reason(code: Code) -> &'static str {
    match code {
        Code::AddressTaken => "address_taken",
        Code::BadAddress => "bad_address",
        Code::BadMessage => "bad_message",
        Code::BadToken => "bad_token",
        Code::ChainFull => "chain_full",
        Code::IdentityRequired => "identity_required",
        Code::NotReady => "not_ready",
        Code::TakenOver => "taken_over",
        Code::TooLarge => "too_large",
        Code::TooMany => "too_many",
    }
}
