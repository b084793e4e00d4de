//! Tests which log the migration of a cluster chooses. Node 1 of the fixture is a deposed leader:
//! it has entries that were never committed, and lacks later committed entries.

use super::*;
use crate::base::runtime;

const ALL: [&str; 3] = ["/cluster/1", "/cluster/2", "/cluster/3"];

fn cluster() -> SimDisk {
    runtime::follow_seed(1);
    disk_with(&["cluster/1", "cluster/2", "cluster/3", "killed/1"])
}

#[tokio::test(start_paused = true)]
async fn every_quorum_gives_every_acknowledged_entry() {
    let [one, two, three] = ALL;
    for dirs in [&[one, two][..], &[three, one], &[two, three], &ALL] {
        let disk = cluster();
        assert_ne!(export(&disk, dirs).unwrap(), Path::new(one));
        let mut registries = Vec::new();
        for (node, dir) in (1..).zip(ALL) {
            import(&disk, dir).unwrap();
            let stores = start(&disk, dir, node).unwrap();
            let registry = stores.view.read(Clone::clone);
            assert_eq!(records(&registry), expected("cluster/2.backup"), "{dirs:?}");
            assert_eq!(
                registry.instance(InstanceId(node)).unwrap().store,
                Some(stores.log.store())
            );
            registries.push(registry);
        }
        assert!(registries.iter().all(|registry| *registry == registries[0]));
    }
}

#[test]
fn a_migration_that_could_lose_entries_is_refused() {
    let (disk, [one, two, _]) = (cluster(), ALL);
    let before = disk.bytes();
    assert_refused(start(&disk, two, 2), 78, "`EMNetChain migrate export FILE DIR...`");
    assert_refused(export(&disk, &[two]), 78, "{2} are no quorum of the voters {1, 2, 3}");
    assert_refused(export(&disk, &[one, one]), 2, "name each member once");
    assert_refused(export(&disk, &[two, "/killed/1"]), 78, "belongs to cluster");
    assert_refused(export(&disk, &[two, "/none"]), 2, "no data directory of version 0.2.0");
    let running = disk.lock(&Path::new(one).join("LOCK"), Access::Write).unwrap();
    assert_refused(export(&disk, &ALL), 78, "another process holds");
    drop(running);
    assert!(disk.bytes() == before);
}

#[test]
fn an_export_that_is_older_than_the_directory_is_refused() {
    let (disk, [one, two, three]) = (cluster(), ALL);
    // The copy of node 2 was taken while the cluster ran: its log ends where node 1 was deposed.
    let read = |dir| OldDirectory::read(&disk, Path::new(dir)).unwrap().unwrap();
    let identity = fs::read(fixture("cluster/2/identity.json")).unwrap();
    for (path, bytes) in disk.bytes().iter().filter(|(path, _)| path.starts_with(one)) {
        let path = Path::new("/early").join(path.strip_prefix(one).unwrap());
        disk.create_dir(path.parent().unwrap()).unwrap();
        write(&disk, &path, if path.ends_with("identity.json") { &identity } else { bytes });
    }
    assert!(read("/early").last() < read(two).last());
    export(&disk, &[one, "/early"]).unwrap();
    let before = disk.bytes();
    assert_refused(import(&disk, three), 78, "its log is newer than the export");
    assert!(disk.bytes() == before);
}

#[test]
fn import_refuses_backups_and_foreign_damaged_or_second_exports() {
    let (disk, [one, two, _]) = (cluster(), ALL);
    assert_refused(import(&disk, one), 2, "there is no such file");
    for backup in ["chain.backup", "../rules-2/chain.backup"] {
        write(&disk, Path::new("/export"), &fs::read(fixture(backup)).unwrap());
        assert_refused(import(&disk, one), 2, "a backup is for `restore`");
    }
    export(&disk, &ALL).unwrap();
    assert_refused(import(&disk, "/killed/1"), 78, "belongs to cluster");
    import(&disk, one).unwrap();
    export(&disk, &ALL[1..]).unwrap();
    assert_refused(import(&disk, one), 2, "no data directory of version 0.2.0");
    let mut damaged = disk.bytes().remove(Path::new("/export")).unwrap();
    damaged[100] ^= 1;
    write(&disk, Path::new("/export"), &damaged);
    assert_refused(import(&disk, two), 78, "copy the export again");
}
