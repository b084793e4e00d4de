//! A cluster in which the test can hold back the Raft traffic to any instance. The instance keeps
//! running and answering its clients meanwhile, but its replica falls behind.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    sync::{
        Arc, RwLock, RwLockWriteGuard,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use tempfile::TempDir;

use crate::{
    replicas::Cluster,
    support::{
        Service, backend::keys_file, eventually, free_address, operator::operate,
        proofs::write_token,
    },
};

/// The admin token of all instances.
pub(super) const ADMIN_TOKEN: &str = "the-admin-token";

/// Where an instance serves. These addresses stay the same across restarts.
#[derive(Clone, Copy)]
pub(super) struct Addresses {
    pub(super) chain: SocketAddr,
    pub(super) http: SocketAddr,
}

/// A TCP proxy on the Raft address under which the other instances know an instance.
struct Proxy {
    front: SocketAddr,
    back: SocketAddr,
    /// Bytes pass only while nobody holds the write lock.
    gate: Arc<RwLock<()>>,
    is_closed: Arc<AtomicBool>,
}

impl Proxy {
    fn start(front: SocketAddr) -> Self {
        let listener = TcpListener::bind(front).unwrap();
        let proxy =
            Self { front, back: free_address(), gate: Arc::default(), is_closed: Arc::default() };
        let (back, gate, is_closed) = (proxy.back, proxy.gate.clone(), proxy.is_closed.clone());
        thread::spawn(move || {
            let incoming = listener.incoming().take_while(|_| !is_closed.load(Ordering::SeqCst));
            for caller in incoming.flatten() {
                let Ok(instance) = TcpStream::connect(back) else { continue };
                forward(&caller, &instance, Arc::clone(&gate));
                forward(&instance, &caller, Arc::clone(&gate));
            }
        });
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts connections.
        drop(TcpStream::connect(self.front));
    }
}

/// Copies bytes in a thread, until either side closes.
fn forward(from: &TcpStream, to: &TcpStream, gate: Arc<RwLock<()>>) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    drop(to.set_nodelay(true));
    thread::spawn(move || {
        let mut buffer = [0; 16 * 1024];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            drop(gate.read());
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        drop((from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)));
    });
}

/// Three instances that accept the access tokens of `support::backend`, each behind a [`Proxy`].
pub(super) struct LaggingCluster {
    pub(super) cluster: Cluster,
    proxies: Vec<Proxy>,
    addresses: Vec<Addresses>,
    dir: TempDir,
}

impl LaggingCluster {
    /// Starts the instances with this configuration file, and waits until they serve. Access tokens
    /// are optional unless the file says otherwise.
    pub(super) fn start(config: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let token = dir.path().join("admin");
        write_token(&token, ADMIN_TOKEN);
        let (keys, token) =
            (keys_file(dir.path()), format!("--admin-token-file={}", token.display()));
        let cluster = Cluster::new(&["--access-keys-file", &keys, &token]);
        let proxies = cluster.ids().map(|id| Proxy::start(cluster.raft(id))).collect();
        let addresses =
            cluster.ids().map(|_| Addresses { chain: free_address(), http: free_address() });
        let mut lagging = Self { addresses: addresses.collect(), cluster, proxies, dir };
        let rule = if config.contains("access_tokens") { "" } else { "access_tokens = 'optional'" };
        for id in lagging.cluster.ids() {
            std::fs::write(lagging.config_file(id), format!("{rule}\n{config}")).unwrap();
            lagging.start_instance(id);
        }
        // On a busy machine, a new cluster may give up on its first upgrade and serve older rules.
        eventually("the newest rules are in force", || {
            let leader = lagging.cluster.leader();
            let status = lagging.cluster.status(leader);
            let is_upgraded = status["rules"] == status["newest_rules"];
            (is_upgraded || operate(lagging.cluster.at(leader), &["upgrade", &token]).0 == 0)
                .then_some(())
        });
        lagging
    }

    pub(super) fn start_instance(&mut self, id: usize) {
        let mut arguments = self.cluster.arguments(id);
        let flag = arguments.iter().position(|word| word == "--raft-addr").unwrap();
        arguments[flag + 1] = self.proxies[id - 1].back.to_string();
        arguments.extend(["--config".to_owned(), self.config_file(id).display().to_string()]);
        let Addresses { chain, http } = self.at(id);
        let addresses = [&chain.to_string(), "127.0.0.1:0", &http.to_string()];
        let started = Service::try_start_at(addresses, &[], &self.cluster.data_dir(id), arguments);
        self.cluster.put(id, started.unwrap_or_else(|(status, log)| panic!("{status}:\n{log}")));
    }

    pub(super) fn config_file(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("{id}.toml"))
    }

    pub(super) fn at(&self, id: usize) -> Addresses {
        self.addresses[id - 1]
    }

    /// Delays the calls of the other instances to this instance, until the guard is dropped. Its
    /// own calls to the other instances are not affected.
    pub(super) fn hold_back(&self, id: usize) -> RwLockWriteGuard<'_, ()> {
        self.proxies[id - 1].gate.write().unwrap()
    }
}
