//! Compares the replay, record by record, with results recorded from version 0.2.0.

use super::*;
use crate::{
    fuzz::Target,
    registry::Rules,
    storage::legacy::{
        self, convert,
        rules::Replay,
        types::{self, Dataset, Proposal, decode},
    },
};

/// Proposals, and the registry that the library of 0.2.0 had after applying them.
type Trace = Vec<(Vec<Proposal>, Dataset)>;

fn traces() -> impl Iterator<Item = (PathBuf, Trace)> {
    let mut paths = files::list(&RealDisk, &fixture("")).unwrap();
    paths.retain(|path| path.extension().is_some_and(|it| it == "trace"));
    assert!(!paths.is_empty());
    paths.into_iter().map(|path| (path.clone(), decode(&fs::read(path).unwrap()).unwrap()))
}

#[test]
fn the_replay_matches_the_traces_of_version_0_2_0() {
    for (path, trace) in traces() {
        let mut replay = Replay::new(Dataset::default());
        for (step, (proposals, expected)) in trace.into_iter().enumerate() {
            proposals.into_iter().for_each(|proposal| replay.apply(proposal));
            assert_eq!(replay.image, expected, "{path:?}, step {step}");
            if step % 7 == 0 {
                replay = Replay::new(expected); // as from a snapshot
            }
        }
    }
}

#[test]
fn every_registry_is_converted_with_all_its_records_and_links() {
    let (mut faults, mut count) = (Vec::new(), 0);
    for (path, trace) in traces() {
        for (step, (_, image)) in trace.into_iter().enumerate() {
            count += 1;
            let mut kept = image.records.clone();
            kept.retain(|_, it| !matches!(it, types::Record::Client(client) if client.is_out));
            let is_same = |new: &Registry| {
                let is_kept = |(serial, old): (_, &types::Record)| {
                    new.dataset().records.get(serial) == convert::record(old.clone()).as_ref()
                };
                kept.iter().map(|(serial, old)| (*serial, old)).all(is_kept)
            };
            let outcome =
                convert::registry(image).and_then(|new| new.check().map(|()| is_same(&new)));
            if outcome != Ok(true) {
                faults.push(format!("{path:?}, step {step}: {outcome:?}\n{kept:?}"));
            }
        }
    }
    faults.sort_by_key(String::len);
    assert!(
        faults.is_empty(),
        "{} of {count}:\n{}",
        faults.len(),
        faults[..faults.len().min(20)].join("\n")
    );
}

#[test]
fn a_directory_holds_what_version_0_2_0_read_from_it() {
    for name in ["terminated/1", "killed/1", "cluster/1", "cluster/2", "cluster/3"] {
        let old = OldDirectory::read(&RealDisk, &fixture(name)).unwrap().unwrap();
        let backup = fs::read(fixture(name).with_extension("backup")).unwrap();
        let (image, at, _) = legacy::snapshot::read(&backup[..], None).unwrap();
        assert!(old.snapshot.as_ref().is_none_or(|(_, last, _)| *last < old.last()), "{name}");
        assert_eq!((old.image, old.at), (image, at), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_instance_keeps_its_cluster_id_and_is_migrated_once() {
    crate::base::runtime::follow_seed(1);
    let disk = disk_with(&["killed/1"]);
    let old = OldDirectory::read(&disk, Path::new("/killed/1")).unwrap().unwrap();
    let first = start(&disk, "/killed/1", 1).unwrap();
    assert_eq!(first.cluster, old.identity.cluster);
    let registry = first.view.read(Clone::clone);
    assert_eq!((records(&registry), registry.rules()), (expected("killed/1.backup"), Rules::FIRST));
    assert_eq!(registry.instance(InstanceId(1)).unwrap().store, Some(first.log.store()));
    let second = start(&disk.after_kill(), "/killed/1", 1).unwrap();
    assert!(registry.history().is_some() && second.view.read(Clone::clone) == registry);
}

/// Fuzzes the replay with malformed data that has passed the checksums.
#[test]
fn fuzz_records_and_proposals() {
    let trace = fs::read(fixture("rules.trace")).unwrap();
    let (mut rest, mut corpus) =
        (postcard::take_from_bytes::<usize>(&trace).unwrap().1, Vec::new());
    while let Ok((_, after)) = postcard::take_from_bytes::<(Vec<Proposal>, Dataset)>(rest) {
        corpus.push(rest[..rest.len() - after.len()].to_vec());
        rest = after;
    }
    // The memory limit allows for serde, which preallocates up to 1 MiB for a list.
    Target::new("legacy", 4 << 20).with(corpus).run(2000, |input, _| {
        let Ok((proposals, image)) = decode::<(Vec<Proposal>, Dataset)>(input) else {
            return false;
        };
        let mut replay = Replay::new(image);
        proposals.into_iter().for_each(|proposal| replay.apply(proposal));
        convert::registry(replay.image).is_ok()
    });
}
