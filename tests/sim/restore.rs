//! The restore scenario (R4): all instances are lost, and a new cluster is built from an older
//! backup. The watcher must be told of the restore, and must rebuild the new registry.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::{
    cluster::membership::change::Change,
    storage::{self, raft_types::Member},
};
use tempfile::TempDir;

use crate::{
    disk::ROOT,
    outages::{Node, Room},
    sim_client::SimClient,
    world::World,
};

/// The time in which the probers write enough log entries to trigger a snapshot.
pub(crate) const SNAPSHOT_MS: u64 = 10_000;

/// The instance that is restored from the backup.
pub(crate) const RESTORED: InstanceId = InstanceId(4);

fn member(id: InstanceId) -> Member {
    Member::at(format!("instance-{}:1", id.0))
}

async fn join(number: usize, room: &mut Room, world: &mut World) {
    room.nodes.push(Node::new(SimClient::new_v2(number)));
    room.run_for_ms(world, SNAPSHOT_MS).await;
}

fn copy_onto(disk: &dyn storage::Disk, from: &Path, to: &Path) {
    disk.create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_onto(disk, &from, &to);
        } else {
            let file = disk.create(&to).unwrap();
            file.write_at(&fs::read(from).unwrap(), 0).and_then(|()| file.sync()).unwrap();
        }
    }
    disk.sync_dir(to).unwrap();
}

/// Kills all instances, restores a backup and starts the new instance. The production code restores
/// only to real files, so the result is copied from a temporary directory onto the simulated disk.
pub(crate) fn restore(backup: &[u8], world: &mut World) {
    world.ids().into_iter().for_each(|id| _ = world.crash(id));
    let dir = TempDir::new().unwrap();
    let [file, data] = ["backup", "data"].map(|name| dir.path().join(name));
    fs::write(&file, backup).unwrap();
    let restored = storage::restore(&file, &data, RESTORED, member(RESTORED)).unwrap();
    world.shared.cluster = restored.identity.cluster;
    world.shared.members = BTreeMap::from([(RESTORED, member(RESTORED))]);
    world.oracle.on_restore();
    world.create_instance(RESTORED);
    copy_onto(&*world.instances[&RESTORED].disk().open().1, &data, Path::new(ROOT));
    world.start(RESTORED);
}

pub(crate) async fn play(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let mut room = Room::default();
    join(1, &mut room, world).await;
    join(3, &mut room, world).await;
    let backup = world.instances[&InstanceId(1)].disk().newest_snapshot();
    // Client 2 joins after the backup, so the watcher knows a member that the backup lacks. Neither
    // client 2 nor client 3, which is in the backup, returns after the restore.
    join(2, &mut room, world).await;
    room.nodes.truncate(1);
    restore(&backup, world);

    world.wait_for(Duration::from_secs(10), |world| world.instances[&RESTORED].is_serving()).await;
    for number in [4, 5] {
        let instance = world.add_instance();
        world.instances[&RESTORED].spawn(|cluster| async move {
            cluster.change(Change::Add { instance, member: member(instance) }).await.unwrap();
        });
        join(number, &mut room, world).await;
    }
    let agreed = world.oracle.watcher_agreed_with();
    if agreed.len() < 3 {
        world.oracle.fail(format!("too little has happened: the watcher was only at {agreed:?}"));
    }
}
