//! `EMNetChain node`: a command-line client. It joins a chain, shows its links, broadcasts stdin
//! and measures round trips. It uses only the public API of [`crate::client`].

mod input;
mod printer;
mod probe;

use std::{
    cell::Cell,
    io::{self, IsTerminal as _},
    net::IpAddr,
    pin::pin,
    time::Duration,
};

use tokio::sync::mpsc;

use self::{
    input::{send_lines, stdin_lines},
    printer::{EarlyExit, Printer, write},
    probe::{PROBE_INTERVAL, ProbeProgress, RoundTripMeter, RoundTripProbe},
};
use super::{args::NodeArgs, failure::Failure, join_policy::read_token_file};
use crate::{
    base::limits::LINK_DELIVERY_TIMEOUT,
    client::{
        Chain, CloseMode, DeliveryError, JoinFailed, Node, NodeOptions, NodeSender, Part, Scheme,
        ServiceUrl, Status,
    },
    platform::{
        console::{Exit, complain},
        signals,
    },
};

/// The time to flush after a signal.
const STOP_LINGER: Duration = Duration::from_secs(2);

/// The time after a signal at which a node exits even if its output is blocked.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a node until a signal stops it, or its standard input ends.
pub(super) fn run(args: &NodeArgs) -> Exit {
    // The node gets a thread of its own, so that its links survive while standard output blocks.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return Failure::internal(format!("the node cannot start: {error}")).report(),
    };
    let exit = runtime.block_on(async {
        let options = match options(args) {
            Ok(options) => options,
            Err(failure) => return failure.report(),
        };
        let url = args.url.to_string_lossy();
        if !options.token.is_empty() && is_plaintext_remote(&url) {
            complain(&format!(
                "the token is sent to {url} in plaintext; use emnets:// to protect it"
            ));
        }
        let builder = Chain::builder(&url).options(options.clone());
        let mut chain = match builder.require_encryption(args.require_encryption).join().await {
            Ok(chain) => chain,
            Err(error) => return report_join_error(&error),
        };
        tokio::spawn(exit_if_stuck());
        let on_stop =
            if options.secret_file.is_some() { CloseMode::Detach } else { CloseMode::Leave };
        let printer = Printer {
            name: options.name,
            is_json: args.json,
            has_status_line: io::stdout().is_terminal() && !args.stdin,
        };
        let lines = args.stdin.then(stdin_lines);
        // Process ids are not unique across containers.
        let origin = getrandom::u32().unwrap_or_else(|_| std::process::id());
        let meter = args.pass.then(|| RoundTripMeter::new(origin));
        let exit = match event_loop(&mut chain, &printer, lines, meter, on_stop).await {
            Ok(exit) => exit,
            Err(EarlyExit::BrokenPipe) => Exit::Clean,
            Err(EarlyExit::WriteFailed) => Exit::Disk,
            Err(EarlyExit::Refused) => Exit::Unavailable,
        };
        // After a failed write the node is still running.
        chain.close(on_stop, STOP_LINGER);
        while chain.next().await.is_some() {}
        exit
    });
    // The thread that reads standard input may block forever.
    runtime.shutdown_background();
    exit
}

/// Ends the process at a second stop signal, or some time after the first. The main thread cannot
/// while it is blocked in a write.
async fn exit_if_stuck() {
    signals::stopped().await;
    let _ = tokio::time::timeout(STOP_TIMEOUT, signals::stopped()).await;
    std::process::exit(Exit::Unavailable as i32);
}

/// Returns whether traffic to the service crosses a network without TLS.
pub(super) fn is_plaintext_remote(url: &str) -> bool {
    url.parse::<ServiceUrl>().is_ok_and(|url| {
        let host = &url.chain.host;
        let is_local = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
        url.scheme != Scheme::Secure && !is_local
    })
}

fn options(args: &NodeArgs) -> Result<NodeOptions, Failure> {
    let token = args.token_file.as_deref().map(read_token_file).transpose()?;
    let name = args.name.as_ref().map(|name| name.to_string_lossy().into_owned());
    Ok(NodeOptions {
        name: name.unwrap_or_else(|| format!("node-{}", std::process::id())),
        data: String::new(),
        token: token.unwrap_or_default(),
        ca: args.ca.clone(),
        secret_file: args.secret_file.clone(),
    })
}

fn report_join_error(error: &JoinFailed) -> Exit {
    let source = std::error::Error::source(error).map(|source| format!(": {source}"));
    complain(&format!("{error}{}", source.unwrap_or_default()));
    match error {
        JoinFailed::TooMuch(_) | JoinFailed::Trust(_) | JoinFailed::Url(_) => Exit::Usage,
        JoinFailed::Secret { .. } => Exit::Disk,
        JoinFailed::Name { .. } => Exit::Unavailable,
        JoinFailed::System(_) => Exit::Lacking,
    }
}

/// Prints events and sends lines, concurrently, until the node has ended.
async fn event_loop(
    chain: &mut Node,
    printer: &Printer,
    lines: Option<mpsc::Receiver<String>>,
    mut meter: Option<RoundTripMeter>,
    on_stop: CloseMode,
) -> Result<Exit, EarlyExit> {
    let (reads_input, unsent) = (lines.is_some(), Cell::new(0));
    let mut input = pin!(send_lines(lines, chain.sender(), &printer.name, &unsent));
    let mut stop = pin!(signals::stopped());
    let mut ticker = tokio::time::interval(PROBE_INTERVAL);
    let (mut flushed, mut is_stopped) = (None, false);
    loop {
        tokio::select! {
            () = &mut stop, if !is_stopped => {
                is_stopped = true;
                chain.close(on_stop, STOP_LINGER);
            }
            event = chain.next() => {
                let Some(event) = event else { break };
                match RoundTripProbe::from_event(&event) {
                    Some((part, probe)) => {
                        handle_probe(probe, part, chain, printer, meter.as_mut()).await?;
                    }
                    None => printer.print_event(&event)?,
                }
            }
            result = &mut input, if flushed.is_none() => {
                flushed = Some(result);
                chain.close(CloseMode::Leave, LINK_DELIVERY_TIMEOUT);
            }
            _ = ticker.tick() => {
                if let Some(meter) = &mut meter {
                    meter.send(chain).await;
                }
            }
        }
        printer.redraw_status(&chain.status())?;
    }
    if printer.has_status_line {
        write("\n")?;
    }
    // Older neighbours confirm nothing beyond themselves, which is no reason to fail.
    let results = [flushed.unwrap_or(Ok(())), chain.flush().await].into_iter();
    let flushed =
        results.filter(|it| *it != Err(DeliveryError::Unconfirmed)).collect::<Result<(), _>>();
    if let Err(error) = flushed {
        let deadline = if is_stopped { STOP_LINGER } else { LINK_DELIVERY_TIMEOUT };
        complain(&describe_loss(error, deadline, &chain.status()));
    }
    let has_failed = reads_input && (flushed.is_err() || unsent.get() > 0);
    Ok(if has_failed { Exit::Unavailable } else { Exit::Clean })
}

fn describe_loss(error: DeliveryError, deadline: Duration, status: &Status) -> String {
    let (count, cause) = match error {
        DeliveryError::Alone { messages } => (messages, "the node was alone"),
        DeliveryError::Lost { messages } | DeliveryError::NotReceived { messages } => {
            (messages, "a node did not answer or read them, or is too old for their size")
        }
        DeliveryError::Unconfirmed | DeliveryError::Aborted => return error.to_string(),
    };
    let lines = match count {
        1 => "1 line was".to_owned(),
        count => format!("{count} lines were"),
    };
    match &status.trouble {
        Some(cause) => format!("{lines} not delivered within {} s: {cause}", deadline.as_secs()),
        None => format!("{lines} not delivered: {cause}"),
    }
}

/// Reports a probe that has completed its round trip, or forwards it.
async fn handle_probe(
    probe: RoundTripProbe,
    ingress: Part,
    chain: &NodeSender,
    printer: &Printer,
    meter: Option<&mut RoundTripMeter>,
) -> Result<(), EarlyExit> {
    let own = meter.filter(|meter| meter.origin == probe.origin);
    match own.map(|meter| meter.receive(chain, ingress, probe)) {
        Some(ProbeProgress::Complete(time)) => printer.print_round(probe, time)?,
        Some(ProbeProgress::Stale) => {}
        Some(ProbeProgress::Halfway) | None => probe.forward(chain, ingress).await,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_safe_with_tls_and_on_this_machine() {
        for url in ["emnet://chain.example", "chain.example/blue", "emnet://192.0.2.7:1"] {
            assert!(is_plaintext_remote(url), "{url}");
        }
        for url in ["emnets://chain.example", "127.0.0.1", "emnet://localhost", "emnet://[::1]:9"] {
            assert!(!is_plaintext_remote(url), "{url}");
        }
    }
}
