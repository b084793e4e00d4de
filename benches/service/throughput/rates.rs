//! The jobs that measure throughput. Each round runs every job on every server, so that a ratio
//! compares measurements that were taken under similar machine load.

use std::{io, path::Path, process::Command, time::Duration};

use super::{
    Bench, Job, check_files,
    load::{self, Outcome},
    nodes::{self, Entrance},
    peers::Peer,
    process::{self, Program, Server},
    report::{Table, median, milliseconds, ratio, whole},
    signalling::SignallingServer,
    tokens::Signer,
};

/// One job on one server, with a measurement for each round.
struct Case {
    job: Job,
    name: &'static str,
    program: Program,
    figures: Vec<Figure>,
}

/// One measurement, with the CPU usage of the load generator and the server in percent of a core.
struct Figure {
    outcome: Outcome,
    load_percent: f64,
    server_percent: f64,
}

impl Bench<'_> {
    pub(super) fn rates(&mut self, jobs: &[Job]) -> io::Result<Table> {
        let mut table = Table::new(&[
            "job",
            "server",
            "clients",
            "per s",
            "p50 ms",
            "p99 ms",
            "CPU load",
            "CPU server",
            "µs each",
            "wrong",
            "÷ null",
            "CPU ÷ peerjs",
            "CPU ÷ baseline",
            "÷ baseline",
            "÷ nodes",
        ]);
        for clients in &self.options.clients {
            check_files(2 * clients)?;
            let mut cases = self.cases(jobs);
            for round in 1..=self.options.rounds {
                // A measurement leaves closed sockets and unwritten pages to the next one, so every
                // second round runs backwards.
                let mut order = Vec::from_iter(&mut cases);
                if round % 2 == 0 {
                    order.reverse();
                }
                for Case { job, name, program, figures } in order {
                    let figure = self.figure(*job, *clients, program)?;
                    let (job, rate) = (job.name(), whole(figure.outcome.per_second));
                    println!("{job:9} {clients:>5} clients, round {round}: {name:14} {rate:>8}/s");
                    self.note(name, &figure.outcome.wrongs);
                    figures.push(figure);
                }
            }
            cases.iter().for_each(|case| table.row(case.row(*clients, &cases)));
        }
        Ok(table)
    }

    fn cases(&self, jobs: &[Job]) -> Vec<Case> {
        let of_job = |job: &Job| {
            let (job, programs) = (*job, [self.programs_for(*job), self.peers(*job)].concat());
            let case = move |(name, program)| Case { job, name, program, figures: Vec::new() };
            programs.into_iter().map(case)
        };
        jobs.iter().flat_map(of_job).collect()
    }

    /// Returns the installed third-party servers for a job, and prints a note for each missing one.
    fn peers(&self, job: Job) -> Vec<(&'static str, Program)> {
        let stores = Peer::ALL.into_iter().filter(|_| job == Job::Links);
        let servers = SignallingServer::ALL
            .into_iter()
            .filter(|it| job == Job::Pages || (job == Job::PagesTls && it.tls_flags().is_some()));
        let wanted = stores
            .map(|it| (it.program(), Program::Peer(it)))
            .chain(servers.map(|it| (it.program(), Program::Signalling(it, Vec::new()))))
            .filter(|_| self.options.peers);
        let is_there = |(name, _): &(&str, Program)| {
            let is_there = Command::new(name).arg("--version").output().is_ok();
            if !is_there {
                println!("{name} is not installed, and is left out");
            }
            is_there
        };
        wanted.filter(is_there).collect()
    }

    /// Starts a new server, and measures one job on it.
    fn figure(&self, job: Job, clients: usize, program: &Program) -> io::Result<Figure> {
        let plan = self.plan(clients);
        let directory = process::fresh_directory()?;
        let (server, entrance) = start(job, program, directory.path())?;
        let mut cpu = Vec::new();
        let mut edge = || cpu.push((process::own_cpu(), server.cpu()));
        let outcome = self.runtime.block_on(async {
            if let Program::Peer(peer) = *program {
                let request = move |number| peer.request(number);
                let read = move |answer: &[u8]| peer.read(answer);
                load::swaps(&plan, &server.chain, request, read, &mut edge).await
            } else if let Program::Signalling(other, _) = *program {
                other.rooms(&plan, &entrance, &mut edge).await
            } else if job.is_of_nodes() {
                nodes::rooms(&plan, &entrance, 0, None, &mut edge).await
            } else if job == Job::Links {
                load::links(&plan, &server.chain, &mut edge).await.0
            } else {
                load::repairs(&plan, &server.repair, &mut edge).await
            }
        });
        let (mut load_percent, mut server_percent) = (0.0, 0.0);
        for (sign, (load, server)) in [-1.0, 1.0].into_iter().zip(cpu) {
            let percent = |cpu: Duration| sign * 100.0 * cpu.as_secs_f64() / self.options.seconds;
            load_percent += percent(load?);
            server_percent += percent(server?);
        }
        Ok(Figure { outcome, load_percent, server_percent })
    }
}

/// Starts a server for a job, with the certificate or the access keys that it needs.
pub(super) fn start(
    job: Job,
    program: &Program,
    directory: &Path,
) -> io::Result<(Server, Entrance)> {
    let (mut program, mut tls) = (program.clone(), None);
    let signer = (job == Job::NodesHs256).then(Signer::hs256);
    let signer = signer.or_else(|| (job == Job::NodesEddsa).then(Signer::eddsa));
    let has_tls = matches!(job, Job::NodesTls | Job::PagesTls | Job::SessionsTls);
    let mut tls_flags = Some(["--client-tls-cert", "--client-tls-key"]);
    match &mut program {
        Program::Cluster { has_raft_tls, .. } => *has_raft_tls = has_tls,
        Program::Signalling(server, _) => tls_flags = server.tls_flags(),
        Program::Null(_) | Program::Peer(_) | Program::Service { .. } => {}
    }
    if let Program::Service { arguments, .. }
    | Program::Cluster { arguments, .. }
    | Program::Signalling(_, arguments) = &mut program
    {
        if let Some(flags) = tls_flags.filter(|_| has_tls) {
            let (more, connector) = nodes::certificate(directory, flags)?;
            arguments.extend(more);
            tls = Some(connector);
        }
        if let Some(signer) = &signer {
            arguments.extend(signer.arguments(directory)?);
        }
    }
    let server = Server::start(&program, directory)?;
    let doors = server.chain.clone();
    let is_web = matches!(job, Job::Pages | Job::PagesTls | Job::SessionsWeb);
    Ok((server, Entrance { doors, tls, is_web, signer }))
}

impl Case {
    fn row(&self, clients: usize, all: &[Self]) -> Vec<String> {
        let instances = match self.program {
            Program::Cluster { .. } | Program::Peer(Peer::Etcd) => 3.0,
            Program::Null(_)
            | Program::Peer(Peer::Redis)
            | Program::Service { .. }
            | Program::Signalling(..) => 1.0,
        };
        let middle = |of: &dyn Fn(&Figure) -> f64| median(self.figures.iter().map(of).collect());
        let rate = |it: &Figure| it.outcome.per_second;
        let micros = |it: &Figure| it.server_percent * 1e4 / it.outcome.per_second;
        let relative_to = |job: Job, name: &str, of: fn(&Figure) -> f64| {
            let is_other = (job, name) != (self.job, self.name);
            let Some(other) = all.iter().find(|it| is_other && (it.job, it.name) == (job, name))
            else {
                return String::new();
            };
            let pairs = self.figures.iter().zip(&other.figures);
            let by_round = pairs.map(|(own, other)| of(own) / of(other));
            ratio(&by_round.collect::<Vec<_>>())
        };
        let baseline = format!("baseline {}", self.name);
        let wrong: u64 = self.figures.iter().map(|figure| figure.outcome.wrongs.total()).sum();
        vec![
            self.job.name(),
            self.name.to_owned(),
            clients.to_string(),
            whole(middle(&rate)),
            milliseconds(middle(&|it| it.outcome.p50_ms)),
            milliseconds(middle(&|it| it.outcome.p99_ms)),
            whole(middle(&|it| it.load_percent)),
            whole(middle(&|it| it.server_percent)),
            whole(middle(&micros) / instances),
            wrong.to_string(),
            relative_to(self.job, "null", rate),
            relative_to(self.job, SignallingServer::PeerJs.program(), micros),
            relative_to(self.job, &baseline, micros),
            relative_to(self.job, &baseline, rate),
            relative_to(Job::Nodes, self.name, rate),
        ]
    }
}
