//! Each version's `room` commands manage the rooms of the other version's service.

use crate::{
    Version::{Current, Released},
    support::{Finish as _, process::Terminal},
};

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn the_room_commands_of_one_version_manage_a_service_of_the_other() {
    for (server, operator) in [(Current, Released), (Released, Current)] {
        let (service, _dir) = server.serve_alone();
        let http = service.address("HTTP").to_string();
        let room = |words: &str| {
            let mut command = operator.command();
            command.arg("room").args(words.split(' ')).args(["--http-addr", &http]);
            command.finish().status.success()
        };
        assert!(!room("change red --max 2"), "it has no policy yet");
        assert!(room("create red --max 1") && !room("create red --max 2"));
        assert!(room("change red --max 2"));
        let url = format!("emnet://{}/red", service.chain());
        let nodes = [("old", Released), ("new", Current)].map(|(name, version)| {
            let node = Terminal::named(name, &mut version.chat(&url, name));
            node.expect("knows this node");
            node
        });
        assert!(room("drop red"));
        nodes.into_iter().for_each(|mut node| assert!(!node.wait().success()));
        assert!(room("delete red") && !room("delete red"));
    }
}
