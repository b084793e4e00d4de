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

use emnetchain::{clock, limits::DISK_WAIT_MAX};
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

/// Where CONNECT is answered.
pub(crate) const CHAIN_PORT: u16 = 8081;

/// Where RECONNECT is answered.
pub(crate) const REPAIR_PORT: u16 = 8080;

const HTTP_PORT: u16 = 9180;

/// Where the others reach an instance.
pub(crate) const RAFT_PORT: u16 = 7000;

/// How long an instance that cannot serve may take to find that out.
const REFUSING: Duration = Duration::from_secs(20);

/// What protects the connections between instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    /// Certificates that the program made.
    Certificates,
    /// Nothing.
    None,
}

/// One instance.
#[derive(Debug)]
struct Instance {
    /// What it is always started with.
    arguments: Vec<String>,
    /// The address of its machine.
    ip: IpAddr,
    disk: Disk,
    service: Option<Service>,
}

/// The members of a cluster, numbered from 1, running or not.
#[derive(Debug)]
pub(crate) struct Fleet {
    instances: BTreeMap<u8, Instance>,
    /// The highest number that was ever used.
    newest: u8,
    flags: Vec<String>,
    disks: Disks,
    dir: TempDir,
    pub(crate) net: Net,
}

impl Fleet {
    /// This number of instances, all serving. The membership has their IP addresses.
    pub(crate) fn start(count: u8, protection: Protection, disks: Disks, flags: &[&str]) -> Self {
        Self::start_at(count, protection, disks, flags, |net, id| net.ip(id).to_string())
    }

    /// Three instances, all serving. The membership has their DNS names, as in Kubernetes.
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
        // The test looks at the instances from another network than theirs.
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

    /// A machine for a new instance, which is not started.
    pub(crate) fn put(&mut self, id: u8, arguments: Vec<String>) {
        self.net.add(id, Access::Public);
        let disk = Disk::new(self.disks, &self.path("slow.so"));
        let ip = self.net.ip(id);
        self.instances.insert(id, Instance { arguments, ip, disk, service: None });
        self.newest = self.newest.max(id);
    }

    /// A further machine with the settings of an instance, and an empty disk. It is not started.
    pub(crate) fn put_twin(&mut self, of: u8) -> u8 {
        let twin = self.new_id();
        self.put(twin, self.instances[&of].arguments.clone());
        twin
    }

    /// Gives the machine of a stopped instance a new address. The DNS keeps the old address.
    pub(crate) fn renumber(&mut self, id: u8) {
        self.instances.get_mut(&id).expect("it is one of them").ip = self.net.renumber(id, 9);
    }

    /// Exchanges the settings and data of two stopped machines. Each instance then has the other's
    /// address, and goes by the other's number here.
    pub(crate) fn exchange(&mut self, one: u8, other: u8) {
        self.disk(one).exchange(self.disk(other));
        let [first, second] = [one, other].map(|id| self.instances[&id].arguments.clone());
        for (id, arguments) in [(one, second), (other, first)] {
            self.instances.get_mut(&id).expect("it is one of them").arguments = arguments;
        }
    }

    /// Gives every instance a member list with the present IP addresses, and returns those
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

    /// Forgets an instance for good; its process ends with what is returned.
    pub(crate) fn drop_one(&mut self, id: u8) -> Option<Service> {
        let gone = self.instances.remove(&id).expect("it is one of them");
        self.name_all();
        gone.service
    }

    /// A number that no instance ever had.
    pub(crate) fn new_id(&self) -> u8 {
        self.newest + 1
    }

    /// Has the service's name stand for all of the present instances.
    pub(crate) fn name_all(&mut self) {
        let ids = self.ids();
        self.net.name(&ids);
    }

    /// The numbers of all.
    pub(crate) fn ids(&self) -> Vec<u8> {
        self.instances.keys().copied().collect()
    }

    /// Those of all but one.
    pub(crate) fn others(&self, than: u8) -> Vec<u8> {
        self.ids().into_iter().filter(|id| *id != than).collect()
    }

    /// An instance that runs.
    pub(crate) fn at(&self, id: u8) -> &Service {
        self.instances[&id].service.as_ref().expect("it runs")
    }

    /// The instances that run, with their numbers.
    pub(crate) fn running(&self) -> impl Iterator<Item = (u8, &Service)> {
        self.instances.iter().filter_map(|(id, one)| Some((*id, one.service.as_ref()?)))
    }

    /// Any instance that runs.
    pub(crate) fn any(&self) -> &Service {
        self.running().next().expect("one of them runs").1
    }

    /// Runs `EMNetChain cluster WORDS` against an instance. Returns the exit code and the output.
    pub(crate) fn operate(&self, id: u8, words: &[&str]) -> (i32, String) {
        let mut command = Command::new(program());
        command.arg("cluster").args(words).args(["--admin-token-file", &self.token()]);
        command.arg("--http-addr").arg(self.at(id).address("HTTP").to_string()).env_clear();
        let output = command.finish();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code().expect("it exits"), said)
    }

    /// The disk of an instance.
    pub(crate) fn disk(&self, id: u8) -> &Disk {
        &self.instances[&id].disk
    }

    /// The disks of all.
    pub(crate) fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.instances.values().map(|instance| &instance.disk)
    }

    /// Starts an instance over what it had before.
    pub(crate) fn start_one(&mut self, id: u8) {
        let service = self.try_start(id).unwrap_or_else(|(status, log)| {
            panic!("instance {id} ended at once with {status}:\n{log}");
        });
        self.instances.get_mut(&id).expect("it is one of them").service = Some(service);
    }

    fn try_start(&self, id: u8) -> Result<Service, (ExitStatus, String)> {
        let Instance { arguments, ip, disk, .. } = &self.instances[&id];
        // A real instance does not share its processors with its clients.
        let mut command = self.net.host(id).command("nice");
        command.args(["-n", "-10"]).args(disk.wrapper()).arg(program()).env_clear();
        for (server, port) in [("chain", CHAIN_PORT), ("dis", REPAIR_PORT), ("http", HTTP_PORT)] {
            command.arg(format!("--{server}-addr={ip}:{port}"));
        }
        command.arg("--data-dir").arg(disk.data()).args(arguments).args(&self.flags);
        Service::try_start_as(command, &disk.data(), Vec::new())
    }

    /// Starts an instance that finds out that it cannot serve with what its disk has. Returns what
    /// it said.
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

    /// Starts an instance again if it has ended because its disk failed. It may do so within a few
    /// seconds after the disk works again.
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

    /// Waits until an instance says that its disk hangs.
    pub(crate) fn wait_for_hang(&self, id: u8) {
        eventually("it says that its disk hangs", || {
            let (code, why) = self.at(id).get("/readyz");
            (code == 503 && why.contains("a write of the raft log has been pending")).then_some(())
        });
    }

    /// Waits until an instance has logged this.
    pub(crate) fn wait_for_log(&self, id: u8, text: &str) {
        let deadline = clock::now() + DISK_WAIT_MAX + PATIENCE;
        while !self.at(id).log().contains(text) {
            assert!(clock::now() < deadline, "{}", self.at(id).log());
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until an instance has applied some more entries.
    pub(crate) fn wait_for_progress(&self, id: u8) {
        let applied = || read_status(self.at(id), "/status")["applied_index"].as_u64();
        let enough = applied().expect("the status has it") + 20;
        eventually("more is applied", || (applied()? >= enough).then_some(()));
    }

    /// Takes an instance out, to be ended by the caller.
    pub(crate) fn take(&mut self, id: u8) -> Service {
        let instance = self.instances.get_mut(&id).expect("it is one of them");
        instance.service.take().expect("it runs")
    }

    /// Waits until all can answer clients.
    pub(crate) fn wait_ready(&self) {
        for (id, service) in self.running() {
            eventually(&format!("instance {id} is ready"), || {
                (service.get("/readyz").0 == 200).then_some(())
            });
        }
    }

    /// The leader, in the opinion of an instance.
    pub(crate) fn leader(&self) -> Option<u8> {
        let leader = read_status(self.any(), "/status")["leader"].as_u64()?;
        u8::try_from(leader).ok()
    }

    /// Asserts that all instances have the same registry.
    pub(crate) fn assert_equal_registries(&self) {
        let ids = self.ids();
        assert_equal_registries(&ids.iter().map(|id| self.at(*id)).collect::<Vec<_>>());
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The file with the operators' token.
    pub(crate) fn token(&self) -> String {
        self.path("token").display().to_string()
    }
}
