//! A member in any language, which says when it began to join, and when a message arrived.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde_json::Value;

use crate::{
    links::poll,
    support::{
        net::{Host, SERVICE_NAME},
        python::wheel_python,
        release,
    },
    terminal::Terminal,
    web::{
        browser::{Browser, SITE, Tab},
        project::Project,
    },
};

const PYTHON: &str = include_str!("member.py");
const JAVASCRIPT: &str = include_str!("member.js");
const RIVALS: &str = include_str!("rivals.js");
const RIVAL_PACKAGES: &str = "peer@1.0.2 peerjs@1.5.5 ws@8.23.4";

/// Lets Node.js answer each line of its input, as `member.py` does.
const NODEJS_LOOP: &str = r#"
globalThis.join = (await import("emnetchain")).join;
for await (const line of (await import("node:readline")).createInterface(process.stdin)) {
  console.log(JSON.stringify([await (0, eval)(line)]));
}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    Python,
    /// The wheel of the last release.
    Released,
    NodeJs,
    Page,
    /// A page with PeerJS.
    PeerJs,
    /// A page whose messages pass a plain WebSocket server.
    WebSocket,
}

impl Client {
    pub(super) fn is_page(self) -> bool {
        matches!(self, Self::Page | Self::PeerJs | Self::WebSocket)
    }
}

/// The built clients. Create them before the test network, which has no package registry.
pub(super) struct Clients {
    released_python: PathBuf,
    project: Project,
}

impl Clients {
    pub(super) fn build() -> Self {
        wheel_python();
        let project = Project::new(RIVAL_PACKAGES);
        project.write("rival-servers.js", include_str!("rival-servers.js"));
        project.write("member.js", &format!("{JAVASCRIPT}{NODEJS_LOOP}"));
        Self { released_python: release::build("wheel"), project }
    }

    /// Starts the servers of PeerJS and of the plain WebSocket rooms, with TLS if `ca` is given.
    pub(super) fn start_rival_servers(&self, host: &Host, ca: Option<&Path>) -> Terminal {
        let files = ca.map_or_default(|it| {
            format!("{} {}", it.display(), it.with_file_name("privkey.pem").display())
        });
        let servers = self.project.start(host, &format!("node rival-servers.js {files}"));
        servers.expect("both listen");
        servers
    }

    /// Starts a new process or tab, so that a join includes the start of the engine. `ca` is the
    /// service's certificate, if it has one.
    pub(super) fn start<'a>(
        &self,
        client: Client,
        (host, browser): (&Host, Option<&'a Browser>),
        ca: Option<&Path>,
    ) -> Member<'a> {
        let python = |interpreter: &Path| {
            let mut command = host.command(interpreter);
            command.args(["-IBc", PYTHON]).args(ca);
            Terminal::start(command)
        };
        let page = |script: &str| {
            let tab = browser.expect("a page needs a browser").open(&format!("{SITE}/test/"));
            tab.run(&format!("{script}; 0"));
            Member::Tab(tab)
        };
        let terminal = match client {
            Client::Python => python(wheel_python()),
            Client::Released => python(&self.released_python),
            Client::NodeJs => {
                let trust = ca.map_or_default(|it| format!("NODE_EXTRA_CA_CERTS={}", it.display()));
                self.project.start(host, &format!("env {trust} node member.js"))
            }
            Client::Page => return page(JAVASCRIPT),
            Client::PeerJs => {
                let library = self.project.path().join("node_modules/peerjs/dist/peerjs.min.js");
                let library = fs::read_to_string(library).unwrap();
                let enter = format!("(...args) => enterPeerJs(...args, 'stun:{SERVICE_NAME}')");
                return page(&format!("{library}\n{RIVALS} globalThis.enter = {enter}"));
            }
            Client::WebSocket => {
                return page(&format!("{RIVALS} globalThis.enter = enterWebSocket"));
            }
        };
        let mut member = Member::Process { terminal, bytes_read: 0 };
        // Wait for the imports, which are not measured.
        member.call("0");
        member
    }
}

/// A member's program, which ends without leaving when this is dropped. Its times are milliseconds
/// of the machine's wall clock.
pub(super) enum Member<'a> {
    Process { terminal: Terminal, bytes_read: usize },
    Tab(Tab<'a>),
}

impl Member<'_> {
    /// Joins, broadcasts `size` bytes unless that is 0, and returns when it began. A member that
    /// `greets` sends a short message to each later member.
    pub(super) fn enter(&mut self, url: &str, greets: bool, size: usize) -> f64 {
        self.call(&format!("enter({url:?}, {}, {size})", u8::from(greets))).as_f64().unwrap()
    }

    pub(super) fn broadcast(&mut self, size: usize) {
        self.call(&format!("send({size})"));
    }

    /// Leaves all rooms that it has entered.
    pub(super) fn leave(&mut self) {
        self.call("leave()");
    }

    /// Waits for the next verified message, and returns when it arrived.
    pub(super) fn heard(&mut self) -> f64 {
        self.call("heard()").as_f64().unwrap()
    }

    fn call(&mut self, expression: &str) -> Value {
        match self {
            Self::Tab(tab) => tab.run(expression),
            Self::Process { terminal, bytes_read } => {
                terminal.type_line(expression);
                let answer = poll(|| {
                    let mut lines = terminal.lines_after(bytes_read).into_iter();
                    lines.find_map(|(_, line)| serde_json::from_str::<[Value; 1]>(&line).ok())
                });
                let [value] = answer.unwrap_or_else(|| panic!("{}", terminal.output()));
                value
            }
        }
    }
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        if let Self::Tab(tab) = self {
            tab.tell("close", ());
        }
    }
}
