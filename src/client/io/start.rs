//! Starts a native node: opens its sockets, and spawns its task.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{
    handshakes::SlowHandshakes,
    proxy::HttpProxy,
    resolver::{NO_THREAD, Resolver, is_unknown_name},
    task::NodeTask,
    tls::TlsClient,
    udp::LinkSocket,
};
use crate::{
    client::{
        BlockingNode, ChainBuilder, JoinFailed, Node, NodeSender, Scheme, ServiceUrl,
        builder::CloseHandle,
        driver::node_queue::{NodeEventReceiver, NodeSink, ReaderSignals},
    },
    platform::suspend::SuspendWatch,
};

/// How long `join` waits for DNS to reject a mistyped name. A slower lookup continues in the node's
/// task.
const NAME_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl ChainBuilder {
    /// Joins the chain as its newest node. Returns as soon as the sockets are open.
    ///
    /// # Errors
    /// If the URL or the options are invalid, the URL's host does not exist, no sockets can be
    /// opened or, for `emnets://`, there is no certificate authority.
    ///
    /// # Panics
    /// Outside a tokio runtime with time and IO enabled.
    pub async fn join(self) -> Result<Node, JoinFailed> {
        let reader = Arc::<ReaderSignals>::default();
        let (sink, events) =
            NodeEventReceiver::channel(self.event_queue_bytes, Arc::clone(&reader));
        let (sender, close) = self.start(sink, reader).await?;
        Ok(Node { sender, events, close })
    }

    /// Like [`Self::join`], for a program without an async runtime.
    ///
    /// # Errors
    /// As [`Self::join`], or if no thread can be started.
    ///
    /// # Panics
    /// Inside an async runtime.
    pub fn join_blocking(self) -> Result<BlockingNode, JoinFailed> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let node = runtime.block_on(self.join())?;
        Ok(BlockingNode::spawn(node, runtime)?)
    }

    /// Spawns the node's task.
    async fn start(
        self,
        sink: NodeSink,
        reader: Arc<ReaderSignals>,
    ) -> Result<(NodeSender, CloseHandle), JoinFailed> {
        let urls = self.urls()?;
        let (service, resolver) = (Arc::new(urls[0].clone()), Resolver::for_urls(&urls));
        let identity = self.options.identity(&service.name)?;
        let tls = self.tls(service.scheme)?;
        let proxy = HttpProxy::from_env(&service, &resolver);
        // A proxy may know a name that DNS does not.
        let name = if proxy.is_none() { check_name(&resolver, &service).await } else { Ok(()) };
        // This error comes first, because without a free descriptor glibc calls every name unknown.
        let (tail, head) = (LinkSocket::bind()?, LinkSocket::bind()?);
        name?;
        let (ports, mut suspends) = ([tail.port(), head.port()], SuspendWatch::new());
        let suspends = Box::new(move || suspends.poll());
        let (driver, sender, close) =
            self.assemble(&service, (identity, ports), (sink, reader), suspends)?;
        let handshakes = SlowHandshakes::default();
        let task = NodeTask { driver, service, tls, proxy, tail, head, resolver, handshakes };
        tokio::spawn(task.run());
        Ok((sender, close))
    }

    pub(super) fn tls(&self, scheme: Scheme) -> Result<Option<TlsClient>, JoinFailed> {
        match (scheme, &self.options.ca) {
            (Scheme::Secure, ca) => Ok(Some(TlsClient::new(ca.as_deref())?)),
            (Scheme::Plain, None) => Ok(None),
            (Scheme::Plain, Some(_)) => {
                let text =
                    "`ca` is for a URL that begins with emnets://; this one does not use TLS";
                Err(JoinFailed::Trust(text.to_owned()))
            }
        }
    }
}

async fn check_name(resolver: &Resolver, service: &ServiceUrl) -> Result<(), JoinFailed> {
    match timeout(NAME_CHECK_TIMEOUT, resolver.resolve(&service.chain)).await {
        Ok(Err(source)) if is_unknown_name(&source) => {
            Err(JoinFailed::Name { host: service.chain.host.clone(), source })
        }
        Ok(Err(source)) if source.kind() == NO_THREAD => Err(JoinFailed::System(source)),
        Ok(_) | Err(_) => Ok(()),
    }
}
