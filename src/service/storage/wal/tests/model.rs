//! Compares the log with an in-memory model under random calls, kills and power cuts.

use super::*;
use crate::storage::sim_disk::{SimDisk, Survives, TestRng};

const RUNS: u64 = 40;
const STEPS: u64 = 60;

/// `EMNETCHAIN_TEST_SEED=n cargo test --lib wal::tests::model -- --ignored` runs one seed.
#[tokio::test]
#[ignore = "slow"]
async fn random_calls_kills_and_power_cuts_do_what_the_model_does() {
    let only = std::env::var("EMNETCHAIN_TEST_SEED").ok().and_then(|seed| seed.parse().ok());
    let seeds = only.map_or(0..RUNS, |seed| seed..seed + 1);
    for seed in seeds {
        let run = tokio::spawn(run(seed));
        assert!(run.await.is_ok(), "replay with EMNETCHAIN_TEST_SEED={seed}");
    }
}

async fn run(seed: u64) {
    let mut rng = TestRng::from_seed(seed);
    let mut disk = SimDisk::new(1);
    let mut store = open(disk.share(), &sim_dir(), false).unwrap();
    let mut model = Model::default();
    let mut term = 1;
    for _ in 0..STEPS {
        match rng.under(12) {
            0..=5 => {
                let mut answers = Vec::new();
                for _ in 0..=rng.under(4) {
                    let new = entries(&mut rng, term, model.end());
                    model.entries.extend(new.clone());
                    answers.push(append_later(&mut store, new).await.unwrap());
                    assert_eq!(store.last(), model.last(), "readable on return");
                }
                for answer in answers {
                    answer.await.unwrap().unwrap();
                }
            }
            6 => {
                let kept = rng.under(model.entries.len() as u64 + 1);
                model.entries.truncate(usize::try_from(kept).unwrap());
                store.truncate_after(model.last()).await.unwrap();
                term += 1;
            }
            7 if !model.entries.is_empty() => {
                let number = rng.under(model.entries.len() as u64);
                let upto = model.entries[usize::try_from(number).unwrap()].log_id;
                model.purge(upto);
                store.purge(upto).await.unwrap();
            }
            8 if rng.under(4) == 0 => {
                let ahead = log_id(term, model.end() + rng.under(20));
                model.purge(ahead);
                store.purge(ahead).await.unwrap();
            }
            9 => {
                term += 1;
                model.vote = Some(Vote::new(term, rng.under(3)));
                store.save_vote(&model.vote.unwrap()).await.unwrap();
            }
            10 => {
                drop(store);
                store = open(disk.share(), &sim_dir(), true).unwrap();
            }
            11 => {
                drop(store);
                let survives = [Survives::Nothing, Survives::Everything, Survives::Sectors]
                    [rng.under(3) as usize];
                disk = disk.after_power_cut(survives, &mut rng);
                store = open(disk.share(), &sim_dir(), true).unwrap();
            }
            _ => {}
        }
        assert_eq!(Model::of(&mut store).await.unwrap(), model);
    }
    assert_eq!(Model::of_every_way(&mut store).await.unwrap(), model);
}

fn entries(rng: &mut TestRng, term: u64, first: u64) -> Vec<Entry> {
    let size = usize::try_from(rng.under(300)).unwrap();
    (first..first + 1 + rng.under(8)).map(|index| entry(term, index, size)).collect()
}
