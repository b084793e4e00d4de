//! Who gets the files, who can read them afterwards, and what `send` refuses to leave out.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

use emnetchain_common::platform::files::{mode, set_mode};
use tempfile::TempDir;

use super::{PROGRAM, Scene};
use crate::support::{
    Service,
    operator::run,
    process::Terminal,
    proofs::{make_certificate, write_token},
};

impl Scene {
    /// Returns a scene whose URL names an open room.
    fn open() -> Self {
        Self { room: "files", ..Self::new() }
    }

    /// Runs a line in a shell, as a user would in a new directory.
    fn paste(&self, dir: &str, line: &str) -> Terminal {
        fs::create_dir_all(self.path(dir)).unwrap();
        let mut shell = Command::new("/bin/sh");
        shell.env("PATH", format!("{}:/bin", Path::new(PROGRAM).parent().unwrap().display()));
        Terminal::spawn(shell.args(["-c", &format!("exec {line}")]).current_dir(self.path(dir)))
    }
}

fn printed_command(terminal: &Terminal) -> String {
    terminal.expect("waiting for");
    let output = terminal.output();
    let line = output.lines().find(|it| it.starts_with("  EMNetChain "));
    line.unwrap_or_else(|| panic!("no command in {output:?}")).to_owned()
}

fn url_in(command: &str) -> &str {
    command.split_whitespace().nth(2).unwrap()
}

#[test]
fn only_the_printed_command_receives_what_is_sent() {
    let scene = Scene::open();
    let mut stranger = scene.paste(".", &format!("EMNetChain node {} --members", scene.url()));
    stranger.expect("is the host");
    let sender = scene.start_in_shell(r#"echo dump | "$@""#, "send - --name sender");
    let command = printed_command(&sender);
    let digits = url_in(&command).strip_prefix(&format!("{}.secret-", scene.url())).unwrap();
    assert!(digits.len() == 32 && u128::from_str_radix(digits, 16).is_ok(), "{command}");
    assert_ne!(printed_command(&scene.start("send abc")), command);

    scene.paste("far", &command).exits(0, &["saved stdin"]);
    sender.exits(0, &["1 of 1 receiver confirmed"]);
    assert_eq!(scene.read("far/inbox/stdin"), b"dump\n");
    stranger.signal("TERM");
    stranger.wait();
    assert!(!stranger.output().contains("sender"), "{}", stranger.output());
}

#[test]
fn only_the_printed_command_sends_to_a_receiver() {
    let scene = Scene::open();
    let receiver = scene.receiver("in --once");
    let command = printed_command(&receiver);
    assert!(url_in(&command).starts_with(&format!("{}.secret-", scene.url())), "{command}");
    scene.start("send abc --save-as junk --wait 2s").exits(69, &["0 of 1 receiver answered"]);
    let mut sender = scene.paste(".", &command.replace(" FILE", " abc"));
    sender.expect_exit(0);
    assert!(!sender.output().contains("secret-"), "a name that was given stays out of logs");
    receiver.exits(0, &["saved abc"]);
    assert_eq!(scene.names("in"), ["abc"]);
}

#[test]
fn the_printed_command_keeps_every_url_and_the_ca_as_text() {
    let dir = TempDir::new().unwrap();
    let [certificate, key] = make_certificate(dir.path()).map(|it| it.display().to_string());
    let tls = ["--client-tls-cert", &certificate, "--client-tls-key", &key];
    let scene = Scene { service: Service::start(&dir.path().join("data"), &tls), dir, room: "" };
    let text = r#"it's "$(touch x)" `touch y`; touch z \ * !"#;
    fs::write(scene.path("abc"), "abc").unwrap();
    fs::copy(&certificate, scene.path(text)).unwrap();
    let base = format!("emnets://localhost:{}", scene.service.chain().port());
    let urls = format!("{base}?udp=:9&dis={text},{base}");
    let mut send = Command::new(PROGRAM);
    send.args(["send", &urls, "abc", "--room", "files", "--ca", text]).current_dir(&scene.dir);
    let sender = Terminal::spawn(&mut send);
    let command = printed_command(&sender);

    let mut words = scene.paste("far", &format!("printf '%s\\n' {command}"));
    words.expect_exit(0);
    let output = words.output();
    let room = &output[output.find("/files.secret-").unwrap()..][.."/files.secret-".len() + 32];
    let urls = format!("{base}{room}?udp=:9&dis={text},{base}{room}");
    let ca = scene.path(text).canonicalize().unwrap().display().to_string();
    let expected = ["EMNetChain", "receive", &urls, "--ca", &ca, "inbox", "--once"];
    assert_eq!(Vec::from_iter(output.lines()), expected);

    scene.paste("far", &command).exits(0, &["saved abc"]);
    sender.exits(0, &[]);
    assert_eq!(scene.names("far"), ["inbox"]);
}

#[test]
fn with_a_token_the_room_keeps_its_name() {
    let scene = Scene::open();
    let token = scene.path("token");
    write_token(&token, "open-sesame");
    let create = ["room", "create", "files", "--token-file", token.to_str().unwrap()];
    scene.service.wait_ready();
    let (code, said) = run(&scene.service, &create);
    assert_eq!(code, 0, "{said}");
    let receiver = scene.receiver("in --once --token-file token");
    scene.start("send abc --token-file token").exits(0, &["1 of 1 receiver confirmed"]);
    assert!(!receiver.output().contains("secret-"));
    receiver.exits(0, &["saved abc"]);
}

#[test]
fn a_receiver_that_names_its_senders_joins_an_open_room_and_says_so() {
    let scene = Scene::open();
    let trusted = emnetchain::client::Node::builder(&scene.url()).join_blocking().unwrap();
    let receiver = scene.receiver(&format!("in --from {}", trusted.sender().key()));
    receiver.expect("use the URL that `send` prints");
    assert!(trusted.linked(super::PATIENCE));
    trusted.broadcast(super::true_offer(0, "empty", b"")).unwrap();
    receiver.expect("saved empty");
}

#[test]
fn an_interrupted_sender_prints_the_url_that_resumes() {
    let scene = Scene::open();
    let mut sender = scene.start("send abc --receivers 2");
    let command = printed_command(&sender);
    let receiver = scene.paste("far", &command.replace(" --once", " --max-size 1"));
    sender.expect("refused");
    sender.signal("TERM");
    sender.expect_exit(69);
    let url = url_in(&command);
    sender.expect(&format!("to resume with the same receivers, use the URL {url}\n"));
    fs::write(scene.path("one"), "1").unwrap();
    scene.paste(".", &format!("EMNetChain send {url} one")).exits(0, &[]);
    receiver.expect("saved one");
}

#[test]
fn what_is_private_at_the_sender_is_private_at_the_receiver() {
    let scene = Scene::new();
    let receiver = scene.start_in_shell(r#"umask 022; exec "$@""#, "receive in");
    let entries = [
        ("key", 0o600, 0o600),
        ("dir/", 0o755, 0o755),
        ("dir/group", 0o640, 0o600),
        ("dir/key", 0o400, 0o600),
        ("dir/open", 0o644, 0o644),
        ("dir/own/", 0o700, 0o700),
        ("dir/own/inner", 0o644, 0o600),
    ];
    for (name, sent, _) in entries {
        let path = scene.path(name);
        if name.ends_with('/') { fs::create_dir(&path) } else { fs::write(&path, name) }.unwrap();
        set_mode(&path, sent);
    }
    // A single file and a list have different offers.
    let script = r#""$@" key && echo a | "$@" - --save-as alone && echo b | "$@" dir -"#;
    scene.start_in_shell(script, "send --name=sender").exits(0, &[]);
    receiver.expect("saved stdin");
    for (name, _, saved) in entries.into_iter().chain(["alone", "stdin"].map(|it| (it, 0, 0o600))) {
        assert_eq!(mode(&scene.path("in").join(name)), saved, "{name}");
    }
}

#[test]
fn a_link_or_a_pipe_in_a_folder_is_refused_before_anything_is_read() {
    let scene = Scene::new();
    ["links", "pipes"].iter().for_each(|it| fs::create_dir(scene.path(it)).unwrap());
    symlink("../abc", scene.path("links/link")).unwrap();
    crate::support::make_fifo(&scene.path("pipes/fifo"));
    // Nothing writes to the pipe, so reading the first argument would block.
    let texts = ["\"links/link\": it is a symbolic link", "--skip-special"];
    scene.start("send pipes/fifo links").exits(2, &texts);
    scene.start("send pipes").exits(2, &["\"pipes/fifo\": it is not a regular file"]);

    let receiver = scene.receiver("in --once");
    scene.start("send links/link").exits(0, &[]);
    receiver.exits(0, &["saved link"]);
    assert_eq!(scene.read("in/link"), b"abc");
}

#[test]
fn a_file_named_like_standard_input_is_not_sent_in_its_place() {
    let scene = Scene::new();
    fs::write(scene.path("-"), "other").unwrap();
    scene.start("send -").exits(2, &["write ./- to send the file"]);
    scene.start("send ./-").expect("offering - (5 B");
}

#[test]
fn a_secret_file_is_private_and_its_loss_is_an_error() {
    let scene = Scene::new();
    fs::write(scene.path("empty"), "").unwrap();
    set_mode(&scene.path("empty"), 0o644);
    symlink("target", scene.path("link")).unwrap();
    for name in ["new", "empty", "link"] {
        scene.start(&format!("send abc --secret-file {name}")).expect("waiting for");
        assert_eq!((mode(&scene.path(name)), scene.read(name).len()), (0o600, 33), "{name}");
    }
    fs::write(scene.path("new"), "").unwrap();
    scene
        .start("send abc --secret-file new")
        .exits(74, &["file new: the file has lost its secret"]);
    fs::write(scene.path("empty.keys"), &scene.read("empty.keys")[..60]).unwrap();
    scene.start("send abc --secret-file empty").exits(74, &["empty.keys: the file is damaged"]);
}
