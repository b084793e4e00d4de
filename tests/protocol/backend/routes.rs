//! The routes and commands for one room.

use super::*;

#[test]
fn a_room_without_members_can_be_given_a_state_listed_and_dropped() {
    let (service, dir) = start(&[]);
    let file = dir.path().join("state");
    std::fs::write(&file, "round\n1").unwrap();
    let write = format!("chain set-state blue {}", file.display());
    let version = command(&service, &write);
    assert_eq!(command(&service, "chain state blue"), "round\n1");
    assert!(run(&service, &Vec::from_iter(write.split(' '))).1.contains("has changed"));
    assert_ne!(command(&service, &format!("{write} --if-version {}", version.trim())), version);
    command(&service, "chain close blue");
    assert_eq!(join(&service, 1, "blue", "ada").unwrap_err(), "ROOM_CLOSED");
    assert!(command(&service, "explain 127.0.0.1:1").contains("rejected: the room is closed"));
    assert!(command(&service, "chain list").contains("\nblue "));
    assert!(command(&service, "chain show blue").contains("room: closed"));
    command(&service, "chain drop blue");
    assert!(!command(&service, "chain list").contains("blue"));
    assert_eq!(command(&service, "chain state blue"), "");
    join(&service, 1, "blue", "ada").unwrap();
}

#[test]
fn bans_are_listed_extended_and_lifted() {
    let (service, _dir) = start(&[]);
    let [mut ada, bob] =
        [(1, "ada"), (2, "bob")].map(|(n, user)| join(&service, n, "blue", user).unwrap());
    assert!(command(&service, "chain members blue").contains("host  ada"));
    let first = call(&service, "?chain=blue&limit=1", &Value::Null).1;
    let rest = call(&service, &format!("?chain=blue&from={}", first["next"]), &Value::Null).1;
    assert_eq!((&rest["members"][0]["user"], &rest["next"]), (&json!("bob"), &Value::Null));

    ada.ask(json!({"msg": "REMOVE", "node": bob.id, "reason": "\u{1b}[2J", "ban": 60})).unwrap();
    assert!(command(&service, "chain bans blue").contains("bob   \u{fffd}[2J"));
    command(&service, "chain ban blue eve --for 1min");
    command(&service, "chain ban blue eve --for 1h --reason spam");
    let bans: Value = command(&service, "chain bans blue --json").parse().unwrap();
    assert!(bans["bans"][1]["seconds"].as_u64() > Some(3000), "{bans}");
    for (number, user) in [(3, "bob"), (4, "eve")] {
        assert_eq!(join(&service, number, "blue", user).unwrap_err(), "REMOVED");
        command(&service, &format!("chain unban blue {user}"));
        join(&service, number, "blue", user).unwrap();
    }
    assert!(command(&service, "explain 127.0.0.4:1").contains("an operator banned it"));
    command(&service, &format!("chain ban blue --member {} --for 0s", ada.id));
    assert_eq!(ada.hear("nothing").unwrap_err(), "REMOVED");
    let late = Player::join(service.chain(), 1, json!({"chain": "blue", "sub": "ada", "exp": 1}));
    assert_eq!(late.unwrap_err(), "REMOVED", "a sleeper is told, also when its token has expired");
}

#[test]
fn a_bad_request_says_why_and_changes_nothing() {
    let (service, _dir) = start(&[]);
    let ban = |user: &str, seconds: u64| json!({"chain": "a", "user": user, "seconds": seconds});
    let state = |data: &str| json!({"chain": "a", "version": 0, "data": data});
    for (path, body, status, word) in [
        ("", Value::Null, 400, "chain"),
        ("?chain=", Value::Null, 400, "1 to 64"),
        ("/close", json!({"chain": "*"}), 400, "1 to 64"),
        ("/state", state("?"), 400, "base64"),
        ("/state", state(&"A".repeat(21_848)), 413, "state is over its limit of 16384"),
        ("/ban", ban("a\n", 1), 400, "printable"),
        ("/ban", ban("a", u64::MAX), 413, "ban is over its limit of 24 hours"),
        ("/unban", json!({"chain": "a"}), 400, "one of"),
    ] {
        let (found, answer) = call(&service, path, &body);
        assert!(found == status && answer["error"].to_string().contains(word), "{found} {answer}");
    }
    assert_eq!(watch(&service, "a", "nonsense").status, 400);
    assert_eq!(service.metric("emnetchain_rooms"), 0.0);
}

#[test]
fn changed_access_keys_and_a_failed_reload_show_in_the_metrics() {
    let (service, dir) = start(&[]);
    let checksum = || service.metric("emnetchain_access_checksum");
    let before = eventually("it is exported", || Some(checksum()).filter(|it| *it > 0.0));
    for (keys, has_failed) in
        [("https://login.example/.well-known/jwks.json", true), (&"k".repeat(32), false)]
    {
        std::fs::write(dir.path().join("access.keys"), keys).unwrap();
        service.signal("HUP");
        service.expect_metric("emnetchain_reload_failed", has_failed.into());
        assert_eq!(checksum() == before, has_failed);
    }
}

#[test]
#[ignore = "long"]
fn the_relay_allocation_of_a_removed_member_ends_within_a_minute() {
    let (service, _dir) = start(&[]);
    let mut players =
        [(1, "ada"), (2, "eve")].map(|(n, user)| join(&service, n, "blue", user).unwrap());
    let _sockets = players.each_mut().map(|player| {
        let grant =
            player.exchange(&json!({"msg": "RELAY", "part": "head", "link": 1}), "RELAY").unwrap();
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.connect(("127.0.0.1", grant["port"].as_u64().unwrap() as u16)).unwrap();
        socket.set_read_timeout(Some(crate::support::PATIENCE)).unwrap();
        let [user, pass] = ["user", "pass"].map(|key| grant[key].as_str().unwrap());
        turn::Signer::new(user, pass).ask(turn::Ask::Allocate, |request| {
            let mut response = [0; 1500];
            socket.send(request).unwrap();
            let length = socket.recv(&mut response).unwrap();
            response[..length].to_vec()
        });
        socket
    });
    let count = || service.metric("emnetchain_relay_allocations{transport=\"udp\"}");
    assert_eq!(count(), 2.0);
    command(&service, "chain ban blue eve");
    let pauses = (0..60).map(|_| std::thread::sleep(std::time::Duration::from_secs(1)));
    assert_eq!(pauses.map(|()| count()).find(|count| *count < 2.0), Some(1.0));
}
