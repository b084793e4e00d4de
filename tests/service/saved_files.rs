//! Every kind of file that a user writes, as editors and shells save it.

use std::{fs, path::Path, process::Command};

use tempfile::TempDir;

use crate::support::{
    Finish as _, Service,
    process::Terminal,
    proofs::{make_certificate, write_token},
};

type Save = fn(&str) -> Vec<u8>;

const WAYS: [(&str, Save); 4] = [
    ("no final line feed", |text| text.trim().into()),
    ("blanks", |text| format!("\n {}\n", text.replace('\n', " \t\n")).into()),
    ("UTF-8 with a mark", |text| windows(text).into()),
    ("PowerShell", |text| windows(text).encode_utf16().flat_map(u16::to_le_bytes).collect()),
];

fn windows(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

fn program(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(line.split(' ')).current_dir(dir).env_clear();
    command
}

#[test]
fn files_mean_the_same_however_they_are_saved() {
    let temporary = TempDir::new().unwrap();
    let dir = temporary.path();
    let run = |line: &str| {
        let output = program(dir, line).finish();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    make_certificate(dir);
    write_token(&dir.join("admin"), "the admin token");
    write_token(&dir.join("keys"), &format!("# f\u{fc}r Ada\n{}", "k".repeat(32)));
    write_token(&dir.join("access"), run("token blue ada --access-keys-file keys").trim());
    let files = [
        ("admin_token_file", "admin"),
        ("access_keys_file", "keys"),
        ("client_tls_cert", "cert.pem"),
        ("client_tls_key", "key.pem"),
    ];
    let lines = files.map(|(key, name)| format!("{key} = {:?}\n", dir.join(name)));
    let config = dir.join("config");
    fs::write(&config, lines.concat()).unwrap();
    // Returns the id of a node, which the registry keeps for its secret.
    let join = || {
        let service = Service::start(&dir.join("data"), &["--config", config.to_str().unwrap()]);
        let (port, http) = (service.chain().port(), service.address("HTTP"));
        let proofs = "--ca cert.pem --access-token-file access --secret-file secret";
        let line = format!("node emnets://localhost:{port}/blue {proofs}");
        let node = Terminal::spawn(&mut program(dir, &line));
        node.expect("knows this node as ");
        run(&format!("room members blue --http-addr {http} --admin-token-file admin"));
        let said = node.output();
        said.split_once("knows this node as ").unwrap().1.lines().next().unwrap().to_owned()
    };
    let id = join();
    let names = "config admin keys cert.pem key.pem access secret secret.keys".split(' ');
    let texts = Vec::from_iter(names.map(|it| (it, fs::read_to_string(dir.join(it)).unwrap())));
    for (way, save) in WAYS {
        texts.iter().for_each(|(name, text)| fs::write(dir.join(name), save(text)).unwrap());
        assert_eq!(join(), id, "{way}");
    }
}
