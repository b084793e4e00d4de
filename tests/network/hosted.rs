//! Three instances, set up by the commands of the hosting guide and nothing else.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use tempfile::TempDir;

use crate::{
    manual::{ROOT, blocks, page},
    program,
    support::{
        Finish, Service, eventually,
        net::{Access, Net, SERVICE_NAME},
        operator::is_ready,
        privileged::require,
        proofs::self_signed,
        slow::{Syncs, make_library},
    },
    terminal::{Terminal, chat},
};

/// The sites and node ids of the instances.
pub(crate) const INSTANCES: [u8; 3] = [1, 2, 3];

/// The one-way delay of a client's line.
const CLIENT_DELAY: Duration = Duration::from_millis(10);

/// Shell stubs for the commands that need another machine or an init system. This `systemctl` only
/// prints its arguments; [`Hosted::follow`] also carries them out.
const STAND_INS: &str = r#"
cargo() {
    [ "$*" = "build --release" ]
    mkdir -p target/release
    ln -s "$built" target/release/EMNetChain
}
scp() { local to=${!#}; to=${to#root@}; cp "${@:1:$#-1}" "../${to%:}/home/"; }
systemctl() { echo "systemctl $*"; }
"#;

/// A `systemctl` stub that blocks until the harness has acted. The trap marks the script's end.
const WAITING_SYSTEMCTL: &str = r#"
systemctl() { echo "+systemctl $*"; read -r; }
trap 'echo +end' EXIT
"#;

/// Gives a host its own copy of every directory that the hosting guide writes to.
const PRIVATE_DIRS: &str = "
mkdir home etc work bin lib
cat /etc/resolv.conf > etc/resolv.conf
mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work overlay /etc
mount --bind bin /usr/local/bin
mount --bind lib /var/lib
";

/// The cluster of the hosting guide (`deploy/HOSTING.md`), and its test network.
pub(crate) struct Hosted {
    instances: BTreeMap<u8, Service>,
    pub(crate) net: Net,
    /// The guide's command that starts a chat.
    chat: String,
    /// The guide's commands that install an instance on a host.
    install: String,
    /// The guide's commands that enable TLS.
    tls: String,
    dir: TempDir,
    /// The program that the stub for `cargo build` delivers.
    built: PathBuf,
    /// Arguments for each instance, in addition to the guide's.
    flags: &'static [&'static str],
    /// Empty unless a test has called [`Self::control_disks`].
    disks: BTreeMap<u8, Syncs>,
}

impl Hosted {
    /// Follows the hosting guide, on hosts with this round-trip time between any two of them.
    pub(crate) fn new(round_trip_ms: u64) -> Self {
        Self::with(round_trip_ms, &[])
    }

    /// As [`Self::new`], with more flags for the instances.
    pub(crate) fn with(round_trip_ms: u64, flags: &'static [&'static str]) -> Self {
        Self::running(Path::new(program()), round_trip_ms, flags)
    }

    /// As [`Self::with`], for another program than the one under test.
    pub(crate) fn running(
        built: &Path,
        round_trip_ms: u64,
        flags: &'static [&'static str],
    ) -> Self {
        let [build, _, check, _, _, _] = blocks(&page("deploy/HOSTING.md"), "shell");
        let mut hosted = Self::without_hosts(built, flags);
        for id in INSTANCES {
            hosted.add_host(id);
            hosted.net.delay(id, Duration::from_millis(round_trip_ms) / 4);
        }
        hosted.net.name(&INSTANCES);
        hosted.check_out(&build);
        INSTANCES.into_iter().for_each(|id| hosted.install(id, ""));
        INSTANCES.into_iter().for_each(|id| _ = hosted.run(id, &check).expect("leader"));
        hosted
    }

    /// Sets up only host 1, as a single server: the guide's instance without its Raft settings.
    pub(crate) fn single_server(flags: &'static [&'static str]) -> Self {
        let mut hosted = Self::without_hosts(Path::new(program()), flags);
        hosted.add_host(1);
        hosted.net.name(&[1]);
        hosted.check_out(
            "cargo build --release
             scp target/release/EMNetChain deploy/systemd/emnetchain.* root@host1.test:",
        );
        let install = hosted.install.clone();
        let is_for_raft =
            |line: &str| ["raft_", "initial_cluster", "ca.pem"].iter().any(|it| line.contains(it));
        let lines = Vec::from_iter(install.lines().filter(|line| !is_for_raft(line)));
        hosted.follow(1, &format!("mkdir /etc/emnetchain\n{}", lines.join("\n")));
        hosted.wait_ready();
        hosted
    }

    fn without_hosts(built: &Path, flags: &'static [&'static str]) -> Self {
        require(&["curl", "systemd-sysusers"]);
        // The last block needs systemd itself, and is run by `recipes::systemd`.
        let [_, install, _, chat, tls, _] = blocks(&page("deploy/HOSTING.md"), "shell");
        let (net, dir, instances) = (Net::new(), TempDir::new().unwrap(), BTreeMap::new());
        let (built, disks) = (built.to_owned(), BTreeMap::new());
        Self { instances, net, chat, install, tls, dir, built, flags, disks }
    }

    /// Creates the checkout on the operator's own machine, and runs these commands in it.
    fn check_out(&self, commands: &str) {
        let checkout = format!("mkdir ../../src; cd ../../src; ln -s '{ROOT}/deploy'");
        self.run(1, &format!("{checkout}; built='{}'\n{commands}", self.built.display()));
    }

    /// Adds a host with the guide's firewall, and nothing installed.
    pub(crate) fn add_host(&mut self, id: u8) {
        let files = self.files(id);
        fs::create_dir(&files).unwrap();
        self.net.add(id, Access::Server).shell(&format!("cd {}{PRIVATE_DIRS}", files.display()));
        self.net.host(id).nft(&firewall(&page("deploy/HOSTING.md")));
    }

    /// Installs and starts an instance, with these lines added to its configuration.
    pub(crate) fn install(&mut self, id: u8, settings: &str) {
        let commands = on_host(&self.install, id).replace("\nEND", &format!("\n{settings}END"));
        self.follow(id, &commands);
        assert!(self.instances.contains_key(&id), "the page starts it");
    }

    fn files(&self, id: u8) -> PathBuf {
        self.dir.path().join(format!("host{id}.test"))
    }

    /// Returns the directory in which a host's commands run.
    pub(crate) fn home(&self, id: u8) -> PathBuf {
        self.files(id).join("home")
    }

    /// Returns an instance's data directory, as the test sees it.
    pub(crate) fn data_dir(&self, id: u8) -> PathBuf {
        self.files(id).join("lib/emnetchain")
    }

    /// Calls a function with a running instance, in its host's network.
    pub(crate) fn at<T>(&self, id: u8, function: impl FnOnce(&Service) -> T) -> T {
        self.net.host(id).within(|| function(&self.instances[&id]))
    }

    /// Hands over an instance's process, so that the caller can wait for its exit.
    pub(crate) fn take(&mut self, id: u8) -> Service {
        self.instances.remove(&id).expect("it runs")
    }

    /// Runs commands in the checkout on the operator's own machine.
    pub(crate) fn run_in_checkout(&self, commands: &str) {
        self.run(1, &format!("cd ../../src\n{commands}"));
    }

    /// As [`Self::run`], but also carries out the `systemctl` commands. Returns the output.
    pub(crate) fn follow(&mut self, id: u8, commands: &str) -> String {
        // The braces make the shell read all commands first, which leaves its input to `read`.
        let script = format!("{WAITING_SYSTEMCTL}{{\n{commands}\n}}; exit");
        let terminal = crate::terminal::open_shell(self.net.host(id), &self.home(id), &script);
        let mut offset = 0;
        loop {
            let marked = eventually(&format!("these commands proceed:\n{commands}"), || {
                let lines = terminal.lines_after(&mut offset);
                lines.into_iter().find_map(|(_, line)| Some(line.strip_prefix('+')?.to_owned()))
            });
            let Some(request) = marked.strip_prefix("systemctl ") else { break };
            self.systemctl(id, request);
            terminal.type_line("");
        }
        terminal.succeed().output()
    }

    fn systemctl(&mut self, id: u8, request: &str) {
        match request.strip_suffix(" emnetchain").unwrap_or(request) {
            "daemon-reload" => {}
            "reload" => self.signal(id, "HUP"),
            "stop" | "disable --now" => {
                if let Some(mut instance) = self.instances.remove(&id) {
                    assert!(instance.stop().success(), "{}", instance.log());
                }
            }
            "start --no-block" => self.start(id),
            "start" | "enable --now" => {
                // Only an instance with data must become ready. A new instance need only listen.
                let has_data = !self.net.host(id).shell("ls /var/lib/emnetchain || :").is_empty();
                self.start(id);
                if has_data {
                    self.at(id, |instance| eventually("it is ready", || is_ready(instance)));
                }
            }
            "restart" => {
                self.systemctl(id, "stop");
                self.systemctl(id, "start");
            }
            _ => panic!("no stand-in for systemctl {request}"),
        }
    }

    /// Runs commands as root on an instance's host.
    pub(crate) fn run(&self, id: u8, commands: &str) -> Terminal {
        let script = format!("{STAND_INS}{commands}");
        crate::terminal::open_shell(self.net.host(id), &self.home(id), &script).succeed()
    }

    /// Starts an instance as the installed unit says: its command, user and state directory.
    pub(crate) fn start(&mut self, id: u8) {
        let host = self.net.host(id);
        let unit = host.shell("cat /etc/systemd/system/emnetchain.service").replace("\\\n", " ");
        let setting = |key| unit.lines().find_map(|line| line.strip_prefix(key)).expect(key);
        let [user, group, state, line] =
            ["User=", "Group=", "StateDirectory=", "ExecStart="].map(setting);
        host.shell(&format!("install -d -m 700 -o {user} -g {group} /var/lib/{state}"));
        // Raise the priority: a real instance does not share its CPUs with hundreds of nodes.
        let mut command = host.command("nice");
        command.args(["-n", "-10", "setpriv"]);
        command.args(["--reuid", user, "--regid", group, "--clear-groups", "--reset-env"]);
        command.args(["--pdeathsig", "KILL"]);
        command.args(self.disks.get(&id).into_iter().flat_map(Syncs::wrapper));
        command.args(line.split_whitespace()).args(self.flags);
        let started =
            Service::try_start_as(command, &Path::new("/var/lib").join(state), Vec::new());
        self.instances.insert(id, started.unwrap());
    }

    /// Lets [`Self::disk`] delay the syncs of the instances that start from now on.
    pub(crate) fn control_disks(&mut self) {
        let library = make_library(self.dir.path());
        self.disks = INSTANCES.map(|id| (id, Syncs::new(&library, &self.files(id)))).into();
    }

    pub(crate) fn disk(&self, id: u8) -> &Syncs {
        &self.disks[&id]
    }

    /// Shrinks a tmpfs to the size of its contents. The kernel refuses that size if the instance
    /// has written more since `df` ran, so this measures again until the kernel accepts it.
    pub(crate) fn fill_disk(&self, id: u8, mount_point: &str) {
        let used = format!("$(df -k --output=used {mount_point} | tail -n 1 | tr -d ' ')");
        let script = format!("mount -o remount,size={used}k {mount_point}");
        eventually(&format!("this command succeeds: {script}"), || {
            let output = self.net.host(id).command("sh").args(["-ec", &script]).finish();
            output.status.success().then_some(())
        });
    }

    pub(crate) fn kill(&mut self, id: u8) {
        self.instances.remove(&id).expect("it runs").kill();
    }

    pub(crate) fn signal(&self, id: u8, name: &str) {
        self.instances[&id].signal(name);
    }

    /// Follows the guide's section on TLS, and returns the certificate that clients must trust.
    pub(crate) fn enable_tls(&self) -> PathBuf {
        let names = INSTANCES.map(|id| format!("host{id}.test"));
        let names = [&[SERVICE_NAME.to_owned()][..], &names].concat();
        let made = self_signed(names);
        for id in INSTANCES {
            fs::write(self.home(id).join("fullchain.pem"), made.cert.pem()).unwrap();
            fs::write(self.home(id).join("privkey.pem"), made.signing_key.serialize_pem()).unwrap();
            self.run(id, &self.tls).expect("systemctl reload");
            self.signal(id, "HUP");
            let has_reloaded = || self.instances[&id].log().contains("client_tls_cert");
            eventually("it has the certificate", || has_reloaded().then_some(()));
        }
        self.home(1).join("fullchain.pem")
    }

    pub(crate) fn wait_ready(&self) {
        for (id, instance) in &self.instances {
            self.net.host(*id).within(|| eventually("it is ready", || is_ready(instance)));
        }
    }

    /// Returns a metric of an instance, by its name without the prefix.
    pub(crate) fn metric(&self, id: u8, name: &str) -> f64 {
        self.net.host(id).within(|| self.instances[&id].metric(&format!("emnetchain_{name}")))
    }

    /// Adds a site for clients.
    pub(crate) fn add_client(&mut self, site: u8, access: Access) {
        self.net.add(site, access);
        self.net.delay(site, CLIENT_DELAY);
    }

    /// Starts a chat program at a site.
    pub(crate) fn chat(&self, site: u8, url: &str, name: &str) -> Terminal {
        Terminal::start(chat(self.net.host(site), url, name))
    }

    /// Runs the guide's chat command at a site, with the output of the command `source` as input.
    pub(crate) fn pipe_into_chat(&self, site: u8, source: &str) -> Terminal {
        crate::terminal::open_shell(
            self.net.host(site),
            self.dir.path(),
            &format!("{source} | {}", self.chat),
        )
    }
}

/// Replaces the `n=1` in the first line of the guide's commands with a host's number.
pub(crate) fn on_host(commands: &str, id: u8) -> String {
    format!("n={id}\n{}", commands.strip_prefix("n=1\n").expect("the first line has the number"))
}

/// Returns nftables rules that admit only the ports in the guide's table.
fn firewall(page: &str) -> String {
    let rules = page.lines().filter_map(|line| {
        let (port, protocol) = line.strip_prefix("| ")?.split(' ').next()?.split_once('/')?;
        Some(format!("{protocol} dport {port} accept\n"))
    });
    format!(
        "table inet firewall {{
            chain in {{
                type filter hook input priority 1; policy drop
                iifname lo accept; ct state established,related accept
                meta l4proto ipv6-icmp accept
                {}
            }}
        }}",
        rules.collect::<String>()
    )
}
