//! The option `room`, as the client reference states it.

use emnetchain::client::Node;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::support::{PATIENCE, Service};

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
    assert!(error(&format!("emnet+seed://{url}"), "notes").await.contains("legacy"));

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
