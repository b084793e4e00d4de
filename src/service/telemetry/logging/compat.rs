//! Method names and log targets of earlier releases.

use super::{LogLevel, OtlpEndpoint};

/// The modules that log and have moved: their path in a release, and today's.
const MOVED_TARGETS: &[(&str, &str)] = &[
    ("certificates", "net::certificates"),
    ("cluster::admin", "cluster::node::admin"),
    ("cluster::compare", "cluster::node::consistency"),
    ("cluster::election", "cluster::node::election"),
    ("cluster::found", "cluster::node::bootstrap"),
    ("cluster::greeter", "cluster::handshake::handshaker"),
    ("cluster::lives", "cluster::node::failure_detector"),
    ("cluster::lives", "cluster::node::incarnation"),
    ("cluster::lives", "cluster::node::reconcile"),
    ("cluster::network", "cluster::replication::network"),
    ("cluster::peers", "cluster::handshake::peers"),
    ("cluster::proposer", "cluster::replication::proposer"),
    ("cluster::upgrade", "cluster::membership::upgrade"),
    ("cluster::watchdog", "cluster::node::watchdog"),
    ("instance::life", "instance::sessions"),
    ("logging", "telemetry::logging"),
    ("ops::http::terms", "ops::http::join_policy"),
    ("server::doors", "server::factory"),
    ("storage::image::unsaved", "storage::image::dirty"),
    ("storage::scratch", "storage::offline::scratch"),
    ("storage::wal::room", "storage::wal::preallocate"),
];

/// Extends a filter so that a directive for a module's old path also applies to its new one.
pub(super) fn add_moved_targets(directives: &str) -> String {
    let mut all = directives.to_owned();
    for (target, level) in directives.split(',').filter_map(|it| it.split_once('=')) {
        let Some(target) = target.strip_prefix("emnetchain::") else { continue };
        for (old, new) in MOVED_TARGETS {
            if let Some(inner) = target.strip_prefix(old)
                && (inner.is_empty() || inner.starts_with("::"))
            {
                all += &format!(",emnetchain::{new}{inner}={level}");
            }
        }
    }
    all
}

impl LogLevel {
    /// Does what [`Self::parse`] does.
    ///
    /// # Errors
    /// If the text is no level.
    pub fn new(text: &str) -> Result<Self, String> {
        let names = Self::NAMES.join(", ");
        Self::parse(text).ok_or_else(|| format!("{text:?} is no log level; use one of {names}"))
    }
}

impl OtlpEndpoint {
    /// Does what [`Self::parse`] does.
    ///
    /// # Errors
    /// If the text is no address of a collector, or this build sends no traces.
    pub fn new(text: &str) -> Result<Self, String> {
        if !cfg!(feature = "otlp") {
            return Err("this build sends no traces; make one with `--features otlp`".to_owned());
        }
        Self::parse(text).ok_or_else(|| format!("{text:?} is no address such as http://host:4318"))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_filter_for_an_old_path_also_covers_the_new_one() {
        let directives = |text| LogLevel::parse(text).unwrap().directives;
        assert_eq!(
            directives("info,emnetchain::cluster::election=debug"),
            "info,emnetchain::cluster::election=debug,emnetchain::cluster::node::election=debug"
        );
        assert_eq!(
            directives("emnetchain::logging::otlp=off"),
            "emnetchain::logging::otlp=off,emnetchain::telemetry::logging::otlp=off"
        );
        assert_eq!(directives("emnetchain::cluster=debug"), "emnetchain::cluster=debug");
    }

    #[test]
    fn every_new_path_is_a_module() {
        for (_, new) in MOVED_TARGETS {
            let path = Path::new(env!("CARGO_MANIFEST_DIR"));
            let path = path.join(new.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{new} has moved");
        }
    }
}
