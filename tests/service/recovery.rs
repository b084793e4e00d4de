//! Checks with plain sockets how a chain recovers when clients or the service are killed. The
//! simple cases are in `proto-docs/transcripts/mended_*` and `restart_*`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    os::fd::OwnedFd,
    process::{Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use tempfile::TempDir;

use crate::support::{
    Client, Member, Service, TestRng, chain, eventually, process::ChildGuard, reconnect, repaired,
    told,
};

/// Starts a client as a process, so that it can be killed, and waits until the service knows it.
fn client_process(service: &Service, member: Member) -> ChildGuard {
    let before = service.metric("emnetchain_clients");
    let mut stream = TcpStream::connect(service.chain()).unwrap();
    stream.write_all(member.connect().as_bytes()).unwrap();
    // The shell becomes the socket's only owner. It reads the answers and stays until it is
    // killed, or exits by itself if the test is gone.
    let process = Command::new("/bin/sh")
        .args(["-c", "while read -r answer; do :; done; exec /bin/sleep 120"])
        .stdin(OwnedFd::from(stream))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    eventually("it is registered", || {
        (service.metric("emnetchain_clients") > before).then_some(())
    });
    ChildGuard(process)
}

fn members(count: u16) -> Vec<Member> {
    (0..count).map(Member).collect()
}

/// Requests a repair for both neighbours of a lost client, with different ids, and expects a link.
fn expect_repair(service: &Service, before: Member, after: Member) {
    let mut one = Client::say(service.repair(), reconnect("my own", &before.head()));
    let mut other = Client::say(service.repair(), reconnect("another", &after.tail()));
    assert_eq!(one.rest(), repaired(&after.tail()));
    assert_eq!(other.rest(), repaired(&before.head()));
}

/// Repeats `member`'s CONNECT, and expects its neighbours' addresses and a closed connection.
fn expect_neighbours(service: &Service, member: Member, tail: Option<Member>, head: Member) {
    let mut client = Client::say(service.chain(), member.connect());
    let tail = tail.map_or_default(|tail| told("tail", &tail.head()));
    assert_eq!(client.rest(), tail + &told("head", &head.tail()));
}

#[test]
fn the_neighbours_of_a_killed_client_are_linked_with_each_other() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(Member);
    let mut tip = chain(&service, &[a, b]);
    let third = client_process(&service, c);
    assert_eq!(tip.rest(), told("head", &c.tail()));
    let mut fourth = Client::say(service.chain(), d.connect());
    assert_eq!(fourth.object(), told("tail", &c.head()));
    let mut fifth = Client::say(service.chain(), e.connect());
    assert_eq!(fifth.object(), told("tail", &d.head()));
    assert_eq!(fourth.rest(), told("head", &e.tail()));
    drop(third); // kill -9
    expect_repair(&service, b, d);
    fifth.expect_silence();
    expect_neighbours(&service, a, None, b);
    expect_neighbours(&service, b, Some(a), d);
    expect_neighbours(&service, d, Some(b), e);
}

/// The killed client's kernel closes the connection, which looks like a half-close until the
/// service writes. If the client had not read its response yet, the kernel sends a reset instead.
#[test]
fn the_chain_is_repaired_after_its_waiting_tip_is_killed() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(Member);
    let mut tip = chain(&service, &[a, b]);
    let third = client_process(&service, c);
    assert_eq!(tip.rest(), told("head", &c.tail()));
    drop(third); // kill -9
    eventually("the end of its connection is seen", || {
        let name = "emnetchain_half_closed_total{listener=\"chain\"}";
        let is_reset = service.metric("emnetchain_asks") == 0.0;
        (is_reset || service.metric(name) == 1.0).then_some(())
    });
    expect_survivors_to_close_the_gap(&service, [a, b, d, e]);
}

#[test]
fn the_chain_is_repaired_after_its_waiting_tip_resets_the_connection() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(Member);
    chain(&service, &[a, b, c]).reset();
    eventually("it asks no more", || (service.metric("emnetchain_asks") == 0.0).then_some(()));
    expect_survivors_to_close_the_gap(&service, [a, b, d, e]);
}

/// `d` and `e` join behind a dead tip. `b` then reports the tip as lost, and is linked with `d`.
fn expect_survivors_to_close_the_gap(service: &Service, [a, b, d, e]: [Member; 4]) {
    let mut fourth = Client::say(service.chain(), d.connect());
    fourth.expect_silence();
    let mut fifth = Client::say(service.chain(), e.connect());
    assert_eq!(fourth.object(), told("head", &e.tail()));
    assert_eq!(fifth.object(), told("tail", &d.head()));
    let mut second = Client::say(service.repair(), reconnect("my own", &b.head()));
    assert_eq!(second.rest(), repaired(&d.tail()));
    assert_eq!(fourth.rest(), told("tail", &b.head()));
    fifth.expect_silence();
    expect_neighbours(service, b, Some(a), d);
    expect_neighbours(service, d, Some(b), e);
}

#[test]
fn the_tip_is_killed_and_a_newcomer_is_linked_to_the_survivor() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(Member);
    // The survivor requests a repair before the newcomer joins, and so becomes the tip again.
    let mut tip = chain(&service, &[a, b]);
    let third = client_process(&service, c);
    assert_eq!(tip.rest(), told("head", &c.tail()));
    drop(third); // kill -9
    let mut survivor = Client::say(service.repair(), reconnect("7", &b.head()));
    survivor.expect_silence();
    let mut newcomer = Client::say(service.chain(), d.connect());
    assert_eq!(newcomer.object(), told("tail", &b.head()));
    assert_eq!(survivor.rest(), repaired(&d.tail()));

    // This time the newcomer joins before the survivor's request.
    newcomer.reset();
    eventually("it asks no more", || (service.metric("emnetchain_asks") == 0.0).then_some(()));
    let mut newcomer = Client::say(service.chain(), e.connect());
    newcomer.expect_silence();
    let mut survivor = Client::say(service.repair(), reconnect("8", &b.head()));
    assert_eq!(survivor.rest(), repaired(&e.tail()));
    assert_eq!(newcomer.object(), told("tail", &b.head()));
    newcomer.expect_silence();
}

/// Three adjacent clients are cut off. The middle client is alive, and requests a repair too late.
#[test]
fn a_late_survivor_joins_at_the_tip() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--gather", "300ms"]);
    let [a, _, c, _, e] = [0, 1, 2, 3, 4].map(Member);
    let mut tip = chain(&service, &members(5));
    expect_repair(&service, a, e);
    let mut late = Client::say(service.repair(), reconnect("late", &c.tail()));
    assert_eq!(late.rest(), repaired(&e.head()));
    assert_eq!(tip.rest(), told("head", &c.tail()));
    expect_neighbours(&service, a, None, e);
    expect_neighbours(&service, e, Some(a), c);
}

/// Joins `count` clients at once. Returns them in chain order, as derived from their responses, and
/// the connection of the tip.
fn crowd(service: &Service, count: u16) -> (Vec<Member>, Client) {
    let mut clients: BTreeMap<String, (Member, Client)> = members(count)
        .into_iter()
        .map(|member| (member.head(), (member, Client::say(service.chain(), member.connect()))))
        .collect();
    let mut first = None;
    let mut after = BTreeMap::new();
    for (head, (_, client)) in &mut clients {
        let object = client.object();
        match object.strip_prefix(r#"{"msg":"CONNECT","part":"tail","ip":""#) {
            Some(rest) => {
                let before = rest.strip_suffix("\"}").unwrap().to_owned();
                assert_eq!(after.insert(before, head.clone()), None, "two were told one head");
            }
            None => assert_eq!(first.replace((head.clone(), object)), None, "two have no tail"),
        }
    }
    let (mut head, mut heard) = first.expect("one was first");
    let mut path = Vec::new();
    loop {
        let (member, mut client) = clients.remove(&head).expect("no client is there twice");
        path.push(member);
        let Some(next) = after.remove(&head) else {
            assert!(clients.is_empty(), "there are two paths");
            return (path, client);
        };
        heard += &client.rest();
        assert_eq!(heard, told("head", &clients[&next].0.tail()));
        (head, heard) = (next, String::new());
    }
}

#[test]
fn the_chain_is_repaired_in_order_after_60_of_200_clients_die_at_once() {
    let mut chance = TestRng::new();
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let (path, tip) = crowd(&service, 200);
    let mut dead = path.clone();
    chance.shuffle(&mut dead);
    dead.truncate(60);
    let is_dead = |member: &Member| dead.contains(member);
    let survivors: Vec<Member> = path.iter().copied().filter(|member| !is_dead(member)).collect();
    let unheard = path.iter().take_while(|member| is_dead(member)).count();
    // Only the tip still has a connection, so the other dead clients simply stay silent.
    let mut tip = if is_dead(path.last().unwrap()) {
        if chance.below(2) == 0 {
            tip.reset()
        } else {
            drop(tip)
        }
        None
    } else {
        Some(tip)
    };

    // Each survivor that has lost a neighbour requests a repair with its own id, in random order.
    let mut lost: Vec<String> = Vec::new();
    for pair in path.windows(2) {
        match (is_dead(&pair[0]), is_dead(&pair[1])) {
            (false, true) => lost.push(pair[0].head()),
            (true, false) => lost.push(pair[1].tail()),
            (true, true) | (false, false) => {}
        }
    }
    chance.shuffle(&mut lost);
    let mut asking: BTreeMap<String, Client> = (lost.into_iter())
        .map(|ip| {
            let id = chance.below(usize::MAX).to_string();
            let client = Client::say(service.repair(), reconnect(&id, &ip));
            (ip, client)
        })
        .collect();

    // The gaps close, and the survivors keep their order.
    for pair in survivors.windows(2) {
        let (head, tail) = (pair[0].head(), pair[1].tail());
        let Some(mut before) = asking.remove(&head) else { continue };
        let mut after = asking.remove(&tail).expect("both sides of a gap ask");
        assert_eq!((before.rest(), after.rest()), (repaired(&tail), repaired(&head)));
    }

    // The last survivor is the tip, and is linked with the next newcomer.
    let (first, last) = (survivors[0], *survivors.last().unwrap());
    let newcomer = Member(1000);
    let mut next = Client::say(service.chain(), newcomer.connect());
    assert_eq!(next.object(), told("tail", &last.head()));
    match (asking.remove(&last.head()), &mut tip) {
        (Some(mut last), None) => assert_eq!(last.rest(), repaired(&newcomer.tail())),
        (None, Some(last)) => assert_eq!(last.rest(), told("head", &newcomer.tail())),
        (asks, tip) => panic!("the last asks {asks:?} and waits {tip:?}"),
    }
    // The first survivor has no live predecessor, so its repair request stays pending.
    if let Some(mut waits) = asking.remove(&first.tail()) {
        waits.expect_silence();
    }
    assert!(asking.is_empty(), "{asking:?}");

    // A client that reconnects gets its new neighbours.
    let path: Vec<Member> = survivors.into_iter().chain([newcomer]).collect();
    for (at, pair) in path.windows(2).enumerate().skip(1) {
        expect_neighbours(&service, pair[0], Some(path[at - 1]), pair[1]);
    }
    // Dead clients before the first survivor stay in the path, as nobody has reported their links.
    let links = (path.len() - 1) + unheard.saturating_sub(1);
    service.expect_metric("emnetchain_links", links as f64);
}

/// Every partner address that the clients have received, by client and socket.
type Told = Mutex<BTreeMap<(Member, &'static str), BTreeSet<String>>>;

/// Runs a client as the original implementation's documentation describes it: the client reconnects
/// whenever its connection ends before it has both neighbours.
fn insist(member: Member, server: &Mutex<SocketAddr>, told: &Told, enough: &AtomicBool) {
    while !enough.load(Ordering::Relaxed) {
        let address = *server.lock().unwrap();
        thread::sleep(Duration::from_millis(20)); // between attempts, as a polite client does
        let Ok(mut stream) = TcpStream::connect(address) else { continue };
        stream.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        if stream.write_all(member.connect().as_bytes()).is_err() {
            continue;
        }
        let mut heard = String::new();
        let mut buffer = [0; 256];
        while !enough.load(Ordering::Relaxed) {
            match stream.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => heard += str::from_utf8(&buffer[..count]).unwrap(),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => continue,
                Err(_) => break,
            }
            while let Some((object, rest)) = heard.split_once('}') {
                let fields: Vec<&str> = object.split('"').collect();
                let part = if fields[7] == "head" { "head" } else { "tail" };
                let mut told = told.lock().unwrap();
                told.entry((member, part)).or_default().insert(fields[11].to_owned());
                heard = rest.to_owned();
            }
        }
        let told = told.lock().unwrap();
        if ["head", "tail"].iter().all(|part| told.contains_key(&(member, part))) {
            return;
        }
    }
}

/// Stops the client threads on drop, even if the test panics.
struct Enough<'a>(&'a AtomicBool);

impl Drop for Enough<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The service is killed repeatedly while clients join. No socket may ever be given two different
/// partners, and the clients must end up in one path.
#[test]
fn announced_links_survive_repeated_kills_of_the_service() {
    const COUNT: u16 = 40;
    let dir = TempDir::new().unwrap();
    let mut service = Service::start(dir.path(), &[]);
    let (heard, enough) = (Told::default(), AtomicBool::new(false));
    let server = Mutex::new(service.chain());
    let tells = || heard.lock().unwrap().len();
    thread::scope(|scope| {
        let _enough = Enough(&enough);
        for member in members(COUNT) {
            let (server, heard, enough) = (&server, &heard, &enough);
            scope.spawn(move || insist(member, server, heard, enough));
            // Kill the service while every tenth client joins.
            if member.0 % 10 == 9 {
                let so_far = usize::from(member.0);
                eventually("some were told", || (tells() >= so_far).then_some(()));
                service.kill();
                service = service.start_again();
                *server.lock().unwrap() = service.chain();
            }
        }
        let all = 2 * usize::from(COUNT - 1);
        eventually("all were told", || (tells() >= all).then_some(()));
    });

    let heard = heard.into_inner().unwrap();
    assert!(heard.values().all(|partners| partners.len() == 1), "contradictions: {heard:?}");
    let by_tail: BTreeMap<String, Member> =
        members(COUNT).into_iter().map(|member| (member.tail(), member)).collect();
    let mut at = *members(COUNT)
        .iter()
        .find(|member| !heard.contains_key(&(**member, "tail")))
        .expect("one is the first");
    let mut length = 1;
    while let Some(partner) = heard.get(&(at, "head")).and_then(BTreeSet::first) {
        let next = by_tail[partner];
        assert_eq!(heard[&(next, "tail")].first(), Some(&at.head()));
        (at, length) = (next, length + 1);
        assert!(length <= COUNT, "they go round in a circle");
    }
    assert_eq!(length, COUNT);
}

/// A live client sends its requests within the gather window, while the service is frozen. When the
/// service resumes, it must read those requests before it lets the window expire.
#[test]
#[ignore = "long"]
fn a_pause_of_the_service_does_not_count_as_silence_of_its_clients() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--gather", "5s"]);
    let members @ [a, _, c, _, e] = [0, 1, 2, 3, 4].map(Member);
    let _tip = chain(&service, &members);
    let ask = |id: &str, socket: String| Client::say(service.repair(), reconnect(id, &socket));
    let mut first = ask("1", a.head());
    let mut last = ask("2", e.tail());
    eventually("the gather window runs", || {
        (service.metric("emnetchain_repairs_pending") >= 2.0).then_some(())
    });
    service.signal("STOP");
    let mut living = [ask("3", c.head()), ask("4", c.tail())];
    thread::sleep(Duration::from_secs(9));
    service.signal("CONT");
    assert_eq!(living[0].rest(), repaired(&e.tail()));
    assert_eq!(living[1].rest(), repaired(&a.head()));
    assert_eq!(last.rest(), repaired(&c.head()));
    assert_eq!(first.rest(), repaired(&c.tail()));
}

/// The next start would not find data that is written to a renamed directory, even if it is synced.
#[test]
fn a_data_directory_that_is_moved_away_ends_the_instance() {
    for asks in [false, true] {
        let dir = TempDir::new().unwrap();
        let (data, elsewhere) = (dir.path().join("data"), dir.path().join("elsewhere"));
        let mut service = Service::start(&data, &[]);
        eventually("it serves", || (service.get("/readyz").0 == 200).then_some(()));
        std::fs::rename(&data, &elsewhere).unwrap();
        let mut names = (1..).map(Member);
        let ended = eventually("it ends", || {
            if asks && let Ok(mut stream) = TcpStream::connect(service.chain()) {
                let member = names.next().expect("there are more");
                drop(stream.write_all(member.connect().as_bytes()));
            }
            service.wait_within(Duration::ZERO)
        });
        assert_eq!(ended.code(), Some(74), "{}", service.log());
        assert!(service.log().contains(&data.display().to_string()), "{}", service.log());
        std::fs::rename(&elsewhere, &data).unwrap();
        let service = Service::start(&data, &[]);
        eventually("it serves again", || (service.get("/readyz").0 == 200).then_some(()));
    }
}
