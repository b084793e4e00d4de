//! `EMNetChain node`: a command-line client. It joins a room, shows its members or its links,
//! broadcasts stdin and measures round trips. It uses only the public API of
//! [`emnetchain_client::client`].

mod details;
mod input;
mod member_lines;
mod printer;
mod probe;

use std::{
    cell::Cell,
    io::{self, IsTerminal as _},
    pin::pin,
    time::Duration,
};

use emnetchain_client::client::{
    ChainBuilder, CloseMode, DeliveryError, Node, NodeEvent, NodeSender, Part, Status,
};
use emnetchain_common::{
    base::limits::LINK_DELIVERY_TIMEOUT,
    platform::{
        console::{Exit, complain},
        signals,
    },
};

use self::{
    details::ShownDetails,
    input::{InputLines, send_lines, stdin_lines},
    printer::{EarlyExit, Printer, ShownEvents, write},
    probe::{PROBE_INTERVAL, ProbeProgress, RoundTripMeter, RoundTripProbe},
};
use super::{
    args::NodeArgs,
    failure::Failure,
    joining::{self, STOP_LINGER},
};

/// Runs a node until a signal stops it, or its standard input ends.
pub(super) fn run(args: &NodeArgs) -> Result<Exit, Failure> {
    // A script that reads JSON gets only the kinds of event that it has asked for.
    let is_chat = args.stdin && !args.json;
    let watches_members = args.members || is_chat;
    let configure = |builder: ChainBuilder| {
        let builder = builder
            .watch_members(watches_members)
            .watch_away(watches_members && args.grace.is_some())
            .grace(args.grace.unwrap_or_default())
            .quick_match(args.quick_match);
        let builder = args.seats.into_iter().fold(builder, ChainBuilder::seats);
        args.secret_file.iter().fold(builder, ChainBuilder::secret_file)
    };
    joining::run_node(&args.join, configure, async |chain, name| {
        let on_stop = if args.secret_file.is_some() { CloseMode::Detach } else { CloseMode::Leave };
        let printer = Printer {
            name,
            is_json: args.json,
            has_details: args.details,
            has_status_line: io::stdout().is_terminal() && !args.stdin,
            hides_links: is_chat && !args.details,
            unwritten: <_>::default(),
        };
        let lines = args.stdin.then(stdin_lines);
        // Process ids are not unique across containers.
        let origin = getrandom::u32().unwrap_or_else(|_| std::process::id());
        let meter = args.pass.then(|| RoundTripMeter::new(origin));
        let exit = match event_loop(chain, &printer, lines, meter, on_stop).await {
            Ok(exit) => exit,
            Err(EarlyExit::BrokenPipe) => Exit::Clean,
            Err(EarlyExit::WriteFailed) => Exit::Disk,
            Err(EarlyExit::Refused) => Exit::Unavailable,
            Err(EarlyExit::Crashed) => Exit::Internal,
        };
        // After a failed write the node is still running.
        chain.close(on_stop, STOP_LINGER);
        Ok(exit)
    })
}

/// Prints events and sends lines, concurrently, until the node has ended.
async fn event_loop(
    chain: &mut Node,
    printer: &Printer,
    lines: Option<InputLines>,
    mut meter: Option<RoundTripMeter>,
    on_stop: CloseMode,
) -> Result<Exit, EarlyExit> {
    let (reads_input, exit) = (lines.is_some(), Cell::new(Exit::Clean));
    let mut input = pin!(send_lines(lines, chain.sender(), &printer.name, &exit));
    let mut stop = pin!(signals::stopped());
    let mut ticker = tokio::time::interval(PROBE_INTERVAL);
    let (mut flushed, mut is_stopped) = (None, false);
    let (mut details, mut shown) = (ShownDetails::default(), ShownEvents::default());
    loop {
        tokio::select! {
            () = &mut stop, if !is_stopped => {
                is_stopped = true;
                chain.close(on_stop, STOP_LINGER);
            }
            event = chain.next() => {
                let Some(event) = event else { break };
                handle_events(event, chain, printer, &mut shown, meter.as_mut()).await?;
            }
            result = &mut input, if flushed.is_none() => {
                flushed = Some(result);
                chain.close(CloseMode::Leave, LINK_DELIVERY_TIMEOUT);
            }
            _ = ticker.tick() => {
                if printer.has_details {
                    details.update(chain, printer)?;
                }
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
    let flushed = flushed.unwrap_or(Ok(())).and(chain.flush().await);
    if let Err(error) = flushed {
        let deadline = if is_stopped { STOP_LINGER } else { LINK_DELIVERY_TIMEOUT };
        complain(&describe_loss(error, deadline, &chain.status()));
    }
    Ok(if reads_input && flushed.is_err() { Exit::Unavailable } else { exit.get() })
}

/// Handles an event. The messages that are ready behind a message share its write.
async fn handle_events(
    first: NodeEvent,
    chain: &mut Node,
    printer: &Printer,
    shown: &mut ShownEvents,
    meter: Option<&mut RoundTripMeter>,
) -> Result<(), EarlyExit> {
    let mut next = Some(first);
    while let Some(event) = next {
        if let Some((part, probe)) = RoundTripProbe::from_event(&event) {
            printer.flush()?;
            return handle_probe(probe, part, chain, printer, meter).await;
        }
        printer.print_event(&event, chain, shown)?;
        next = if printer.is_collecting() { chain.try_next() } else { None };
    }
    printer.flush()
}

fn describe_loss(error: DeliveryError, deadline: Duration, status: &Status) -> String {
    let (count, outcome, cause) = match error {
        DeliveryError::Alone { messages, .. } => (messages, "delivered", "the node was alone"),
        DeliveryError::Lost { messages, .. } | DeliveryError::NotReceived { messages, .. } => {
            (messages, "delivered", "a node did not answer or read")
        }
        DeliveryError::NotConfirmed { messages, .. } => (
            messages,
            "confirmed by every node",
            "a node is unreachable; `EMNetChain room show` lists the broken links",
        ),
        DeliveryError::Unconfirmed | DeliveryError::Aborted | DeliveryError::Crashed => {
            return error.to_string();
        }
        _ => return error.to_string(), // the type is `non_exhaustive`
    };
    let lines = match count {
        1 => "1 line was".to_owned(),
        count => format!("{count} lines were"),
    };
    match &status.trouble {
        Some(cause) => format!("{lines} not {outcome} within {} s: {cause}", deadline.as_secs()),
        None => format!("{lines} not {outcome}: {cause}"),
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
    use emnetchain_client::client::Trouble;

    #[test]
    fn an_unconfirmed_line_is_never_called_undelivered() {
        let offline = Trouble { code: String::new(), field: String::new(), text: "offline".into() };
        for trouble in [None, Some(offline.into())] {
            let error = emnetchain_client::ONE_NOT_CONFIRMED;
            let text = describe_loss(error, STOP_LINGER, &Status { trouble, ..Status::default() });
            assert!(text.starts_with("1 line was not confirmed by every node"), "{text}");
        }
    }
}
