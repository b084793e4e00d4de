//! `EMNetChain send` and `receive`, while nodes die and pause.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use emnetchain_common::base::clock;

use super::{Lab, TRANSFER_PATIENCE};
use crate::{
    is_soak, program,
    support::{Finish as _, net::Bottleneck},
    terminal::Terminal,
};

pub(super) const MB: u64 = 1_000_000;

const FILE_NAME: &str = "data.bin";

/// Polls for as long as a transfer may take.
pub(super) fn patiently<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = clock::now() + TRANSFER_PATIENCE * if is_soak() { 10 } else { 1 };
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(clock::now() < deadline, "it never came true that {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

/// A running `EMNetChain receive`.
pub(super) struct Receiver {
    pub(super) terminal: Terminal,
    dir: PathBuf,
}

impl Receiver {
    /// Returns the size of the file that is arriving, or has arrived.
    pub(super) fn bytes(&self) -> u64 {
        let entries = fs::read_dir(&self.dir).unwrap();
        entries.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len())).sum()
    }

    pub(super) fn has_file(&self) -> bool {
        self.dir.join(FILE_NAME).exists()
    }

    #[track_caller]
    pub(super) fn assert_has_only(&self, source: &Path) {
        let compared = Command::new("cmp").arg(source).arg(self.dir.join(FILE_NAME)).finish();
        assert!(compared.status.success(), "{compared:?}");
        assert_eq!(fs::read_dir(&self.dir).unwrap().count(), 1);
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

impl Lab {
    pub(super) fn random_file(&self, bytes: u64) -> PathBuf {
        let path = self.dir.path().join(FILE_NAME);
        let mut random = File::open("/dev/urandom").unwrap().take(bytes);
        io::copy(&mut random, &mut File::create(&path).unwrap()).unwrap();
        path
    }

    /// The lab's service has a public address and no TLS.
    fn transfer_url(&self, chain: &str) -> String {
        self.url(&format!("{chain}.secret-{:032}?insecure", 0))
    }

    /// Starts receivers on the hosts after the first. They are in the chain in this order.
    pub(super) fn receivers(&self, chain: &str, count: usize) -> Vec<Receiver> {
        (1..=count).map(|host| self.receiver(chain, host)).collect()
    }

    fn receiver(&self, chain: &str, host: usize) -> Receiver {
        self.wrapped_receiver(chain, host, &[])
    }

    /// Starts a receiver with the command prefix `wrapper`, which must `exec` the receiver.
    pub(super) fn wrapped_receiver(
        &self,
        chain: &str,
        host: usize,
        wrapper: &[String],
    ) -> Receiver {
        let dir = self.dir.path().join(format!("{chain}-{host}"));
        let mut command = self.net.host(self.sites[host]).command("env");
        command.args(wrapper).arg(program());
        command.args(["receive", &self.transfer_url(chain), "--timeout", "5min"]).arg(&dir);
        let terminal = Terminal::start(command);
        terminal.expect("waiting for files");
        Receiver { terminal, dir }
    }

    /// Starts a sender on the first host. It follows the last receiver in the chain.
    pub(super) fn sender(&self, chain: &str, file: &Path, count: usize, timeout: &str) -> Terminal {
        let mut command = self.net.host(self.sites[0]).command(program());
        command.args(["send", &self.transfer_url(chain)]).arg(file);
        command.args(["--receivers", &count.to_string(), "--timeout", timeout]);
        Terminal::start(command)
    }

    /// Gives every line some delay, and a limit that leaves a test time to interrupt a transfer.
    fn slow_down(&mut self) {
        let line =
            Bottleneck { bits_per_second: 50 * MB, queue: Duration::from_millis(50), loss: 0.0 };
        for site in &self.sites {
            self.net.delay(*site, Duration::from_millis(5));
            self.net.throttle(*site, line);
        }
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_secret_name_reaches_a_public_address_only_with_insecure() {
    let lab = Lab::new(2);
    let (file, open) = (lab.random_file(1000), lab.url("files"));
    let run = |host: usize, line: &str| {
        let mut command = lab.net.host(lab.sites[host]).command("env");
        command.arg("-C").arg(lab.dir.path()).arg(format!("PROGRAM={}", program()));
        command.args(["sh", "-c", &format!("exec \"$PROGRAM\" {line}")]);
        Terminal::start(command)
    };
    let capture = lab.net.capture(lab.sites[0]);
    for url in [open.clone(), format!("{open}.secret-{:032}", 0)] {
        for line in [format!("send {url} {FILE_NAME}"), format!("receive {url} inbox")] {
            run(0, &line).exits(2, &["secret name is not sent without TLS", "?insecure"]);
        }
    }
    assert!(!capture.contains("secret-"));

    let sender = run(0, &format!("send '{open}?insecure' {FILE_NAME}"));
    sender.expect("waiting for");
    let output = sender.output();
    let printed = output.lines().find_map(|it| it.strip_prefix("  EMNetChain ")).unwrap();
    run(1, printed).exits(0, &[]);
    sender.exits(0, &[]);
    let saved = lab.dir.path().join("inbox").join(FILE_NAME);
    assert_eq!(fs::read(saved).unwrap(), fs::read(file).unwrap());
    assert!(capture.contains("secret-"));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_file_arrives_whole_although_a_middle_node_is_killed() {
    let mut lab = Lab::new(5);
    lab.slow_down();
    let (file, mut receivers) = (lab.random_file(16 * MB), lab.receivers("files", 4));
    let mut sender = lab.sender("files", &file, 4, "20s");
    patiently("the farthest has a part", || (receivers[0].bytes() >= MB).then_some(()));
    let victim = receivers.remove(2);
    victim.terminal.signal("KILL");
    assert_eq!(patiently("the sender exits", || sender.exit_status()).code(), Some(69));
    sender.expect("is gone");
    sender.expect("3 of 4 receivers confirmed");
    assert!(!victim.has_file());
    receivers.iter().for_each(|receiver| receiver.assert_has_only(&file));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_receiver_that_was_paused_gets_only_what_it_lacks() {
    const MIB: u64 = 1 << 20;
    let mut lab = Lab::new(3);
    lab.slow_down();
    let (file, receivers) = (lab.random_file(24 * MIB), lab.receivers("files", 2));
    let mut sender = lab.sender("files", &file, 2, "5min");
    let [far, middle] = &receivers[..] else { unreachable!() };
    patiently("it has a part", || (middle.bytes() >= 4 * MIB).then_some(()));
    middle.terminal.signal("STOP");
    // The paused receiver misses more than the nodes' history holds, so the sender must resend.
    patiently("the other has the file", || far.has_file().then_some(()));
    middle.terminal.signal("CONT");
    assert!(patiently("the sender exits", || sender.exit_status()).success());
    sender.expect("2 of 2 receivers confirmed");
    receivers.iter().for_each(|receiver| receiver.assert_has_only(&file));
    let output = sender.output();
    let uploaded = output.lines().find_map(|it| it.strip_circumfix("uploaded ", " MiB"));
    let resent = uploaded.unwrap().parse::<f64>().unwrap() - 24.0;
    assert!(resent > 0.0 && resent <= 20.0, "{output}");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_receiver_that_joins_while_the_sender_has_a_backlog_gets_the_file() {
    let lab = Lab::new(3);
    let line = Bottleneck { bits_per_second: 8 * MB, queue: Duration::from_millis(50), loss: 0.0 };
    lab.net.throttle_uplink(lab.sites[0], line);
    // The file is small enough for the sender's node to queue all of it at once.
    let (file, early) = (lab.random_file(4 * MB), lab.receiver("files", 1));
    let mut sender = lab.sender("files", &file, 1, "5min");
    patiently("it has half", || (early.bytes() >= 2 * MB).then_some(()));
    let late = lab.receiver("files", 2);
    assert!(patiently("the sender exits", || sender.exit_status()).success());
    sender.expect("2 of 2 receivers confirmed");
    [early, late].iter().for_each(|receiver| receiver.assert_has_only(&file));
}
