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
    /// opened or, for `emnets://`, there is no certificate authority. Also if a token would be sent
    /// to a public address without TLS.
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
        let has_token = self.has_token();
        let secret = service.plaintext_secret(has_token);
        let hosts = match &proxy {
            None => look_up(&resolver, &service).await,
            // A proxy may know a name that DNS does not.
            Some(_) if secret.is_none() => Ok(None),
            Some(_) => {
                let by_name = |_| Ok(Some(vec![service.chain.host.clone()]));
                look_up(&resolver, &service).await.or_else(by_name)
            }
        };
        // This error comes first, because without a free descriptor glibc calls every name unknown.
        let (tail, head) = (LinkSocket::bind()?, LinkSocket::bind()?);
        let hosts = hosts?;
        if let (Some(secret), Some(hosts)) = (secret, &hosts) {
            secret.check_any(hosts).map_err(JoinFailed::needs_tls)?;
        }
        let (ports, mut suspends) = ([tail.port(), head.port()], SuspendWatch::new());
        let suspends = Box::new(move || suspends.poll());
        let (driver, sender, close) =
            self.assemble(&service, (identity, ports), (sink, reader), suspends)?;
        if let (Some(token), Some(hosts)) = (service.plaintext_secret(true), hosts) {
            driver.shared.may_send_token.get_or_init(|| token.check_any(hosts).is_ok());
        }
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

/// Returns the service's IP addresses, unless DNS is slow or fails for now.
async fn look_up(
    resolver: &Resolver,
    service: &ServiceUrl,
) -> Result<Option<Vec<String>>, JoinFailed> {
    match timeout(NAME_CHECK_TIMEOUT, resolver.resolve(&service.chain)).await {
        Ok(Err(source)) if is_unknown_name(&source) => {
            let hosts = resolver.list_of(&service.chain).iter().map(|at| &*at.host);
            Err(JoinFailed::Name { host: Vec::from_iter(hosts).join(", "), source })
        }
        Ok(Err(source)) if source.kind() == NO_THREAD => Err(JoinFailed::System(source)),
        Ok(Ok(addresses)) => Ok(Some(addresses.iter().map(|at| at.ip().to_string()).collect())),
        Ok(Err(_)) | Err(_) => Ok(None),
    }
}
