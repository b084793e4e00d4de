//! A user's project, which has installed the packed package.

use std::{fs, path::Path, process::Command};

use tempfile::TempDir;

use super::browser::{Browser, PACKAGE, build_package};
use crate::{
    links::node::{Node, unique},
    manual::{blocks, page},
    support::{net::Host, python::run_build_command},
    terminal::Terminal,
};

/// Joins the chain that its URL's fragment names, and greets.
const SCRIPT: &str = r#"import { join } from "emnetchain";
join(`ws://127.0.0.1:8081/${location.hash.slice(1)}`).then((node) => {
  node.addEventListener("message", (event) => console.log(event.text));
  return node.broadcast("loaded");
});"#;

/// [`SCRIPT`] as a React component, which uses the hook from `proto-docs/build/react.md`.
const COMPONENT: &str = r#""use client";
import { useEffect } from "react";
import { useChain } from "./hook.js";
export default function Room() {
  const url = `ws://127.0.0.1:8081/${globalThis.location?.hash.slice(1)}`;
  const log = (event) => event.type === "message" && console.log(event.text);
  const { node, error } = useChain(url, log);
  if (error) throw error;
  useEffect(() => void node?.broadcast("loaded"), [node]);
  return node && `${node.id} ${node.key}`;
}"#;

pub(crate) struct Project(TempDir);

impl Project {
    /// Call this before creating the test network if `tools` names packages from the npm registry.
    pub(crate) fn new(tools: &str) -> Self {
        build_package();
        Self::with_package(Path::new(PACKAGE), tools)
    }

    /// `package` is the package's directory, or a packed file.
    pub(crate) fn with_package(package: &Path, tools: &str) -> Self {
        let project = Self(TempDir::new().unwrap());
        let install = "npm install --prefer-offline --ignore-scripts --no-audit --no-fund";
        project.write("package.json", r#"{"type": "module"}"#);
        project.run(&format!("npm pack '{}'; {install} ./*.tgz {tools}", package.display()));
        let [hook] = blocks(&page("proto-docs/build/react.md"), "jsx");
        project.write("app/hook.js", &hook);
        project.write("app/page.js", COMPONENT);
        project.write("src/index.js", SCRIPT);
        project
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Returns a shell command whose `PATH` prefers the project's tools to the package's.
    fn shell(&self, mut sh: Command, script: &str) -> Command {
        let path = format!("$PWD/node_modules/.bin:'{PACKAGE}/node_modules/.bin':$PATH");
        sh.arg("-ec").arg(format!("cd '{}'; PATH={path}; {script}", self.path().display()));
        sh.env("NEXT_TELEMETRY_DISABLED", "1").env("npm_config_update_notifier", "false");
        sh
    }

    pub(crate) fn run(&self, script: &str) -> String {
        run_build_command(&mut self.shell(Command::new("sh"), script))
    }

    pub(crate) fn start(&self, host: &Host, command: &str) -> Terminal {
        Terminal::start(self.shell(host.command("sh"), &format!("exec {command}")))
    }
}

/// Has a page with the project's script or component talk with a native node.
pub(crate) fn expect_talk(browser: &Browser, host: &Host, url: &str) {
    let chain = unique("chain");
    let mut node = Node::start(host, &[&format!("127.0.0.1/{chain}")]);
    node.wait_joined().unwrap();
    let tab = browser.open(&format!("{url}#{chain}"));
    assert!(node.hear("loaded").is_some(), "{url} does not join");
    tab.expect_log(&node.say(""));
    tab.ask("close", ());
}
