//! A definite error means that nothing happened, and only a fault leaves an outcome unknown
//! (`deploy/http.md`, "The outcome of a change").

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    thread,
};

use super::*;
use crate::support::{Finish as _, backend::HttpConnection, cluster::Cluster};

fn first_write(host: &Player) -> Value {
    let epoch: u64 = host.id[1..].parse().unwrap();
    json!({"msg": "SET_STATE", "epoch": epoch, "version": 0, "data": "aG9zdA=="})
}

#[test]
fn the_retry_of_a_hosts_change_succeeds_and_undoes_nothing_that_the_back_end_did_since() {
    let (service, _dir) = start(&[]);
    let mut host = join(&service, 1, "game", "ada").unwrap();
    let lost_answer = host.ask(first_write(&host)).unwrap();
    let service = service.kill_and_restart();
    service.wait_ready();
    let write = json!({"chain": "game", "version": lost_answer["version"], "data": "bGF0ZXI="});
    let later = call(&service, "/state", &write);
    let mut host = join(&service, 1, "game", "ada").unwrap();
    assert_eq!(host.ask(first_write(&host)).unwrap(), lost_answer);
    assert_eq!(call(&service, "/state?chain=game", &Value::Null), later);

    let close = json!({"msg": "CLOSE", "id": 2, "closed": true});
    let lost_answer = host.exchange(&close, "DONE").unwrap();
    command(&service, "chain open game");
    let mut host = join(&service, 1, "game", "ada").unwrap();
    assert_eq!(host.exchange(&close, "DONE").unwrap(), lost_answer);
    assert_eq!(call(&service, "?chain=game", &Value::Null).1["closed"], false);
}

#[test]
fn every_write_gets_a_definite_and_correct_response_during_leadership_transfers() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(&["--access-keys-file", &keys_file(dir.path())]);
    let (is_over, written) = (AtomicBool::new(false), AtomicUsize::new(0));
    let write_on = |id: usize| {
        let mut version = json!(0);
        // The bound ends this thread if the other thread fails.
        for _ in (0..20_000).take_while(|_| !is_over.load(Relaxed)) {
            let write = json!({"chain": format!("room{id}"), "version": version, "data": ""});
            let mut connection = HttpConnection::open(cluster.at(id).address("HTTP")).unwrap();
            match connection.call("/state", &write).unwrap() {
                (200, mut answer) => {
                    version = answer["version"].take();
                    written.fetch_add(1, Relaxed);
                }
                // If the refused write had taken effect, the next write would be a conflict.
                (503, _) => {}
                other => panic!("{other:?}"),
            }
        }
    };
    thread::scope(|scope| {
        cluster.ids().for_each(|id| drop(scope.spawn(move || write_on(id))));
        for _ in 0..4 {
            let before = written.load(Relaxed);
            eventually("writes succeed", || (written.load(Relaxed) > before + 9).then_some(()));
            eventually("another instance leads", || {
                (run(cluster.at(1), &["cluster", "transfer-leader"]).0 == 0).then_some(())
            });
        }
        is_over.store(true, Relaxed);
    });
}

#[test]
fn a_replaced_member_is_announced_as_removed_and_evicts_no_ban() {
    let (service, _dir) = start(&[]);
    let mut host = join(&service, 1, "game", "host").unwrap();
    let claims = json!({"chain": "game", "sub": "ada", "emnet": {"exclusive": true}});
    let seat = |number| Player::join(service.chain(), number, claims.clone());
    // These 128 bans fill the room's list of removals.
    for number in 100..228 {
        let cheat = join(&service, number, "game", &format!("cheat{number}")).unwrap();
        let removal = json!({"name": "game", "member": cheat.id, "ban_seconds": 600});
        let mut operator = HttpConnection::open(service.address("HTTP")).unwrap();
        operator.send("POST /api/v1/chain/remove", &service.admin_token(), &removal).unwrap();
        assert_eq!(operator.receive().unwrap().0, 200);
        assert_eq!(host.hear("REMOVED").unwrap()["nodes"], json!([cheat.id]));
    }
    let mut older = seat(2).unwrap();
    let mut newer = seat(3).unwrap();
    assert_eq!(older.hear("ERROR").unwrap()["code"], "REPLACED");
    assert_eq!(host.hear("REMOVED").unwrap()["nodes"], json!([older.id]));
    let mut late = join(&service, 4, "game", "late").unwrap();
    while !late.hear("REMOVED").unwrap()["nodes"].as_array().unwrap().contains(&json!(older.id)) {}
    let room = call(&service, "?chain=game", &Value::Null).1;
    assert_eq!(room["bans"].as_array().unwrap().len(), 128);

    // Banning the replaced member's id bans its user, and so removes the newer node too.
    let ban = json!({"chain": "game", "member": older.id, "seconds": 60});
    assert_eq!(call(&service, "/ban", &ban).0, 200);
    assert_eq!(newer.hear("ERROR").unwrap()["code"], "REMOVED");
    assert_eq!([2, 5].map(|number| seat(number).unwrap_err()), ["REPLACED", "REMOVED"]);
}

#[test]
fn a_backup_that_is_restored_twice_reuses_no_id_epoch_or_version() {
    let (mut service, dir) = start(&[]);
    let flags = ["--access-keys-file", &keys_file(dir.path())];
    let mut highest = 0;
    // The second backup is of a restored cluster.
    for generation in ["first", "second"] {
        let backup = dir.path().join(generation);
        command(&service, &format!("backup {}", backup.display()));
        for copy in ["a", "b"] {
            let data = backup.with_extension(copy);
            let output =
                program().arg("restore").arg(&backup).arg("--data-dir").arg(&data).finish();
            assert!(output.status.success(), "{output:?}");
            service = Service::start(&data, &flags);
            service.wait_ready();
            let mut host = join(&service, generation.len() as u32, generation, copy).unwrap();
            let write = first_write(&host);
            let id = write["epoch"].as_u64().unwrap();
            let version = host.ask(write).unwrap()["version"].as_u64().unwrap();
            assert!(highest < id && id < version && version < 1 << 53, "{highest} {id} {version}");
            highest = version;
        }
    }
}
