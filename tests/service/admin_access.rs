//! Who may administer an instance from its own machine, and which instance a command reaches.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    Finish as _, Service, backend::HttpConnection, free_address, operator::run, proofs::write_token,
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_EMNetChain");

fn start(dir: &Path, flags: &[&str]) -> Service {
    let service = Service::start(&dir.join("data"), flags);
    service.wait_ready();
    service
}

fn status_of(service: &Service, request: &str, token: &str, body: &Value) -> u16 {
    let mut connection = HttpConnection::open(service.address("HTTP")).unwrap();
    connection.send(request, token, body).unwrap();
    connection.receive().unwrap().0
}

fn create(service: &Service, room: &str, token: &str) -> u16 {
    status_of(service, "POST /api/v1/chain/create", token, &json!({"name": room}))
}

/// Returns the exit code, and the standard output followed by the standard error.
fn outcome(command: &mut Command) -> (i32, String) {
    let output = command.finish();
    let said = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(said).unwrap())
}

fn command_in(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.env_clear().current_dir(dir).args(line.split(' '));
    command
}

#[test]
fn on_loopback_only_views_are_served_without_the_token() {
    let dir = TempDir::new().unwrap();
    let service = start(dir.path(), &[]);
    assert_eq!(create(&service, "blue", ""), 403);
    for path in ["backup", "room?chain=blue", "room/state?chain=blue", "watch"] {
        assert_eq!(status_of(&service, &format!("GET /api/v1/{path}"), "", &Value::Null), 403);
    }
    for path in ["/", "/status", "/api/v1/chains", "/metrics"] {
        assert_eq!(service.get(path).0, 200, "{path}");
    }
    let file = fs::metadata(dir.path().join("data/admin.token")).unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    assert_eq!(create(&service, "blue", &service.admin_token()), 200);
}

#[test]
fn the_owner_needs_no_flag_in_any_directory_although_each_start_makes_a_new_token() {
    let dir = TempDir::new().unwrap();
    let service = start(dir.path(), &[]);
    let old = service.admin_token();
    let service = service.kill_and_restart();
    service.wait_ready();
    assert_eq!(create(&service, "blue", &old), 403);
    let backup = format!("backup {}", dir.path().join("it.backup").display());
    for line in ["room create blue", "room members blue", "room bans blue", &backup] {
        let (code, said) = run(&service, &Vec::from_iter(line.split(' ')));
        assert_eq!(code, 0, "{line}: {said}");
    }
    assert!(service.metric("emnetchain_backup_timestamp_seconds") > 0.0);
}

#[test]
fn a_configured_token_replaces_the_local_token_until_a_reload_unsets_it() {
    let dir = TempDir::new().unwrap();
    let (config, token) = (dir.path().join("it.toml"), dir.path().join("token"));
    write_token(&token, "open sesame");
    fs::write(&config, format!("admin_token_file = {token:?}")).unwrap();
    let service = start(dir.path(), &["--config", config.to_str().unwrap()]);
    let local = service.admin_token();
    assert_eq!([&*local, "open sesame"].map(|it| create(&service, "blue", it)), [403, 200]);
    fs::write(&config, "").unwrap();
    service.signal("HUP");
    service.expect_log("the configuration was reloaded");
    assert_eq!(["", "open sesame", &local].map(|it| create(&service, "red", it)), [403, 403, 200]);
}

#[test]
#[ignore = "needs root"]
fn another_account_can_look_but_neither_back_up_nor_change() {
    const NOBODY: u32 = 65534;
    let dir = TempDir::new().unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o777)).unwrap();
    let service = start(dir.path(), &[]);
    // The build directory may be closed to other accounts.
    let program = dir.path().join("EMNetChain");
    assert!(Command::new("cp").arg(PROGRAM).arg(&program).finish().status.success());
    let as_nobody = |line: &str| {
        let mut command = Command::new(&program);
        command.env_clear().env("EMNETCHAIN_HTTP_ADDR", service.address("HTTP").to_string());
        outcome(command.uid(NOBODY).gid(NOBODY).current_dir(&dir).args(line.split(' ')))
    };
    for line in ["backup it.backup", "room drop blue", "room state blue", "room watch"] {
        let (code, said) = as_nobody(line);
        let is_explained = ["data/admin.token: Permission denied", "as its user or as root"];
        assert!(code == 69 && is_explained.iter().all(|it| said.contains(it)), "{line}: {said}");
    }
    assert!(!dir.path().join("it.backup").exists());
    for line in ["room list", "cluster status", "health"] {
        assert_eq!(as_nobody(line).0, 0, "{line}");
    }
}

#[test]
fn a_listener_that_names_the_token_file_of_another_instance_gets_no_token() {
    let dir = TempDir::new().unwrap();
    let _service = start(dir.path(), &[]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("room drop blue --http-addr {}", listener.local_addr().unwrap());
    let response = format!(
        "HTTP/1.1 403 Forbidden\r\nemnetchain-token-file: {}\r\ncontent-length: 14\r\n\r\n\
         {{\"error\":\"no\"}}",
        dir.path().join("data/admin.token").display()
    );
    let mock = thread::spawn(move || {
        [(); 2].map(|()| {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).unwrap() > 2 {}
            stream.get_mut().write_all(response.as_bytes()).unwrap();
            head
        })
    });
    assert_eq!(outcome(&mut command_in(dir.path(), &line)).0, 69);
    let [_probe, change] = mock.join().unwrap();
    assert!(change.starts_with("POST ") && !change.contains("authorization"), "{change}");
}

/// Writes `NAME/it.toml`, and starts an instance in that directory. The flag for its HTTP address
/// stands for `auto`, which a test cannot use: a command does not learn it from the file either.
fn start_with_file(dir: &Path, name: &str, settings: &str) -> (Service, PathBuf) {
    let home = dir.join(name);
    fs::create_dir(&home).unwrap();
    let text = format!("chain_addr = '127.0.0.1:0'\ndis_addr = '127.0.0.1:0'\n{settings}");
    fs::write(home.join("it.toml"), text).unwrap();
    let command = command_in(&home, "--config it.toml --http-addr 127.0.0.1:0");
    let service = Service::try_start_as(command, &home, Vec::new()).unwrap();
    service.wait_ready();
    (service, home)
}

fn has_room(service: &Service, name: &str) -> bool {
    service.get(&format!("/api/v1/chain?name={name}")).0 == 200
}

#[test]
fn a_configuration_file_leads_to_its_own_service() {
    let dir = TempDir::new().unwrap();
    let (first, first_home) = start_with_file(dir.path(), "first", "");
    let data_dir = format!("data_dir = {:?}", dir.path().join("second-data"));
    let (second, second_home) = start_with_file(dir.path(), "second", &data_dir);
    for line in ["room create red --config it.toml", "room create blue --config ../second/it.toml"]
    {
        let (code, said) = outcome(&mut command_in(&first_home, line));
        assert_eq!(code, 0, "{line}: {said}");
    }
    let mut piped = command_in(&first_home, "room create green --config -");
    piped.stdin(fs::File::open(second_home.join("it.toml")).unwrap()).stdout(Stdio::null());
    assert!(piped.status().unwrap().success());
    let rooms = |service| ["red", "blue", "green"].map(|name| has_room(service, name));
    assert_eq!([&first, &second].map(rooms), [[true, false, false], [false, true, true]]);
}

#[test]
fn a_service_refuses_a_command_that_names_another_configuration_file() {
    let dir = TempDir::new().unwrap();
    write_token(&dir.path().join("token"), "shared by both");
    for (name, settings) in [("local", ""), ("shared", "admin_token_file = '../token'\n")] {
        let (service, home) = start_with_file(dir.path(), name, settings);
        // The default data directory leads to the wrong service, and so does an address that the
        // wrong service has taken.
        let taken = format!("http_addr = '{}'", service.address("HTTP"));
        for address in ["", &taken] {
            let text = format!("chain_addr = '{}'\n{settings}{address}", free_address());
            fs::write(home.join("second.toml"), text).unwrap();
            for line in ["room create blue", "room list", "backup it.backup", "health"] {
                let (code, said) = outcome(command_in(&home, line).arg("--config=second.toml"));
                let is_explained = said.contains("another configuration file");
                assert!(code == 69 && is_explained, "{name}, {line}: {said}");
            }
        }
        assert!(!has_room(&service, "blue"));

        // A file with only a client's keys names no service but the one at its address.
        fs::write(home.join("client.toml"), format!("{settings}{taken}")).unwrap();
        let (code, said) = outcome(&mut command_in(&home, "room create blue --config client.toml"));
        assert_eq!(code, 0, "{name}: {said}");
    }
}
