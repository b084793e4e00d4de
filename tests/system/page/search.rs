//! The status page's search for players, with a real service.

use serde_json::json;
use tempfile::TempDir;

use super::{
    browser::{Browser, ESCAPE, TAB},
    crowd::keep_alive,
    live::look_at,
    require_browser,
};
use crate::support::{
    Client, Member, Service,
    backend::{Player, call, keys_file},
    chain, reconnect, repaired,
};

const MARKUP: &str = "<img src=x onerror=a()>";
const FAMILY: &str = "👩\u{200d}👩\u{200d}👧 ❤\u{fe0f}";
const HEBREW: &str = "שלום!\u{200f}";

/// A script that returns the id of each displayed client.
const IDS: &str = "return [...document.querySelectorAll('.serial')].map((it) => it.innerText)";

fn start(dir: &TempDir) -> Service {
    let service =
        Service::start(&dir.path().join("data"), &["--access-keys-file", &keys_file(dir.path())]);
    service.wait_ready();
    service
}

pub(crate) fn search(browser: &Browser, text: &str) {
    browser.until_text("#pulse", &["live"]);
    // WebDriver cannot type emoji.
    browser.run(&format!("document.getElementById('sought').value = {}", json!(text)));
    browser.click("#search button");
    browser.until_text("#answer-note", &["Searched at"]);
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_members_departures_and_refusals_are_found_in_sight() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let service = start(&dir);
    let join = |number, room: &str, name: &str| {
        let claims = json!({"chain": room, "sub": format!("user-{number}"), "name": name});
        Player::join(service.chain(), number, claims)
    };
    let _others = keep_alive((11..30).map(|it| join(it, "blue", "other").unwrap()).collect());
    let ada = join(1, "blue", "Ada").unwrap();
    let id = ada.id.clone();
    let _ada = keep_alive(vec![ada]);
    let _bob = join(2, "blue", "bob").unwrap();
    let ban = json!({"chain": "blue", "user": "user-2", "reason": MARKUP, "seconds": 600});
    call(&service, "/ban", &ban);
    assert_eq!(join(2, "blue", "bob").unwrap_err(), "REMOVED");

    let browser = look_at(&service);
    for width in [390, 1280] {
        browser.resize(width, 700);
        for text in ["ada", "user-1", &id, "127.0.0.1"] {
            search(&browser, text);
            browser.until_text("#findings", &["member", "Ada", &id, "user-1", "Room blue"]);
        }
        search(&browser, "bob");
        browser.until_text("#findings [data-kind=left]", &["bob", "Room blue", MARKUP]);
        browser.until_text("#findings [data-kind=refused]", &["bob", "Room blue", "user-2"]);
        browser.until_in_sight("#findings li");
        browser.assert_readable();
        browser.picture(&format!("search-{width}"));
        browser.click("#findings [data-kind=refused] a");
        browser.until_in_sight("#chain-title");

        search(&browser, "ada");
        browser.click("#findings a");
        browser.until_text(".client.found", &["Ada"]);
        browser.until_in_sight(".client.found .card");
        browser.until_in_sight("#explained");
        browser.picture(&format!("found-{width}"));
        for closed in ["explanation", "answer"] {
            browser.press(ESCAPE);
            browser
                .until(&format!("return document.querySelector('#{closed}').hidden"), &json!(true));
        }
    }
    browser.run("history.back()");
    browser.until_text("#findings", &["Ada"]);
    assert_eq!(browser.run("return document.getElementById('sought').value"), "ada");
    search(&browser, "nobody");
    assert_eq!(browser.text("#findings"), "");
    assert_eq!(browser.complaints(), Vec::<String>::new());

    browser.write("#sought", &"x".repeat(257));
    browser.click("#search button");
    browser.until_text("#answer-note", &["256"]);
    browser.assert_readable_everywhere("search-too-long");
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_the_search_comes_first_and_names_stay_readable_text() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let service = start(&dir);
    let control = ("a\u{1b}[2J\u{202e}b", "a\u{fffd}[2J\u{fffd}b");
    let names = [(MARKUP, MARKUP), (FAMILY, FAMILY), (HEBREW, HEBREW), control];
    let join = |(number, (name, _)): (u32, (&str, &str))| {
        let claims = json!({"chain": "blue", "sub": format!("user-{number}"), "name": name});
        Player::join(service.chain(), number, claims).unwrap()
    };
    let _players = keep_alive((1..).zip(names).map(join).collect());
    let browser = look_at(&service);
    browser.until_text("#summary", &["4 members"]);
    browser.press(TAB);
    assert_eq!(browser.run("return document.activeElement.id"), "sought");
    for (name, shown) in names {
        search(&browser, name);
        browser.until_text("#findings .name", &[shown]);
        browser.click("#findings a");
        browser.until_text(".client.found .name", &[shown]);
        if name == shown {
            browser.until_text("#says", &[name]);
        }
        assert_eq!(browser.run("return document.images.length"), 0);
    }
    search(&browser, "user-");
    browser.assert_readable_everywhere("search-names");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_a_crashed_client_is_not_drawn_as_the_whole_room() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let members: Vec<Member> = (1..=4).map(Member).collect();
    let _tip = chain(&service, &members);
    let browser = look_at(&service);
    browser.until_text("#summary", &["4 plain JSON clients"]);
    let mut ids = browser.run(IDS).as_array().unwrap().clone();
    let crashed = ids.remove(1);

    let mut before = Client::say(service.repair(), reconnect("second", &members[0].head()));
    let _after = Client::say(service.repair(), reconnect("second", &members[2].tail()));
    assert_eq!(before.rest(), repaired(&members[2].tail()));
    // A window that begins at the client that has crashed.
    let url = format!("http://{}/", service.address("HTTP"));
    browser.go("about:blank");
    browser.go(&format!("{url}#from={}", &crashed.as_str().unwrap()[1..]));
    browser.until(IDS, &json!(ids));

    browser.go("about:blank");
    browser.go(&url);
    search(&browser, &members[1].head());
    browser.click("#explain-sought");
    browser.until_text("#says", &["cut off"]);
    browser.until_in_sight("#explained");
    browser.until(IDS, &json!(ids));
}
