//! Each way to leave. The registry's own tests have the loss of an instance, which takes 30 s.

use super::*;

impl Scene {
    fn join_with_grace(&self, number: u16, name: &str, room: &str, grace_ms: u32) -> Visitor {
        let identify = r#""msg":"IDENTIFY""#;
        let lines = greeting(number, name, room, json!({}))
            .replace(identify, &format!(r#"{identify},"grace":{grace_ms}"#));
        let visitor = Visitor::send(self.cluster.at(1), &lines);
        assert_eq!(visitor.answer["grace"], true);
        visitor
    }
}

#[test]
fn a_player_that_has_left_by_itself_is_found_with_the_cause() {
    let scene = Scene::start(&[]);
    drop(scene.join(1, "crasher", "blue", json!({})));
    let mut leaver = scene.join(2, "leaver", "blue", json!({}));
    leaver.exchange("{\"msg\":\"LEAVE\"}\n", "BYE");
    for text in ["leaver", leaver.id(), &Member(2).head()] {
        let found = scene.expect(text, ["left", "left"], "blue", "announced that it was leaving");
        assert_eq!([&found["name"], &found["id"]], ["leaver", leaver.id()]);
    }
    let _runs = ["one", "two"].map(|key| scene.join(3, "phoenix", "red", json!({"key": key})));
    scene.expect("phoenix", ["left", "restarted"], "red", "its program restarted");
    scene.expect("phoenix", ["member", "connected"], "red", "");
    let first = scene.join(4, "mover", "duel~2~", json!({}));
    let other = scene.join(5, "other", "duel~2~", json!({})).answer["chain"].clone();
    assert_eq!(first.answer["chain"], other);
    let second = scene.join(6, "third", "duel~2~", json!({}));
    let _moved = scene.join(4, "mover", second.answer["chain"].as_str().unwrap(), json!({}));
    scene.expect("mover", ["left", "moved"], other.as_str().unwrap(), "another room of its pool");
    scene.expect("crasher", ["left", "disconnected"], "blue", "ended without a goodbye");
    assert_eq!(scene.find("crasher")["results"].as_array().unwrap().len(), 1);
}

#[test]
fn a_removed_player_is_found_with_who_removed_it_and_so_is_its_return() {
    let scene = Scene::start(&[]);
    let mut host = scene.join(1, "host", "blue", json!({}));
    let moderates = json!({"chain": "blue", "sub": "mod", "emnet": {"moderate": true}});
    let mut moderator = scene.join(2, "moderator", "blue", access(moderates));
    let [ada, bob, eve] = [(3, "ada"), (4, "bob"), (5, "eve")]
        .map(|(number, name)| scene.join(number, name, "blue", json!({})));
    host.remove(&ada, 0);
    let found = scene.expect("ada", ["left", "removed"], "blue", "the host removed it");
    assert_eq!(found["message"], "spam");
    let explained = scene.operate(&["explain", &Member(3).head()]);
    assert!(explained.contains("it left its room: the host removed it\n"), "{explained}");
    scene.knock(3, "ada", "blue", json!({}));
    scene.expect("ada", ["refused", "removed"], "blue", "the host removed it");
    moderator.remove(&bob, 60);
    scene.expect("bob", ["left", "banned"], "blue", "a moderator banned it");
    scene.operate(&["room", "remove", "blue", eve.id()]);
    assert!(scene.operate(&["room", "find", "eve"]).contains("an operator "));

    let exclusive = access(json!({"chain": "red", "sub": "u-1", "emnet": {"exclusive": true}}));
    let _tabs = [(6, "old tab"), (7, "new tab")]
        .map(|(number, name)| scene.join(number, name, "red", exclusive.clone()));
    scene.expect("old tab", ["left", "replaced"], "red", "a newer node of its user");
    scene.knock(6, "old tab", "red", exclusive);
    scene.expect("old tab", ["refused", "replaced"], "red", "a newer node of its user");
    scene.give_token("blue");
    scene.expect("host", ["left", "token_changed"], "blue", "the room got a new token");
    scene.operate(&["room", "drop", "red"]);
    scene.expect("new tab", ["left", "room_dropped"], "red", "an operator dropped the room");
}

#[test]
fn an_evicted_or_displaced_player_is_found() {
    let scene = Scene::start(&["--clients-max", "2"]);
    drop(scene.join(1, "sleeper", "duel~1", json!({})));
    scene.expect("sleeper", ["left", "disconnected"], "duel~1", "");
    let _newcomer = scene.join(2, "player 2", "duel~1", json!({}));
    scene.expect("sleeper", ["left", "seat_taken"], "duel~1", "a newcomer took its seat");
    let _more = [3, 4].map(|n| scene.join(n, &format!("player {n}"), "blue", json!({})));
    let evicted = eventually("one is evicted", || {
        let report = scene.find("player");
        report["results"].as_array()?.iter().find(|it| it["reason"] == "evicted").cloned()
    });
    assert!(evicted["says"].as_str().unwrap().contains("--clients-max"), "{evicted}");
}

#[test]
fn a_player_that_sleeps_or_outstays_its_grace_is_found() {
    let scene = Scene::start(&[]);
    let _sleeper = scene.join(1, "sleeper", "blue", json!({"caps": ["probe"]}));
    let mut neighbour = scene.join(2, "neighbour", "blue", json!({}));
    let link = neighbour.exchange("", "CONNECT")["link"].clone();
    let report = json!({"msg": "LOST", "part": "tail", "link": link});
    writeln!(neighbour.stream.get_mut(), "{report}").unwrap();
    drop(scene.join_with_grace(3, "commuter", "red", 4000));
    scene.expect("sleeper", ["left", "unresponsive"], "blue", "stopped answering");
    scene.expect("commuter", ["left", "disconnected"], "red", "within its grace of 4");
}

#[test]
fn an_absent_player_whose_sockets_another_has_taken_is_found() {
    let scene = Scene::start(&["--resume-grace", "1s"]);
    drop(scene.join_with_grace(1, "holder", "blue", 30_000));
    let sockets = json!({"head": Member(1).head(), "tail": Member(1).tail()});
    // Until the resume grace is over, a newcomer gets placeholders instead of the sockets.
    let mut number = 1;
    eventually("a newcomer takes the sockets", || {
        number += 1;
        scene.join(number, "heir", "red", sockets.clone());
        (scene.find("holder")["results"][0]["kind"] == "left").then_some(())
    });
    scene.expect("holder", ["left", "socket_taken"], "blue", "took one of its sockets");
}
