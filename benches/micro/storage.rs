//! Times the storage layer alone on a real disk, at several registry sizes: appending to the Raft
//! log, writing the image, starting, and building a snapshot. See `benches/README.md`.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on ends")]

#[path = "../support/entries.rs"]
mod entries;
#[path = "../support/protocol.rs"]
#[expect(dead_code, reason = "the other benchmark uses the rest")]
mod protocol;
#[path = "../support/report.rs"]
#[expect(dead_code, reason = "the other benchmark uses all of it")]
mod report;

use std::{path::Path, time::Duration};

use emnetchain_common::base::clock;
use emnetchain_service::{
    storage::{
        Stores, fault,
        raft_types::{Entry, LeaderId, LogId, Vote},
    },
    telemetry::metrics::Metrics,
};
use entries::{ENTRY, INSTANCE};
use futures_util::stream;
use openraft::{
    EntryPayload, RaftSnapshotBuilder as _,
    storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _},
};
use report::{Table, milliseconds, whole};
use tokio::sync::mpsc;

const LEADER: LeaderId = LeaderId { term: 1, node_id: INSTANCE.0 };

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut table = Table::new(&["step", "clients", "ms", "ns each", "bytes each"]);
    for clients in [10_000, 100_000, 1_000_000] {
        for (step, took, bytes) in measure(clients).await {
            let each = |all: f64| whole(all / clients as f64);
            table.row(vec![
                step.to_owned(),
                whole(clients as f64),
                milliseconds(took.as_secs_f64() * 1e3),
                each(took.as_secs_f64() * 1e9),
                bytes.map_or_default(|bytes| each(bytes as f64)),
            ]);
        }
    }
    table.print();
}

/// Returns the name of each step, its time, and the bytes that it left on the disk.
async fn measure(clients: usize) -> [(&'static str, Duration, Option<i64>); 4] {
    let (directory, metrics) = (tempfile::tempdir().unwrap(), Metrics::new());
    let proposals = [entries::start()].into_iter().chain((0..clients / ENTRY).map(entries::entry));
    let entries = (0..).zip(proposals).map(|(index, proposal)| Entry {
        log_id: LogId::new(LEADER, index),
        payload: EntryPayload::Normal(proposal),
    });
    let entries: Vec<Entry> = entries.collect();
    let mut stores = open(directory.path(), &metrics);
    stores.log.save_vote(&Vote::new_committed(LEADER.term, LEADER.node_id)).await.unwrap();

    let (log, ()) = timed(async {
        for entry in &entries {
            stores.log.blocking_append([entry.clone()]).await.unwrap();
        }
    })
    .await;
    let (image, ()) = timed(async {
        let committed = entries.into_iter().map(|entry| Ok((entry, None)));
        stores.machine.apply(stream::iter(committed)).await.unwrap();
        close(stores).await;
    })
    .await;
    let (start, mut stores) = timed(async { open(directory.path(), &metrics) }).await;
    assert_eq!(stores.view.read(|registry| registry.totals().links), clients as u64 - 1);
    let (snapshot, built) =
        timed(stores.machine.get_snapshot_builder().await.build_snapshot()).await;
    assert_eq!(built.unwrap().snapshot.records(), clients as u64);
    close(stores).await;
    [
        ("log, a sync for each entry", log, Some(metrics.log_bytes.get())),
        ("apply, until the image is durable", image, Some(metrics.image_bytes.get())),
        ("start", start, None),
        ("snapshot, with its pauses", snapshot, Some(metrics.snapshot_bytes.get())),
    ]
}

/// Opens the stores. The effects of applied entries are discarded, since there are no sessions.
fn open(directory: &Path, metrics: &Metrics) -> Stores {
    let ((effects, _), (faults, _)) = (mpsc::channel(1), fault::channel());
    Stores::open(directory, INSTANCE, None, effects, metrics, &faults).unwrap()
}

async fn close(stores: Stores) {
    let mut image = stores.image.clone();
    drop(stores);
    image.ended().await;
}

async fn timed<T>(step: impl Future<Output = T>) -> (Duration, T) {
    let began = clock::now();
    let result = step.await;
    (clock::now() - began, result)
}
