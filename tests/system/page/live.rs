//! The status page of a real service: a chain that grows, breaks and is repaired, and navigation in
//! a long chain.

use std::{fs, os::unix::fs::PermissionsExt as _};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    browser::Browser,
    crowd::{chain_of, join, sockets},
    require_browser,
    search::search,
};
use crate::support::{
    Client, Member, Service, chain, identity::identified, reconnect, repaired, told,
};

/// A script that returns what follows each displayed client, such as a link or a gap.
const KINDS: &str = "return [...document.querySelectorAll('.client')].map((it) => it.dataset.kind)";

/// A script that returns the head address of each displayed client.
const HEADS: &str = "return [...document.querySelectorAll('button.head')].map((it) => it.value)";

/// The bound on a search, including the scroll to its result.
const SEARCH_MS_MAX: f64 = 3000.0;

/// Opens the page of an instance.
pub(crate) fn look_at(service: &Service) -> Browser {
    Browser::open(&format!("http://{}/", service.address("HTTP")))
}

/// A repair id that runs a script if the page fails to escape it.
const HOSTILE: &str = "<img src=x onerror='document.title=1'><script>document.title=2</script>";

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_a_chain_is_drawn_while_it_grows_breaks_and_heals() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let token = dir.path().join("token");
    fs::write(&token, "a word; that operators know").unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    let data = dir.path().join("data");
    let service = Service::start(&data, &["--admin-token-file", token.to_str().unwrap()]);
    // Repair ids are shown to a reader that has signed in.
    let browser = Browser::open(&format!("http://{}/sign-in", service.address("HTTP")));
    browser.write("input[name=token]", "a word; that operators know");
    browser.click("#sign-in button");
    browser.until_text("#state", &["Serving", "single instance"]);
    browser.until_text("#chain", &["No room", "Members appear here when they join"]);
    browser.assert_readable_everywhere("empty");

    let members: Vec<Member> = (1..=5).map(Member).collect();
    let tip = chain(&service, &members[..3]);
    browser.until(HEADS, &heads(&members[..3]));
    browser.until(KINDS, &json!(["link", "link", "tip"]));
    browser.until_text(
        "#path",
        &["linked for", "by join", "instance 1", "ago", "Newest member: the next member links"],
    );
    browser.until_text(".client:first-child .transport", &["direct", "unencrypted"]);
    browser.until_text("#begin", &["Oldest member"]);
    browser.until_text("#cluster-title", &["Instances"]);
    browser.until_text("#summary", &["3 plain JSON clients"]);
    browser.until_text(".standing", &["plain JSON client"]);
    browser.assert_readable_everywhere("three");

    // Mark the page and focus a button. Later updates must keep both the mark and the focus.
    browser.run("document.querySelector('button.head').focus(); document.body.dataset.mine = 1");
    let tip = add(&service, (members[2], tip), members[3]);
    let _tip = add(&service, (members[3], tip), members[4]);
    browser.until(HEADS, &heads(&members));

    // The third client dies. Its earlier neighbour requests a repair, and later half-closes.
    let mut before = Client::say(service.repair(), reconnect(HOSTILE, &members[1].head()));
    browser.until(HEADS, &heads(&members));
    browser.until(KINDS, &json!(["link", "gap", "link", "link", "tip"]));
    let gap = ".client[data-kind=gap] .join";
    let words = ["under repair", "waiting for", "left", "RECONNECT via instance 1", HOSTILE];
    browser.until_text(gap, &words);
    browser.until_text(gap, &["Tail is silent"]);
    before.half_close();
    browser.until_text(gap, &["connection half-closed"]);
    browser.until_text("#figures .warn", &["1", "gaps"]);
    browser.assert_readable_everywhere("broken");
    let injected = "return document.querySelectorAll('#path img, #path script').length";
    assert_eq!(browser.run(injected), json!(0));

    let mut after = Client::say(service.repair(), reconnect(HOSTILE, &members[3].tail()));
    assert_eq!(before.rest(), repaired(&members[3].tail()));
    assert_eq!(after.rest(), repaired(&members[1].head()));
    browser.until(HEADS, &heads(&[members[0], members[1], members[3], members[4]]));
    browser.until_text("#summary", &["4 plain JSON clients", "1 more cut off"]);
    browser.until(KINDS, &json!(["link", "link", "link", "tip"]));
    browser.until_text("#path", &["by repair"]);
    browser.picture("healed");
    let kept = "return [document.body.dataset.mine, document.activeElement.value]";
    assert_eq!(browser.run(kept), json!(["1", members[0].head()]));
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_cards_begin_with_the_name_and_mark_placeholder_addresses() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    // The address policy refuses the unspecified address.
    let _sessions = [("ada", "127.0.0.1"), ("bob", "0.0.0.0")].map(|(name, ip)| {
        let connect = json!({
            "msg": "CONNECT", "head": format!("{ip}:4001"), "tail": format!("{ip}:4002"), "v": 2,
            "secret": format!("{name:0>22}"), "seq": 1, "name": name,
        });
        let mut session = Client::say(service.chain(), identified(&connect));
        while !session.object().contains("WELCOME") {}
        session
    });
    let browser = look_at(&service);
    let first_words = "return [...document.querySelectorAll('.card')]
        .map((card) => card.innerText.split('\\n')[0])";
    browser.until(first_words, &json!(["ada", "bob"]));
    browser.until_text(
        ".client:last-child",
        &["tail address not verified", "head address not verified"],
    );
    assert!(!browser.text("#path").contains("100::"));
    browser.until_text("[data-key='relay allocations']", &["0 of 20,000"]);
    browser.until_text("[data-key='relayed links']", &["0"]);
    let page = browser.text("main");
    assert!(!page.contains("waiting"), "a healthy room waits for nothing: {page}");
    browser.assert_readable_everywhere("names");
    browser.click(".client:last-child button.head");
    browser.until_text("#explanation", &["[100::", "is a placeholder"]);
}

/// Links `member` to the waiting tip `before`, and returns the new tip's connection.
fn add(service: &Service, (before, mut waiting): (Member, Client), member: Member) -> Client {
    let mut client = Client::say(service.chain(), member.connect());
    assert_eq!(client.object(), told("tail", &before.head()));
    assert_eq!(waiting.rest(), told("head", &member.tail()));
    client
}

fn heads(members: &[Member]) -> Value {
    members.iter().map(|member| member.head()).collect()
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_a_client_is_explained_and_the_view_can_be_shared() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let members: Vec<Member> = (1..=3).map(Member).collect();
    let _tip = chain(&service, &members);
    let browser = look_at(&service);
    browser.until(HEADS, &heads(&members));
    browser.click(&format!("button.head[value='{}']", members[1].head()));
    browser.until_text("#explanation", &[&members[1].head(), &members[2].tail(), "ago"]);
    browser.assert_readable_everywhere("explained");

    // A second browser that opens the same URL shows the same client.
    let url = browser.run("return location.href");
    let second = Browser::open(url.as_str().unwrap());
    second.until_text("#explanation", &[&members[1].head()]);
    second.until(
        "return document.querySelector('.client.found .head').value",
        &json!(members[1].head()),
    );

    browser.run("history.back()");
    browser.until("return document.getElementById('explanation').hidden", &json!(true));
    search(&browser, "127.0.0.1:9");
    browser.click("#explain-sought");
    browser.until_text("#explained", &["127.0.0.1:9"]);
    browser.click("#explanation .close");
    browser.until("return document.getElementById('explanation').hidden", &json!(true));
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_a_long_chain_is_shown_in_part_and_searched() {
    require_browser();
    let asked = std::env::var("EMNETCHAIN_PAGE_CLIENTS");
    let count: usize = asked.map_or(5000, |count| count.parse().unwrap());
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let began = emnetchain_common::base::clock::now();
    let tip = chain_of(&service, count);
    eprintln!("{count} clients joined in {:?}", emnetchain_common::base::clock::now() - began);

    let browser = look_at(&service);
    browser.until_text("#summary", &[&format!("{} plain JSON clients", with_commas(count))]);
    assert!(nodes(&browser) < 2000, "{} nodes", nodes(&browser));
    let sought = sockets(count / 2).0;
    // The fastest search counts, so that a busy machine passes. The last result stays on the page.
    let tries = [sockets(count / 4).0, sockets(3 * count / 4).0, sought.clone()];
    let took = tries.iter().map(|it| time_to_find(&browser, it)).fold(f64::INFINITY, f64::min);
    eprintln!("found among {count} after {took} ms");
    assert!(took < SEARCH_MS_MAX, "{took} ms");
    browser.until_text("#explanation", &[&sought]);
    browser.picture("long-found");

    // Navigate through the chain with the buttons and the slider.
    browser.click("[data-go=newest]");
    browser.until(
        "return document.querySelector('.client:last-child .head').value",
        &json!(sockets(count - 1).0),
    );
    let _tip = {
        let client = join(&service, count);
        let mut tip = tip;
        tip.rest();
        client
    };
    let newest = "return document.querySelector('.client:last-child .head').value";
    browser.until(newest, &json!(sockets(count).0));
    browser.click("[data-go=oldest]");
    browser.until_text("#begin", &["Oldest member"]);
    let first = "return Number(document.querySelector('.client .serial').innerText.slice(1))";
    let oldest = browser.run(first).as_u64().unwrap();
    browser.click("[data-go=later]");
    browser.until_text("#begin", &["earlier members"]);
    browser.click("[data-go=earlier]");
    browser.until(first, &json!(oldest));
    browser.run(
        "const strip = document.getElementById('strip'); strip.focus();
         strip.value = (Number(strip.min) + Number(strip.max)) / 2;
         strip.dispatchEvent(new Event('input', { bubbles: true }))",
    );
    browser.until_text("#begin", &["earlier members"]);

    // Open two gaps that are far apart.
    let mut waiting = Vec::new();
    for number in [count / 3, 2 * count / 3] {
        let dead = sockets(number).0;
        time_to_find(&browser, &dead);
        let neighbour = "return document.querySelector('.client.found').previousElementSibling
            .querySelector('.head').value";
        let neighbour = browser.run(neighbour).as_str().unwrap().to_owned();
        waiting.push(Client::say(service.repair(), reconnect(&dead, &neighbour)));
        browser.until_text(".client[data-kind=gap]", &[&neighbour]);
    }
    browser.click("#explanation .close");
    browser.click("[data-go=oldest]");
    browser.until_text("#begin", &["Oldest member"]);
    for _ in 0..2 {
        browser.click("[data-go=gap]");
        browser.until_text(".client[data-kind=gap]", &["under repair"]);
    }
    browser.assert_readable_everywhere("long");
    assert!(nodes(&browser) < 2000, "{} nodes", nodes(&browser));
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

/// Returns the number of DOM elements.
fn nodes(browser: &Browser) -> u64 {
    browser.run("return document.querySelectorAll('*').length").as_u64().unwrap()
}

/// Searches for a socket, and returns the milliseconds until its client is in the viewport.
fn time_to_find(browser: &Browser, socket: &str) -> f64 {
    browser.write("#sought", socket);
    // Measure inside the page, to exclude the latency of WebDriver.
    browser.run(&format!(
        "const began = performance.now();
         window.took = null;
         const look = () => {{
             const box = document.querySelector('button.found')?.getBoundingClientRect();
             const isFound = document.querySelector('button.found')?.value === '{socket}';
             if (isFound && box.top >= 0 && box.bottom <= innerHeight) {{
                 window.took = performance.now() - began;
             }} else requestAnimationFrame(look);
         }};
         document.getElementById('search').requestSubmit();
         document.getElementById('explain-sought').click();
         look();"
    ));
    browser.until("return window.took !== null", &json!(true));
    browser.run("return window.took").as_f64().unwrap()
}

fn with_commas(count: usize) -> String {
    match count {
        0..1000 => count.to_string(),
        _ => format!("{},{:03}", count / 1000, count % 1000),
    }
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_users_roles_bans_and_a_closed_room_are_shown_as_text() {
    use crate::support::backend::{Player, call, keys_file};

    require_browser();
    let dir = TempDir::new().unwrap();
    let service =
        Service::start(&dir.path().join("data"), &["--access-keys-file", &keys_file(dir.path())]);
    service.wait_ready();
    let claims = json!({"chain": "blue", "sub": HOSTILE, "emnet": {"moderate": true}});
    let _host = Player::join(service.chain(), 1, claims).unwrap();
    call(&service, "/close", &json!({"chain": "blue"}));
    call(
        &service,
        "/ban",
        &json!({"chain": "blue", "user": "eve", "reason": HOSTILE, "seconds": 600}),
    );
    let browser = look_at(&service);
    browser.until_text(".standing", &["host · moderator · user", HOSTILE]);
    browser.until_text("#room", &["Closed to newcomers", "1 ban"]);
    browser.until_text("#bans", &["Banned for", "eve", HOSTILE]);
    browser.assert_readable_everywhere("room");
}
