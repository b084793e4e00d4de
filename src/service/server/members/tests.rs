//! Counts the work that a large room causes, with a real registry, fake sockets and paused time.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
};

use tokio::{task::JoinHandle, time::sleep};

use super::{audience::FAN_OUT_BATCH, *};
use crate::{
    base::{
        ids::{HeadAddr, Incarnation, InstanceId, Socket, Source, TailAddr, Timestamp},
        limits::{
            MEMBER_PAGE_BYTES_MAX, MEMBER_PAGE_MAX, MEMBER_PUSH_INTERVAL, MEMBER_SHORT_PAGE_MAX,
        },
        room::{MemberAction, StateBytes},
    },
    registry::{AfterSend, Command, MemberCommand, Profile, Proposal, Registry, Rules, SignIn},
    server::{
        connection::{Connection, tests::FakeSocket},
        requests::hash_of,
    },
    wire::LINES_ENCODED,
};

const LARGE: u16 = 4 * FAN_OUT_BATCH as u16;

const WATCH: PageRequest = PageRequest {
    from: 0,
    limit: MEMBER_PAGE_MAX,
    watch: true,
    current: true,
    state: true,
    closed: false,
};

/// Fails any test that encodes a message under the registry's lock.
impl RegistryReader for Arc<Mutex<Registry>> {
    fn read_registry(&self, look: &mut dyn FnMut(&Registry, Timestamp)) {
        let before = LINES_ENCODED.get();
        look(&mutex::lock(self), Timestamp(0));
        assert_eq!(LINES_ENCODED.get(), before, "encoded under the registry's lock");
    }
}

struct TestRoom {
    registry: Arc<Mutex<Registry>>,
    lists: Arc<MemberLists>,
    metrics: Metrics,
    /// How often the tasks of idle sessions were polled.
    polls: Arc<AtomicUsize>,
}

struct TestReader {
    socket: FakeSocket,
    connection: Arc<Connection>,
    subscription: Arc<Subscription>,
}

fn session(number: u16) -> SessionId {
    SessionId { instance: InstanceId(1), incarnation: Incarnation(1), connection: number.into() }
}

/// Time is paused, so this returns when all other tasks have nothing left to do.
async fn settle() {
    sleep(Duration::from_secs(1)).await;
}

impl TestRoom {
    fn new(members: u16) -> Self {
        let (registry, metrics) = (Arc::new(Mutex::new(Registry::default())), Metrics::new());
        let replica = Box::new(Arc::clone(&registry));
        let lists = Arc::new(MemberLists::new(replica, watch::channel(true).1, metrics.clone()));
        tokio::spawn(Arc::clone(&lists).run());
        let room = Self { registry, lists, metrics, polls: Arc::default() };
        room.apply(Command::Start { instance: InstanceId(1), incarnation: Incarnation(1) });
        room.apply(Command::UpgradeRules { rules: Rules::NEWEST });
        (0..members).for_each(|number| room.join(number));
        room
    }

    fn apply(&self, command: Command) {
        let proposal = Proposal { at: Timestamp(0), batch: None, commands: vec![command] };
        let outcome = mutex::lock(&self.registry).apply(&proposal);
        self.lists.publish(&outcome.member_changes, &outcome.room_changes);
    }

    fn join(&self, number: u16) {
        let [high, low] = number.to_be_bytes();
        let socket = |port| Socket::parse(&format!("10.1.{high}.{low}:{port}")).unwrap();
        self.apply(Command::SignIn(Box::new(SignIn {
            session: session(number),
            source: Source::of([10, 1, high, low].into()),
            chain: ChainName::default(),
            token: None,
            needs_terms: false,
            head: HeadAddr(socket(1)),
            tail: TailAddr(socket(2)),
            secret: hash_of(&ChainName::default(), &number.to_string()),
            seq: 1,
            profile: Profile::default(),
        })));
    }

    fn act_as_host(&self, id: u64, action: MemberAction) {
        self.apply(Command::Room(Box::new(MemberCommand::new(session(0), id, action))));
    }

    fn set_state(&self, id: u64, data: &[u8]) {
        let (registry, chain) = (mutex::lock(&self.registry), ChainName::default());
        let (_, epoch) = registry.host_of(&chain).unwrap();
        let version = registry.room(&chain).map_or_default(|room| room.state.version);
        drop(registry);
        self.act_as_host(
            id,
            MemberAction::SetState { epoch, version, data: StateBytes(data.into()) },
        );
    }

    fn set_data(&self, number: u16, id: u64, data: &str) {
        let action = MemberAction::SetData(data.into());
        self.apply(Command::Room(Box::new(MemberCommand::new(session(number), id, action))));
    }

    fn reader(&self, number: u16) -> TestReader {
        let socket = FakeSocket::default();
        socket.set_capacity(usize::MAX);
        let connection = Arc::new(socket.connection());
        let recipient = PageRecipient {
            session: session(number),
            connection: Arc::clone(&connection),
            rooms: Arc::default(),
        };
        let subscription = self.lists.subscribe(recipient, WATCH).unwrap().into();
        TestReader { socket, connection, subscription }
    }

    /// Returns a subscriber that has read the whole list, and whose session is busy.
    async fn subscriber(&self, number: u16) -> TestReader {
        let reader = self.reader(number);
        // Stay within the rate limit of long pages.
        settle().await;
        assert!(reader.ask(WATCH).await.contains(r#""more":false"#));
        reader
    }

    /// Waits as an idle session does.
    fn idle(&self, reader: &TestReader) -> JoinHandle<()> {
        let (subscription, polls) = (Arc::clone(&reader.subscription), Arc::clone(&self.polls));
        tokio::spawn(async move {
            let mut waiting = pin!(subscription.allow_pushes());
            poll_fn(|context| {
                polls.fetch_add(1, Ordering::Relaxed);
                waiting.as_mut().poll(context)
            })
            .await;
        })
    }

    async fn idle_subscribers(&self, count: u16) -> Vec<TestReader> {
        let mut readers = Vec::new();
        for number in 0..count {
            let reader = self.subscriber(number).await;
            self.idle(&reader);
            readers.push(reader);
        }
        settle().await;
        readers
    }

    /// Returns the most pages that are written between two polls of another task.
    async fn longest_burst(&self, outcome: &str) -> usize {
        let pages = self.metrics.member_pages.with_label_values(&[outcome]);
        let other = tokio::spawn(async move {
            let (mut seen, mut longest) = (0, 0);
            for _ in 0..LARGE {
                (seen, longest) = (pages.get(), longest.max(pages.get() - seen));
                yield_now().await;
            }
            assert_eq!(seen, u64::from(LARGE));
            longest
        });
        other.await.unwrap().try_into().unwrap()
    }
}

impl TestReader {
    async fn ask(&self, request: PageRequest) -> String {
        assert_eq!(self.subscription.answer(request).await.written, Ok(()));
        self.socket.taken()
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_is_encoded_once_and_wakes_no_session() {
    let room = TestRoom::new(LARGE);
    let readers = room.idle_subscribers(LARGE).await;
    let changes: [(&str, &dyn Fn()); 4] = [
        (r#""MEMBER""#, &|| room.join(LARGE)),
        ("LEFT", &|| room.apply(Command::Leave { session: session(LARGE) })),
        ("ready", &|| room.act_as_host(1, MemberAction::SetData("ready".into()))),
        ("STATE", &|| room.set_state(2, &[7; 5000])),
    ];
    for (expected, change) in changes {
        LINES_ENCODED.set(0);
        room.polls.store(0, Ordering::Relaxed);
        change();
        settle().await;
        let page = readers[0].socket.taken();
        assert!(page.contains(expected), "{expected}: {page}");
        assert!(readers[1..].iter().all(|it| it.socket.taken() == page), "{expected}");
        assert_eq!(LINES_ENCODED.get(), page.lines().count(), "{expected}");
        assert_eq!(room.polls.load(Ordering::Relaxed), 0, "{expected}");
    }
}

#[tokio::test(start_paused = true)]
async fn other_tasks_run_between_batches_of_pushes() {
    let room = TestRoom::new(LARGE);
    let _readers = room.idle_subscribers(LARGE).await;
    room.join(LARGE);
    // The runtime may resume two tasks that have yielded in either order.
    assert!(room.longest_burst("pushed").await <= 2 * FAN_OUT_BATCH);
}

#[tokio::test(start_paused = true)]
async fn simultaneous_requests_take_turns_and_share_their_encoding() {
    let room = TestRoom::new(LARGE);
    let request = PageRequest { limit: MEMBER_SHORT_PAGE_MAX, state: false, ..WATCH };
    LINES_ENCODED.set(0);
    for reader in (0..LARGE).map(|number| room.reader(number)) {
        tokio::spawn(async move { reader.ask(request).await });
    }
    assert!(room.longest_burst("answered").await <= 2 * FAN_OUT_BATCH);
    assert_eq!(LINES_ENCODED.get(), MEMBER_SHORT_PAGE_MAX + 1);
    settle().await;
    assert!(mutex::lock(&room.lists.audiences).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_request_that_gets_no_turn_is_answered_in_time_for_a_probe() {
    let reader = TestRoom::new(1).reader(0);
    let activity = reader.subscription.audience.activity();
    activity.turns.forget_permits(FAN_OUT_BATCH);
    timeout(Duration::from_secs(1), reader.ask(WATCH)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_cache_never_serves_outdated_data_or_state() {
    let room = TestRoom::new(1);
    let reader = room.reader(0);
    let _cache = reader.subscription.audience.activity();
    for (id, text, base64) in [(1, "red", "cmVk"), (3, "blue", "Ymx1ZQ")] {
        room.act_as_host(id, MemberAction::SetData(text.into()));
        room.set_state(id + 1, text.as_bytes());
        let page = reader.ask(WATCH).await;
        assert!(page.contains(text) && page.contains(base64), "{page}");
        assert!(!reader.ask(PageRequest { current: false, ..WATCH }).await.contains(text));
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_delays_no_other_and_its_session_finishes_the_page() {
    let room = TestRoom::new(2);
    let (slow, quick) = (room.subscriber(0).await, room.subscriber(1).await);
    let sessions = [room.idle(&slow), room.idle(&quick)];
    slow.socket.set_capacity(10);
    room.set_state(1, &[7; 16_000]);
    settle().await;
    let expected = quick.socket.taken();
    assert!(expected.contains("MEMBERS"));
    assert_eq!(sessions.map(|it| it.is_finished()), [true, false]);

    // A new page must not begin in the middle of the unfinished page.
    room.join(2);
    settle().await;
    let mut page = slow.subscription.take_stopped_push().unwrap();
    assert_eq!(page.written, Err(PageStop::Blocked));
    slow.socket.set_capacity(usize::MAX);
    page.write();
    assert_eq!((page.written, slow.socket.taken()), (Ok(()), expected));
}

#[tokio::test(start_paused = true)]
async fn a_busy_session_gets_its_page_when_it_becomes_idle() {
    let room = TestRoom::new(1);
    let reader = room.subscriber(0).await;
    let waiting = room.idle(&reader);
    settle().await;
    waiting.abort();
    settle().await;
    room.join(1);
    settle().await;
    assert_eq!(reader.socket.taken(), "");
    room.idle(&reader);
    settle().await;
    assert_eq!(reader.socket.taken().lines().count(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_first_change_is_pushed_at_once_and_the_next_ones_together() {
    let room = TestRoom::new(1);
    let reader = room.idle_subscribers(1).await.remove(0);
    for (number, lines) in [(1, 2), (2, 0), (3, 0)] {
        room.join(number);
        sleep(Duration::from_millis(1)).await;
        assert_eq!(reader.socket.taken().lines().count(), lines);
    }
    sleep(MEMBER_PUSH_INTERVAL).await;
    assert_eq!(reader.socket.taken().lines().count(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_large_room_combines_arrivals_for_longer_but_delays_no_departure() {
    let room = TestRoom::new(LARGE);
    let readers = room.idle_subscribers(LARGE).await;
    let lines_after = async |milliseconds| {
        sleep(Duration::from_millis(milliseconds)).await;
        readers[1].socket.taken().lines().count()
    };
    room.join(LARGE);
    assert_eq!(lines_after(1).await, 2);
    // With 256 subscribers, the next arrivals are due after 256 ms.
    for number in [LARGE + 1, LARGE + 2] {
        room.join(number);
        assert_eq!(lines_after(120).await, 0);
    }
    assert_eq!(lines_after(20).await, 3);
    room.join(LARGE + 3);
    assert_eq!(lines_after(120).await, 0);
    room.apply(Command::Leave { session: session(0) });
    assert_eq!(lines_after(1).await, 3, "the arrival goes with the departure");
}

#[tokio::test(start_paused = true)]
async fn no_page_follows_the_last_message_of_a_session() {
    let room = TestRoom::new(1);
    let reader = room.idle_subscribers(1).await.remove(0);
    reader.socket.set_capacity(2);
    reader.connection.send(b"ERROR", AfterSend::Close);
    room.join(1);
    settle().await;
    reader.socket.set_capacity(usize::MAX);
    assert!(reader.connection.try_flush().unwrap());
    assert_eq!(reader.socket.taken(), "ERROR");
}

#[tokio::test(start_paused = true)]
async fn a_thousand_members_change_their_data_and_nobody_reads_the_list_again() {
    let room = TestRoom::new(1000);
    let readers = room.idle_subscribers(2).await;
    for (id, colour) in [(1, "red"), (2, "blue")] {
        (0..1000).for_each(|number| room.set_data(number, id, &colour.repeat(60)));
    }
    settle().await;
    for reader in readers {
        assert!(reader.subscription.take_stopped_push().is_none());
        let pages = reader.socket.taken();
        assert_eq!(pages.lines().filter(|line| line.contains("blue")).count(), 1000);
        assert!(!pages.contains("redred") && !pages.contains(r#""more":true"#));
        let longest = pages.split("MEMBERS").map(str::len).max().unwrap();
        assert!(longest < MEMBER_PAGE_BYTES_MAX + 4096, "{longest}");
    }
}

#[tokio::test(start_paused = true)]
async fn constant_changes_starve_neither_the_youngest_member_nor_a_newcomer() {
    let room = TestRoom::new(400);
    let reader = room.idle_subscribers(1).await.remove(0);
    room.set_data(399, 1, "youngest");
    room.join(400);
    for id in 1..=3 {
        // More than a page holds.
        (0..399).for_each(|number| room.set_data(number, id, &id.to_string().repeat(250)));
        sleep(MEMBER_PUSH_INTERVAL).await;
    }
    let pages = reader.socket.taken();
    assert!(pages.contains("youngest"));
    assert_eq!(pages.lines().filter(|it| it.contains("rank") && !it.contains("data")).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn half_of_a_large_room_leaves_and_nobody_reads_the_list_again() {
    let room = TestRoom::new(600);
    let readers = room.idle_subscribers(10).await;
    for number in 300..600 {
        room.set_data(number, 1, "leaving");
        room.apply(Command::Leave { session: session(number) });
    }
    settle().await;
    for reader in &readers {
        assert_eq!(reader.socket.taken().matches("LEFT").count(), 300);
    }
    let feed = mutex::lock(&readers[0].subscription.audience.feed);
    assert_eq!(feed.since(0).unwrap().count(), 300, "the updates have gone with their members");
}
