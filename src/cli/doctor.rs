//! `EMNetChain doctor`: runs the checks of `client::doctor` and prints the findings.

use std::fmt::Write as _;

use emnetchain_client::{CheckStatus, Diagnosis, diagnose, diagnose_web};
use emnetchain_common::{
    base::{
        host_port::UrlParts,
        plaintext::split_insecure,
        sanitise::{escaped, plain},
        web_url::WebSocketUrl,
    },
    platform::console::{Exit, try_say},
};
use serde_json::json;

use super::{args::DoctorArgs, failure::Failure, joining};

/// Prints the findings. The exit code is 69 if one of them is a failure.
pub(super) fn run(args: &DoctorArgs) -> Result<Exit, Failure> {
    let url = args.url.to_string_lossy();
    let options = joining::options(&args.access)?;
    let access_token = joining::access_token(&args.access)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::internal(format!("cannot start: {error}")))?;
    let findings = match web_url(&url, args)? {
        Some(url) => {
            let parse = |text: &String| {
                let origin = text.parse().ok().filter(|_| text.contains("://"));
                origin.ok_or_else(|| Failure::usage("write --origin like https://game.example"))
            };
            let origin = args.origin.as_ref().map(parse).transpose()?;
            runtime.block_on(Box::pin(diagnose_web(url, &options, origin)))
        }
        None => runtime.block_on(Box::pin(diagnose(&url, &options, &access_token, args.join))),
    };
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

/// Returns the URL to dial if it is a web page's, and checks that the options fit its kind.
fn web_url(url: &str, args: &DoctorArgs) -> Result<Option<WebSocketUrl>, Failure> {
    let scheme = UrlParts::split(url.trim(), "").scheme;
    match (matches!(&*scheme, "ws" | "wss"), args.join, &args.origin) {
        (true, false, _) => {
            let mut url: WebSocketUrl = split_insecure(url).0.parse().map_err(Failure::usage)?;
            url.take_chain_name().map_err(Failure::usage)?;
            Ok(Some(url))
        }
        (true, true, _) => Err(Failure::usage("--join needs an emnet:// or emnets:// URL")),
        (false, _, Some(_)) => Err(Failure::usage("--origin needs a ws:// or wss:// URL")),
        (false, _, None) => Ok(None),
    }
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
