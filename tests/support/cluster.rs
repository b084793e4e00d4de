//! Runs a cluster of instances as child processes. Their Raft addresses stay the same across
//! restarts. The system picks their other ports at each start.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
};

use serde_json::Value;
use tempfile::TempDir;

use super::{
    Client, Member, Service, chain, eventually, free_address, operator::read_status, told,
};

/// The instances of a cluster, numbered from 1, running or not.
#[derive(Debug)]
pub struct Cluster {
    dir: TempDir,
    raft: Vec<SocketAddr>,
    flags: Vec<String>,
    instances: Vec<Option<Service>>,
}

/// Returns the value of `--initial-cluster` for members with these Raft addresses.
pub fn member_list(raft: &[SocketAddr]) -> String {
    let members = (1..).zip(raft).map(|(id, address): (usize, _)| format!("{id}={address}"));
    members.collect::<Vec<_>>().join(",")
}

/// Creates the Raft TLS certificates of members with these Raft addresses, in a new directory.
pub fn make_certificates(program: &Path, raft: &[SocketAddr], dir: &Path) {
    let made = Command::new(program)
        .args(["cluster", "certs", "--initial-cluster", &member_list(raft)])
        .arg(dir)
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

/// The flags with which an instance uses the certificates in a directory.
pub fn tls_flags(dir: &Path, id: usize) -> Vec<String> {
    let files = [
        ("--raft-tls-ca", "ca.pem".to_owned()),
        ("--raft-tls-cert", format!("node-{id}.pem")),
        ("--raft-tls-key", format!("node-{id}.key")),
    ];
    let flags = files.into_iter().map(|(flag, name)| [flag.to_owned(), text(&dir.join(name))]);
    flags.flatten().collect()
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

impl Cluster {
    /// Prepares three instances with these flags, without starting them.
    pub fn new(flags: &[&str]) -> Self {
        let raft: Vec<_> = (0..3).map(|_| free_address()).collect();
        let instances = raft.iter().map(|_| None).collect();
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Self { dir: TempDir::new().unwrap(), raft, flags, instances }
    }

    /// Starts three instances, and waits until they serve.
    pub fn start(flags: &[&str]) -> Self {
        let mut cluster = Self::new(flags);
        cluster.start_these(&[1, 2, 3]);
        cluster.wait_ready();
        cluster
    }

    /// Creates Raft TLS certificates, which every instance uses from its next start on.
    pub fn make_certificates(&self) {
        make_certificates(&crate::program(), &self.raft, &self.certificates());
    }

    /// Returns the directory of the certificates.
    pub fn certificates(&self) -> PathBuf {
        self.dir.path().join("certificates")
    }

    /// Returns the ids of all instances.
    pub fn ids(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.raft.len()
    }

    /// Returns the Raft address of an instance.
    pub fn raft(&self, id: usize) -> SocketAddr {
        self.raft[id - 1]
    }

    /// The data directory of an instance.
    pub fn data_dir(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("{id}"))
    }

    /// The arguments of an instance.
    pub fn arguments(&self, id: usize) -> Vec<String> {
        let (number, raft) = (id.to_string(), self.raft(id).to_string());
        let members = member_list(&self.raft);
        let own = ["--node-id", &number, "--raft-addr", &raft, "--initial-cluster", &members];
        let mut arguments: Vec<String> = own.into_iter().map(str::to_owned).collect();
        if self.certificates().exists() {
            arguments.extend(tls_flags(&self.certificates(), id));
        }
        arguments.extend(self.flags.iter().cloned());
        arguments
    }

    /// Starts these instances in order, each with its existing data directory.
    pub fn start_these(&mut self, ids: &[usize]) {
        for id in ids {
            let started = self.try_start(*id);
            let service = started.unwrap_or_else(|(status, log)| {
                panic!("instance {id} ended at once with {status}:\n{log}");
            });
            self.instances[id - 1] = Some(service);
        }
    }

    /// Starts an instance with a fixed chain server address, so that clients can reconnect to it.
    pub fn start_at(&mut self, id: usize, chain: &str) {
        let addresses = [chain, "127.0.0.1:0", "127.0.0.1:0"];
        let (data_dir, arguments) = (self.data_dir(id), self.arguments(id));
        let started = Service::try_start_at(addresses, &[], &data_dir, arguments);
        self.put(id, started.unwrap_or_else(|(status, log)| panic!("{status}:\n{log}")));
    }

    /// Starts an instance. Returns its exit status and log if it exits before it listens.
    pub fn try_start(&self, id: usize) -> Result<Service, (ExitStatus, String)> {
        Service::try_start(&self.data_dir(id), self.arguments(id))
    }

    /// Returns a running instance. Panics if it is down.
    pub fn at(&self, id: usize) -> &Service {
        self.instances[id - 1].as_ref().expect("it runs")
    }

    /// Returns the ids of the running instances.
    pub fn running(&self) -> Vec<usize> {
        self.ids().filter(|id| self.instances[id - 1].is_some()).collect()
    }

    /// Kills an instance with SIGKILL.
    pub fn kill(&mut self, id: usize) {
        self.take(id).kill();
    }

    /// Hands a running instance to the caller, who is then responsible for stopping it.
    pub fn take(&mut self, id: usize) -> Service {
        self.instances[id - 1].take().expect("it runs")
    }

    /// Adopts an instance that the caller has started.
    pub fn put(&mut self, id: usize, service: Service) {
        self.instances[id - 1] = Some(service);
    }

    /// `/status` of an instance.
    pub fn status(&self, id: usize) -> Value {
        read_status(self.at(id), "/status")
    }

    /// Whether an instance can answer clients.
    pub fn is_ready(&self, id: usize) -> bool {
        self.at(id).get("/readyz").0 == 200
    }

    /// Waits until all running instances are ready, and agree on their leader.
    pub fn wait_ready(&self) {
        self.leader();
    }

    /// As [`Self::wait_ready`]; returns the leader that they agreed on.
    pub fn leader(&self) -> usize {
        let id = eventually("all that run are ready", || {
            let mut leaders = self.running().into_iter().map(|id| {
                let status = self.status(id);
                self.is_ready(id).then(|| status["leader"].as_u64()).flatten()
            });
            let first = leaders.next().flatten()?;
            leaders.all(|leader| leader == Some(first)).then_some(first)
        });
        usize::try_from(id).unwrap()
    }

    /// Returns the ids of the running instances other than the leader.
    pub fn followers(&self) -> Vec<usize> {
        let leader = self.leader();
        self.running().into_iter().filter(|id| *id != leader).collect()
    }

    /// Waits until all running instances have applied the same entries, and asserts that their
    /// registries are equal.
    pub fn assert_equal_registries(&self) {
        let services: Vec<&Service> = self.running().into_iter().map(|id| self.at(id)).collect();
        assert_equal_registries(&services);
    }
}

/// As [`Cluster::assert_equal_registries`], for these instances.
pub fn assert_equal_registries(services: &[&Service]) {
    let digests = eventually("all have applied the same entries", || {
        let look = |service: &&Service| read_status(service, "/status?digest")["registry"].clone();
        let all: Vec<Value> = services.iter().map(look).collect();
        all.iter().all(|one| one["applied"] == all[0]["applied"]).then_some(all)
    });
    assert!(digests.iter().all(|one| *one == digests[0]), "replicas differ: {digests:?}");
}

/// Waits until an instance counts this number of clients.
pub fn wait_for_clients(service: &Service, count: usize) {
    service.expect_metric("emnetchain_clients", count as f64);
}

/// Waits until an instance counts this number of pending requests.
pub fn wait_for_asks(service: &Service, count: usize) {
    service.expect_metric("emnetchain_asks", count as f64);
}

/// As [`chain`], but each client connects to the instance that `pick` returns.
pub fn chain_through<'a>(members: &[Member], mut pick: impl FnMut() -> &'a Service) -> Client {
    let mut tip = chain(pick(), &members[..1]);
    for pair in members.windows(2) {
        let mut client = Client::say(pick().chain(), pair[1].connect());
        assert_eq!(client.object(), told("tail", &pair[0].head()));
        assert_eq!(tip.rest(), told("head", &pair[1].tail()));
        tip = client;
    }
    tip
}
