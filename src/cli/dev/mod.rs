//! `EMNetChain dev`: runs a cluster of three instances on loopback, for trying the service and for
//! developing against it.
//!
//! Each instance is a child process that runs `EMNetChain serve`, so killing it is a real crash.
//! This process only supervises: it polls the instances, prints what has changed, and restarts an
//! instance that has exited.

mod directory;
mod process;

use std::{
    path::{Path, PathBuf},
    process::ExitStatus,
    time::Duration,
};

use emnetchain_common::{
    base::ids::InstanceId,
    platform::{console::try_say, signals},
};
use emnetchain_service::{
    config::{DevConfig, DevPlan},
    ops::api::Status,
};
use futures_util::future::join_all;
use tokio::time::sleep;

pub(super) use self::process::exit_when_stdin_closes;
use self::{directory::DIRECTORY, process::InstanceProcess};
use super::{endpoint::runtime, failure::Failure, table::table};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the cluster until SIGINT or SIGTERM.
pub(super) fn run() -> Result<(), Failure> {
    runtime()?.block_on(async {
        tokio::select! {
            // Ctrl-C reaches the instances too. Checking for it first keeps their exits from being
            // reported as crashes, and installs the signal handlers before any instance starts.
            biased;
            () = signals::stopped() => Ok(()),
            failure = Box::pin(supervise()) => failure,
        }
    })?;
    say("The cluster has stopped.")
}

/// Starts the cluster and keeps it running. Dropping this future kills the instances.
async fn supervise() -> Result<(), Failure> {
    let mut cluster = DevCluster::start()?;
    loop {
        sleep(POLL_INTERVAL).await;
        cluster.restart_exited()?;
        let statuses = join_all(cluster.instances.iter().map(InstanceProcess::status)).await;
        cluster.report_leader(&statuses)?;
        cluster.report_readiness(&statuses)?;
    }
}

/// The instances, and what the user has been told about them.
struct DevCluster {
    plan: DevPlan,
    instances: Vec<InstanceProcess>,
    access_keys: Option<PathBuf>,
    /// The id and the process id of the leader.
    leader: Option<(InstanceId, u32)>,
    /// Whether all instances have been ready, and the URLs have been printed.
    has_started: bool,
}

impl DevCluster {
    fn start() -> Result<Self, Failure> {
        let directory = Path::new(DIRECTORY);
        // An instance would wait for a taken port, while this process might mistake the service
        // there for its own.
        let plan = DevPlan::new(directory::raft_ports(directory))
            .map_err(|error| Failure::lacking(format!("cannot start the cluster: {error}")))?;
        directory::prepare(directory)?;
        directory::record_raft_ports(directory, &plan)?;
        let access_keys = directory::access_keys(directory)?;
        say("Starting a cluster of three instances on this machine.")?;
        say(&format!(
            "Data and logs are in {DIRECTORY}. Delete that directory to start afresh.\n"
        ))?;
        plan.notes.iter().try_for_each(|note| say(note))?;
        let mut instances = Vec::new();
        for config in plan.instances {
            let InstanceId(id) = config.id;
            let mut instance = InstanceProcess::new(&plan, config, directory, access_keys.clone())?;
            let pid = instance.start().map_err(|error| {
                Failure::internal(format!("cannot start instance {id}: {error}"))
            })?;
            say(&format!("instance {id} started (pid {pid})"))?;
            instances.push(instance);
        }
        Ok(Self { plan, instances, access_keys, leader: None, has_started: false })
    }

    /// Reports the instances that have exited, and restarts those whose delay has passed.
    fn restart_exited(&mut self) -> Result<(), Failure> {
        for instance in &mut self.instances {
            if let Some(status) = instance.take_exit() {
                handle_exit(instance, status, self.has_started)?;
            }
            if !instance.is_restart_due() {
                continue;
            }
            let InstanceId(id) = instance.config.id;
            match instance.start() {
                Ok(pid) => say(&format!("instance {id} restarted with its data (pid {pid})"))?,
                Err(error) => {
                    let delay = instance.schedule_restart(true).as_secs();
                    say(&format!("cannot restart instance {id}: {error}; retrying in {delay} s"))?;
                }
            }
        }
        Ok(())
    }

    /// Prints the leader if it has changed. `statuses` has an entry for each instance.
    fn report_leader(&mut self, statuses: &[Option<Status>]) -> Result<(), Failure> {
        // Only an instance's own claim counts, because followers name a dead leader for a while.
        // A deposed leader may still claim the role, but in an older term.
        let claims = self.instances.iter().zip(statuses).filter_map(|(instance, status)| {
            let status = status.as_ref().filter(|status| status.leader == Some(status.node))?;
            Some((status.term, (instance.config.id, instance.pid()?)))
        });
        let leader = claims.max().map(|(_, leader)| leader);
        if leader == self.leader {
            return Ok(());
        }
        self.leader = leader;
        match leader {
            Some((InstanceId(id), pid)) => say(&format!("instance {id} is the leader (pid {pid})")),
            None => say("the cluster has no leader"),
        }
    }

    /// Prints the URLs once all instances are ready, and later each recovery of an instance.
    fn report_readiness(&mut self, statuses: &[Option<Status>]) -> Result<(), Failure> {
        for (instance, status) in self.instances.iter_mut().zip(statuses) {
            let is_ready = status.as_ref().is_some_and(|status| status.trouble.is_none());
            if is_ready && !instance.has_been_ready {
                instance.has_been_ready = true;
                if self.has_started {
                    say(&format!("instance {} is ready", instance.config.id.0))?;
                }
            }
        }
        if !self.has_started
            && self.instances.iter().all(|instance| instance.has_been_ready)
            && let Some((_, leader_pid)) = self.leader
        {
            self.has_started = true;
            say(&instructions(&self.plan, self.access_keys.as_deref(), leader_pid))?;
        }
        Ok(())
    }
}

/// Schedules the restart of an instance that has exited. An error during the first start ends the
/// command instead, because the user is still waiting for the cluster.
fn handle_exit(
    instance: &mut InstanceProcess,
    status: ExitStatus,
    has_started: bool,
) -> Result<(), Failure> {
    let InstanceId(id) = instance.config.id;
    // An instance's own error codes begin at 2. A process that is killed on Windows exits with 1.
    let error_code = status.code().filter(|code| !matches!(code, 0 | 1));
    let details = error_code.map_or_default(|_| {
        format!("\n  {} says: {}", instance.log.display(), instance.last_error())
    });
    if let Some(code) = error_code.filter(|_| !has_started) {
        return Err(Failure::of_child(code, format!("instance {id} failed to start{details}")));
    }
    let delay = instance.schedule_restart(error_code.is_some()).as_secs();
    say(&format!("instance {id} exited ({status}); restarting it in {delay} s{details}"))
}

fn instructions(
    DevPlan { instances, .. }: &DevPlan,
    keys: Option<&Path>,
    leader_pid: u32,
) -> String {
    let rows = instances.map(|DevConfig { id, chain, http, .. }| {
        [
            id.0.to_string(),
            format!("emnet://{chain}"),
            format!("ws://{chain}"),
            format!("http://{http}/"),
        ]
    });
    let urls = table(["INSTANCE", "FROM A PROGRAM", "FROM A WEB PAGE", "STATUS PAGE"], rows.into());
    let [connect, reconnect] = [instances.map(|it| it.chain), instances.map(|it| it.repair)]
        .map(|[a, b, c]| format!("{}, {} or {}", a.port(), b.port(), c.port()));
    let (first, kill) = (instances[0].chain, signals::KILL_COMMAND);
    let tokens = match keys.map(Path::display) {
        Some(keys) => format!(
            "Access tokens are optional here (--access-tokens optional).
To issue one, run this in the same directory:
  EMNetChain token chat ada --access-keys-file {keys}"
        ),
        None => format!("Access tokens are off, because others can read the key in {DIRECTORY}."),
    };
    format!(
        "
The cluster is ready. Clients can join at any instance.

{urls}
Plain JSON clients send CONNECT to port {connect},
and RECONNECT to port {reconnect}.

To chat, run this in two other terminals, with different names:
  EMNetChain node emnet://{first}/chat --stdin --name ada
{tokens}
To see a failover, kill the leader: {kill} {leader_pid}
Press Ctrl-C to stop the cluster.
"
    )
}

fn say(line: &str) -> Result<(), Failure> {
    Ok(try_say(&format!("{line}\n"))?)
}
