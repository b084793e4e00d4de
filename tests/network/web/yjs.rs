//! The Yjs provider: in Node.js, and in the example editor with its keeper.

use std::{thread::sleep, time::Duration};

use super::{
    browser::{Browser, PACKAGE, SITE, Tab},
    nodejs::run_test_file,
    project::Project,
};
use crate::{
    hosted::INSTANCES,
    links::start_service,
    support::{eventually, net::Access},
};

#[test]
#[ignore = "needs openssl, npm, clang"]
fn the_provider_works_in_nodejs() {
    run_test_file("test/yjs.test.ts");
}

/// Writes a document that ten authors have typed and corrected.
const AUTHORS: &str = r#"import fs from "node:fs";
import * as Y from "yjs";
const doc = new Y.Doc(), text = doc.getText();
for (let edit = 0; edit < 8000; edit++) {
  doc.clientID = 1 + (edit % 10);
  text.insert((edit * 7919) % (text.length + 1), `line ${edit} ${"of some length ".repeat(3)}\n`);
  if (edit % 5 === 4) text.delete((edit * 31) % (text.length - 3), 3);
}
fs.mkdirSync("documents");
fs.writeFileSync("documents/editor.yjs", Y.encodeStateAsUpdate(doc));"#;

const TEXT: &str = "document.querySelector('textarea').value";

fn write(tab: &Tab<'_>, word: &str) {
    tab.run(&format!(
        "{{ const area = document.querySelector('textarea');
        area.setRangeText('<{word}>', 0, 0, 'end'); area.dispatchEvent(new Event('input')); }}"
    ));
}

fn expect_words(tab: &Tab<'_>, words: &[&str]) {
    tab.expect(&format!("{words:?}.every((word) => {TEXT}.includes(`<${{word}}>`))"));
}

#[test]
#[ignore = "long"]
fn five_pages_end_equal_and_their_document_outlasts_a_restart_of_everything() {
    let project = Project::new("yjs y-protocols lib0");
    project.write("authors.js", AUTHORS);
    project.run(&format!(
        "cp '{PACKAGE}'/examples/editor.js '{PACKAGE}'/examples/keeper.js .
        cp '{PACKAGE}'/examples/editor.html index.html; vite build; node authors.js"
    ));
    let size = project.path().join("documents/editor.yjs").metadata().unwrap().len();
    let mut hosted = start_service(&[]);
    [10, 11, 12].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    let service = "ws://chain.test:8081";
    let keep = format!("node keeper.js {service} documents editor");
    let keeper = project.start(hosted.net.host(12), &keep);
    keeper.expect("editor is kept");
    let site = project.path().join("dist");
    let browsers = [10, 11, 12].map(|it| Browser::serving(hosted.net.host(it), &site));
    let open = |browser: usize| {
        let tab = browsers[browser].open(&format!("{SITE}/?url={service}"));
        tab.expect(&format!("{TEXT}.length > 300000"));
        tab
    };

    // The tab that freezes has a browser of its own, because Firefox freezes only as a whole.
    let mut tabs = Vec::from([0, 0, 2, 0].map(open));
    tabs.iter().zip(["a", "b", "c", "d"]).for_each(|(tab, word)| write(tab, word));
    let before = hosted.net.traffic(11).received;
    tabs.push(open(1));
    expect_words(&tabs[4], &["a", "b", "c", "d"]);
    sleep(Duration::from_secs(3));
    let ratio = (hosted.net.traffic(11).received - before) as f64 / size as f64;
    eprintln!("the fifth page has received {ratio:.2} times the document's {size} bytes");
    assert!(ratio <= 1.3, "{ratio}");

    tabs[1].ask("reload", ());
    tabs[2].ask("freeze", true);
    let is_leader = |id: &u8| hosted.metric(*id, "raft_is_leader") == 1.0;
    let killed = eventually("there is a leader", || INSTANCES.into_iter().find(is_leader));
    hosted.kill(killed);
    write(&tabs[0], "e");
    write(&tabs[4], "f");
    expect_words(&tabs[1], &["a", "e", "f"]);
    write(&tabs[1], "g");
    sleep(Duration::from_secs(10));
    tabs[2].ask("freeze", false);
    write(&tabs[2], "h");
    let words = ["a", "b", "c", "d", "e", "f", "g", "h"];
    tabs.iter().for_each(|tab| expect_words(tab, &words));
    let text = tabs[0].run(TEXT);
    assert!(tabs.iter().all(|tab| tab.run(TEXT) == text));

    tabs.iter().for_each(|tab| _ = tab.ask("close", ()));
    sleep(Duration::from_secs(2));
    keeper.signal("KILL");
    INSTANCES.into_iter().filter(|id| *id != killed).for_each(|id| hosted.kill(id));
    INSTANCES.into_iter().for_each(|id| hosted.start(id));
    hosted.wait_ready();
    let keeper = project.start(hosted.net.host(12), &keep);
    keeper.expect("editor is kept");
    assert!(open(1).run(TEXT) == text);
}
