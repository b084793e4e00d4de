//! Finding one's way on the status page: the list of rooms, the browser's history, and signing in.

use serde_json::json;
use tempfile::TempDir;

use super::{browser::Browser, crowd::keep_alive, live::look_at, require_browser};
use crate::support::{
    Service,
    backend::{Player, keys_file},
};

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_the_list_has_members_seats_and_pools_and_a_tapped_room_comes_into_sight() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let service =
        Service::start(&dir.path().join("data"), &["--access-keys-file", &keys_file(dir.path())]);
    service.wait_ready();
    let join = |(number, room)| {
        let claims = json!({"chain": room, "sub": format!("user-{number}")});
        Player::join(service.chain(), number, claims).unwrap()
    };
    let rooms = ["blue", "blue", "blue", "table~4", "duel~2~", "duel~2~", "duel~2~"];
    let _players = keep_alive((1..).zip(rooms).map(join).collect());
    let browser = look_at(&service);
    browser.until_text("[data-key=members] dd", &["7"]);
    browser.until_text("#list [data-key=blue]", &["3 members"]);
    browser.until_text("#list [data-key='table~4']", &["1 of 4 seats taken"]);
    browser.until_text("#pools", &["duel~2~", "3 members", "2 rooms of 2 seats"]);
    browser.assert_readable_everywhere("pools");

    browser.resize(390, 664);
    for _ in 0..2 {
        browser.run("scrollTo(0, 0)");
        browser.click("#list [data-key='table~4'] a");
        browser.until_text("#chain-title", &["table~4"]);
        browser.until_in_sight("#path .card");
    }

    let filter = "return [document.getElementById('prefix').value,
        document.querySelectorAll('#list li').length]";
    browser.click("#pools a");
    browser.until(filter, &json!(["duel~2~", 2]));
    browser.click("[data-order=size]");
    browser.until(filter, &json!(["", 4]));
    browser.run("history.back()");
    browser.until(filter, &json!(["duel~2~", 2]));
    browser.run("history.back()");
    browser.until(filter, &json!(["", 4]));
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_signing_in_greets_without_an_error_and_keeps_the_view() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    // The browser takes this name for loopback, but the instance asks for the token.
    let port = service.address("HTTP").port();
    let browser = Browser::open(&format!("http://ops.localhost:{port}/#chain=blue&find=ada"));
    let sign_in = |token: &str| {
        browser.write("#token", token);
        browser.click("#sign-in button");
    };
    browser.until_text("body", &["Sign in to see the status page"]);
    assert_eq!(browser.run("return document.querySelector('.notice')"), json!(null));
    browser.assert_readable_everywhere("sign-in");
    sign_in("mistyped");
    browser.until_text(".notice", &["invalid admin token"]);
    sign_in(&service.admin_token());
    browser.until_text("#chain-title", &["blue"]);
    browser.until_text("#answer-title", &["ada"]);

    browser.click("#to-sign-in");
    browser.until_text("body", &["Sign in to see repair ids"]);
    sign_in(&service.admin_token());
    browser.until_text("#chain-title", &["blue"]);
}
