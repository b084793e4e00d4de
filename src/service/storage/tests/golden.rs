//! Samples of every command and record, whose encodings are compared with golden files.

use super::*;
use crate::{
    base::ids::{Endpoint, HistoryId, OrphanAddr, Part, Source},
    registry::{
        Account, BatchId, Cause, ChainKind, Command, Cut, JoinPolicy, LastSent, LinkedBy, Parting,
        Past, PendingRef, Policy, ProbeState, Profile, Rules, SecretHash, Section, SignIn,
        UnlinkedReason,
    },
};

pub(super) fn batch() -> BatchId {
    BatchId { instance: InstanceId(3), incarnation: Incarnation(400), number: 70_000 }
}

fn session() -> SessionId {
    SessionId { instance: InstanceId(3), incarnation: Incarnation(400), connection: 5 }
}

fn socket(text: &str) -> Socket {
    Socket::parse(text).unwrap()
}

fn source() -> Source {
    Source::of(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)))
}

/// Returns a sample of each command of the first rules version.
pub(super) fn commands() -> Vec<(&'static str, Command)> {
    let (session, source) = (session(), source());
    let (head, tail) = (HeadAddr(socket("192.0.2.1:1024")), TailAddr(socket("[2001:db8::1]:7")));
    let (chain, id) = (ChainName("name".into()), RepairId("4711".into()));
    let (instance, incarnation) = (InstanceId(3), Incarnation(400));
    let spelled = OrphanAddr(socket("[::ffff:192.0.2.1]:9"));
    vec![
        (
            "add-peer",
            Command::AddPeer {
                session,
                source,
                address: "any text".into(),
                candidate: PeerId(123_456),
            },
        ),
        ("ask-ip", Command::AskIp { session, id: PeerId(123_456) }),
        ("connect", Command::Connect { session, source, chain, head, tail }),
        ("delivered", Command::Delivered { session }),
        ("disconnect", Command::Disconnect { session }),
        ("half-close", Command::HalfClose { session }),
        ("reconnect", Command::Reconnect { session, source, id, orphan: spelled }),
        ("set-policy", Command::SetPolicy(Policy::default())),
        ("start", Command::Start { instance, incarnation }),
        ("tick", Command::Tick),
        ("found", Command::SetHistoryId { history: HistoryId(0x1234) }),
        ("raise", Command::UpgradeRules { rules: Rules::FIRST }),
        ("sign-in", Command::SignIn(Box::new(sign_in()))),
        ("lose", Command::Lose { session, part: Part::Head, link: Serial(700) }),
        ("leave", Command::Leave { session }),
        ("count", Command::QueryStatus { session }),
        ("set-terms", Command::SetJoinPolicy(Box::new(terms()))),
        ("drop-terms", Command::DeleteJoinPolicy { chain: terms().chain }),
    ]
}

/// Each command that rules version 3 adds.
fn commands_of_version_3() -> Vec<(&'static str, Command)> {
    let late = |name| commands().into_iter().find(|it| it.0 == name).unwrap().1.delayed(7_000);
    vec![
        ("late-connect", late("connect")),
        ("late-reconnect", late("reconnect")),
        ("accept-probes", Command::AcceptProbes(session())),
        ("set-abandoned-retention", Command::SetAbandonedRetention(7_200_000)),
        ("drop-chain", Command::DropChain(terms().chain)),
    ]
}

/// Each state of a record that rules version 3 adds.
fn records_of_version_3() -> Vec<(&'static str, Record)> {
    let Record::Client(lost) = client(Side::Open(Past::New), Side::Open(Past::Lost)) else {
        unreachable!("it is a client")
    };
    let Record::Account(connected) = account(Some(session())) else { unreachable!("an account") };
    let probed = |probe| Record::Account(Box::new(Account { probe, ..(*connected).clone() }));
    vec![
        ("client-abandoned", Record::Client(Client { is_abandoned: true, ..lost })),
        ("account-idle", probed(ProbeState::Idle)),
        ("account-probed", probed(ProbeState::Pending)),
    ]
}

fn terms() -> JoinPolicy {
    JoinPolicy {
        chain: ChainName("name".into()),
        token: Some(SecretHash([8; 32])),
        connected_max: Some(300),
        takes_legacy: true,
        requires_encryption: false,
        is_strict: false,
    }
}

fn sign_in() -> SignIn {
    SignIn {
        session: session(),
        source: source(),
        chain: ChainName("name".into()),
        token: Some(SecretHash([8; 32])),
        needs_terms: true,
        head: HeadAddr(socket("192.0.2.1:1024")),
        tail: TailAddr(socket("192.0.2.1:1025")),
        secret: SecretHash([7; 32]),
        seq: 1_795_776_000_123,
        profile: Profile {
            name: "me".into(),
            key: "key".into(),
            data: "data".into(),
            head_alt: vec![socket("10.0.0.1:1024")],
            tail_alt: vec![],
            has_ice: false,
        },
    }
}

fn ask(request: Request, line: ConnectionState) -> PendingRequest {
    let (number, since, until) = (Serial(9), Timestamp(1000), Timestamp(90_000));
    PendingRequest { session: session(), number, since, until, request, line, past: Past::Lost }
}

fn client(head_side: Side, tail_side: Side) -> Record {
    Record::Client(Client {
        chain: ChainName("".into()),
        kind: ChainKind::Nodes,
        head: HeadAddr(socket("192.0.2.1:1024")),
        tail: TailAddr(socket("[2001:db8::1]:7")),
        source: source(),
        joined: Timestamp(1000),
        refreshed: Timestamp(2000),
        session: session(),
        is_marked: true,
        is_abandoned: false,
        head_side,
        tail_side,
    })
}

fn account(session: Option<SessionId>) -> Record {
    let SignIn { chain, secret, seq, profile, .. } = sign_in();
    Record::Account(Box::new(Account {
        client: Serial(9),
        chain,
        secret,
        seq,
        session,
        profile,
        head_word: LastSent { link: Serial(10), lack: Some(UnlinkedReason::Tip), is_relayed: None },
        tail_word: LastSent { link: Serial(11), lack: None, is_relayed: None },
        probe: ProbeState::Unsupported,
        membership: None,
        grace: crate::registry::Grace::default(),
        keys: None,
    }))
}

/// Returns samples of the records of the first rules version, in each of their states.
pub(super) fn records() -> Vec<(&'static str, Record)> {
    let by_id = || Request::Reconnect(RepairId("4711".into()));
    let asking = |request, line| Side::Asking(Arc::new(ask(request, line)));
    let linked = |by| Side::Linked { since: Timestamp(1000), by };
    let paired = Side::Paired { partner: socket("192.0.2.9:1").into(), since: Timestamp(1000) };
    let partner = socket("192.0.2.9:1");
    let parted = |is_reported| {
        let (from, since, lasted_ms) = (Serial(4), Timestamp(1500), 400);
        Side::Open(Past::Parted(Parting { from, since, lasted_ms, is_reported }))
    };
    let (reported, left) = (parted(true), parted(false));
    let offered = ConnectionState::Offered(PendingRef::Side(Serial(4), Part::Head));
    let endpoint: Endpoint = socket("192.0.2.1:5").endpoint();
    let section = |last, next, cut| {
        let (chain, first) = (ChainName("c".into()), Serial(11));
        Record::Section(Section { chain, kind: ChainKind::Nodes, first, last, next, cut })
    };
    let cut = Cut { since: Timestamp(1000), cause: Cause::Silent };
    vec![
        ("client-new", client(Side::Open(Past::New), Side::Open(Past::Lost))),
        ("client-reported", client(reported.clone(), reported)),
        ("client-linked", client(linked(LinkedBy::Join), linked(LinkedBy::Repair))),
        ("client-doubts", client(linked(LinkedBy::Again), left)),
        ("client-paired", client(paired, linked(LinkedBy::Gather))),
        (
            "client-asks",
            client(asking(Request::Connect, ConnectionState::HalfClosed), asking(by_id(), offered)),
        ),
        (
            "caller",
            Record::Caller(Caller {
                socket: socket("192.0.2.1:5"),
                source: source(),
                ask: ask(by_id(), ConnectionState::Detached),
            }),
        ),
        (
            "caller-offered",
            Record::Caller(Caller {
                socket: socket("192.0.2.1:5"),
                source: source(),
                ask: ask(by_id(), ConnectionState::Offered(PendingRef::Caller(Serial(4)))),
            }),
        ),
        (
            "answer",
            Record::Answer(Answer {
                id: RepairId("4711".into()),
                socket: endpoint,
                source: source(),
                partner,
                until: Timestamp(90_000),
            }),
        ),
        ("peer", Record::Peer(peer(3, Timestamp(90_000)))),
        ("section", section(Some(Serial(40)), Some(Serial(7)), Some(cut))),
        ("section-open", section(None, None, None)),
        ("account", account(Some(session()))),
        ("account-alone", account(None)),
        ("terms", Record::Terms(Box::new(terms()))),
    ]
}

#[test]
fn golden_bytes_of_version_3() {
    let mut page = crate::golden::Page::open("../rules-3/storage.txt");
    for (name, command) in commands_of_version_3() {
        page.holds(&format!("command-{name}"), &command);
    }
    for (name, record) in records_of_version_3() {
        page.holds(&format!("record-{name}"), &(Serial(300), record));
    }
    let (rules, abandoned_retention_ms) = (Rules::V3, Some(7_200_000));
    page.holds(
        "meta",
        &crate::registry::Meta { rules, abandoned_retention_ms, ..Default::default() },
    );
    page.close();
}

#[test]
fn golden_bytes_of_version_15() {
    use crate::registry::{Authority, Ban, BanTarget, Room, StateBytes, StateWriter, StoredState};

    let mut page = crate::golden::Page::open("../rules-15/storage.txt");
    for (name, writer, by) in [
        ("host", StateWriter::Host, Authority::Operator),
        ("back-end", StateWriter::BackEnd, Authority::Moderator),
        ("granted", StateWriter::Granted, Authority::Host),
    ] {
        let (target, reason) = (BanTarget::User("ada".into()), "idle".to_owned());
        let room = Room {
            chain: terms().chain,
            source: source(),
            state: StoredState { version: 299, data: StateBytes([1].into()), request: 77, writer },
            is_closed: true,
            removals: Vec::new(),
            empty_until: None,
            is_held: false,
            bans: vec![Ban { target, secret: None, reason, until: Timestamp(60_000), by }],
            is_closed_by_moderator: true,
            kept_until: Some(Timestamp(700_000)),
        };
        page.holds(&format!("record-room-{name}"), &(Serial(300), Record::Room(Box::new(room))));
    }
    page.close();
}

#[test]
fn golden_bytes_of_version_14() {
    let mut page = crate::golden::Page::open("../rules-14/storage.txt");
    let kind = ChainKind::Plain;
    let Record::Client(plain) = client(Side::Open(Past::New), Side::Open(Past::Lost)) else {
        unreachable!("it is a client")
    };
    page.holds("record-client-plain", &(Serial(300), Record::Client(Client { kind, ..plain })));
    let (chain, first) = (ChainName("c".into()), Serial(11));
    let section = Section { chain, kind, first, last: None, next: None, cut: None };
    page.holds("record-section-plain", &(Serial(301), Record::Section(section)));
    page.close();
}

#[test]
fn golden_bytes_of_farewells() {
    use crate::{
        base::farewell::HeldMessage,
        registry::{Attributes, Farewell, RememberedMessage, RoomFarewells},
    };

    let mut page = crate::golden::Page::open("../rules-15/farewells.txt");
    let message = HeldMessage { log: 1 << 60, sender: 12, to: None, count: 5, age_ms: 1200 };
    let addressed = HeldMessage { to: Some(7), ..message };
    let farewell = Farewell { session: session(), held: vec![message, addressed] };
    page.holds("farewell", &Command::Farewell(Box::new(farewell)));
    let farewells = RoomFarewells {
        chain: ChainName("c".into()),
        at: Timestamp(5000),
        latest: Serial(299),
        messages: vec![RememberedMessage { message, farewell: Serial(299) }],
        forgotten: Some(RememberedMessage { message: addressed, farewell: Serial(298) }),
    };
    page.holds("record-farewells", &(Serial(300), Record::Farewells(Box::new(farewells))));
    let blank = Attributes::blank(Serial(12), ChainName("c".into()));
    let attributes = Box::new(Attributes { last_skipped_farewell: Serial(299), ..blank });
    page.holds("record-attributes-restarted", &(Serial(301), Record::Attributes(attributes)));
    page.close();
}

#[test]
fn golden_bytes_of_version_16() {
    use crate::registry::{ChainMembership, Meta};

    let mut page = crate::golden::Page::open("../rules-16/storage.txt");
    let Record::Account(mut account) = account(Some(session())) else { unreachable!("an account") };
    account.membership = Some(ChainMembership {
        rank: Serial(12),
        until: None,
        is_away: false,
        may_ask_again: true,
    });
    page.holds("record-account-matched", &(Serial(300), Record::Account(account)));
    let restored_at = Some(Serial(1_800_000_000_000_000));
    page.holds("meta-restored", &Meta { rules: Rules::V16, restored_at, ..Meta::default() });
    page.close();
}

#[test]
fn golden_bytes_of_version_13() {
    use crate::registry::{Attributes, CheckedSignIn, Grants, Removal, Room, TokenAccess};

    let mut page = crate::golden::Page::open("../rules-13/storage.txt");
    let (chain, client) = (ChainName("duel~4~17".into()), Serial(12));
    let removal = Removal {
        client,
        secret: sign_in().secret,
        user: None,
        reason: String::new(),
        is_by_operator: false,
        banned_until: Timestamp(60_000),
        until: Timestamp(600_000),
        is_by_moderator: false,
        run: None,
        is_displacement: true,
    };
    let room = Room {
        chain: chain.clone(),
        source: source(),
        state: <_>::default(),
        is_closed: false,
        removals: vec![removal],
        empty_until: None,
        is_held: false,
        bans: Vec::new(),
        is_closed_by_moderator: false,
        kept_until: None,
    };
    page.holds("record-room", &(Serial(300), Record::Room(Box::new(room))));
    let mut grants = Grants::default();
    grants.write = true;
    let attributes = Attributes { grants, ..Attributes::blank(client, chain) };
    page.holds("record-attributes", &(Serial(301), Record::Attributes(Box::new(attributes))));
    let access = TokenAccess::Granted { user: "ada".into(), size: None };
    let request = CheckedSignIn { grants, ..CheckedSignIn::new(sign_in(), None, access) };
    page.holds("sign-in-with-write", &Command::SignInChecked(Box::new(request)));
    page.close();
}

#[test]
fn golden_bytes_of_version_12() {
    use crate::registry::{
        CheckedSignIn, Expulsion, OperatorAction, OperatorCommand, PolicyFields, TokenAccess,
    };

    let mut page = crate::golden::Page::open("../rules-12/storage.txt");
    let all = PolicyFields {
        token: Some(Some(sign_in().secret)),
        connected_max: Some(Some(300)),
        takes_legacy: Some(false),
        requires_encryption: Some(true),
        is_strict: Some(false),
    };
    let some = PolicyFields { token: Some(None), is_strict: Some(true), ..PolicyFields::default() };
    let removal = Expulsion::new(300, "idle".to_owned(), 60_000);
    for (name, action) in [
        ("create-policy", OperatorAction::CreatePolicy(all)),
        ("change-policy", OperatorAction::ChangePolicy(some)),
        ("delete-policy", OperatorAction::DeletePolicy),
        ("drop-clients", OperatorAction::DropClients),
        ("remove-member", OperatorAction::RemoveMember(removal)),
    ] {
        let operation = OperatorCommand::new(terms().chain, 4711, action);
        page.holds(&format!("command-{name}"), &Command::Operate(Box::new(operation)));
    }
    let mut checked = CheckedSignIn::new(sign_in(), None, TokenAccess::ResumeOnly);
    checked.relies_on_shared_token = true;
    page.holds("command-sign-in-with-shared-token", &Command::SignInChecked(Box::new(checked)));
    page.close();
}

#[test]
fn golden_bytes_of_version_11() {
    use crate::registry::{BoundKeys, ChainMembership, IdentifiedSignIn};

    let mut page = crate::golden::Page::open("../rules-11/storage.txt");
    let keys = BoundKeys::new([1; 32], 300, true).with_grace_ms(30_000);
    let command = Command::SignInWithKeys(Box::new(IdentifiedSignIn::new(sign_in(), keys)));
    page.holds("command-sign-in-with-grace", &command);
    let Record::Account(mut account) = account(None) else { unreachable!("an account") };
    account.keys = Some(Box::new(keys));
    account.membership = Some(ChainMembership {
        rank: Serial(12),
        until: Some(Timestamp(5000)),
        is_away: true,
        may_ask_again: false,
    });
    page.holds("record-account-away", &(Serial(300), Record::Account(account)));
    page.close();
}

#[test]
fn golden_bytes_of_version_10() {
    use crate::registry::{Attributes, ChangeReceipt, ProgramRun, ReplacedNode};

    let mut page = crate::golden::Page::open("../rules-10/storage.txt");
    let receipt = Some(Box::new(ChangeReceipt { request: 4711, checksum: 1 << 31, version: 299 }));
    let attributes = Attributes { receipt, ..Attributes::blank(Serial(12), terms().chain) };
    page.holds("record-attributes", &(Serial(301), Record::Attributes(Box::new(attributes))));
    let node = ReplacedNode {
        chain: terms().chain,
        user: "ada".into(),
        secret: sign_in().secret,
        run: ProgramRun(300),
        until: Timestamp(600_000),
        client: Some(Serial(12)),
    };
    page.holds("record-replaced", &(Serial(302), Record::Replaced(Box::new(node))));
    page.close();
}

#[test]
fn golden_bytes_of_version_9() {
    use crate::registry::{Meta, RecoveryProgress};

    let mut page = crate::golden::Page::open("../rules-9/storage.txt");
    page.holds("behind", &Command::Behind(InstanceId(3)));
    page.holds("turned-away", &Command::TurnedAway(Box::new(SecretHash([7; 32]))));
    let recovery = Some(RecoveryProgress { began: Timestamp(4000), returned: 300 });
    page.holds("meta", &Meta { rules: Rules::V9, recovery, ..Meta::default() });
    page.close();
}

#[test]
fn golden_bytes_of_version_8() {
    use crate::registry::{
        Attributes, BackEndAction, BackEndCommand, Ban, BanTarget, CheckedSignIn, Grants,
        ProgramRun, Removal, ReplacedNode, Room, StateBytes, TokenAccess,
    };

    let mut page = crate::golden::Page::open("../rules-8/storage.txt");
    let (chain, client, user) = (terms().chain, Serial(12), Arc::<str>::from("ada"));
    let (secret, run, until) = (sign_in().secret, ProgramRun(300), Timestamp(600_000));
    let (grants, reason) = (Grants::new(Some(false), true), || "idle".to_owned());
    let removal = Removal {
        client,
        secret,
        user: None,
        reason: reason(),
        is_by_operator: false,
        banned_until: Timestamp(60_000),
        until,
        is_by_moderator: true,
        run: Some(run),
        is_displacement: false,
    };
    let ban = Ban {
        target: BanTarget::Client(client),
        secret: Some(secret),
        reason: reason(),
        until,
        by: <_>::default(),
    };
    let room = Room {
        chain: chain.clone(),
        source: source(),
        state: <_>::default(),
        is_closed: true,
        removals: vec![removal],
        empty_until: None,
        is_held: true,
        bans: vec![ban],
        is_closed_by_moderator: false,
        kept_until: None,
    };
    page.holds("record-room", &(Serial(300), Record::Room(Box::new(room))));
    let attributes =
        Attributes { grants, is_page: true, ..Attributes::blank(client, chain.clone()) };
    page.holds("record-attributes", &(Serial(301), Record::Attributes(Box::new(attributes))));
    let node = ReplacedNode {
        chain: chain.clone(),
        user: Arc::clone(&user),
        secret,
        run,
        until,
        client: None,
    };
    page.holds("record-replaced", &(Serial(302), Record::Replaced(Box::new(node))));
    let target = BanTarget::User(Arc::clone(&user));
    for (name, action) in [
        ("order-state", BackEndAction::SetState { version: 299, data: StateBytes([1, 2].into()) }),
        ("order-closed", BackEndAction::SetClosed(true)),
        ("order-ban", BackEndAction::Ban { target, reason: reason(), ban_ms: 60_000 }),
        ("order-unban", BackEndAction::Unban(BanTarget::Client(client))),
    ] {
        let command = BackEndCommand::new(chain.clone(), 77, action);
        page.holds(name, &Command::BackEnd(Box::new(command)));
    }
    let access = TokenAccess::Granted { user, size: None };
    let request = CheckedSignIn { grants, ..CheckedSignIn::new(sign_in(), None, access) };
    page.holds("sign-in-with-grants", &Command::SignInChecked(Box::new(request)));
    page.holds("end-handshake", &Command::EndHandshake(session()));
    page.holds("mark-page", &Command::MarkPage(session()));
    page.holds("unresponsive", &Command::Unresponsive(InstanceId(3)));
    page.close();
}

#[test]
fn golden_bytes_of_version_7() {
    use crate::registry::{BoundKeys, IdentifiedSignIn, IssuerSeed, Meta};

    let mut page = crate::golden::Page::open("../rules-7/storage.txt");
    let (keys, seed) = (BoundKeys::new([1; 32], 300, true), IssuerSeed::new([3; 32]));
    let Record::Account(mut account) = account(Some(session())) else { unreachable!("an account") };
    account.keys = Some(Box::new(keys));
    page.holds("record-account-with-keys", &(Serial(300), Record::Account(account)));
    let strict = Box::new(JoinPolicy { is_strict: true, ..terms() });
    page.holds("record-terms-strict", &(Serial(301), Record::Terms(strict.clone())));
    page.holds("set-terms-strict", &Command::SetJoinPolicy(strict));
    page.holds("set-issuer", &Command::SetIssuer(seed));
    let request = Box::new(IdentifiedSignIn::new(sign_in(), keys));
    page.holds("sign-in-with-keys", &Command::SignInWithKeys(request));
    page.holds("meta", &Meta { rules: Rules::V7, issuer: Some(seed), ..Meta::default() });
    page.close();
}

#[test]
fn golden_bytes_of_rooms() {
    use crate::registry::{
        Attributes, CheckedSignIn, Expulsion, MemberAction, MemberCommand, Removal, Room,
        StateBytes, StoredState, TokenAccess,
    };

    let mut page = crate::golden::Page::open("../rules-7/rooms.txt");
    let (chain, client, user) = (terms().chain, Serial(12), Arc::<str>::from("ada"));
    let (data, order) = (StateBytes([1, 2, 3].into()), Expulsion::new(12, "idle".into(), 60_000));
    let removal = Removal {
        client,
        secret: sign_in().secret,
        user: Some(Arc::clone(&user)),
        reason: "idle".into(),
        is_by_operator: true,
        banned_until: Timestamp(60_000),
        is_by_moderator: false,
        run: None,
        is_displacement: false,
        until: Timestamp(600_000),
    };
    let room = Room {
        chain: chain.clone(),
        source: source(),
        state: StoredState {
            version: 299,
            data: data.clone(),
            request: 77,
            writer: <_>::default(),
        },
        is_closed: true,
        removals: vec![removal],
        empty_until: Some(Timestamp(700_000)),
        is_held: false,
        bans: Vec::new(),
        is_closed_by_moderator: false,
        kept_until: None,
    };
    page.holds("record-room", &(Serial(300), Record::Room(Box::new(room))));
    let attributes = Attributes {
        user: Some(Arc::clone(&user)),
        data: Some("ready".into()),
        ..Attributes::blank(client, chain)
    };
    page.holds("record-attributes", &(Serial(301), Record::Attributes(Box::new(attributes))));
    for (name, access) in [
        ("sign-in-granted", TokenAccess::Granted { user, size: Some(4) }),
        ("sign-in-resume-only", TokenAccess::ResumeOnly),
    ] {
        let request = CheckedSignIn::new(sign_in(), None, access);
        page.holds(name, &Command::SignInChecked(Box::new(request)));
    }
    for (name, action) in [
        ("set-data", MemberAction::SetData("ready".into())),
        ("set-state", MemberAction::SetState { epoch: 12, version: 299, data }),
        ("remove", MemberAction::Remove(order.clone())),
        ("set-closed", MemberAction::SetClosed(true)),
    ] {
        page.holds(name, &Command::Room(Box::new(MemberCommand::new(session(), 77, action))));
    }
    page.holds("expel", &Command::Expel(Box::new(order)));
    page.close();
}

#[test]
fn golden_bytes_of_version_6() {
    use crate::registry::{Grace, Meta};

    let mut page = crate::golden::Page::open("../rules-6/storage.txt");
    let Record::Account(mut account) = account(Some(session())) else { unreachable!("an account") };
    account.grace = Grace { excused_until: Timestamp(16_000), handshake_until: Timestamp(4000) };
    page.holds("record-account-excused", &(Serial(300), Record::Account(account)));
    let recovery_until = Some(Timestamp(16_000));
    page.holds("meta", &Meta { rules: Rules::V6, recovery_until, ..Meta::default() });
    page.close();
}

#[test]
fn golden_bytes_of_version_5() {
    use crate::registry::{ChainMembership, Meta};

    let mut page = crate::golden::Page::open("../rules-5/storage.txt");
    let Record::Account(mut account) = account(Some(session())) else { unreachable!("an account") };
    for (name, until) in [("member", None), ("member-in-doubt", Some(Timestamp(5000)))] {
        account.membership =
            Some(ChainMembership { rank: Serial(12), until, is_away: false, may_ask_again: false });
        let record = Record::Account(account.clone());
        page.holds(&format!("record-account-{name}"), &(Serial(300), record));
    }
    page.holds("meta", &Meta { rules: Rules::V5, ..Meta::default() });
    page.close();
}

#[test]
fn golden_bytes_of_version_4() {
    use crate::registry::{LinkSignal, Meta, PathReport};

    let mut page = crate::golden::Page::open("../rules-4/storage.txt");
    let (part, link) = (Part::Tail, Serial(11));
    let mut request = sign_in();
    request.profile.has_ice = true;
    request.head.0 = Socket::placeholder(7, part.opposite());
    let terms = Box::new(JoinPolicy { requires_encryption: true, ..terms() });
    for (name, command) in [
        ("sign-in", Command::SignIn(Box::new(request))),
        ("set-terms", Command::SetJoinPolicy(terms.clone())),
        (
            "signal",
            Command::Signal(Box::new(LinkSignal::new(session(), part, link, "data".into()))),
        ),
        ("report-path", Command::ReportPath(PathReport::new(session(), part, link, true))),
    ] {
        assert_eq!(command.rules(), Rules::V4, "{name}");
        page.holds(&format!("command-{name}"), &command);
    }
    let Record::Account(mut account) = account(Some(session())) else { unreachable!("an account") };
    account.profile.has_ice = true;
    for (name, path) in [("ice", None), ("direct", Some(false)), ("relayed", Some(true))] {
        account.tail_word.is_relayed = path;
        let record = Record::Account(account.clone());
        page.holds(&format!("record-account-{name}"), &(Serial(300), record));
    }
    page.holds("record-terms", &(Serial(300), Record::Terms(terms)));
    page.holds("meta", &Meta { rules: Rules::V4, ..Meta::default() });
    page.close();
}
