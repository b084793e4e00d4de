//! Lists of URLs, of which some do not lead to an instance that admits the node.

use super::*;

/// Returns what a node says as it ends.
fn refusal(url: &str, more: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = command.args(["node", url]).args(more).finish();
    assert_eq!(output.status.code(), Some(69), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_repair_port_in_a_list_ends_neither_a_join_nor_a_member() {
    let dir = TempDir::new().unwrap();
    let [chain, dis] = [free_address(), free_address()].map(|address| address.to_string());
    let mut service = instance(&dir.path().join("a"), [&chain, &dis]);
    // This one stays up, so its error is the only answer while the first is down.
    let other = Service::start(&dir.path().join("b"), &[]);
    let url = format!("{},{dis},{chain}", other.repair());
    let mut nodes = Vec::from_iter((0..4).map(|_| Node::command(&url, &[])));
    nodes.iter().for_each(|node| _ = node.hears("knows this node"));

    service.kill();
    nodes.push(Node::command(&url, &[]));
    for node in &nodes {
        let trouble = node.hears(&format!("{}: this is the repair server", other.repair()));
        assert!(trouble.contains(&chain) && trouble.contains(&dis), "{trouble}");
        node.lines.lock().unwrap().clear();
    }
    let _service = instance(&dir.path().join("a"), [&chain, &dis]);
    nodes.iter().for_each(|node| _ = node.hears("knows this node"));
}

#[test]
fn a_list_that_fails_names_each_url_with_its_error() {
    let dir = TempDir::new().unwrap();
    let services = ["a", "b"].map(|name| Service::start(&dir.path().join(name), &[]));
    let [first, second] = services.each_ref().map(|it| it.repair().to_string());
    let told = refusal(&format!("{first},{second}"), &[]);
    for part in [&first, &second, "this is the repair server", "BAD_MESSAGE"] {
        assert_eq!(told.matches(part).count(), 1, "{told}");
    }

    let (closed, http) = (free_address(), services[0].address("HTTP"));
    let node = Node::command(&format!("{closed},{http}"), &[]);
    let trouble = node.hears(&format!("{closed}: "));
    assert!(trouble.contains(&format!("{http}: it answers, and is no chain server")), "{trouble}");
}

#[test]
fn an_access_token_is_refused_only_when_no_address_accepts_it() {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let [old, new] = ["old", "new"].map(|name| {
        let keys = path(&format!("{name}.keys"));
        write_token(keys.as_ref(), &format!("the {name} secret, which is of enough length"));
        Service::start(path(name).as_ref(), &["--access-keys-file", &keys])
    });
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["token", "default", "ada", "--access-keys-file", &path("new.keys")]);
    let token = String::from_utf8(command.finish().stdout).unwrap();
    write_token(path("token").as_ref(), token.trim());
    let flags = ["--access-token-file", &path("token")];

    for _ in 0..4 {
        Node::command(&format!("{},{}", old.chain(), new.chain()), &flags).hears("knows this node");
    }
    // An instance that is down does not hide the verdict, and neither does a wrong port.
    let urls = [old.chain(), old.repair(), free_address()].map(|at| at.to_string());
    let told = refusal(&urls.join(","), &flags);
    assert!(urls.iter().all(|url| told.contains(url)), "{told}");
    assert!(told.contains("(BAD_ACCESS_TOKEN)"), "{told}");
}
