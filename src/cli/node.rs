//! `EMNetChain node`: a command-line client. It joins a chain, shows its links, broadcasts stdin
//! and measures round trips. It uses only the public API of [`crate::client`].

use std::{
    cell::Cell,
    io::{self, BufRead, IsTerminal as _, Read as _},
    net::IpAddr,
    pin::pin,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{args::NodeArgs, failure::Failure, join_policy::read_token_file};
use crate::{
    base::{
        clock,
        limits::{LINK_DELIVERY_TIMEOUT, LINK_MESSAGE_BYTES_MAX},
        sanitise::{escaped, plain},
    },
    client::{
        Chain, ChainSender, CloseMode, FlushError, JoinFailed, Neighbour, Node, NodeEvent,
        NodeOptions, Part, Scheme, SendFailed, ServiceUrl, Status, Trouble,
    },
    platform::{
        console::{Exit, OutputError, complain, say_on},
        signals,
    },
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// After this a probe counts as lost. A repair takes less.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The hop limit of a probe, whose origin may have left the chain.
const HOPS_MAX: u32 = 10_000;

/// The time to flush after a signal.
const STOP_LINGER: Duration = Duration::from_secs(2);

/// Moves the cursor to the start of the status line and clears it.
const CLEAR: &str = "\r\x1b[K";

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
        chain.set_backpressure(true);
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

/// Reads standard input line by line, on a thread of its own.
fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = io::stdin().lock();
        while let Some(line) = read_line(&mut input) {
            let line = String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned();
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    lines
}

/// Reads a line; `None` at EOF. A line that is too long for a message is truncated to one byte over
/// the limit, so that input without newlines cannot exhaust memory.
fn read_line(input: &mut impl BufRead) -> Option<Vec<u8>> {
    let (mut line, most) = (Vec::new(), LINK_MESSAGE_BYTES_MAX + 1);
    input.take(most as u64).read_until(b'\n', &mut line).ok()?;
    if line.len() == most && !line.ends_with(b"\n") {
        input.skip_until(b'\n').ok()?;
    }
    (!line.is_empty()).then_some(line)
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
    let flushed = flushed.unwrap_or(Ok(())).and(chain.flush().await);
    if let Err(error) = flushed {
        let deadline = if is_stopped { STOP_LINGER } else { LINK_DELIVERY_TIMEOUT };
        complain(&describe_loss(error, deadline, &chain.status()));
    }
    let has_failed = reads_input && (flushed.is_err() || unsent.get() > 0);
    Ok(if has_failed { Exit::Unavailable } else { Exit::Clean })
}

/// Broadcasts all lines and flushes. Without input it never returns.
async fn send_lines(
    lines: Option<mpsc::Receiver<String>>,
    sender: ChainSender,
    name: &str,
    unsent: &Cell<u64>,
) -> Result<(), FlushError> {
    let Some(mut lines) = lines else { return std::future::pending().await };
    for number in 1_u64.. {
        let Some(line) = lines.recv().await else { break };
        match sender.broadcast(format!("{name}: {line}")).await {
            Ok(()) => {}
            Err(SendFailed::Ended) => break,
            Err(error) => {
                let cause = match error {
                    // Its size would be that of the truncated line.
                    SendFailed::TooLarge(_) => {
                        format!("with the node's name it exceeds {LINK_MESSAGE_BYTES_MAX} bytes")
                    }
                    SendFailed::NoNeighbour | SendFailed::Ended => error.to_string(),
                };
                complain(&format!("line {number} was not delivered: {cause}"));
                unsent.set(unsent.get() + 1);
            }
        }
    }
    sender.flush().await
}

fn describe_loss(error: FlushError, deadline: Duration, status: &Status) -> String {
    let FlushError::Undelivered { tail, head } = error else { return error.to_string() };
    let lines = match tail.max(head) {
        1 => "1 line was".to_owned(),
        count => format!("{count} lines were"),
    };
    match &status.trouble {
        Some(cause) => format!("{lines} not delivered within {} s: {cause}", deadline.as_secs()),
        None => format!("{lines} not delivered: the node was alone, or a neighbour did not answer"),
    }
}

/// Returns whether an error concerns a neighbour rather than the service.
fn is_about_link(trouble: &Trouble) -> bool {
    [Trouble::UNREACHABLE, Trouble::UNDELIVERED].contains(&trouble.code.as_str())
}

/// Reports a probe that has completed its round trip, or forwards it.
async fn handle_probe(
    probe: RoundTripProbe,
    ingress: Part,
    chain: &Chain,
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

/// Why a node exits before it is asked to.
enum EarlyExit {
    /// The service refused the node. Already reported on stderr.
    Refused,
    /// The reader of standard output closed the pipe.
    BrokenPipe,
    /// Writing to standard output failed. Already reported on stderr.
    WriteFailed,
}

fn write(text: &str) -> Result<(), EarlyExit> {
    match say_on(text) {
        Ok(true) => Ok(()),
        Ok(false) => Err(EarlyExit::BrokenPipe),
        Err(OutputError) => Err(EarlyExit::WriteFailed),
    }
}

/// Prints one line per event and, on a terminal, a status line that is redrawn in place.
struct Printer {
    name: String,
    is_json: bool,
    has_status_line: bool,
}

impl Printer {
    fn print(&self, text: &str, json: &Value) -> Result<(), EarlyExit> {
        let clear = if self.has_status_line { CLEAR } else { "" };
        if self.is_json {
            write(&format!("{}\n", escaped(json)))
        } else {
            write(&format!("{clear}{text}\n"))
        }
    }

    fn print_event(&self, event: &NodeEvent) -> Result<(), EarlyExit> {
        match event {
            NodeEvent::Up { part, peer } => self.print(
                &format!("* {part} linked with {peer}"),
                &json!({
                    "event": "up",
                    "part": part.as_str(),
                    "peer": peer.socket.to_string(),
                    "id": peer.id,
                    "name": peer.name,
                }),
            ),
            NodeEvent::Link { part, info } => self.print(
                &format!("* {part} link: {info}"),
                &json!({
                    "event": "link",
                    "part": part.as_str(),
                    "path": info.path.to_string(),
                    "encrypted": info.is_encrypted,
                }),
            ),
            NodeEvent::Down { part, why } => self.print(
                &format!("* {part} lost its neighbour: {why}"),
                &json!({"event": "down", "part": part.as_str(), "why": why.to_string()}),
            ),
            NodeEvent::Broadcast { bytes, .. } => {
                let text = plain(&String::from_utf8_lossy(bytes));
                self.print(&text, &json!({"event": "message", "text": text}))
            }
            NodeEvent::Refused(trouble) => {
                complain(&format!("the service refuses this node: {trouble}"));
                Err(EarlyExit::Refused)
            }
            NodeEvent::Status(Status { id, trouble, .. }) => {
                let text = match (id, trouble) {
                    (_, Some(trouble)) if is_about_link(trouble) => format!("* {trouble}"),
                    (_, Some(trouble)) => format!("* service unavailable, retrying: {trouble}"),
                    (Some(id), None) => format!("* the service knows this node as {id}"),
                    (None, None) => "* the service is reached".to_owned(),
                };
                let trouble = trouble.as_ref().map(ToString::to_string);
                self.print(&text, &json!({"event": "service", "id": id, "trouble": trouble}))
            }
            NodeEvent::Missed { count } => self.print(
                &format!("* missed {count} events"),
                &json!({"event": "missed", "count": count}),
            ),
            // Direct messages of other applications are not for us.
            NodeEvent::Message { .. } => Ok(()),
        }
    }

    fn print_round(&self, probe: RoundTripProbe, time: Duration) -> Result<(), EarlyExit> {
        let (nodes, ms) = (probe.hops / 2 + 1, time.as_secs_f64() * 1000.0);
        self.print(
            &format!("round {}: {nodes} nodes there and back in {ms:.1} ms", probe.round),
            &json!({"event": "round", "round": probe.round, "nodes": nodes, "ms": ms}),
        )
    }

    fn redraw_status(&self, status: &Status) -> Result<(), EarlyExit> {
        if !self.has_status_line || self.is_json {
            return Ok(());
        }
        let side = |neighbour: &Neighbour| match neighbour {
            Neighbour::Up { peer, round_trip } => {
                format!("↔ {peer}, {:.1} ms", round_trip.as_secs_f64() * 1000.0)
            }
            Neighbour::Greeted { peer } => format!("connecting to {peer}"),
            Neighbour::Missing => "no neighbour yet".to_owned(),
        };
        let trouble = status.trouble.as_ref().filter(|trouble| !is_about_link(trouble));
        let trouble = trouble.map(|why| format!(" · no service: {why}"));
        write(&format!(
            "{CLEAR}{} · tail {} · head {}{}",
            self.name,
            side(&status.tail),
            side(&status.head),
            trouble.unwrap_or_default()
        ))
    }
}

/// A message that every node forwards: to the newest node, back to the oldest, and to its origin.
/// On the wire it is `token ORIGIN ROUND HOPS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RoundTripProbe {
    /// The random id of the node that sent it.
    origin: u32,
    round: u32,
    /// The number of links crossed.
    hops: u32,
}

impl RoundTripProbe {
    /// Returns the probe in an event, and the side on which it arrived.
    fn from_event(event: &NodeEvent) -> Option<(Part, Self)> {
        let NodeEvent::Message { part, bytes } = event else { return None };
        let text = str::from_utf8(bytes).ok()?.strip_prefix("token ")?;
        let mut numbers = text.split(' ').map(|number| number.parse().ok());
        let mut next = || numbers.next().flatten();
        let (origin, round) = (next()?, next()?);
        let hops = next().filter(|hops| *hops <= HOPS_MAX)?;
        Some((*part, Self { origin, round, hops }))
    }

    /// Sends the probe out of the other side, or back at an end of the chain.
    async fn forward(mut self, chain: &Chain, ingress: Part) {
        let onward = ingress.opposite();
        let to = if is_linked(chain, onward) { onward } else { ingress };
        self.hops += 1;
        if self.hops > HOPS_MAX {
            return;
        }
        let Self { origin, round, hops } = self;
        // This fails only when the node is shutting down.
        let _ = chain.send_reliable(to, format!("token {origin} {round} {hops}")).await;
    }
}

fn is_linked(chain: &Chain, part: Part) -> bool {
    let status = chain.status();
    let neighbour = if part == Part::Head { status.head } else { status.tail };
    matches!(neighbour, Neighbour::Up { .. })
}

/// Sends this node's probes, one at a time, and times them.
struct RoundTripMeter {
    origin: u32,
    round: u32,
    /// When the probe in flight was sent.
    sent_at: Option<Instant>,
}

impl RoundTripMeter {
    fn new(origin: u32) -> Self {
        Self { origin, round: 0, sent_at: None }
    }

    /// Sends a probe, unless one is in flight.
    async fn send(&mut self, chain: &Chain) {
        let now = clock::now();
        let is_in_flight = self.sent_at.is_some_and(|sent_at| now < sent_at + PROBE_TIMEOUT);
        if is_in_flight || !(is_linked(chain, Part::Head) || is_linked(chain, Part::Tail)) {
            return;
        }
        self.round += 1;
        self.sent_at = Some(now);
        RoundTripProbe { origin: self.origin, round: self.round, hops: 0 }
            .forward(chain, Part::Tail)
            .await;
    }

    /// Handles a probe that this node sent.
    fn receive(&mut self, chain: &Chain, ingress: Part, probe: RoundTripProbe) -> ProbeProgress {
        let Some(sent_at) = self.sent_at.filter(|_| probe.round == self.round) else {
            return ProbeProgress::Stale;
        };
        // A probe leaves by the head, so it has visited both ends once it arrives at the tail.
        if ingress == Part::Head && is_linked(chain, Part::Tail) {
            return ProbeProgress::Halfway;
        }
        self.sent_at = None;
        ProbeProgress::Complete(clock::now() - sent_at)
    }
}

/// The state of a probe that has arrived at its origin.
enum ProbeProgress {
    /// It has visited both ends, in this time.
    Complete(Duration),
    /// It timed out, and a newer one has been sent.
    Stale,
    /// It has yet to visit the other end.
    Halfway,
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

    #[test]
    fn a_line_without_an_end_fills_no_memory() {
        let endless = io::repeat(b'x').take(1 << 20);
        let mut input = io::BufReader::new(endless.chain(&b"\nnext\n\nlast"[..]));
        assert_eq!(read_line(&mut input).unwrap().len(), LINK_MESSAGE_BYTES_MAX + 1);
        let rest: Vec<_> = std::iter::from_fn(|| read_line(&mut input)).collect();
        assert_eq!(rest, [&b"next\n"[..], b"\n", b"last"]);
    }
}
