//! Clients close, half-close or reset their connections in every state. Others must be unaffected.

use tempfile::TempDir;

use super::honest::{expect_linked, waiting};
use crate::support::{Client, Member, Service, eventually, reconnect, repaired, told};

const ASKS: &str = "emnetchain_asks";
const CLIENTS: &str = "emnetchain_clients";

/// Runs `act`, and waits until the service has applied a new Raft entry.
fn until_applied<T>(service: &Service, act: impl FnOnce() -> T) -> T {
    let applied = "emnetchain_raft_applied_index";
    let before = service.metric(applied);
    let result = act();
    eventually("an entry is applied", || (service.metric(applied) > before).then_some(()));
    result
}

#[test]
fn a_client_that_disconnects_in_the_middle_of_its_request_leaks_nothing() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let open_files = service.open_files();
    let message = Member(1).connect();
    for cut in [0, 1, message.len() / 2, message.len() - 1] {
        for address in [service.chain(), service.repair()] {
            let [reset, closed, half_closed] =
                [(); 3].map(|()| Client::say(address, &message[..cut]));
            reset.reset();
            drop(closed);
            half_closed.half_close();
            let mut half_closed = half_closed;
            half_closed.expect_end();
        }
    }
    for listener in ["chain", "repair"] {
        let name = format!("emnetchain_connections{{listener=\"{listener}\"}}");
        service.expect_metric(&name, 0.0);
    }
    service.expect_metric(CLIENTS, 0.0);
    service.expect_no_leak(&open_files);
}

/// Either side of a link or of a repair, or both sides, may half-close after sending the request.
#[test]
fn a_half_closed_client_and_its_partner_both_get_their_answers() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut members = (1..).map(Member);
    let mut tip = (Member(0), waiting(&service, Member(0)));
    // In the last round both clients are half-closed, the tip since the previous round.
    for [early, late] in [[true, false], [false, true], [false, true]] {
        if early {
            until_applied(&service, || tip.1.half_close());
        }
        let member = members.next().unwrap();
        let mut client = Client::say(service.chain(), member.connect());
        if late {
            client.half_close();
        }
        expect_linked((tip.0, &mut tip.1), (member, &mut client));
        tip = (member, client);
    }
    let [a, b] = ["10.0.0.1:1000", "10.0.0.2:1000"];
    for (id, [early, late]) in ["1", "2", "3"].iter().zip([[true, false], [false, true], [true; 2]])
    {
        let mut first = until_applied(&service, || Client::say(service.repair(), reconnect(id, a)));
        if early {
            until_applied(&service, || first.half_close());
        }
        let mut second = Client::say(service.repair(), reconnect(id, b));
        if late {
            second.half_close();
        }
        assert_eq!((first.rest(), second.rest()), (repaired(b), repaired(a)), "{early} {late}");
    }
}

/// The reset withdraws the client's request, so the next two clients are linked with each other.
#[test]
fn a_client_that_resets_while_waiting_is_not_announced_as_a_partner() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    waiting(&service, Member(1)).reset();
    service.expect_metric(CLIENTS, 0.0);
    service.expect_metric(ASKS, 0.0);
    next_two_are_linked(&service);
}

/// A newcomer waits for the missing tip, and can meanwhile be linked with the next newcomer. It is
/// linked with the tip when the tip reconnects.
#[test]
fn a_tip_that_resets_is_not_announced_as_a_partner_until_it_returns() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut first = waiting(&service, Member(1));
    let mut tip = waiting(&service, Member(2));
    expect_linked((Member(1), &mut first), (Member(2), &mut tip));
    tip.reset();
    service.expect_metric(ASKS, 0.0);
    let mut third = waiting(&service, Member(3));
    third.expect_silence();
    let mut fourth = Client::say(service.chain(), Member(4).connect());
    assert_eq!(third.object(), told("head", &Member(4).tail()));
    assert_eq!(fourth.object(), told("tail", &Member(3).head()));
    third.expect_silence();
    let mut tip = Client::say(service.chain(), Member(2).connect());
    assert_eq!(tip.rest(), told("tail", &Member(1).head()) + &told("head", &Member(3).tail()));
    assert_eq!(third.rest(), told("tail", &Member(2).head()));
}

/// An exited client sends a FIN, just like a half-closed client. So the service writes to it before
/// its partner. Its kernel replies with a reset, and the partner never gets its address.
#[test]
fn a_client_that_exits_while_waiting_is_not_announced_as_a_partner() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let exited = waiting(&service, Member(1));
    until_applied(&service, || drop(exited));
    next_two_are_linked(&service);
}

/// Several clients exit one after the other, each while it is the tip. The service keeps each
/// request pending, because the client may only have half-closed.
#[test]
fn tips_that_exit_in_succession_are_not_announced_as_partners() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    for number in 10..13 {
        let newcomer = Client::say(service.chain(), Member(number).connect());
        // Offering the newcomer to the previous tip reveals that the tip has exited.
        eventually("it is the only one", || {
            let has_joined = service.get("/api/v1/chain").1.contains(&Member(number).head());
            let is_alone = service.metric(CLIENTS) == 1.0 && service.metric(ASKS) == 1.0;
            (has_joined && is_alone).then_some(())
        });
        until_applied(&service, || drop(newcomer));
    }
    next_two_are_linked(&service);
}

/// Joins members 2 and 3, and checks that they are linked with each other and no earlier client.
fn next_two_are_linked(service: &Service) {
    let mut second = Client::say(service.chain(), Member(2).connect());
    second.expect_silence();
    service.expect_metric(ASKS, 1.0);
    let mut third = Client::say(service.chain(), Member(3).connect());
    expect_linked((Member(2), &mut second), (Member(3), &mut third));
    third.expect_silence();
}

#[test]
fn a_repair_id_is_reusable_after_its_waiting_client_resets_or_exits() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let [dead, b, c] = ["10.0.0.1:1000", "10.0.0.2:1000", "10.0.0.3:1000"];
    for id in ["reset", "exit"] {
        let waiter = until_applied(&service, || Client::say(service.repair(), reconnect(id, dead)));
        until_applied(&service, || if id == "reset" { waiter.reset() } else { drop(waiter) });
        let mut second = Client::say(service.repair(), reconnect(id, b));
        second.expect_silence();
        service.expect_metric(ASKS, 1.0);
        let mut third = Client::say(service.repair(), reconnect(id, c));
        assert_eq!((second.rest(), third.rest()), (repaired(c), repaired(b)), "{id}");
    }
}

/// The extra bytes arrive with the request or while the client waits. The client must receive all
/// its responses, followed by a FIN and not a reset.
#[test]
fn a_client_gets_its_answers_despite_bytes_after_its_request() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut tip = (Member(0), waiting(&service, Member(0)));
    let behind = ["\n", "ping", "{\"msg\":\"PING\"}", &"x".repeat(100_000), &Member(99).connect()];
    for (bytes, member) in behind.iter().zip((1..).map(Member)) {
        tip.1.send(bytes);
        let mut client = Client::say(service.chain(), member.connect() + bytes);
        client.send(bytes);
        expect_linked((tip.0, &mut tip.1), (member, &mut client)); // reads to a clean end
        client.send(bytes);
        tip = (member, client);
    }
    let [a, b] = ["10.0.0.1:1000", "10.0.0.2:1000"];
    let mut first = Client::say(service.repair(), reconnect("1", a) + "more");
    let mut second = Client::say(service.repair(), reconnect("1", b) + "more");
    first.send("and more");
    assert_eq!((first.rest(), second.rest()), (repaired(b), repaired(a)));
    service.expect_metric(CLIENTS, 6.0);
}

#[test]
fn an_answered_client_that_resets_or_never_closes_harms_no_other_client() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let first = waiting(&service, Member(1));
    let second = waiting(&service, Member(2));
    first.reset();
    let mut third = waiting(&service, Member(3));
    assert_eq!(third.object(), told("tail", &Member(2).head()));
    service.expect_metric("emnetchain_connections{listener=\"chain\"}", 1.0);
    drop(second);
    third.expect_silence();
}
