//! What a node reports of its link's path.

use super::{testbed::Testbed, *};

/// Counts the reports since the last call.
fn take_reports(area: &mut Testbed) -> usize {
    area.requests.drain(..).filter(|(.., request)| request.contains("\"PATH\"")).count()
}

/// Returns two nodes that have reported their link.
fn linked() -> Testbed {
    let mut area = Testbed::lossy(1, 0);
    area.internet.paths.are_all_blocked = true;
    area.add_nodes(2);
    area.pass(Duration::from_secs(1));
    assert_eq!(take_reports(&mut area), 0, "no datagram has arrived");
    area.internet.paths.are_all_blocked = false;
    area.wait_for_chain();
    area.pass(Duration::from_secs(1));
    assert_eq!(take_reports(&mut area), 1);
    area
}

#[test]
fn a_path_is_reported_again_in_a_new_session() {
    let mut area = linked();
    area.internet.kill_service(area.internet.now);
    area.pass(Duration::from_secs(5));
    assert_eq!((take_reports(&mut area), area.losses()), (1, 0));
}

#[test]
fn a_renumbered_link_is_reported_only_when_its_path_works() {
    let mut area = linked();
    area.internet.paths.are_all_blocked = true;
    area.pass(Duration::from_millis(1300));
    area.with_links(1, |links| links.reintroduce(Part::Tail.into(), true));
    assert_eq!(take_reports(&mut area), 0);
    area.internet.paths.are_all_blocked = false;
    area.pass(Duration::from_secs(1));
    assert_eq!((take_reports(&mut area), area.losses()), (1, 0));
}
