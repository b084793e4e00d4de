//! TCP connections to the service: one task for each, which races the addresses of its instances.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    sync::mpsc,
    task::JoinSet,
    time::timeout,
};

use super::{resolver::Resolver, tls::Trust};
use crate::{
    base::limits::JUNK_BYTES_MAX,
    client::{
        core::{
            Input,
            connector::{ADDRESSES_MAX, Alternatives, CallId},
        },
        url::HostPort,
    },
    wire::{Decoder, Dialect},
};

/// The longest wait for one instance to accept.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// All addresses are dialled within this time, however many of them are unreachable.
const STAGGER_TOTAL: Duration = Duration::from_secs(1);

/// When the next instance is tried beside one that has not accepted yet.
const NEXT_AFTER: Duration = Duration::from_millis(250);

/// A call may be silent for days, so the kernel finds out whether its far end is there, and keeps
/// it open in the routers on the way.
const KEEPALIVE: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(5)];

/// The names of a service, and how to choose among its instances.
pub(super) struct Destination {
    pub(super) to: Vec<HostPort>,
    /// Addresses that have failed us. They come last, in this order.
    pub(super) tried: Vec<SocketAddr>,
    pub(super) resolver: Resolver,
    /// The family of the node's own sockets. The service compares them with the address that the
    /// call comes from.
    pub(super) is_v4: bool,
    /// Whether the call is to be secure, and by whose word.
    pub(super) trust: Option<Trust>,
}

/// An instance that was reached.
struct Reached {
    stream: TcpStream,
    at: SocketAddr,
    /// The name that its certificate has to be for.
    host: String,
    alternatives: Alternatives,
    /// Whether the addresses of the node's own family have all failed.
    is_fallback: bool,
}

/// Calls the service, and reports what it says until it hangs up.
pub(super) async fn call(
    way: Destination,
    call: CallId,
    words: String,
    more: mpsc::Receiver<String>,
    reports: mpsc::Sender<Input<'static>>,
) {
    let why = match way.reach().await {
        Ok(Reached { at, is_fallback: true, .. }) => {
            // The request names sockets of the wrong family, so it is not sent.
            let _ = reports.send(Input::OnlyFamily { is_v4: at.is_ipv4() }).await;
            Some(format!("{} only answers over IPv{}", way.to[0], if way.is_v4 { 6 } else { 4 }))
        }
        Ok(Reached { stream, at, host, alternatives, .. }) => {
            // Without a receiver the node is gone, and this task with it.
            let _ = reports.send(Input::Reached { call, at, alternatives }).await;
            // A call that breaks is made again, as one that ends by itself.
            match way.trust {
                None => _ = converse(stream, call, words, more, &reports).await,
                Some(trust) => match trust.secure(stream, &host).await {
                    Ok(stream) => _ = converse(stream, call, words, more, &reports).await,
                    Err(fault) => {
                        let why = format!("{host}: {fault}");
                        let _ = reports.send(Input::Distrusted { call, why }).await;
                    }
                },
            }
            None
        }
        Err(error) => Some(format!("{}: {error}", way.to[0])),
    };
    let _ = reports.send(Input::Ended { call, why }).await;
}

impl Destination {
    /// Connects to any instance, in the node's own address family if possible.
    async fn reach(&self) -> io::Result<Reached> {
        let mut all = self.resolver.resolve_all(&self.to).await?;
        all.sort();
        all.dedup_by_key(|(at, _)| *at);
        // Advertised addresses may be private to the cluster, so those of the URL have priority.
        // The random order spreads nodes over the instances.
        all.sort_by_cached_key(|(_, host)| (*host != 0, getrandom::u64().ok()));
        let (own, other): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(at, _)| at.is_ipv4() == self.is_v4);
        if own.is_empty() {
            return self.race(&other).await;
        }
        let error = match self.race(&own).await {
            Ok(reached) => return Ok(reached),
            Err(error) => error,
        };
        let fallback = self.race(&other).await.map_err(|_| error)?;
        // Nodes of different families cannot link, so rule out that an outage has just ended.
        Ok(self.race(&own).await.unwrap_or(Reached { is_fallback: true, ..fallback }))
    }

    /// Returns the first of staggered connections (RFC 8305), or the last error.
    async fn race(&self, addresses: &[(SocketAddr, usize)]) -> io::Result<Reached> {
        let mut addresses = addresses[..addresses.len().min(ADDRESSES_MAX)].to_vec();
        addresses.sort_by_key(|(at, _)| self.tried.iter().position(|tried| tried == at));
        let stagger = NEXT_AFTER.min(STAGGER_TOTAL / addresses.len().max(1) as u32);
        let mut waiting = addresses.iter().copied().enumerate();
        let (mut attempts, mut error) = (JoinSet::new(), io::ErrorKind::NotFound.into());
        let (index, stream) = loop {
            if let Some((index, (at, _))) = waiting.next() {
                attempts.spawn(async move {
                    Ok((index, timeout(CONNECT_MAX, TcpStream::connect(at)).await??))
                });
            }
            match timeout(stagger, attempts.join_next()).await {
                Ok(None) => return Err(error),
                Ok(Some(Ok(Ok(connected)))) => break connected,
                Ok(Some(Ok(Err(failed)))) => error = failed,
                // It takes long: the next one is tried beside it.
                Ok(Some(Err(_))) | Err(_) => {}
            }
        };
        let [idle, interval] = KEEPALIVE;
        let keepalive = TcpKeepalive::new().with_time(idle).with_interval(interval);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        let alternatives = match addresses.get(index + 1) {
            Some((next, _)) if !self.tried.contains(next) => Alternatives::Untried,
            None if index == 0 => Alternatives::None,
            Some(_) | None => Alternatives::Tried,
        };
        let (at, host) = addresses[index];
        Ok(Reached { stream, at, host: self.host(host), alternatives, is_fallback: false })
    }

    /// Returns the name that the certificate of an instance has to be for: the one that led to it.
    /// Where the service told a bare address, it is that of the service.
    fn host(&self, number: usize) -> String {
        let is_bare = |host: &str| host.parse::<IpAddr>().is_ok();
        let [service, host] = [0, number].map(|number| &self.to[number].host);
        if is_bare(host) && !is_bare(service) { service } else { host }.clone()
    }
}

/// Talks over a stream of any kind, until its end.
async fn converse(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    call: CallId,
    words: String,
    mut more: mpsc::Receiver<String>,
    reports: &mpsc::Sender<Input<'static>>,
) -> io::Result<()> {
    send(&mut stream, &words).await?;
    let mut decoder = Decoder::new(Dialect::Seed);
    let (mut buffer, mut junk_bytes) = ([0; 1024], 0);
    while junk_bytes < JUNK_BYTES_MAX {
        let count = tokio::select! {
            Some(words) = more.recv() => {
                send(&mut stream, &words).await?;
                continue;
            }
            count = stream.read(&mut buffer) => count?,
        };
        if count == 0 {
            break;
        }
        junk_bytes += count;
        let mut input = &buffer[..count];
        while let Some(said) = decoder.next(&mut input) {
            junk_bytes = if said.is_ok() { 0 } else { junk_bytes };
            let _ = reports.send(Input::Said { call, said }).await;
        }
    }
    Ok(())
}

/// Writes and flushes: a TLS stream keeps what the socket did not take at once.
async fn send(stream: &mut (impl AsyncWrite + Unpin), text: &str) -> io::Result<()> {
    stream.write_all(text.as_bytes()).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use tokio::io::{BufWriter, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writes_to_a_buffering_stream_are_flushed() {
        let (near, mut far) = duplex(64);
        let ((more, later), (reports, _reports)) = (mpsc::channel(1), mpsc::channel(1));
        tokio::spawn(async move {
            converse(BufWriter::new(near), CallId(1), "a".into(), later, &reports).await
        });
        assert_eq!(timeout(CONNECT_MAX, far.read_u8()).await.unwrap().unwrap(), b'a');
        more.send("b".into()).await.unwrap();
        assert_eq!(timeout(CONNECT_MAX, far.read_u8()).await.unwrap().unwrap(), b'b');
    }

    #[test]
    fn an_advertised_ip_is_verified_against_the_name_in_the_url() {
        let to = ["a.test", "192.0.2.1", "b.test"].map(|it| HostPort { host: it.into(), port: 1 });
        let (to, resolver) = (to.to_vec(), Resolver::default());
        let way = Destination { to, tried: Vec::new(), resolver, is_v4: true, trust: None };
        assert_eq!([0, 1, 2].map(|index| way.host(index)), ["a.test", "a.test", "b.test"]);
    }
}
