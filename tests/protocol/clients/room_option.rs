//! The option `room` and lists of URLs, as the client reference states them.

use emnetchain::client::Node;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::support::{PATIENCE, Service, free_address, proofs::make_certificate};

#[tokio::test]
async fn the_room_option_is_validated_and_names_the_same_chain_as_a_url() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let url = service.chain().to_string();
    let named = format!("{url}/ada.notes");
    let error = async |url: &str, room: &str| {
        Node::builder(url).room(room).join().await.unwrap_err().to_string()
    };
    for room in ["ada/notes", "", "a?udp=:9", "a#", "a ", "ü", &"x".repeat(65)] {
        assert!(error(&url, room).await.contains("not a room's name"), "{room}");
    }
    assert!(error(&named, "notes").await.contains("so does the option"));

    let mut nodes = Vec::new();
    for (builder, members) in [
        (Node::builder(&url).room("ada.notes"), 1),
        (Node::builder(&url).room("x".repeat(64)), 1),
        (Node::builder(&named), 2),
    ] {
        let node = builder.join().await.unwrap();
        assert_eq!(timeout(PATIENCE, node.members()).await.unwrap().unwrap().len(), members);
        nodes.push(node);
    }
}

#[tokio::test]
async fn a_node_joins_by_a_list_of_urls_whose_first_is_dead() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let alive = service.chain();
    let mut nodes = Vec::new();
    for dead in [free_address().to_string(), "localhost:9".to_owned()] {
        let node = Node::builder(&format!("emnet://{dead}/blue, {alive}/blue")).join().await;
        nodes.push(node.unwrap());
    }
    for node in &nodes {
        timeout(PATIENCE, node.linked()).await.unwrap().unwrap();
        assert_eq!(node.room(), Some("blue"));
    }
}

/// The certificate is for `localhost`, and not for the first URL's host.
#[tokio::test]
async fn an_instance_is_verified_against_the_name_in_its_own_url() {
    let dir = TempDir::new().unwrap();
    let [certificate, key] = make_certificate(dir.path()).map(|it| it.display().to_string());
    let flags = ["--client-tls-cert", &certificate, "--client-tls-key", &key];
    let service = Service::start(&dir.path().join("data"), &flags);
    let urls = format!("emnets://{},emnets://localhost:{}", free_address(), service.chain().port());
    let node = Node::builder(&urls).ca(&certificate).join().await.unwrap();
    timeout(PATIENCE, node.joined()).await.unwrap().unwrap();
}
