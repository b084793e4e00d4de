//! `EMNetChain doctor`: runs the checks of [`crate::client::doctor`] and prints the findings.

use std::fmt::Write as _;

use serde_json::json;

use super::{args::DoctorArgs, failure::Failure, joining};
use crate::{
    base::sanitise::{escaped, plain},
    client::doctor::{CheckStatus, Diagnosis, diagnose},
    platform::console::{Exit, try_say},
};

/// Prints the findings. The exit code is 69 if one of them is a failure.
pub(super) fn run(args: &DoctorArgs) -> Result<Exit, Failure> {
    let url = args.url.to_string_lossy();
    let options = joining::options(&args.access)?;
    let access_token = joining::access_token(&args.access)?;
    if args.join {
        joining::warn_of_plaintext_token(&url, [&options.token, &access_token]);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::internal(format!("cannot start: {error}")))?;
    let findings = runtime.block_on(Box::pin(diagnose(&url, &options, &access_token, args.join)));
    // A DNS lookup that timed out may still block its thread.
    runtime.shutdown_background();
    let findings = findings.map_err(Failure::usage)?;
    let is_ok = count(&findings, CheckStatus::Fail) == 0;
    try_say(&if args.format.json {
        escaped(&json!({"ok": is_ok, "findings": findings})) + "\n"
    } else {
        report(&findings)
    })?;
    Ok(if is_ok { Exit::Clean } else { Exit::Unavailable })
}

fn count(findings: &[Diagnosis], status: CheckStatus) -> usize {
    findings.iter().filter(|finding| finding.status == status).count()
}

/// Returns a line for each finding and one for its advice, and a summary.
fn report(findings: &[Diagnosis]) -> String {
    let mut text = String::new();
    for Diagnosis { check, status, subject, detail, advice } in findings {
        let [status, check] =
            [format!("{status:?}"), format!("{check:?}")].map(|it| it.to_lowercase());
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{status:4}  {check:8}  {}: {}", plain(subject), plain(detail));
        if let Some(advice) = advice {
            let _ = writeln!(text, "{:16}-> {}", "", plain(advice));
        }
    }
    let [ok, skip, warn, fail] =
        [CheckStatus::Ok, CheckStatus::Skip, CheckStatus::Warn, CheckStatus::Fail]
            .map(|status| count(findings, status));
    format!("{text}\n{ok} ok, {skip} skipped, {warn} with a warning, {fail} failed\n")
}
