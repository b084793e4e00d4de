//! Checks what the example back end stores and prints. `tests/network/hosting/backend` runs the
//! example through outages, behind the proxy of `deploy/back-end-proxy.md`.

use std::{fs, process::Command};

use base64::{Engine as _, prelude::BASE64_STANDARD};

use super::*;
use crate::support::{
    Finish as _, eventually_eq, privileged::require, process::Terminal, python::PAGES,
};

const RUNNING: &str = r#"{"scores": {"ada": 1}, "is_over": false}"#;
const OVER: &str = r#"{"scores": {"ada": 9}, "is_over": true}"#;

fn example(dir: &TempDir, words: &[&str]) -> Command {
    require(&["python3-backend"]);
    let mut command = Command::new("python3-backend");
    command.arg(format!("{PAGES}/examples/backend.py")).args(words).current_dir(dir);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
    command
}

fn start_watching(service: &Service, dir: &TempDir) -> Terminal {
    let url = format!("http://{}", service.address("HTTP"));
    let backend = Terminal::spawn(&mut example(dir, &["watch", &url]));
    backend.expect("games");
    backend
}

fn write_state(service: &Service, game: &str, text: &str) {
    let version = call(service, &format!("/state?chain={game}"), &Value::Null).1["version"].take();
    let write = json!({"chain": game, "version": version, "data": BASE64_STANDARD.encode(text)});
    assert_eq!(call(service, "/state", &write).0, 200);
}

fn results(dir: &TempDir) -> Vec<String> {
    let files = fs::read_dir(dir.path().join("results")).into_iter().flatten();
    files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect()
}

/// Waits until the example has handled every earlier event.
fn catch_up(service: &Service, backend: &Terminal) {
    let _player = join(service, 9999, "marker", "latecomer").unwrap();
    backend.expect("latecomer");
}

#[test]
#[ignore = "needs python3-backend"]
fn a_game_is_not_stored_while_its_lone_player_is_away() {
    let (service, dir) = start(&[]);
    let backend = start_watching(&service, &dir);
    let ada = join(&service, 1, "blue", "ada").unwrap();
    write_state(&service, "blue", RUNNING);
    drop(ada);
    let host = || call(&service, "?chain=blue", &Value::Null).1["host"].take();
    eventually("the room is empty", || host().is_null().then_some(()));
    for (game, nonsense) in [("a", "text"), ("b", "[]"), ("c", "{}"), ("d", &"[".repeat(16_000))] {
        write_state(&service, game, nonsense);
    }
    catch_up(&service, &backend);
    assert_eq!(results(&dir).len(), 0);

    let ada = join(&service, 1, "blue", "ada").unwrap();
    write_state(&service, "blue", OVER);
    ada.leave().unwrap();
    eventually_eq("the result is stored", || results(&dir), [OVER]);
}

#[test]
#[ignore = "needs python3-backend"]
fn a_finished_game_keeps_its_result_and_gets_no_new_access_token() {
    let (service, dir) = start(&[]);
    let backend = start_watching(&service, &dir);
    let ada = join(&service, 1, "blue", "ada").unwrap();
    let mut bob = join(&service, 2, "blue", "bob").unwrap();
    write_state(&service, "blue", OVER);
    ada.leave().unwrap();
    eventually("the result is stored while a player stays for a rematch", || {
        bob.exchange(&json!({"msg": "PING"}), "PONG").unwrap();
        std::thread::sleep(std::time::Duration::from_millis(250));
        (results(&dir) == [OVER]).then_some(())
    });
    write_state(&service, "blue", RUNNING);
    bob.leave().unwrap();
    catch_up(&service, &backend);
    assert_eq!(results(&dir), [OVER]);
    let refusal = example(&dir, &["token", "blue", "ada"]).finish();
    assert!(!refusal.status.success() && refusal.stdout.is_empty());
}

#[test]
#[ignore = "needs python3-backend"]
fn a_game_and_its_rematch_are_both_stored_by_a_back_end_that_was_down() {
    let (service, dir) = start(&[]);
    for number in [1, 2] {
        let game = String::from_utf8(example(&dir, &["new"]).finish().stdout).unwrap();
        let ada = join(&service, number, game.trim(), "ada").unwrap();
        write_state(&service, game.trim(), OVER);
        ada.leave().unwrap();
    }
    let _backend = start_watching(&service, &dir);
    eventually_eq("both results are stored", || results(&dir), [OVER; 2]);
}

#[test]
#[ignore = "needs python3-backend"]
fn the_example_signs_with_the_first_secret_of_any_key_file() {
    let (service, dir) = start(&[]);
    let file = keys_file(dir.path());
    let secret = fs::read_to_string(&file).unwrap();
    let public = include_str!("../../fixtures/tokens/rsa.pem");
    let text =
        format!("\u{feff}# rotated every month by the operator\r\n\r\n{public}\n  {secret}\r\n");
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let appended = [b"# f\xfcr Ada\n", public.as_bytes(), text.as_bytes()].concat();
    let marked = format!("{public}\u{feff}{secret}");
    for bytes in [text.into_bytes(), utf16, appended, marked.into_bytes()] {
        fs::write(&file, bytes).unwrap();
        start_watching(&service, &dir);
    }
    let (glued, other) = (format!("{}{secret}", public.trim_end()), "k".repeat(32));
    fs::write(&file, format!("{glued}\n{other}")).unwrap();
    let error =
        String::from_utf8(example(&dir, &["token", "blue", "ada"]).finish().stderr).unwrap();
    assert!(error.contains(&format!("line {}:", public.lines().count())), "{error}");
}

#[test]
#[ignore = "needs python3-backend"]
fn with_1000_games_a_join_still_prints_one_short_line() {
    let (service, dir) = start(&[]);
    let backend = start_watching(&service, &dir);
    let _players = Vec::from_iter(
        (1..=1000).map(|number| join(&service, number, &format!("game{number}"), "ada").unwrap()),
    );
    catch_up(&service, &backend);
    let output = backend.output();
    let longest = output.lines().map(str::len).max().unwrap();
    assert!(longest < 80, "a line of {longest} bytes");
    assert_eq!(output.matches("['ada']").count(), 1000);
}
