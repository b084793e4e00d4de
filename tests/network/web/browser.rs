//! A browser on a host, driven by `proto-docs/clients/web/test/browser.js`.

use std::{
    path::Path,
    sync::{
        LazyLock, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;
use serde_json::{Value, json};

use crate::{
    links::poll,
    support::{net::Host, privileged::require, python::run_build},
    terminal::Terminal,
};

/// The npm package's directory.
pub(crate) const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/proto-docs/clients/web");

/// The URL at which the browser's driver serves a directory.
pub(crate) const SITE: &str = "http://localhost:8000";

/// Longer than the driver's own timeouts, whose error messages are more helpful.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(150);

/// Builds the package. Call this before creating the test network, which has no npm registry.
pub(crate) fn build_package() {
    static BUILT: LazyLock<String> = LazyLock::new(|| {
        require(&["node", "npm"]);
        run_build(&Path::new(PACKAGE).join("build"))
    });
    LazyLock::force(&BUILT);
}

struct Driver {
    terminal: Terminal,
    bytes_read: usize,
    lines: Vec<(Instant, Value)>,
}

/// A browser and its driver process. The browser is closed when this is dropped.
pub(crate) struct Browser {
    driver: Mutex<Driver>,
    last_id: AtomicU64,
}

impl Browser {
    pub(crate) fn start(host: &Host) -> Self {
        Self::serving(host, Path::new(PACKAGE))
    }

    /// Starts a browser that leaves the port of [`SITE`] free for another web server.
    pub(crate) fn without_site(host: &Host) -> Self {
        Self::serving(host, Path::new(""))
    }

    pub(crate) fn serving(host: &Host, directory: &Path) -> Self {
        let kind = std::env::var("EMNETCHAIN_TEST_BROWSER").unwrap_or("chromium".to_owned());
        Self::of_kind(&kind, host, directory)
    }

    pub(crate) fn of_kind(kind: &str, host: &Host, directory: &Path) -> Self {
        let mut command = host.command("node");
        command.arg(format!("{PACKAGE}/test/browser.js")).arg(kind).arg(directory);
        let driver = Driver { terminal: Terminal::start(command), bytes_read: 0, lines: vec![] };
        let browser = Self { driver: Mutex::new(driver), last_id: AtomicU64::new(0) };
        browser.answer(0);
        browser
    }

    pub(crate) fn open(&self, url: &str) -> Tab<'_> {
        let tab = Tab { browser: self, number: self.next_id(), name: String::new() };
        tab.ask("open", url);
        tab
    }

    /// Opens the test page, and joins.
    pub(crate) fn join(&self, url: impl Into<Value>) -> Tab<'_> {
        let mut tab = self.open(&format!("{SITE}/test/"));
        tab.join(url);
        tab
    }

    pub(crate) fn version(&self) -> String {
        self.answer(0).as_str().unwrap().to_owned()
    }

    fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn look<T>(&self, look: impl FnOnce(&[(Instant, Value)]) -> T) -> T {
        let Driver { terminal, bytes_read, lines } = &mut *self.driver.lock().unwrap();
        let new = terminal.lines_after(bytes_read).into_iter();
        lines.extend(new.filter_map(|(at, line)| Some((at, line.parse().ok()?))));
        look(lines)
    }

    #[track_caller]
    fn answer(&self, id: u64) -> Value {
        let deadline = clock::now() + COMMAND_TIMEOUT;
        loop {
            let is_answer = |(_, line): &&(_, Value)| line["id"] == id && line["tab"].is_null();
            if let Some((_, answer)) = self.look(|lines| lines.iter().rfind(is_answer).cloned()) {
                assert!(answer["error"].is_null(), "{}", answer["error"].as_str().unwrap());
                return answer["value"].clone();
            }
            assert!(clock::now() < deadline, "the browser does not answer");
            thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Browser {
    /// The browser has a process group of its own, so only the driver can end it.
    fn drop(&mut self) {
        let is_uncaught = |(_, line): &&(_, Value)| !line["uncaught"].is_null();
        let uncaught = self.look(|lines| lines.iter().find(is_uncaught).cloned());
        poll(|| self.driver.get_mut().unwrap().terminal.exit_status());
        assert!(thread::panicking() || uncaught.is_none(), "{uncaught:?}");
    }
}

pub(crate) struct Tab<'a> {
    browser: &'a Browser,
    number: u64,
    /// The name of the node that last joined in this tab.
    pub(crate) name: String,
}

impl Tab<'_> {
    /// Starts a command, and returns its id.
    pub(crate) fn tell(&self, op: &str, argument: impl Into<Value>) -> u64 {
        let id = self.browser.next_id();
        let command = json!({"id": id, "tab": self.number, "op": op, "argument": argument.into()});
        self.browser.driver.lock().unwrap().terminal.type_line(&command.to_string());
        id
    }

    #[track_caller]
    pub(crate) fn ask(&self, op: &str, argument: impl Into<Value>) -> Value {
        self.browser.answer(self.tell(op, argument))
    }

    /// Evaluates JavaScript, and awaits its result.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> Value {
        self.ask("evaluate", script)
    }

    /// Waits until an expression is true.
    #[track_caller]
    pub(crate) fn expect(&self, condition: &str) {
        let is_true = || (self.run(&format!("(async () => {condition})()")) == true).then_some(());
        assert!(poll(is_true).is_some(), "never true: {condition}");
    }

    /// Joins under a new name, and returns the id.
    #[track_caller]
    pub(crate) fn join(&mut self, url: impl Into<Value>) -> Value {
        self.join_with(url, json!({}))
    }

    /// As [`Self::join`], with further options.
    #[track_caller]
    pub(crate) fn join_with(&mut self, url: impl Into<Value>, mut options: Value) -> Value {
        self.name = crate::links::node::unique("page");
        options["name"] = json!(self.name);
        self.run(&format!("start({}, {options})", url.into()))
    }

    /// Returns whether the driver's last `count` lines have a matching event of this tab's node.
    pub(crate) fn has_among_last(&self, count: usize, matches: impl Fn(&Value) -> bool) -> bool {
        let is_it = |(_, line): &(_, Value)| line["name"] == self.name && matches(line);
        self.browser.look(|lines| lines.iter().rev().take(count).any(is_it))
    }

    /// Returns the events of the node with this name, and their times.
    pub(crate) fn events_of(&self, name: &str) -> Vec<(Instant, Value)> {
        self.browser.look(|lines| lines.iter().filter(|it| it.1["name"] == name).cloned().collect())
    }

    /// Waits for an event of its node, and returns its time.
    pub(crate) fn wait_for(&self, matches: impl Fn(&Value) -> bool) -> Option<Instant> {
        poll(|| self.events_of(&self.name).iter().find(|it| matches(&it.1)).map(|it| it.0))
    }

    /// Waits for a line that the page has logged.
    #[track_caller]
    pub(crate) fn expect_log(&self, text: &str) {
        let is_it = |(_, line): &(_, Value)| {
            line["tab"] == self.number && line["log"].as_str().is_some_and(|it| it.contains(text))
        };
        let is_logged = || self.browser.look(|lines| lines.iter().any(is_it)).then_some(());
        assert!(poll(is_logged).is_some(), "never logged: {text}");
    }

    /// Broadcasts a unique line, and returns it as the recipients get it.
    pub(crate) fn say(&self) -> String {
        let line = crate::links::node::unique("line");
        self.tell("evaluate", format!("say({line:?})"));
        format!("{}: {line}", self.name)
    }

    #[track_caller]
    pub(crate) fn hear(&self, line: &str) {
        let heard = self.wait_for(|event| event["text"] == line && event["verified"] == true);
        assert!(heard.is_some(), "{} misses {line}", self.name);
    }

    /// Waits until the link on one side has this path.
    #[track_caller]
    pub(crate) fn expect_path(&self, part: &str, path: &str) {
        let has_path = || {
            let events = self.events_of(&self.name);
            let (_, last) = events.iter().rfind(|(_, event)| event["part"] == part)?;
            (last["path"] == path).then_some(())
        };
        assert!(poll(has_path).is_some(), "the {part} of {} is not {path}", self.name);
    }

    pub(crate) fn count(&self, event: &str) -> usize {
        self.events_of(&self.name).iter().filter(|(_, it)| it["event"] == event).count()
    }
}
