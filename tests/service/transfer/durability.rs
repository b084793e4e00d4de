//! A receiver syncs files in batches, and still confirms only what is on its disk.

use std::{collections::BTreeSet, os::unix::fs::MetadataExt as _, path::Path};

use super::*;
use crate::support::{
    eventually,
    slow::{FOR_EVER, Syncs, make_library},
};

/// More than two batches.
const FILES: usize = 600;

const POWER_CUT_TOOLS: [&str; 4] = ["unshare", "nsenter", "mkfs.ext4", "python3"];

impl Scene {
    /// Fills the folder `tree` with different files, this many in each of its folders.
    fn plant(&self, files: usize, per_folder: usize) {
        for number in 0..files {
            let folder = self.path(&format!("tree/{}", number / per_folder));
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join(number.to_string()), format!("{number:100}")).unwrap();
        }
    }

    fn assert_has_only_tree(&self, dir: &str) {
        let mut diff = Command::new("diff");
        Terminal::spawn(diff.args(["-r", "tree", &format!("{dir}/tree")]).current_dir(&self.dir))
            .exits(0, &[]);
        assert_eq!(self.names(dir), ["tree"]);
    }

    /// Starts `receive --once` on a disk, under strace with these options.
    fn traced_receiver(&self, disk: &Mount, options: &str) -> Terminal {
        let (enter, trace) = (disk.wrapper(&[]).join(" "), self.path("trace"));
        let script = format!("exec {enter} strace -qq -o {} {options} \"$@\"", trace.display());
        self.start_in_shell(&script, &format!("receive {} --once", disk.data().display()))
    }
}

/// Checks that no draft gets its name before it is synced, and that nothing is called saved before
/// its folder is. Returns the number of renames and that of syncs.
fn check_order(trace: &str) -> (usize, usize) {
    let (mut files, mut folders) = (BTreeSet::new(), BTreeSet::new());
    let (mut renames, mut syncs) = (0, 0);
    let parent = |path| Path::new(path).parent().unwrap().to_str().unwrap();
    for line in trace.lines().filter(|line| !line.contains(" = -1 ")) {
        let (call, arguments) = line.split_once('(').unwrap();
        let descriptor = arguments.split(['<', '>']).nth(1).unwrap_or_default();
        let texts = Vec::from_iter(arguments.split('"').skip(1).step_by(2));
        match call {
            "pwrite64" => _ = files.insert(descriptor),
            "mkdir" | "mkdirat" => _ = folders.insert(parent(texts[0])),
            "renameat2" => {
                assert!(!files.contains(texts[0]), "{line}");
                folders.insert(parent(texts[1]));
                renames += 1;
            }
            "fsync" => {
                files.remove(descriptor);
                folders.remove(descriptor);
                syncs += 1;
            }
            "syncfs" => {
                (files, folders) = Default::default();
                syncs += 1;
            }
            _ if ["saved", "already have"].iter().any(|it| texts[0].starts_with(it)) => {
                assert!(folders.is_empty(), "{folders:?}: {line}");
            }
            _ => {}
        }
    }
    assert!(files.is_empty() && folders.is_empty(), "{files:?} {folders:?}");
    (renames, syncs)
}

#[test]
#[ignore = "needs root, mkfs.ext4, strace"]
fn many_files_share_a_sync_and_none_is_named_or_reported_before_it() {
    require(&["unshare", "nsenter", "mkfs.ext4", "strace"]);
    let options = "-y -e trace=pwrite64,/^mkdir,renameat2,fsync,syncfs,write";
    // Few files or folders are synced one by one, and many together.
    for (files, per_folder) in [(3, 1), (FILES / 2, 100), (60, 2)] {
        let scene = Scene::new();
        let disk = Mount::ext4(&scene.path("image"));
        scene.plant(files, per_folder);
        // The second time, a receiver cannot know whether the first has synced the names.
        for expected in [files, 0] {
            let receiver = scene.traced_receiver(&disk, options);
            scene.start("send tree").exits(0, &[]);
            receiver.exits(0, &[]);
            let (renames, syncs) = check_order(&String::from_utf8(scene.read("trace")).unwrap());
            assert_eq!(renames, expected);
            assert!((1..20 + files / 2).contains(&syncs), "{syncs} syncs for {files} files");
        }
    }
}

#[test]
#[ignore = "needs root, mkfs.ext4, python3"]
fn a_power_cut_loses_no_confirmed_file_and_leaves_no_partial_one() {
    require(&POWER_CUT_TOOLS);
    let scene = Scene::new();
    let (image, tree) = (scene.path("image"), scene.path("tree").display().to_string());
    let disk = Mount::ext4(&image);
    scene.plant(FILES, 100);
    fs::create_dir(scene.path("tree/void")).unwrap();
    fs::write(scene.path("tree/empty"), "").unwrap();
    let receive = || scene.start_on(&disk, &format!("receive {}", disk.data().display()));

    let (receiver, sender) = (receive(), scene.start("send tree"));
    receiver.expect("saved tree/0/0 ");
    disk.cut_power();
    drop((receiver, sender));
    disk.restore_power(&image);
    disk.run(&format!(
        "cd \"$0/data/tree\"; test -f 0/0; for it in $(find . -type f); do cmp $it {tree}/$it; done"
    ));

    let receiver = receive();
    scene.start("send tree").exits(0, &["1 of 1 receiver confirmed"]);
    disk.cut_power();
    drop(receiver);
    disk.restore_power(&image);
    disk.run(&format!("diff -r {tree} \"$0/data/tree\""));
}

#[test]
#[ignore = "needs root, mkfs.ext4, strace"]
fn a_failed_sync_is_refused_and_names_no_file() {
    require(&["unshare", "nsenter", "mkfs.ext4", "strace"]);
    let scene = Scene::new();
    let disk = Mount::ext4(&scene.path("image"));
    disk.run("mkdir \"$0/data\"");
    scene.plant(100, 100);
    for calls in ["fsync", "fsync,syncfs", "sync_file_range"] {
        let receiver = scene.traced_receiver(&disk, &format!("-e inject={calls}:error=EIO"));
        scene.start("send tree").exits(69, &["Input/output error", "0 of 1"]);
        receiver.exits(74, &["the file cannot be saved"]);
        // On a busy machine, a heartbeat may have saved a few files without `sync_file_range`.
        let most = if calls == "sync_file_range" { 50 } else { 0 };
        disk.run(&format!("test $(find \"$0/data\" -type f | wc -l) -le {most}"));
    }
}

#[test]
#[ignore = "needs cc"]
fn a_receiver_that_is_killed_during_a_slow_sync_resumes_from_its_whole_batch() {
    require(&["cc"]);
    let scene = Scene::new();
    scene.plant(FILES, 100);
    let syncs = Syncs::new(&make_library(scene.dir.path()), scene.dir.path());
    syncs.take_of(".part", FOR_EVER);
    let script = format!("exec {} \"$@\"", syncs.wrapper().join(" "));
    let slow = scene.start_in_shell(&script, "receive slow");
    slow.expect("waiting for files");
    let quick = scene.receiver("quick --once");
    let mut sender = scene.start("send tree --receivers 2 --timeout 5min");
    quick.expect("received 600 files");
    eventually("the slow receiver has drafts", || (scene.names("slow").len() > 1).then_some(()));
    assert!(sender.exited().is_none() && !slow.output().contains("saved"));
    drop(slow);

    // Open drafts keep their inodes from being used for other files.
    let names = scene.names("slow").into_iter().filter(|name| name != "tree");
    let drafts = Vec::from_iter(names.map(|it| File::open(scene.path("slow").join(it)).unwrap()));
    let again = scene.receiver("slow --once");
    sender.exits(0, &["2 of 2 receivers confirmed"]);
    [quick, again].into_iter().for_each(|receiver| receiver.exits(0, &[]));
    assert!(drafts.iter().all(|draft| draft.metadata().unwrap().nlink() == 1));
    ["quick", "slow"].iter().for_each(|dir| scene.assert_has_only_tree(dir));
}

#[test]
fn receivers_with_few_descriptors_or_a_shared_directory_get_many_files() {
    let scene = Scene::new();
    scene.plant(FILES / 2, 100);
    let limited = scene.start_in_shell("ulimit -n 40; exec \"$@\"", "receive limited --once");
    let receivers = [limited, scene.receiver("shared --once"), scene.receiver("shared --once")];
    scene.start("send tree --receivers 3").exits(0, &["3 of 3 receivers confirmed"]);
    receivers.into_iter().for_each(|receiver| receiver.exits(0, &["received 300 files"]));
    ["limited", "shared"].iter().for_each(|dir| scene.assert_has_only_tree(dir));
}

#[test]
fn a_file_is_saved_although_the_rest_of_its_batch_does_not_come() {
    let scene = Scene::new();
    let (receiver, peer) = (scene.receiver("in --once --timeout 5min"), scene.peer());
    let entry = |name: u8| [&[0, 1, name, 1, 1], digest(&SHA256, &[name]).as_ref()].concat();
    let list = (*b"abc").map(entry).concat();
    peer.broadcast([true_offer(0, "a/", &list), vec![1, 3, 3]].concat()).unwrap();
    peer.broadcast(block(0, 0, &list)).unwrap();
    // A receiver drops the blocks of files that it has not examined yet.
    eventually("the first file is saved", || {
        peer.broadcast(block(0, 1, b"a")).unwrap();
        receiver.output().contains("saved a").then_some(())
    });
    peer.broadcast(block(0, 2, b"b")).unwrap();
    peer.broadcast(message(0, b"\x02")).unwrap();
    receiver.exits(69, &["saved b", "kept the incomplete 3 files"]);
    assert_eq!(scene.names("in"), ["a", "b"]);
}
