//! `EMNetChain node`: a node of a chain for people. It shows its links, chats along the chain, and
//! sends a token round that measures it. It uses nothing but [`crate::client`], as any program can.

use std::{
    cell::Cell,
    io::{self, BufRead, IsTerminal as _, Read as _},
    net::IpAddr,
    path::PathBuf,
    pin::pin,
    time::{Duration, Instant},
};

use clap::ArgMatches;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{args, failure::Failure};
use crate::{
    base::{
        clock,
        limits::{LINK_DELIVERY_TIMEOUT, LINK_MESSAGE_BYTES_MAX},
        sanitise::{escaped, plain},
    },
    client::{
        Chain, ChainSender, CloseMode, Event, FlushError, JoinFailed, Neighbour, NodeOptions, Part,
        Scheme, SendFailed, ServiceUrl, Status, Trouble,
    },
    platform::{
        console::{Exit, OutputError, complain, say_on},
        signals,
    },
};

/// Between two rounds of the token, and how long one is waited for: a repair takes less.
const ROUND_EVERY: Duration = Duration::from_secs(1);
const ROUND_MAX: Duration = Duration::from_secs(5);

/// Links that a token passes at most: the node that waits for it may be gone.
const HOPS_MAX: u32 = 10_000;

/// The time to flush after a signal.
const STOP_LINGER: Duration = Duration::from_secs(2);

/// Clears the living line and returns to its begin.
const CLEAR: &str = "\r\x1b[K";

/// Runs a node until a signal stops it, or its standard input ends.
pub(super) fn run(matches: &ArgMatches) -> Exit {
    let url = args::operand(matches).expect("it is refused without");
    // The node gets a thread of its own, so that its links survive while standard output blocks.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return Failure::system(format!("the node cannot start: {error}")).tell(),
    };
    let exit = runtime.block_on(async {
        let options = match options(matches) {
            Ok(options) => options,
            Err(failure) => return failure.tell(),
        };
        let url = url.to_string_lossy();
        if !options.token.is_empty() && is_open(&url) {
            complain(&format!(
                "all that are on the way to {url} can read the token; emnets:// keeps it secret"
            ));
        }
        let mut chain = match Chain::join_with(&url, &options).await {
            Ok(chain) => chain,
            Err(error) => return refused(&error),
        };
        chain.set_backpressure(true);
        let on_stop =
            if options.secret_file.is_some() { CloseMode::Detach } else { CloseMode::Leave };
        let screen = Screen {
            name: options.name,
            is_json: args::wants_json(matches),
            is_living: io::stdout().is_terminal() && !args::is_set(matches, "stdin"),
        };
        let lines = args::is_set(matches, "stdin").then(typed);
        // In containers, many processes have one id.
        let home = getrandom::u32().unwrap_or_else(|_| std::process::id());
        let rounds = args::is_set(matches, "pass").then(|| Rounds::new(home));
        let exit = match attend(&mut chain, &screen, lines, rounds, on_stop).await {
            Ok(exit) => exit,
            Err(Mute::Unheard) => Exit::Clean,
            Err(Mute::Unsaid) => Exit::Disk,
            Err(Mute::Refused) => Exit::Unavailable,
        };
        // After a failed write the node is still running.
        chain.close(on_stop, STOP_LINGER);
        while chain.next().await.is_some() {}
        exit
    });
    // The thread that reads standard input may wait there for ever.
    runtime.shutdown_background();
    exit
}

/// Returns whether what is said to a service crosses a network without TLS.
fn is_open(url: &str) -> bool {
    url.parse::<ServiceUrl>().is_ok_and(|url| {
        let host = &url.chain.host;
        let is_here = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
        url.scheme != Scheme::Secure && !is_here
    })
}

fn options(matches: &ArgMatches) -> Result<NodeOptions, Failure> {
    let file = |name| args::option(matches, name).map(PathBuf::from);
    let token = file("token-file").map(|path| args::token(&path)).transpose()?;
    let name = args::option(matches, "name");
    Ok(NodeOptions {
        name: name.unwrap_or_else(|| format!("node-{}", std::process::id())),
        data: String::new(),
        token: token.unwrap_or_default(),
        ca: file("ca"),
        secret_file: file("secret-file"),
    })
}

fn refused(error: &JoinFailed) -> Exit {
    let source = std::error::Error::source(error).map(|source| format!(": {source}"));
    complain(&format!("{error}{}", source.unwrap_or_default()));
    match error {
        JoinFailed::TooMuch(_) | JoinFailed::Trust(_) | JoinFailed::Url(_) => Exit::Usage,
        JoinFailed::Secret { .. } => Exit::Disk,
        JoinFailed::Name { .. } => Exit::Unavailable,
        JoinFailed::System(_) => Exit::Lacking,
    }
}

/// Returns the lines of standard input, as they are typed.
fn typed() -> mpsc::Receiver<String> {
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

/// Reads a line; `None` at the end. Of one that is longer than any message only the beginning is
/// kept, so that input without an end fills no memory.
fn read_line(input: &mut impl BufRead) -> Option<Vec<u8>> {
    let (mut line, most) = (Vec::new(), LINK_MESSAGE_BYTES_MAX + 1);
    input.take(most as u64).read_until(b'\n', &mut line).ok()?;
    if line.len() == most && !line.ends_with(b"\n") {
        input.skip_until(b'\n').ok()?;
    }
    (!line.is_empty()).then_some(line)
}

/// Prints events and sends lines, both at once, until the node has ended.
async fn attend(
    chain: &mut Chain,
    screen: &Screen,
    lines: Option<mpsc::Receiver<String>>,
    mut rounds: Option<Rounds>,
    on_stop: CloseMode,
) -> Result<Exit, Mute> {
    let (reads_input, unsent) = (lines.is_some(), Cell::new(0));
    let mut input = pin!(send_lines(lines, chain.sender(), &screen.name, &unsent));
    let mut stop = pin!(signals::stopped());
    let mut second = tokio::time::interval(ROUND_EVERY);
    let (mut flushed, mut is_stopped) = (None, false);
    loop {
        tokio::select! {
            () = &mut stop, if !is_stopped => {
                is_stopped = true;
                chain.close(on_stop, STOP_LINGER);
            }
            event = chain.next() => {
                let Some(event) = event else { break };
                match RoundToken::of(&event) {
                    Some((part, token)) => {
                        welcome(token, part, chain, screen, rounds.as_mut()).await?;
                    }
                    None => screen.tell(&event)?,
                }
            }
            result = &mut input, if flushed.is_none() => {
                flushed = Some(result);
                chain.close(CloseMode::Leave, LINK_DELIVERY_TIMEOUT);
            }
            _ = second.tick() => {
                if let Some(rounds) = &mut rounds {
                    rounds.begin(chain).await;
                }
            }
        }
        screen.live(&chain.status())?;
    }
    if screen.is_living {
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
                complain(&format!("line {number} was not delivered: {error}"));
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

/// Returns whether a trouble concerns a neighbour, and not the service.
fn is_about_link(trouble: &Trouble) -> bool {
    [Trouble::UNREACHABLE, Trouble::UNDELIVERED].contains(&trouble.code.as_str())
}

/// Takes a token that came by one side: it is home, or goes on.
async fn welcome(
    token: RoundToken,
    came_by: Part,
    chain: &Chain,
    screen: &Screen,
    rounds: Option<&mut Rounds>,
) -> Result<(), Mute> {
    let own = rounds.filter(|rounds| rounds.home == token.home);
    match own.map(|rounds| rounds.take(chain, came_by, token)) {
        Some(Visit::Home(time)) => screen.tell_round(token, time)?,
        Some(Visit::Late) => {}
        Some(Visit::Onward) | None => token.pass(chain, came_by).await,
    }
    Ok(())
}

/// The reason why a node ends before its user ends it.
enum Mute {
    /// The service has refused it, which has been complained of.
    Refused,
    /// Its reader is gone.
    Unheard,
    /// It cannot be written, which has been complained of.
    Unsaid,
}

fn write(text: &str) -> Result<(), Mute> {
    match say_on(text) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Mute::Unheard),
        Err(OutputError) => Err(Mute::Unsaid),
    }
}

/// Standard output: one living line in a terminal, else a line for each event.
struct Screen {
    name: String,
    is_json: bool,
    is_living: bool,
}

impl Screen {
    fn say(&self, text: &str, json: &Value) -> Result<(), Mute> {
        let clear = if self.is_living { CLEAR } else { "" };
        if self.is_json {
            write(&format!("{}\n", escaped(json)))
        } else {
            write(&format!("{clear}{text}\n"))
        }
    }

    fn tell(&self, event: &Event) -> Result<(), Mute> {
        match event {
            Event::Up { part, peer } => self.say(
                &format!("* {part} linked with {peer}"),
                &json!({
                    "event": "up",
                    "part": part.as_str(),
                    "peer": peer.socket.to_string(),
                    "id": peer.id,
                    "name": peer.name,
                }),
            ),
            Event::Down { part, why } => self.say(
                &format!("* {part} lost its neighbour: {why}"),
                &json!({"event": "down", "part": part.as_str(), "why": why.to_string()}),
            ),
            Event::Broadcast { bytes, .. } => {
                let text = plain(&String::from_utf8_lossy(bytes));
                self.say(&text, &json!({"event": "message", "text": text}))
            }
            Event::Refused(trouble) => {
                complain(&format!("the service refuses this node: {trouble}"));
                Err(Mute::Refused)
            }
            Event::Status(Status { id, trouble, .. }) => {
                let text = match (id, trouble) {
                    (_, Some(trouble)) if is_about_link(trouble) => format!("* {trouble}"),
                    (_, Some(trouble)) => format!("* no service now; links stay: {trouble}"),
                    (Some(id), None) => format!("* the service knows this node as {id}"),
                    (None, None) => "* the service is reached".to_owned(),
                };
                let trouble = trouble.as_ref().map(ToString::to_string);
                self.say(&text, &json!({"event": "service", "id": id, "trouble": trouble}))
            }
            Event::Missed { count } => self.say(
                &format!("* missed {count} events"),
                &json!({"event": "missed", "count": count}),
            ),
            // A neighbour that is another program may say anything to us.
            Event::Message { .. } => Ok(()),
        }
    }

    fn tell_round(&self, token: RoundToken, time: Duration) -> Result<(), Mute> {
        let (nodes, ms) = (token.hops / 2 + 1, time.as_secs_f64() * 1000.0);
        self.say(
            &format!("round {}: {nodes} nodes there and back in {ms:.1} ms", token.round),
            &json!({"event": "round", "round": token.round, "nodes": nodes, "ms": ms}),
        )
    }

    /// Writes the living line again.
    fn live(&self, status: &Status) -> Result<(), Mute> {
        if !self.is_living || self.is_json {
            return Ok(());
        }
        let side = |neighbour: &Neighbour| match neighbour {
            Neighbour::Up { peer, round_trip } => {
                format!("↔ {peer}, {:.1} ms", round_trip.as_secs_f64() * 1000.0)
            }
            Neighbour::Greeted { peer } => format!("greets {peer}"),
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

/// A message that every node passes on, to the newest node, back to the first, and home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RoundToken {
    /// The process that sent it.
    home: u32,
    round: u32,
    /// Links that it has passed.
    hops: u32,
}

impl RoundToken {
    /// Reads a token that a neighbour sent, and the side that it came by.
    fn of(event: &Event) -> Option<(Part, Self)> {
        let Event::Message { part, bytes } = event else { return None };
        let text = str::from_utf8(bytes).ok()?.strip_prefix("token ")?;
        let mut numbers = text.split(' ').map(|number| number.parse().ok());
        let mut next = || numbers.next().flatten();
        let (home, round) = (next()?, next()?);
        let hops = next().filter(|hops| *hops <= HOPS_MAX)?;
        Some((*part, Self { home, round, hops }))
    }

    /// Sends it on, away from the side that it came by; at an end of the chain it turns.
    async fn pass(mut self, chain: &Chain, came_by: Part) {
        let onward = came_by.opposite();
        let to = if has(chain, onward) { onward } else { came_by };
        self.hops += 1;
        if self.hops > HOPS_MAX {
            return;
        }
        let Self { home, round, hops } = self;
        // The node is ending; so does the token.
        let _ = chain.send_reliable(to, format!("token {home} {round} {hops}")).await;
    }
}

fn has(chain: &Chain, part: Part) -> bool {
    let status = chain.status();
    let neighbour = if part == Part::Head { status.head } else { status.tail };
    matches!(neighbour, Neighbour::Up { .. })
}

/// The rounds of this node's own token.
struct Rounds {
    home: u32,
    round: u32,
    /// When the present round began, until it ends.
    since: Option<Instant>,
}

impl Rounds {
    fn new(home: u32) -> Self {
        Self { home, round: 0, since: None }
    }

    /// Sends the token off, unless it is still on its way.
    async fn begin(&mut self, chain: &Chain) {
        let now = clock::now();
        let is_on_its_way = self.since.is_some_and(|since| now < since + ROUND_MAX);
        if is_on_its_way || !(has(chain, Part::Head) || has(chain, Part::Tail)) {
            return;
        }
        self.round += 1;
        self.since = Some(now);
        RoundToken { home: self.home, round: self.round, hops: 0 }.pass(chain, Part::Tail).await;
    }

    /// Takes the node's own token.
    fn take(&mut self, chain: &Chain, came_by: Part, token: RoundToken) -> Visit {
        let Some(since) = self.since.filter(|_| token.round == self.round) else {
            return Visit::Late;
        };
        // It leaves by the head first, so by the tail it comes home from both ends.
        if came_by == Part::Head && has(chain, Part::Tail) {
            return Visit::Onward;
        }
        self.since = None;
        Visit::Home(clock::now() - since)
    }
}

/// The end of a token's visit to its own node.
enum Visit {
    /// It has been at both ends, in this time.
    Home(Duration),
    /// It was given up, and another one sent.
    Late,
    /// It has one more end to see.
    Onward,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_safe_with_tls_and_on_this_machine() {
        for url in ["emnet://chain.example", "chain.example/blue", "emnet://192.0.2.7:1"] {
            assert!(is_open(url), "{url}");
        }
        for url in ["emnets://chain.example", "127.0.0.1", "emnet://localhost", "emnet://[::1]:9"] {
            assert!(!is_open(url), "{url}");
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
