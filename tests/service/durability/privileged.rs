//! Disk faults that need root: a full file system, failing system calls, and power cuts. The file
//! systems are mounted in a private namespace, so other processes do not see them.

use std::{fs, path::Path, thread, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;
use tempfile::TempDir;

use super::{
    crowd::{Crowd, assert_all_is_as_told},
    disk::{LEAVING, assert_disk_failed, serve_until_it_fails, start_through},
    history::History,
    site::Site,
};
use crate::support::{
    Client, Member, Service, TestRng,
    backend::{call, keys_file},
    eventually,
    mount::{Mount, path, run},
    operator,
    privileged::require,
    told,
};

const POWER_CUTS: usize = 10;

/// A service that never syncs must lose data within this many power cuts.
const CANARY_CUTS: usize = 5;

/// The C source of an `LD_PRELOAD` library that turns every sync into a no-op.
const NO_SYNC: &str = "
int fsync(int fd) { return 0; }
int fdatasync(int fd) { return 0; }
int sync_file_range(int fd, long from, long count, unsigned flags) { return 0; }
";

#[test]
#[ignore = "needs root"]
fn a_full_file_system_stops_the_service_and_loses_no_acknowledged_data() {
    require(&["unshare", "nsenter", "mount"]);
    let mut chance = TestRng::new();
    for size in ["1m", "2m"] {
        let mount = Mount::new(&format!("mount -t tmpfs -o size={size} none \"$0\""));
        let wrapper = mount.wrapper(&[]);
        let service = start_through(&wrapper, &mount.data()).expect("it fits at first");
        serve_until_it_fails(service, &mount.data(), &mut chance, |_| {
            mount.run("mount -o remount,size=64m \"$0\"");
            start_through(&wrapper, &mount.data()).expect("there is room again")
        });
    }
}

/// Each backup starts right after the disk is resized, before the free-space metric is updated.
#[test]
#[ignore = "needs root"]
fn a_backup_without_enough_free_space_is_refused_and_the_service_serves_on() {
    require(&["unshare", "nsenter", "mount"]);
    let (mount, dir) =
        (Mount::new("mount -t tmpfs -o size=256m none \"$0\""), TempDir::new().unwrap());
    let flags = vec!["--access-keys-file".to_owned(), keys_file(dir.path())];
    let service = Service::try_start_through(&mount.wrapper(&[]), &mount.data(), flags).unwrap();
    service.wait_ready();
    let write_state = |room: u32, bytes: usize| {
        let data = BASE64_STANDARD.encode(vec![0; bytes]);
        let state = json!({"chain": format!("room{room}"), "version": 0, "data": data});
        assert_eq!(call(&service, "/state", &state).0, 200);
    };
    // 4 MiB in all. No snapshot exists yet, from which the backup's size could be guessed.
    (0..256).for_each(|room| write_state(room, 16 * 1024));
    let size = 4096;
    for (room, free_kib, is_enough) in
        [(300, 3 * 1024, false), (301, 65_536 + size, false), (302, 65_536 + 4 * size, true)]
    {
        mount.run(&format!(
            "used=$(df -k --output=used \"$0\" | tail -n 1)
            mount -o remount,size=$((used + {free_kib}))k \"$0\""
        ));
        let file = dir.path().join(format!("{room}.backup"));
        let (code, said) = operator::run(&service, &["backup", path(&file)]);
        assert_eq!((code == 0, file.exists()), (is_enough, is_enough), "{said}");
        assert!(is_enough || said.contains("free some space"), "{said}");
        write_state(room, 1);
    }
    let snapshots = format!("/proc/{}/root{}/snapshot", service.pid(), path(&mount.data()));
    assert_eq!(fs::read_dir(snapshots).unwrap().count(), 1, "the refusals have left no file");
    service.expect_metric(r#"emnetchain_snapshots_total{origin="built"}"#, 1.0);
}

#[test]
#[ignore = "needs root"]
fn an_instance_on_a_file_system_that_reports_no_size_is_backed_up() {
    require(&["unshare", "nsenter", "mount"]);
    let (mount, dir) = (Mount::new("mount -t ramfs none \"$0\""), TempDir::new().unwrap());
    let service = start_through(&mount.wrapper(&[]), &mount.data()).unwrap();
    service.wait_ready();
    let (code, said) = operator::run(&service, &["backup", path(&dir.path().join("it.backup"))]);
    assert_eq!(code, 0, "{said}");
}

#[test]
#[ignore = "needs root, strace"]
fn a_failed_write_or_sync_stops_the_service_and_loses_no_acknowledged_data() {
    require(&["strace"]);
    let mut chance = TestRng::new();
    // `sync_file_range` is left out: only sled calls it, on its own threads, and sled does not
    // always report the failure. Durability depends only on our later `fdatasync`.
    let faults = [
        "fdatasync:error=EIO:when=150+",
        "fdatasync:error=EIO:when=300",
        "pwrite64:error=ENOSPC:when=400+",
        "pwrite64:error=EIO:when=400",
    ];
    for fault in faults {
        let dir = TempDir::new().unwrap();
        let data = dir.path().join("data");
        let (trace, inject) = (dir.path().join("trace"), format!("inject={fault}"));
        let calls = "trace=fdatasync,pwrite64";
        // With -D the service, not its tracer, is our child.
        let wrapper = ["strace", "-D", "-f", "-qq", "-o", path(&trace), "-e", calls, "-e", &inject];
        eprintln!("{fault}");
        let service = start_through(&wrapper, &data).expect("the first calls are good");
        serve_until_it_fails(service, &data, &mut chance, Service::start_again);
        let trace = fs::read_to_string(trace).unwrap();
        assert!(trace.contains("(INJECTED)"), "nothing failed");
    }
}

#[test]
#[ignore = "needs root, mkfs.ext4, python3"]
fn power_cuts_under_load_lose_no_acknowledged_data() {
    require(&["unshare", "nsenter", "mkfs.ext4", "python3"]);
    let mut chance = TestRng::new();
    let image = TempDir::new().unwrap();
    let image = image.path().join("image");
    let mount = Mount::ext4(&image);
    let wrapper = mount.wrapper(&[]);
    let start = || start_through(&wrapper, &mount.data()).expect("it starts");
    let mut service = start();
    let (site, history) = (Site::of(&service), History::default());
    let crowd = Crowd::new(&site, &history);
    let mut choices = chance.fork();
    let (_, _tip) = crowd.work_while(&mut chance, || {
        for _ in 0..POWER_CUTS {
            let enough = history.count() + 20 + choices.next() % 200;
            eventually("clients are answered", || (history.count() >= enough).then_some(()));
            thread::sleep(Duration::from_micros(choices.next() % 3000));
            site.may_fail();
            mount.cut_power();
            // The service exits with a disk error, or keeps running if it had nothing to write.
            match service.wait_within(Duration::from_secs(2)) {
                Some(status) => assert_disk_failed(status, &service.log(), &mount.data()),
                None => service.kill(),
            }
            site.mark_down();
            mount.restore_power(&image);
            service = start();
            site.mark_up(&service);
            let fresh = history.take_fresh();
            fresh.iter().take(40).for_each(|member| crowd.come_back(*member));
            history.release(&fresh);
        }
    });
    eprintln!("{POWER_CUTS} power cuts, {} answers", history.count());
    assert_all_is_as_told(&service, &site, &history);
}

/// Validates the simulated power cut: a service that does not sync must lose data.
#[test]
#[ignore = "needs root, mkfs.ext4, python3, cc"]
fn the_power_cut_test_detects_a_service_that_does_not_sync() {
    require(&["unshare", "nsenter", "mkfs.ext4", "python3", "cc"]);
    let dir = TempDir::new().unwrap();
    let (source, stub) = (dir.path().join("stub.c"), dir.path().join("stub.so"));
    fs::write(&source, NO_SYNC).unwrap();
    run(&["cc", "-shared", "-fPIC", "-o", path(&stub), path(&source)]);
    let preload = format!("LD_PRELOAD={}", path(&stub));
    let image = dir.path().join("image");
    for _ in 0..2 {
        assert_eq!(links_lost_by_a_power_cut(&image, &[]), 0, "the real one loses nothing");
    }
    let lost = (0..CANARY_CUTS).map(|_| links_lost_by_a_power_cut(&image, &["env", &preload]));
    let lost: Vec<usize> = lost.collect();
    eprintln!("links lost without syncs: {lost:?}");
    assert!(lost.iter().any(|lost| *lost > 0), "the power cut cuts nothing: {lost:?}");
}

/// Links clients, cuts the power, and returns how many links are missing after the restart.
fn links_lost_by_a_power_cut(image: &Path, then: &[&str]) -> usize {
    let mount = Mount::ext4(image);
    let wrapper = mount.wrapper(then);
    let mut service = start_through(&wrapper, &mount.data()).expect("it starts");
    let members: Vec<Member> = (0..30).map(Member).collect();
    let mut tip = Client::say(service.chain(), members[0].connect());
    eventually("it is registered", || (service.metric("emnetchain_clients") > 0.0).then_some(()));
    for pair in members.windows(2) {
        let mut next = Client::say(service.chain(), pair[1].connect());
        assert_eq!(next.object(), told("tail", &pair[0].head()));
        assert_eq!(tip.object(), told("head", &pair[1].tail()));
        tip = next;
    }
    mount.cut_power();
    if service.wait_within(LEAVING / 10).is_none() {
        service.end();
    }
    mount.restore_power(image);
    let all = members.len() - 1;
    let Ok(service) = start_through(&wrapper, &mount.data()) else { return all };
    let lost = members.windows(2).filter(|pair| {
        let mut client = Client::say(service.chain(), pair[0].connect());
        let answer = client.hear_for(Duration::from_millis(300));
        !answer.ends_with(&told("head", &pair[1].tail()))
    });
    lost.count()
}

/// sled syncs once more when it is closed, and panics if that fails.
#[test]
#[ignore = "needs root, mkfs.ext4, python3"]
fn a_service_whose_disk_has_failed_stops_without_a_panic() {
    require(&["unshare", "nsenter", "mkfs.ext4", "python3"]);
    let dir = TempDir::new().unwrap();
    let mount = Mount::ext4(&dir.path().join("image"));
    let mut service = start_through(&mount.wrapper(&[]), &mount.data()).expect("it starts");
    service.expect_metric("emnetchain_image_lag_entries", 0.0);
    mount.cut_power();
    let _client = Client::say(service.chain(), Member(0).connect());
    assert_disk_failed(service.wait(), &service.log(), &mount.data());
}
