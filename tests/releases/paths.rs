//! Library paths of version 0.2.0 that are re-exports or forwarders today.

#[expect(unused_imports, reason = "that they resolve is the test")]
use emnetchain::{
    cli::{Exit, announce, complain},
    cluster::{
        admin::{Change, ChangeError, PROMOTE_LAG_MAX},
        found::Gate,
        lives::LOST_AFTER,
        network::{Network, Peer},
        proposer::{Writer, Written},
        rpc::{
            Frame, FrameError, FrameReader, Request, ServeError, Service, ServiceOptions, Waiting,
        },
        tcp::{Refusal, TlsError},
    },
    config::{Fault, Place, Value},
    registry::Order,
    server::http::{
        Chains, DEFAULT_ADDR, Digest, HttpAddr, HttpOptions, HttpServer, HttpSources, Member,
        Readiness, Status,
        admin::AdminToken,
        backup::{Backup, PREPARATION_MAX, ReadAt},
    },
    wire::{emnet::Request as EmnetRequest, reflector::Answer},
};
use emnetchain::{
    ids::InstanceId,
    logging::{LogLevel, OtlpEndpoint},
    metrics::Metrics,
    secrets::exposure,
    storage::{self, DataDir, LogEnds, SnapshotFile, StateMachine, StateMachineOptions, fault},
};

#[test]
fn the_old_parsers_forward_to_their_replacements() {
    assert_eq!(LogLevel::new("debug").ok(), LogLevel::parse("debug"));
    assert!(LogLevel::new("loud").unwrap_err().contains("loud"));
    assert_eq!(OtlpEndpoint::new("http://127.0.0.1:4318").is_ok(), cfg!(feature = "otlp"));
}

#[cfg(unix)]
#[test]
fn exposure_is_the_mode_of_a_file_that_others_can_read() {
    use std::{fs, os::unix::fs::PermissionsExt as _};
    let file = tempfile::NamedTempFile::new().unwrap();
    for (mode, expected) in [(0o600, None), (0o644, Some(0o644))] {
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        assert_eq!(exposure(&fs::metadata(&file).unwrap()), expected);
    }
}

#[tokio::test]
async fn a_state_machine_and_a_snapshot_open_without_a_service() {
    let home = tempfile::tempdir().unwrap();
    let (path, node) = (home.path().join("data"), InstanceId(9));
    let backup = crate::support::legacy::fixture("chain.backup");
    let cluster = storage::restore(&backup, &path, node, <_>::default()).unwrap().identity.cluster;
    let mut dir = DataDir::open(&path, node, None).unwrap();
    let file = std::fs::read_dir(dir.snapshot_dir()).unwrap().next().unwrap().unwrap().path();
    let last = SnapshotFile::received(&file, cluster).unwrap().meta().last_log_id;
    assert!(SnapshotFile::received(&backup, cluster).is_err());
    let (effects, _receiver) = tokio::sync::mpsc::channel(1);
    let options = StateMachineOptions::new(effects, Metrics::new(), fault::channel().0);
    let (_, view, _) =
        StateMachine::open(&mut dir, LogEnds { purged: last, last }, options).unwrap();
    assert_eq!(view.read(|registry| registry.totals().clients), 5);
    let holders = view.read(|it| (it.instances_that_hold_asks(), it.instances_with_sessions()));
    assert_eq!(holders.0, holders.1);
}
