//! The instances of a cluster, each on a machine of its own.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    net::IpAddr,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Command, ExitStatus},
    thread,
    time::Duration,
};

use emnetchain_common::base::{clock, limits::DISK_WAIT_MAX};
use tempfile::TempDir;

use super::{
    disk::{Disk, Disks},
    net::{Access, Net},
    replicas::{assert_equal_registries, tls_flags},
    slow::make_library,
};
use crate::{
    program,
    support::{Finish as _, PATIENCE, Service, eventually, operator::read_status},
};

/// The port for CONNECT requests.
pub(crate) const CHAIN_PORT: u16 = 8081;

/// The port for RECONNECT requests.
pub(crate) const REPAIR_PORT: u16 = 8080;

const HTTP_PORT: u16 = 9180;

pub(crate) const RAFT_PORT: u16 = 7000;

/// The timeout for an instance that is expected to refuse to start.
const REFUSING: Duration = Duration::from_secs(20);

/// How the connections between instances are secured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    /// TLS, with certificates from `EMNetChain cluster certs`.
    Certificates,
    /// Plain TCP (`--insecure-cluster`).
    None,
}

#[derive(Debug)]
struct Instance {
    /// The command-line arguments that are specific to this instance.
    arguments: Vec<String>,
    ip: IpAddr,
    disk: Disk,
    service: Option<Service>,
}

/// The members of a cluster, numbered from 1, running or not.
#[derive(Debug)]
pub(crate) struct Fleet {
    instances: BTreeMap<u8, Instance>,
    /// The highest instance id that has ever been used.
    newest: u8,
    flags: Vec<String>,
    disks: Disks,
    dir: TempDir,
    pub(crate) net: Net,
}

impl Fleet {
    /// Starts `count` instances that list each other by IP address, and waits until all are ready.
    pub(crate) fn start(count: u8, protection: Protection, disks: Disks, flags: &[&str]) -> Self {
        Self::start_at(count, protection, disks, flags, |net, id| net.ip(id).to_string())
    }

    /// Starts three instances that list each other by DNS name, as in Kubernetes.
    pub(crate) fn start_named(protection: Protection) -> Self {
        Self::start_at(3, protection, Disks::Plain, &[], |_, id| format!("host{id}.test"))
    }

    fn start_at(
        count: u8,
        protection: Protection,
        disks: Disks,
        flags: &[&str],
        host: fn(&Net, u8) -> String,
    ) -> Self {
        let dir = TempDir::new().unwrap();
        let net = Net::new();
        let mut fleet =
            Self { instances: BTreeMap::new(), newest: 0, flags: Vec::new(), disks, dir, net };
        fs::write(fleet.path("token"), "a word that operators know").unwrap();
        fs::set_permissions(fleet.path("token"), Permissions::from_mode(0o600)).unwrap();
        fleet.flags.extend(["--admin-token-file".to_owned(), fleet.token()]);
        // The test queries the instances from outside their network, so open these endpoints.
        let open = ["--http-open", "livez,readyz,metrics,views"];
        fleet.flags.extend(open.map(str::to_owned));
        fleet.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        if disks == Disks::Slowed {
            make_library(fleet.dir.path());
        }
        let members = (1..=count).map(|id| format!("{id}={}:{RAFT_PORT}", host(&fleet.net, id)));
        let members = members.collect::<Vec<_>>().join(",");
        if protection == Protection::Certificates {
            let made = Command::new(program())
                .args(["cluster", "certs", "--initial-cluster", &members])
                .arg(fleet.path("certs"))
                .output()
                .unwrap();
            assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        }
        for id in 1..=count {
            let mut arguments = vec!["--node-id".to_owned(), id.to_string()];
            arguments.extend(["--raft-addr".to_owned(), format!("0.0.0.0:{RAFT_PORT}")]);
            arguments.extend(["--initial-cluster".to_owned(), members.clone()]);
            match protection {
                Protection::None => arguments.push("--insecure-cluster".to_owned()),
                Protection::Certificates => {
                    arguments.extend(tls_flags(&fleet.path("certs"), id.into()));
                }
            }
            fleet.put(id, arguments);
            fleet.start_one(id);
        }
        fleet.wait_ready();
        fleet.name_all();
        fleet
    }

    /// Adds a machine for a new instance, but does not start the instance.
    pub(crate) fn put(&mut self, id: u8, arguments: Vec<String>) {
        self.net.add(id, Access::Public);
        let disk = Disk::new(self.disks, &self.path("slow.so"));
        let ip = self.net.ip(id);
        self.instances.insert(id, Instance { arguments, ip, disk, service: None });
        self.newest = self.newest.max(id);
    }

    /// Adds a machine with the settings of instance `of` and an empty disk, and returns its id.
    pub(crate) fn put_twin(&mut self, of: u8) -> u8 {
        let twin = self.new_id();
        self.put(twin, self.instances[&of].arguments.clone());
        twin
    }

    /// Gives the machine of a stopped instance a new address. The DNS keeps the old address.
    pub(crate) fn renumber(&mut self, id: u8) {
        self.instances.get_mut(&id).expect("it is one of them").ip = self.net.renumber(id, 9);
    }

    /// Swaps the settings and data of two stopped machines. Each instance then has the other's
    /// address, and this fleet refers to it by the other's id.
    pub(crate) fn exchange(&mut self, one: u8, other: u8) {
        self.disk(one).exchange(self.disk(other));
        let [first, second] = [one, other].map(|id| self.instances[&id].arguments.clone());
        for (id, arguments) in [(one, second), (other, first)] {
            self.instances.get_mut(&id).expect("it is one of them").arguments = arguments;
        }
    }

    /// Writes the current IP addresses into every instance's `--initial-cluster`, and returns the
    /// addresses by node id.
    pub(crate) fn list_addresses(&mut self) -> BTreeMap<String, String> {
        let value = |it: &Instance, flag: &str| {
            it.arguments.iter().position(|word| word == flag).expect("it has the flag") + 1
        };
        let entry = |it: &Instance| {
            (it.arguments[value(it, "--node-id")].clone(), format!("{}:{RAFT_PORT}", it.ip))
        };
        let addresses: BTreeMap<_, _> = self.instances.values().map(entry).collect();
        let list = Vec::from_iter(addresses.iter().map(|(id, address)| format!("{id}={address}")));
        for instance in self.instances.values_mut() {
            let place = value(instance, "--initial-cluster");
            instance.arguments[place] = list.join(",");
        }
        addresses
    }

    /// Removes an instance from the fleet and the DNS. Returns its process, if it is running.
    pub(crate) fn drop_one(&mut self, id: u8) -> Option<Service> {
        let gone = self.instances.remove(&id).expect("it is one of them");
        self.name_all();
        gone.service
    }

    /// Returns an id that no instance has had.
    pub(crate) fn new_id(&self) -> u8 {
        self.newest + 1
    }

    /// Makes the service's DNS name resolve to all current instances.
    pub(crate) fn name_all(&mut self) {
        let ids = self.ids();
        self.net.name(&ids);
    }

    pub(crate) fn ids(&self) -> Vec<u8> {
        self.instances.keys().copied().collect()
    }

    /// Returns the ids of all instances except `than`.
    pub(crate) fn others(&self, than: u8) -> Vec<u8> {
        self.ids().into_iter().filter(|id| *id != than).collect()
    }

    /// Returns the process of an instance, which must be running.
    pub(crate) fn at(&self, id: u8) -> &Service {
        self.instances[&id].service.as_ref().expect("it runs")
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (u8, &Service)> {
        self.instances.iter().filter_map(|(id, one)| Some((*id, one.service.as_ref()?)))
    }

    pub(crate) fn any(&self) -> &Service {
        self.running().next().expect("one of them runs").1
    }

    /// Runs `EMNetChain cluster WORDS` against an instance. Returns the exit code and the output.
    pub(crate) fn operate(&self, id: u8, words: &[&str]) -> (i32, String) {
        let mut command = Command::new(program());
        command.arg("cluster").args(words).args(["--admin-token-file", &self.token()]);
        command.arg(format!("--http-addr={}?insecure", self.at(id).address("HTTP"))).env_clear();
        let output = command.finish();
        let said = String::from_utf8_lossy_owned([output.stdout, output.stderr].concat());
        (output.status.code().expect("it exits"), said)
    }

    pub(crate) fn disk(&self, id: u8) -> &Disk {
        &self.instances[&id].disk
    }

    pub(crate) fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.instances.values().map(|instance| &instance.disk)
    }

    /// Starts an instance with its existing data.
    pub(crate) fn start_one(&mut self, id: u8) {
        let service = self.try_start(id).unwrap_or_else(|(status, log)| {
            panic!("instance {id} ended at once with {status}:\n{log}");
        });
        self.instances.get_mut(&id).expect("it is one of them").service = Some(service);
    }

    fn try_start(&self, id: u8) -> Result<Service, (ExitStatus, String)> {
        let Instance { arguments, ip, disk, .. } = &self.instances[&id];
        // Raise the priority, because a real instance does not share its CPUs with its clients.
        let mut command = self.net.host(id).command("nice");
        command.args(["-n", "-10"]).args(disk.wrapper()).arg(program()).env_clear();
        for (server, port) in [("chain", CHAIN_PORT), ("dis", REPAIR_PORT), ("http", HTTP_PORT)] {
            command.arg(format!("--{server}-addr={ip}:{port}"));
        }
        command.arg("--data-dir").arg(disk.data()).args(arguments).args(&self.flags);
        Service::try_start_as(command, &disk.data(), Vec::new())
    }

    /// Starts an instance that must refuse its data and exit with code 78. Returns its log.
    pub(crate) fn start_refused(&self, id: u8) -> String {
        let (status, log) = match self.try_start(id) {
            Err(ended) => ended,
            Ok(mut service) => match service.wait_within(REFUSING) {
                Some(status) => (status, service.log()),
                None => panic!("instance {id} takes a disk that is not its own"),
            },
        };
        assert_eq!(status.code(), Some(78), "instance {id}: {log}");
        log
    }

    /// Restarts an instance if it exits because of a disk failure, which can happen up to a few
    /// seconds after the disk has recovered.
    pub(crate) fn start_if_it_gave_up(&mut self, id: u8) {
        let mut service = self.take(id);
        let ready = |service: &Service| {
            std::net::TcpStream::connect(service.address("HTTP")).is_ok()
                && service.get("/readyz").0 == 200
        };
        let ended =
            eventually("it has ended or is ready", || match service.wait_within(Duration::ZERO) {
                Some(status) => Some(Some(status)),
                None => ready(&service).then_some(None),
            });
        match ended {
            Some(status) => {
                assert_eq!(status.code(), Some(74), "{}", service.log());
                self.start_one(id);
            }
            None => self.instances.get_mut(&id).expect("one of them").service = Some(service),
        }
    }

    /// Waits until an instance's `/readyz` reports that its disk hangs.
    pub(crate) fn wait_for_hang(&self, id: u8) {
        eventually("it says that its disk hangs", || {
            let (code, why) = self.at(id).get("/readyz");
            (code == 503 && why.contains("a write of the raft log has been pending")).then_some(())
        });
    }

    pub(crate) fn wait_for_log(&self, id: u8, text: &str) {
        let deadline = clock::now() + DISK_WAIT_MAX + PATIENCE;
        while !self.at(id).log().contains(text) {
            assert!(clock::now() < deadline, "{}", self.at(id).log());
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until an instance has applied 20 more log entries.
    pub(crate) fn wait_for_progress(&self, id: u8) {
        let applied = || read_status(self.at(id), "/status")["applied_index"].as_u64();
        let enough = applied().expect("the status has it") + 20;
        eventually("more is applied", || (applied()? >= enough).then_some(()));
    }

    /// Hands over an instance's process, so that the caller can stop or kill it.
    pub(crate) fn take(&mut self, id: u8) -> Service {
        let instance = self.instances.get_mut(&id).expect("it is one of them");
        instance.service.take().expect("it runs")
    }

    /// Waits until all running instances are ready.
    pub(crate) fn wait_ready(&self) {
        for (id, service) in self.running() {
            eventually(&format!("instance {id} is ready"), || {
                (service.get("/readyz").0 == 200).then_some(())
            });
        }
    }

    /// Returns the leader according to the first running instance.
    pub(crate) fn leader(&self) -> Option<u8> {
        let leader = read_status(self.any(), "/status")["leader"].as_u64()?;
        u8::try_from(leader).ok()
    }

    pub(crate) fn assert_equal_registries(&self) {
        let ids = self.ids();
        assert_equal_registries(&ids.iter().map(|id| self.at(*id)).collect::<Vec<_>>());
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the path of the admin token file.
    pub(crate) fn token(&self) -> String {
        self.path("token").display().to_string()
    }
}
