//! The event stream of `/api/v1/watch`, read from a single instance.

use super::*;

#[test]
fn a_stream_sends_the_member_list_and_then_each_change_with_its_text_intact() {
    let (service, _dir) = start(&[]);
    let hostile = "\n\nid: 1\r\u{2028}\u{85}\u{1b}\"";
    let claims = json!({"chain": "blue", "sub": "\"}, data: x", "name": hostile});
    let mut ada = Player::join(service.chain(), 1, claims.clone()).unwrap();
    for mut stream in ["blue", "*"].map(|chain| watch(&service, chain, "")) {
        let [reset, joined, host, listed] = [(); 4].map(|()| stream.event().unwrap());
        assert_eq!(reset, (Some(String::new()), json!({"event": "reset", "why": "new"})));
        assert_eq!((&joined.1["name"], &joined.1["user"]), (&claims["name"], &claims["sub"]));
        assert_eq!((joined.0, host.0, &host.1["id"]), (None, None, &json!(ada.id)));
        assert!(listed.0.is_some() && listed.1["event"] == "listed");
    }
    let mut stream = watch(&service, "blue", "");
    let (id, _) = std::iter::from_fn(|| stream.event()).nth(3).unwrap();
    for data in [hostile, "two"] {
        ada.ask(json!({"msg": "SET_DATA", "data": data})).unwrap();
    }
    ada.leave().unwrap();
    for mut stream in [stream, watch(&service, "blue", &id.unwrap())] {
        assert_eq!([(); 2].map(|()| stream.expect("updated")["data"].take()), [hostile, "two"]);
        assert_eq!(stream.expect("left")["why"], "left");
        assert_eq!(stream.expect("host")["id"], Value::Null);
    }
}

#[test]
#[ignore = "slow"]
fn heartbeats_advance_the_event_id_and_key_rotation_or_drain_ends_a_stream() {
    let (service, dir) = start(&[]);
    let mut stream = watch(&service, "quiet", "");
    let [_, (listed, _)] = [(); 2].map(|()| stream.event().unwrap());
    let _busy = join(&service, 1, "busy", "ada");
    let mut beats = std::iter::from_fn(|| stream.event()).take(10);
    assert_eq!(beats.find(|(id, _)| *id != listed).unwrap().1["event"], "heartbeat");
    std::fs::write(dir.path().join("access.keys"), "k".repeat(32)).unwrap();
    service.signal("HUP");
    assert!((0..10).any(|_| stream.event().is_none()));

    let (service, _dir) = start(&[]);
    let mut stream = watch(&service, "*", "");
    command(&service, "cluster drain");
    assert!((0..10).any(|_| stream.event().is_none()));
    assert_eq!(watch(&service, "*", "").status, 503);
}

#[test]
fn streams_are_limited_so_that_health_checks_still_get_a_connection() {
    let dir = TempDir::new().unwrap();
    let flags = ["--access-keys-file", &keys_file(dir.path())];
    let service = Service::start_with_files_max(&dir.path().join("data"), 128, &flags);
    service.wait_ready();
    let mut streams = Vec::from_iter((0..20).map(|_| watch(&service, "blue", "")));
    streams.retain(|stream| stream.status != 503);
    let _idle =
        Vec::from_iter((0..40).map(|_| std::net::TcpStream::connect(service.address("HTTP"))));
    assert_eq!((streams.len(), service.get("/readyz").0), (8, 200));
    service.expect_metric("emnetchain_watch_requests_total{outcome=\"full\"}", 12.0);
    command(&service, "chain close blue");
    for mut stream in streams {
        drop(["reset", "listed", "closed"].map(|name| stream.expect(name)));
    }
    service.expect_metric("emnetchain_watch_streams", 0.0);
}
