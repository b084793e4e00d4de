//! The time of `send` on loopback, against tar over TCP. Both end when the files are synced to the
//! disk. The long form has the sizes of the manual's figures.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    net::{TcpListener, TcpStream},
    os::fd::OwnedFd,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use emnetchain_common::base::clock;
use tempfile::TempDir;

use super::transfer::MB;
use crate::{
    is_soak, program,
    support::{Service, eventually, privileged::require},
};

/// Writes the folder `source`, with a hundred files in each of its folders.
fn write_source(dir: &Path, files: u64, bytes: u64) {
    let random = File::open("/dev/urandom").unwrap();
    for number in 0..files {
        let folder = dir.join(format!("source/{}", number / 100));
        fs::create_dir_all(&folder).unwrap();
        let mut file = File::create(folder.join(number.to_string())).unwrap();
        io::copy(&mut (&random).take(bytes), &mut file).unwrap();
    }
}

fn shell(dir: &Path, script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(dir);
    shell
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// Returns the time from the start of `send` to its exit, with a receiver that is waiting.
fn time_send(dir: &Path, inbox: &Path, url: &str) -> Duration {
    // Unlike a pipe, a file needs no reader that competes for the processors.
    let log = dir.join("log");
    let mut receive = Command::new(program());
    receive.args(["receive", url, "--once"]).arg(inbox).stdout(File::create(&log).unwrap());
    let mut receiver = receive.spawn().unwrap();
    let is_waiting = || fs::read_to_string(&log).unwrap().contains("waiting for files");
    eventually("the receiver waits", || is_waiting().then_some(()));
    let (started, mut send) = (clock::now(), Command::new(program()));
    run(send.args(["send", url, "source"]).current_dir(dir).stdout(Stdio::null()));
    let time = clock::now() - started;
    assert!(receiver.wait().unwrap().success());
    time
}

/// Both ends run the command `digest`, because `send` and `receive` hash what they transfer.
fn time_tar(dir: &Path, inbox: &Path, digest: &str) -> Duration {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let output = OwnedFd::from(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
    let (input, started) = (OwnedFd::from(listener.accept().unwrap().0), clock::now());
    let mut unpack = shell(inbox, &format!("tar -x; {digest}; sync -f ."));
    let mut receiver = unpack.stdin(input).spawn().unwrap();
    run(shell(dir, &format!("{digest}; tar -c source")).stdout(output));
    assert!(receiver.wait().unwrap().success());
    clock::now() - started
}

#[test]
#[ignore = "needs tar, openssl"]
fn send_is_compared_with_tar_over_tcp() {
    require(&["tar", "openssl"]);
    let data = TempDir::new().unwrap();
    let service = Service::start(data.path(), &[]);
    let (files, large, rounds) = if is_soak() { (10_000, 500, 5) } else { (300, 2, 1) };
    for (case, files, bytes, digest) in [
        ("an empty file".to_owned(), 1, 0, "true"),
        (format!("{files} files of 1 kB"), files, 1000, "true"),
        (format!("a file of {large} MB"), 1, large * MB, "openssl sha256 source/0/0 >/dev/null"),
    ] {
        let dir = TempDir::new().unwrap();
        let dir = dir.path();
        write_source(dir, files, bytes);
        // The copies stay until the end, because deleting them would slow the next round down.
        let checked = |name: String, measure: &dyn Fn(&Path) -> Duration| {
            run(&mut shell(dir, &format!("mkdir {name}; sync -f .")));
            let time = measure(&dir.join(&name));
            run(&mut shell(dir, &format!("diff -rq source {name}/source")));
            time.as_secs_f64()
        };
        let mut times = Vec::from_iter((0..rounds).map(|round| {
            let url = format!("emnet://{}/{bytes}-{round}.secret-{:032}", service.chain(), 0);
            let send = checked(format!("send-{round}"), &|inbox| time_send(dir, inbox, &url));
            let tar = checked(format!("tar-{round}"), &|inbox| time_tar(dir, inbox, digest));
            (send / tar, send, tar)
        }));
        times.sort_by(|a, b| a.0.total_cmp(&b.0));
        let ((ratio, send, tar), least, most) =
            (times[rounds / 2], times[0].0, times[rounds - 1].0);
        eprintln!(
            "{case}: {ratio:.2} times tar ({least:.2} to {most:.2}); {send:.3} against {tar:.3} s"
        );
    }
}
