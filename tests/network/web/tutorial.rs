//! The tutorial from top to bottom, with the commands and programs of its page.

use std::{fs, os::unix::fs::symlink, path::Path};

use serde_json::Value;
use tempfile::TempDir;

use super::browser::{Browser, Tab, build_package};
use crate::{
    manual::{ROOT, blocks, page},
    support::{
        eventually,
        net::{Access, Host, Net},
        privileged::require,
        python::wheel_python,
    },
    terminal::Terminal,
};

/// The test skips these commands: they would rebuild the program, the wheel and the package.
const BUILDS: &str = "\
cargo install --locked --path ../EMNetChain
python3 -m venv venv
venv/bin/pip install ../EMNetChain/proto-docs/clients/native
../EMNetChain/proto-docs/clients/web/build
";

const SHOWN: &str = "document.querySelector('pre').textContent";

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, python3, maturin"]
fn the_tutorials_page_and_program_keep_talking_when_the_leader_is_killed() {
    build_package();
    let home = TempDir::new().unwrap();
    let dir = home.path().join("tutorial");
    fs::create_dir(&dir).unwrap();
    symlink(ROOT, home.path().join("EMNetChain")).unwrap();
    symlink(wheel_python().ancestors().nth(2).unwrap(), dir.join("venv")).unwrap();
    let mut net = Net::new();
    let host = net.add(1, Access::Home);
    let [_, install] = blocks(&page("proto-docs/install.md"), "shell");
    let rest = install.strip_prefix(BUILDS).expect("the test knows the builds");
    crate::terminal::open_shell(host, &dir, &rest.repeat(2)).succeed();
    assert!(!dir.join("client/dist").exists(), "a second install must replace the first");
    follow_after_install(host, &dir);
}

/// Follows the tutorial in a directory in which the clients are installed.
pub(crate) fn follow_after_install(host: &Host, dir: &Path) {
    require(&["curl"]);
    let tutorial = page("proto-docs/tutorial.md");
    let [run, run_bot, serve, kill_leader] = blocks(&tutorial, "shell");
    let [[program], [html], [all_instances]] =
        ["python", "html", "js"].map(|language| blocks::<1>(&tutorial, language));
    let url = tutorial.split_once("Open <").unwrap().1.split_once('>').unwrap().0;
    fs::write(dir.join("bot.py"), program).unwrap();
    fs::write(dir.join("index.html"), &html).unwrap();
    let open = |typed: &str| crate::terminal::open_shell(host, dir, typed);
    let mut site = open(&format!("exec {serve}"));
    eventually("the page is served", || (fetch(host, url) == html).then_some(()));

    let without_service = Browser::start(host);
    without_service.open(url).expect(&format!("{SHOWN}.includes('Error: ')"));
    drop(without_service);

    // With `exec`, the terminal's exit status is that of the command.
    let mut service = open(&format!("exec {run}"));
    service.expect("The cluster is ready");
    let mut bot = open(&format!("exec {run_bot}"));
    bot.expect("Joined(");
    let browser = Browser::start(host);
    let tab = enter(&browser, url);
    talk(&tab, "before");

    let kill = |pid: &str| drop(open(&kill_leader.replace("PID", pid)).succeed());
    let leader = eventually("there is a leader", || leader_at(host, 1));
    kill(&pid_of(&service, leader));
    talk(&tab, "during");
    service.expect(&format!("instance {leader} exited"));
    let survivor = leader % 3 + 1;
    eventually("another leads", || leader_at(host, survivor).filter(|new| *new != leader));
    service.expect(&format!("instance {leader} is ready"));
    talk(&tab, "after");

    // Freeze instance 1: if killed, it would restart, and a page that never fails over would pass.
    let one_instance = html.lines().find(|line| line.contains("const service")).unwrap();
    fs::write(dir.join("index.html"), html.replace(one_instance, &all_instances)).unwrap();
    host.shell(&format!("kill -STOP {}", pid_of(&service, 1)));
    // The query keeps the browser from using the first page from its cache.
    let newcomer = enter(&browser, &format!("{url}?all"));
    talk(&newcomer, "newcomer");
    expect_message(&tab, "newcomer");
    assert_eq!(tab.run(&format!("{SHOWN}.includes('has left')")), false);
    assert!(!bot.output().contains("Left("), "a member has left");

    host.shell(&format!("kill -CONT {}", pid_of(&service, 1)));
    for tab in [tab, newcomer] {
        tab.ask("close", ());
    }
    bot.expect_times("Left(", 2);
    for terminal in [&mut bot, &mut site] {
        terminal.signal("INT");
        terminal.close();
    }
    service.signal("INT");
    assert!(service.close().success());
}

/// Returns the latest process id that `EMNetChain dev` has printed for an instance.
fn pid_of(service: &Terminal, instance: u64) -> String {
    let (output, prefix) = (service.output(), format!("instance {instance} "));
    let lines = output.lines().rev().filter(|line| line.starts_with(&prefix));
    let mut pids = lines.filter_map(|line| line.split_once("(pid ")?.1.split_once(')'));
    pids.next().unwrap().0.to_owned()
}

/// Opens the page, and waits for the bot's welcome.
fn enter<'a>(browser: &'a Browser, url: &str) -> Tab<'a> {
    let tab = browser.open(url);
    tab.expect(&format!("{SHOWN}.includes('bot is here')"));
    expect_message(&tab, "welcome");
    tab
}

/// Types a line, and waits for the bot's answer.
fn talk(tab: &Tab<'_>, line: &str) {
    tab.ask("type", format!("{line}\n"));
    expect_message(tab, &line.to_uppercase());
}

fn expect_message(tab: &Tab<'_>, text: &str) {
    tab.expect(&format!("{SHOWN}.includes(': {text}')"));
}

/// Returns the leader that an instance names, if it runs and knows one.
fn leader_at(host: &Host, instance: u64) -> Option<u64> {
    let status = fetch(host, &format!("http://127.0.0.1:{}/status", 9179 + instance));
    status.parse::<Value>().ok()?["leader"].as_u64()
}

/// Returns the body at a URL, or an empty string if nothing listens there.
fn fetch(host: &Host, url: &str) -> String {
    host.shell(&format!("curl --noproxy '*' --silent --max-time 10 {url} || true"))
}
