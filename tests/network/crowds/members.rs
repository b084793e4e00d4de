//! The crowd of simulated members: processes of `benches/service/crowd`, each on its own site.

use std::{
    collections::BTreeMap,
    env,
    io::{BufRead as _, BufReader, Write as _},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{ChildStdout, Stdio},
    sync::LazyLock,
    thread,
    time::Duration,
};

use emnetchain_common::{base::clock, platform::process::raise_descriptor_limit};
use serde_json::{Value, json};

use super::instances::Setup;
use crate::{
    is_soak,
    support::{
        backend::sign,
        build_example, cpu_time,
        net::{Access, Net},
        process::ChildGuard,
    },
};

/// The site of the members that share an address. The sites of the other members follow.
const SHARED_SITE: u8 = 99;
const FIRST_SITE: u8 = SHARED_SITE + 1;

/// The file descriptors that one process may use.
const DESCRIPTORS_MAX: usize = 19_000;

/// Member `n` announces this address plus `n`. Nothing is sent to these addresses.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 200, 0, 1);

/// Returns the crowd's program, which `EMNETCHAIN_TEST_CROWD` may name.
pub(crate) fn crowd_program() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        env::var_os("EMNETCHAIN_TEST_CROWD").map_or_else(|| build_example("crowd"), PathBuf::from)
    });
    &PROGRAM
}

/// The crowd's counters by name, as `benches/service/crowd/counters.rs` defines them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts(BTreeMap<String, usize>);

impl Counts {
    pub(crate) fn get(&self, name: &str) -> usize {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Returns the counters that have grown, and by how much.
    pub(super) fn since(mut self, earlier: &Self) -> Self {
        self.0.retain(|name, count| {
            *count = count.saturating_sub(earlier.get(name));
            *count > 0
        });
        self
    }
}

struct CrowdProcess {
    child: ChildGuard,
    output: BufReader<ChildStdout>,
}

impl CrowdProcess {
    fn start(net: &mut Net, site: u8, setup: &Setup, ca_flag: Option<&str>) -> Self {
        let mut command = net.add(site, Access::Public).command("nice");
        command.args(["-n", &setup.crowd_niceness.to_string()]).arg(crowd_program());
        command.args(ca_flag);
        command.args(setup.uses_websocket.then_some("--websocket"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child: ChildGuard(child), output }
    }

    fn order(&mut self, order: &Value) -> BTreeMap<String, usize> {
        self.child.stdin.as_ref().unwrap().write_all(format!("{order}\n").as_bytes()).unwrap();
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        serde_json::from_str(&line).expect("the crowd runs")
    }
}

pub(crate) struct Members {
    processes: Vec<CrowdProcess>,
    /// The process of the members that share an address, if there are any.
    shared: Option<CrowdProcess>,
    setup: Setup,
    room_size: usize,
    pub(crate) count: usize,
}

impl Members {
    /// Starts enough processes for `capacity` members. Nobody joins yet.
    pub(crate) fn start(
        net: &mut Net,
        setup: Setup,
        ca_flag: Option<&str>,
        capacity: usize,
        room_size: usize,
    ) -> Self {
        // The crowd's processes inherit the limit.
        raise_descriptor_limit().unwrap();
        // A member that fails over keeps its old connection while it dials the other instances.
        let descriptors = capacity * usize::from(setup.instances);
        let processes = (FIRST_SITE..).take(descriptors.div_ceil(DESCRIPTORS_MAX)).map(|site| {
            let process = CrowdProcess::start(net, site, &setup, ca_flag);
            net.spread_sources(site);
            process
        });
        let processes = processes.collect();
        let shared = (setup.behind_one_address > 0)
            .then(|| CrowdProcess::start(net, SHARED_SITE, &setup, ca_flag));
        Self { processes, shared, setup, room_size, count: 0 }
    }

    /// Starts more members, one per interval, and waits until all are ready.
    pub(crate) fn join(&mut self, count: usize, interval: Duration) {
        let process_count = self.processes.len();
        for process in 0..process_count {
            let newcomers = (process..count).step_by(process_count);
            let newcomers =
                newcomers.map(|it| self.newcomer(self.count + it, interval * it as u32));
            let order = json!({"join": Vec::from_iter(newcomers)});
            self.processes[process].order(&order);
        }
        self.count += count;
        assert!(self.wait_ready(0), "the crowd has not joined: {:?}", self.counts());
    }

    /// As [`Self::join`], for the members that share one public address.
    pub(super) fn join_shared(&mut self, interval: Duration) {
        let count = self.setup.behind_one_address;
        let newcomers = (0..count).map(|it| self.newcomer(self.count + it, interval * it as u32));
        let order = json!({"join": Vec::from_iter(newcomers)});
        let Some(shared) = &mut self.shared else { return };
        shared.order(&order);
        self.count += count;
        assert!(self.wait_ready(0), "the crowd has not joined: {:?}", self.counts());
    }

    fn all_processes(&mut self) -> impl Iterator<Item = &mut CrowdProcess> {
        self.processes.iter_mut().chain(&mut self.shared)
    }

    fn newcomer(&self, number: usize, delay: Duration) -> Value {
        let chain = format!("room{}", number / self.room_size);
        let name = format!("member{number}");
        let token = self.setup.requires_tokens.then(|| sign(json!({"chain": chain, "sub": name})));
        json!({
            "url": self.setup.url(&chain),
            "name": name,
            "address": Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number as u32),
            "access_token": token.unwrap_or_default(),
            "delay": delay,
        })
    }

    /// Limits how many members may be connecting at a time, or lifts the limit.
    pub(super) fn pace(&mut self, limit: Option<usize>) {
        let order = json!({"pace": limit.map(|limit| limit.div_ceil(self.processes.len()))});
        self.all_processes().for_each(|process| _ = process.order(&order));
    }

    pub(crate) fn counts(&mut self) -> Counts {
        let mut total = Counts::default();
        for (name, count) in self.all_processes().flat_map(|it| it.order(&json!("count"))) {
            *total.0.entry(name).or_default() += count;
        }
        total
    }

    /// Waits until every member has a session and the member list. Returns false on a timeout. A
    /// member that has not noticed a fault yet still looks ready, so the counter `sessions` must
    /// also reach `sessions_min`.
    pub(crate) fn wait_ready(&mut self, sessions_min: usize) -> bool {
        let deadline = clock::now() + Duration::from_secs(if is_soak() { 240 } else { 60 });
        while clock::now() < deadline {
            let counts = self.counts();
            assert_eq!(counts.get("refused"), 0, "{counts:?}");
            if counts.get("ready") == self.count && counts.get("sessions") >= sessions_min {
                return true;
            }
            thread::sleep(Duration::from_millis(50));
        }
        false
    }

    pub(super) fn cpu_time(&self) -> Duration {
        self.processes.iter().chain(&self.shared).map(|process| cpu_time(process.child.id())).sum()
    }
}
