//! The UDP reflector: answers STUN and EMUDP requests with the public address of their sender.
//! It passes TURN datagrams on to the relay.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use prometheus::IntCounter;
use tokio::{select, sync::watch, task::yield_now, time::sleep};

use super::{LiveOptions, Phase, listener::reached, relay::RelayService};
use crate::{
    base::{clock, ids::Endpoint, log, mutex},
    net::{
        listen::{Batch, Datagrams, Ends},
        ratelimit::RateLimit,
    },
    relay::{ClientTransport, FiveTuple, framing::is_turn_datagram},
    telemetry::metrics::{Metrics, labels::UDP_DROP_REASONS},
    wire::reflector::{Reflection, Silence, answer, may_be_client},
};

/// Bytes of a datagram that are parsed; no valid request is longer.
const DATAGRAM_BYTES: usize = 2048;

/// The delay after a receive error.
const RECEIVE_BACKOFF: Duration = Duration::from_millis(50);

/// One rate limit for all sockets of the instance, so a sender gains nothing by using several.
#[derive(Clone, Debug)]
pub(super) struct SharedRateLimit(Arc<Mutex<RateLimit>>);

impl SharedRateLimit {
    pub(super) fn new(options: &LiveOptions) -> Self {
        Self(Arc::new(Mutex::new(options.borrow().datagram_limit())))
    }

    fn with<T>(&self, act: impl FnOnce(&mut RateLimit) -> T) -> T {
        act(&mut mutex::lock(&self.0))
    }
}

/// One socket of the reflector.
#[derive(Debug)]
pub(super) struct Reflector {
    datagrams: Arc<Datagrams>,
    /// The relay, and the number by which the relay knows this socket.
    relay: Option<(Arc<RelayService>, u64)>,
    options: LiveOptions,
    limit: SharedRateLimit,
    metrics: Metrics,
    /// The counter of each kind of answer, looked up once.
    answered: [(&'static str, IntCounter); 2],
}

impl Reflector {
    pub(super) fn new(
        datagrams: Datagrams,
        options: LiveOptions,
        limit: SharedRateLimit,
        metrics: Metrics,
    ) -> Self {
        let counter = |kind| (kind, metrics.udp_answered.with_label_values(&[kind]));
        let answered = ["stun", "text"].map(counter);
        Self { datagrams: Arc::new(datagrams), relay: None, options, limit, metrics, answered }
    }

    /// Shares the socket with the relay, if there is one.
    pub(super) fn with_relay(self, relay: Option<Arc<RelayService>>) -> Self {
        let socket = relay.as_ref().map(|it| it.lock().add_socket(Arc::clone(&self.datagrams)));
        Self { relay: relay.zip(socket), ..self }
    }

    /// Answers until the instance stops.
    pub(super) async fn run(mut self, mut phase: watch::Receiver<Phase>) {
        let mut batch = Batch::new();
        loop {
            select! {
                biased;
                () = reached(&mut phase, Phase::Stopping) => return,
                Ok(()) = self.options.changed() => {
                    // Every socket's task replaces the shared limiter; repeating that is harmless.
                    let now = self.options.borrow_and_update();
                    self.limit.with(|limit| *limit = now.datagram_limit());
                }
                received = self.datagrams.receive(&mut batch) => match received {
                    Ok(()) => self.handle(&batch).await,
                    Err(error) => {
                        self.dropped("receive_error");
                        log::debug!(%error, "cannot receive datagrams");
                        sleep(RECEIVE_BACKOFF).await;
                    }
                },
            }
        }
    }

    async fn handle(&self, batch: &Batch) {
        let is_relayed = self.relay(batch);
        self.reflect(batch.datagrams().filter(|(it, _)| !(is_relayed && is_turn_datagram(it))));
        // Yield, so that a constantly busy socket does not starve the relay's TCP connections.
        if batch.is_full() {
            yield_now().await;
        }
    }

    /// Hands the TURN datagrams of a batch to the relay. Returns false if the relay is absent or
    /// switched off.
    fn relay(&self, batch: &Batch) -> bool {
        let Some((relay, socket)) = &self.relay else { return false };
        let (mut state, now) = (relay.lock(), clock::now());
        if !state.is_on() {
            return false;
        }
        for (datagram, ends) in batch.datagrams().filter(|(it, _)| is_turn_datagram(it)) {
            let transport = ClientTransport::Udp;
            let from = FiveTuple { client: ends.from, transport, socket: *socket, server: ends.to };
            state.handle(&from, datagram, now, |ip| {
                let sender = Endpoint { ip, port: ends.from.port() };
                may_be_client(sender) && self.limit.with(|limit| limit.allow(ip, now))
            });
        }
        state.flush();
        true
    }

    fn reflect<'a>(&self, datagrams: impl Iterator<Item = (&'a [u8], Ends)>) {
        let now = clock::now();
        let answers = datagrams.filter_map(|(datagram, ends)| {
            let answer =
                self.answer(datagram, ends, now).inspect_err(|reason| self.dropped(reason));
            Some((ends, answer.ok()?))
        });
        let answers: Vec<_> = answers.collect();
        // Clients retransmit, so an answer is dropped if the send buffer is full.
        for ((_, answer), sent) in answers.iter().zip(self.datagrams.answer(&answers)) {
            if sent.is_err() {
                self.dropped("send_error");
                continue;
            }
            let counter = self.answered.iter().find(|(kind, _)| *kind == answer.kind());
            counter.inspect(|(_, count)| count.inc());
        }
    }

    /// Returns the answer to a datagram, or why it gets none.
    fn answer(
        &self,
        datagram: &[u8],
        ends: Ends,
        now: Instant,
    ) -> Result<Reflection, &'static str> {
        let from = ends.from;
        let sender = Endpoint { ip: from.ip().to_canonical(), port: from.port() };
        if self.is_own(sender, ends) {
            return Err("own_address");
        }
        let datagram = &datagram[..datagram.len().min(DATAGRAM_BYTES)];
        let answer = answer(datagram, sender).map_err(Silence::reason)?;
        let is_allowed = self.limit.with(|limit| limit.allow(sender.ip, now));
        if is_allowed { Ok(answer) } else { Err("rate") }
    }

    /// Returns whether the sender claims to be this very socket.
    fn is_own(&self, sender: Endpoint, ends: Ends) -> bool {
        let address = self.datagrams.address();
        let is_asked = ends.to.is_some_and(|to| to.to_canonical() == sender.ip);
        sender.port == address.port()
            && (is_asked
                || sender.ip == address.ip()
                || address.ip().is_unspecified() && sender.ip.is_loopback())
    }

    fn dropped(&self, reason: &str) {
        debug_assert!(UDP_DROP_REASONS.contains(&reason), "{reason} must be exported at zero");
        self.metrics.udp_dropped.with_label_values(&[reason]).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::ServerOptions;

    #[tokio::test]
    async fn a_datagram_from_its_own_address_gets_no_answer() {
        let (_sender, options) = watch::channel(ServerOptions::default());
        for (bound, forged, to) in [
            ("127.0.0.1:0", "127.0.0.1", None),
            ("0.0.0.0:0", "127.0.0.1", None),
            ("0.0.0.0:0", "203.0.113.7", Some("203.0.113.7")),
        ] {
            let datagrams = Datagrams::bind(bound.parse().unwrap()).unwrap();
            let port = datagrams.address().port();
            let (limit, metrics) = (SharedRateLimit::new(&options), Metrics::new());
            let reflector = Reflector::new(datagrams, options.clone(), limit, metrics);
            let to = to.map(|to| to.parse().unwrap());
            let from = (forged.parse::<std::net::IpAddr>().unwrap(), port).into();
            assert_eq!(reflector.answer(b"x", Ends { from, to }, clock::now()), Err("own_address"));
        }
    }
}
