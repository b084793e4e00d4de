//! Starts an instance: binds the listeners, opens the stores, starts Raft and spawns the tasks.

use std::{net::SocketAddr, sync::Arc};

use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
};

use super::{
    Instance,
    advertise::Advertiser,
    balance,
    dispatcher::Dispatcher,
    exit,
    listeners::{self, Listeners},
    reload::{self, Reload},
    replacement, retention, security,
    sessions::ServerSessions,
    tasks,
};
use crate::{
    base::{ids::InstanceId, limits::PROPOSER_QUEUE_MAX, log},
    cluster::{
        Cluster, ClusterOptions, LogBounds, MainLoop, RulesOptions, Started,
        identity::gate::RaftGate,
        liveness::timeouts::Timeouts,
        membership::bootstrap::Bootstrap,
        rpc::transport::{Alone, Transport},
        tcp::{NodeName, RpcServer, Security, SourceAddresses, TcpTransport},
    },
    config::Config,
    ops::{
        Running, counters,
        http::{
            Addressee, HttpSources,
            access::{AdminToken, LocalToken},
        },
        readiness::ReadinessMonitor,
    },
    platform::console::Exit,
    registry::Applied,
    server::{MemberLists, Outbox, Phase},
    storage::{Stores, fault},
    telemetry::metrics::Metrics,
};

/// The most applied entries that may wait for the dispatcher, which never blocks on a client.
const APPLIED_QUEUE_MAX: usize = 1024;

impl Instance {
    #[allow(clippy::too_many_lines, reason = "wiring in start order")]
    pub(super) async fn start(config: &Config, live: &mut Reload) -> Result<Self, Exit> {
        let metrics = Metrics::new();
        counters::set_build_info(&metrics);
        let server_options = live.watch(|it| it.options.clone());
        let (relay, rooms) = (live.watch(|it| it.relay.clone()), live.watch(|it| it.rooms.clone()));
        let mut listeners = listeners::bind(config, &server_options).await?;
        listeners.servers.start_relay(relay.clone(), &metrics).map_err(|error| {
            log::error!(%error, "cannot start the relay");
            Exit::Lacking
        })?;
        let (reporter, faults) = fault::channel();
        let (outcomes, effects) = mpsc::channel(APPLIED_QUEUE_MAX);
        let stores = open_stores(config, outcomes, &metrics, &reporter).await?;
        let Stores { log, machine, view, image, pulses, cluster, guard, inbox } = stores;
        let started_empty = log.last().is_none();

        let outbox = Arc::new(Outbox::new(config.node_id, metrics.clone()));
        let mut background = JoinSet::new();
        let member_list = live.watch(|it| it.config.member_list.0);
        let members =
            Arc::new(MemberLists::new(Box::new(view.clone()), member_list, metrics.clone()));
        background.spawn(Arc::clone(&members).run());
        listeners.servers.offer_members(Arc::clone(&members));
        listeners.servers.configure_rooms(rooms.clone());
        listeners.servers.configure_web(live.watch(|it| it.config.web()));
        let (signals, watch_signals) = oneshot::channel();
        let dispatcher =
            Dispatcher { outbox: Arc::clone(&outbox), members, metrics: metrics.clone() };
        background.spawn(dispatcher.run(effects, watch_signals));
        security::watch_client_certificate(&mut background, server_options);
        let raft_addr = listeners.raft_address();
        let bootstrap = config.founding(raft_addr);
        let me = NodeName { cluster, node: config.node_id };
        let security = security::load(config, raft_addr, me, &metrics, &mut background)?;
        let peer_sources = SourceAddresses::default();
        let options = ClusterOptions {
            cluster,
            instance: config.node_id,
            store: log.store(),
            transport: transport(me, security.as_ref(), &peer_sources, &metrics),
            guard,
            inbox,
            log_bounds: LogBounds::default(),
            pulses,
            rules: rules_options(),
            gate: RaftGate::default(),
            patience: Timeouts::default(),
            faults: reporter.clone(),
            metrics: metrics.clone(),
        };
        let (own, resolver) = (listeners.servers.client_addrs(), Arc::clone(&options.transport));
        let started = Box::pin(Cluster::start_advertising(own, options, log, machine, view)).await;
        let started = started.map_err(|error| exit::on_start_failure(&faults, &error))?;
        let (Started { cluster, service }, router, receiver) =
            started.with_refusals(outbox.refusals().clone()).with_signals();
        listeners.servers.route_signals(router);
        drop(signals.send(receiver));
        let (phase, watch_phase) = watch::channel(Phase::Starting);
        let (progress, watch_progress) = watch::channel("it is starting".to_owned());
        tasks::watch_disk(&mut background, &cluster, config, &metrics, reporter);
        let banner = listeners.banner(config);
        let alone = matches!(bootstrap, Bootstrap::Alone(_)) && cluster.status().members.len() <= 1;
        let Listeners { servers, http, raft, .. } = listeners;
        let mut raft = raft_server(raft, security.clone(), peer_sources, &metrics);
        let assigned = replacement::subscribe(me, raft.as_mut().filter(|_| started_empty));
        tasks::run_cluster(&mut background, &cluster, raft, service);
        let in_force = live.watch(|it| it.config.clone());
        let advertiser = Advertiser::new(&servers, &cluster, resolver, in_force, relay);
        background.spawn(advertiser.run());
        let watching = ReadinessMonitor::new(&cluster, &watch_phase, watch_progress);
        background.spawn(tasks::shed_clients(watching.serving(), Arc::clone(&outbox)));
        let readiness = watching.begin(&metrics, &mut background);
        let (commands, queue) = mpsc::channel(PROPOSER_QUEUE_MAX);
        if let Some(http) = http {
            let token = admin_token(config, http.address(), live).await?;
            let names = live.watch(|it| it.config.metrics_chain_names.0);
            let running = Running::new(&cluster, &image, &metrics, &phase, &commands, names);
            let addressee =
                Addressee::new(live.config_file().into_iter().chain([&*config.data_dir]));
            let sources = HttpSources::new(Arc::new(running), &metrics, &readiness, token)
                .with_rooms(cluster.view().clone(), rooms)
                .with_peer_faults(&cluster)
                .with_addressee(addressee);
            tasks::serve_http(&mut background, http, sources);
        }
        background.spawn(balance::run(cluster.clone(), Arc::clone(&outbox), metrics.clone()));
        let servers = servers.serve(commands, &outbox, &metrics, &watch_phase);
        let policy = live.watch(|it| it.config.policy());
        background.spawn(reload::replicate_policy(cluster.clone(), bootstrap.clone(), policy));
        let retention = live.watch(|it| it.config.abandoned_retention());
        background.spawn(retention::replicate(cluster.clone(), watch_phase, retention));
        let sessions = ServerSessions { outbox: Arc::clone(&outbox), phase: phase.clone() };
        let main_loop =
            MainLoop::new(cluster.clone(), sessions, bootstrap, config.policy(), progress);
        Ok(Self {
            cluster,
            image,
            faults,
            phase,
            outbox,
            metrics,
            security,
            servers,
            main_loop: JoinSet::from_iter([main_loop.run(queue)]),
            background,
            readiness,
            banner: Some(banner),
            alone,
            started_empty,
            assigned,
        })
    }
}

/// Opens the data directory on a blocking thread, because it may need reading, checking and repair.
async fn open_stores(
    config: &Config,
    outcomes: mpsc::Sender<Applied>,
    metrics: &Metrics,
    faults: &fault::FaultReporter,
) -> Result<Stores, Exit> {
    let (dir, node): (_, InstanceId) = (config.data_dir.clone(), config.node_id);
    let (metrics, faults, cluster) = (metrics.clone(), faults.clone(), config.founded_cluster());
    let named = config.cluster_id;
    let opening = tokio::task::spawn_blocking(move || {
        let stores = Stores::open(&dir, node, cluster, outcomes, &metrics, &faults)?;
        stores.of_cluster(named, &dir)?.limited_to(rules_options().newest)
    });
    match opening.await {
        Ok(Ok(stores)) => Ok(stores),
        Ok(Err(error)) => {
            log::error!("{}", exit::with_remedy(&error));
            Err(Exit::of(error.exit_code()))
        }
        Err(panic) => {
            log::error!("panic while opening the data directory: {panic}");
            Err(Exit::Internal)
        }
    }
}

/// Returns the admin token in force. The local token is made even if `admin_token_file` is set,
/// because a reload may unset that key, and because commands read the HTTP address from it.
async fn admin_token(
    config: &Config,
    address: SocketAddr,
    live: &mut Reload,
) -> Result<watch::Receiver<AdminToken>, Exit> {
    let dir = config.data_dir.clone();
    let made = tokio::task::spawn_blocking(move || AdminToken::create_local(&dir, address)).await;
    let local = made.unwrap_or_else(|panic| Err(panic.into())).map_err(|error| {
        let path = LocalToken::path_in(&config.data_dir);
        log::error!("cannot write {}: {}", path.display(), exit::with_remedy(&error));
        Exit::Disk
    })?;
    Ok(live.watch(move |it| it.token.as_ref().unwrap_or(&local).clone()))
}

/// Returns the transport to other instances.
fn transport(
    me: NodeName,
    security: Option<&Security>,
    sources: &SourceAddresses,
    metrics: &Metrics,
) -> Arc<dyn Transport> {
    metrics.raft_insecure.set(i64::from(matches!(security, Some(Security::Insecure))));
    match security {
        Some(security) => {
            let tcp = TcpTransport::new(me, security.clone(), metrics.clone());
            Arc::new(tcp.with_sources(sources.clone()))
        }
        None => Arc::new(Alone),
    }
}

/// Returns the RPC server for other instances, if there is a Raft listener.
fn raft_server(
    listener: Option<TcpListener>,
    security: Option<Security>,
    sources: SourceAddresses,
    metrics: &Metrics,
) -> Option<RpcServer> {
    let (listener, security) = listener.zip(security)?;
    Some(RpcServer::new(listener, security, metrics.clone()).with_sources(sources))
}

/// Returns which rules versions this instance supports, and when it upgrades. Test builds can
/// pretend to be older, so that one binary plays both sides of an upgrade.
fn rules_options() -> RulesOptions {
    #[cfg(feature = "test-rules")]
    {
        let number = |name: &str| std::env::var(name).ok()?.parse::<u32>().ok();
        let standard = RulesOptions::default();
        let newest =
            number("EMNETCHAIN_TEST_RULES").map_or(standard.newest, crate::registry::Rules);
        let raise_after = number("EMNETCHAIN_TEST_RAISE_AFTER_SECONDS");
        let raise_after = raise_after
            .map_or(standard.raise_after, |seconds| std::time::Duration::from_secs(seconds.into()));
        RulesOptions { newest, raise_after }
    }
    #[cfg(not(feature = "test-rules"))]
    RulesOptions::default()
}
