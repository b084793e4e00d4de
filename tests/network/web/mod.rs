//! Web pages as members, in real browsers on separate hosts. The browser is Chromium, or Firefox
//! with `EMNETCHAIN_TEST_BROWSER=firefox`. `make search` and `make performance` run the long forms.

pub(crate) mod browser;
mod calls;
mod demo;
mod examples;
mod figures;
mod hosting;
mod identity;
pub(crate) mod life;
mod loading;
mod long;
mod matches;
mod native;
pub(crate) mod nodejs;
mod package;
mod paths;
pub(crate) mod project;
mod slow_members;
pub(crate) mod tutorial;
mod yjs;

use std::path::Path;

use tempfile::TempDir;

use crate::{
    links::node::new_chain,
    manual::quick_start,
    support::net::{Access, Net},
    terminal::Terminal,
};

/// Returns the URLs of a new chain in the hosting guide's cluster: a native node's and a page's.
pub(crate) fn new_urls() -> [String; 2] {
    let native = new_chain();
    [native.clone(), native.replace("emnet:", "ws:").replace(".test/", ".test:8081/")]
}

/// One machine, on which the README's instance runs.
pub(crate) struct Desk {
    _service: Terminal,
    pub(crate) net: Net,
    dir: TempDir,
}

impl Desk {
    pub(crate) fn new(flags: &str) -> Self {
        Self::with_program(Path::new(crate::program()), flags)
    }

    pub(crate) fn with_program(program: &Path, flags: &str) -> Self {
        let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
        let [run, ..] = quick_start();
        let run = run.replacen("EMNetChain", &format!("'{}'", program.display()), 1);
        let command = format!("{} {flags}", run.trim_end());
        let service = crate::terminal::open_shell(net.add(1, Access::Home), dir.path(), &command);
        service.expect("HTTP Server listening");
        Self { _service: service, net, dir }
    }
}
