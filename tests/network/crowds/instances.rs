//! One or three instances under the service's DNS name. Their hosts have no firewall or latency,
//! because simulating either would compete for CPU time with the instances that are measured.

use std::{collections::BTreeMap, path::PathBuf, process::Command, time::Duration};

use tempfile::TempDir;

use super::members::Members;
use crate::{
    program,
    support::{
        Finish as _, Service,
        backend::keys_file,
        cluster::tls_flags,
        cpu_time, eventually,
        net::{Access, Net, SERVICE_NAME},
        privileged::require,
    },
};

/// The default of `silent_connections_max`.
const SILENT_MAX: usize = 4096;

/// The key of the certificate that clients see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsKey {
    P256,
    Rsa2048,
}

/// How the service is configured, and how the crowd connects to it.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) program: String,
    pub(crate) instances: u8,
    pub(crate) connections_max: usize,
    pub(crate) tls: Option<TlsKey>,
    pub(crate) uses_websocket: bool,
    pub(crate) requires_tokens: bool,
    /// Further members that share one public address, as the users of a school or an office do.
    pub(crate) behind_one_address: usize,
    /// The nice value of the crowd's processes. The instances run at -10.
    pub(crate) crowd_niceness: i8,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            program: program().to_owned(),
            instances: 1,
            // The default with a limit of 20,000 open files. Fixing it makes machines comparable.
            connections_max: super::size(1000, 16_000),
            tls: None,
            uses_websocket: false,
            requires_tokens: false,
            behind_one_address: 0,
            crowd_niceness: 0,
        }
    }
}

impl Setup {
    /// Returns how many members fit on one instance. The other slots are kept for new connections.
    pub(super) fn sessions_max(&self) -> usize {
        self.connections_max - self.connections_max.div_ceil(8).min(SILENT_MAX)
    }

    pub(super) fn url(&self, chain: &str) -> String {
        let scheme = if self.tls.is_some() { "emnets" } else { "emnet" };
        format!("{scheme}://{SERVICE_NAME}/{chain}")
    }

    pub(super) fn web_urls(&self) -> Vec<String> {
        let scheme = if self.tls.is_some() { "wss" } else { "ws" };
        (1..=self.instances).map(|id| format!("{scheme}://host{id}.test:8081")).collect()
    }
}

/// The service and its network. An instance's id is also its site.
pub(super) struct Instances {
    running: BTreeMap<u8, Service>,
    pub(super) net: Net,
    pub(super) setup: Setup,
    flags: Vec<String>,
    dir: TempDir,
}

impl Instances {
    pub(super) fn new(setup: Setup) -> Self {
        let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
        let ids = Vec::from_iter(1..=setup.instances);
        ids.iter().for_each(|id| _ = net.add(*id, Access::Server));
        net.name(&ids);
        let tokens = if setup.requires_tokens { "required" } else { "optional" };
        let flags = vec![
            format!("--connections-max={}", setup.connections_max),
            format!("--access-keys-file={}", keys_file(dir.path())),
            format!("--access-tokens={tokens}"),
            format!("--web-urls={}", setup.web_urls().join(",")),
        ];
        let mut instances = Self { running: BTreeMap::new(), net, setup, flags, dir };
        if let Some(key) = instances.setup.tls {
            instances.configure_tls(key);
        }
        if ids.len() > 1 {
            instances.configure_cluster();
        }
        instances.start_all();
        instances.wait_ready();
        instances
    }

    /// Uses openssl, because rcgen cannot generate RSA keys with ring.
    fn configure_tls(&mut self, key: TlsKey) {
        require(&["openssl"]);
        let algorithm = match key {
            TlsKey::P256 => "ec -pkeyopt ec_paramgen_curve:prime256v1",
            TlsKey::Rsa2048 => "rsa:2048",
        };
        let [cert, key] = ["cert.pem", "key.pem"].map(|name| self.file(name).display().to_string());
        self.net.host(1).shell(&format!(
            "openssl req -x509 -days 365 -nodes -newkey {algorithm} -out '{cert}' -keyout '{key}' \
             -subj /CN={SERVICE_NAME} -addext basicConstraints=critical,CA:FALSE \
             -addext subjectAltName=DNS:{SERVICE_NAME},DNS:host1.test,DNS:host2.test,DNS:host3.test"
        ));
        self.flags.extend([format!("--client-tls-cert={cert}"), format!("--client-tls-key={key}")]);
    }

    fn configure_cluster(&mut self) {
        let peers = (1..=self.setup.instances).map(|id| format!("{id}={}:7000", self.net.ip(id)));
        let peers = format!("--initial-cluster={}", Vec::from_iter(peers).join(","));
        let mut command = Command::new(&self.setup.program);
        let made = command.args(["cluster", "certs", &peers]).arg(self.file("raft")).finish();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        self.flags.extend([peers, "--raft-addr=0.0.0.0:7000".to_owned()]);
    }

    /// Returns a path in the scenario's temporary directory.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts the processes for a crowd of up to `capacity` members. Nobody joins yet.
    pub(super) fn start_crowd(&mut self, capacity: usize, room_size: usize) -> Members {
        let ca_flag = self.ca_flag();
        Members::start(&mut self.net, self.setup.clone(), ca_flag.as_deref(), capacity, room_size)
    }

    /// Returns the flag with which a client trusts the service, if it uses TLS.
    pub(super) fn ca_flag(&self) -> Option<String> {
        self.setup.tls.map(|_| format!("--ca={}", self.file("cert.pem").display()))
    }

    fn start(&mut self, id: u8) {
        let data_dir = self.file(&format!("data{id}"));
        // Raise the priority, because a real instance does not share its CPUs with its clients.
        let mut command = self.net.host(id).command("nice");
        command.args(["-n", "-10", "setpriv", "--pdeathsig", "KILL", &self.setup.program]);
        command.args(["--chain-addr=0.0.0.0:8081", "--dis-addr=0.0.0.0:8080"]).args(&self.flags);
        command.arg(format!("--http-addr={}:9180", self.net.ip(id)));
        command.arg("--data-dir").arg(&data_dir);
        if self.setup.instances > 1 {
            command.arg(format!("--node-id={id}")).args(tls_flags(&self.file("raft"), id.into()));
        }
        // An instance would take the harness's variables for its own settings.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        self.running.insert(id, Service::try_start_as(command, &data_dir, Vec::new()).unwrap());
    }

    pub(super) fn start_all(&mut self) {
        (1..=self.setup.instances).for_each(|id| self.start(id));
    }

    pub(super) fn kill(&mut self, id: u8) {
        self.running.remove(&id).expect("it runs").kill();
    }

    pub(super) fn kill_all(&mut self) {
        // Kill all before waiting for any exit, or members would fail over to a surviving instance.
        self.running().for_each(|instance| instance.signal("KILL"));
        self.running.clear();
    }

    /// Restarts the instances as the runbook says: the leader last, and each as soon as the
    /// previous instance is ready. Returns how many were the leader when they were stopped.
    pub(super) fn restart_in_turn(&mut self) -> usize {
        let mut ids = Vec::from_iter(1..=self.setup.instances);
        let leader = self.leader();
        ids.sort_by_key(|id| *id == leader);
        let mut stopped_leaders = 0;
        for id in ids {
            stopped_leaders += usize::from(self.leader() == id);
            let mut instance = self.running.remove(&id).expect("it runs");
            assert!(instance.stop().success());
            self.start(id);
            self.running[&id].wait_ready();
            eprintln!("instance {id} has restarted; sessions: {:?}", self.sessions());
        }
        stopped_leaders
    }

    pub(super) fn wait_ready(&self) {
        self.running().for_each(Service::wait_ready);
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Service> {
        self.running.values()
    }

    pub(super) fn leader(&self) -> u8 {
        let leads = |id: &u8| self.running[id].metric("emnetchain_raft_is_leader") == 1.0;
        eventually("there is a leader", || self.running.keys().copied().find(leads))
    }

    /// Returns the highest raft term. Every election raises it by one.
    pub(super) fn term(&self) -> usize {
        self.metric("raft_term").into_iter().max().unwrap()
    }

    pub(super) fn sessions(&self) -> Vec<usize> {
        self.metric("sessions")
    }

    /// Returns a metric of each running instance, summed over its labels.
    pub(super) fn metric(&self, name: &str) -> Vec<usize> {
        let name = format!("emnetchain_{name}");
        self.running().map(|instance| instance.metric_total(&name)).collect()
    }

    /// Returns the CPU time of the running instances since they started.
    pub(super) fn cpu_time(&self) -> Duration {
        self.running().map(|instance| cpu_time(instance.pid())).sum()
    }
}
