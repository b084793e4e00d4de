//! EMUDP: tells a client the address that its UDP socket has on the internet.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use prometheus::IntCounter;
use tokio::{select, sync::watch, time::sleep};

use super::{LiveOptions, Phase, listener::reached};
use crate::{
    base::{clock, ids::Endpoint},
    net::{
        listen::{Batch, Datagrams, Ends},
        ratelimit::RateLimit,
    },
    telemetry::metrics::{Metrics, labels::UDP_DROP_REASONS},
    wire::reflector::{Reflection, Silence, answer},
};

/// Bytes of a datagram that are looked at; a longer one is no STUN message and no address.
const DATAGRAM_BYTES: usize = 2048;

/// Pause of the socket after it failed to receive.
const PAUSE: Duration = Duration::from_millis(50);

/// The rate of answers, over all sockets of the instance: a sender gets no more by asking at two.
#[derive(Clone, Debug)]
pub(super) struct Limit(Arc<Mutex<RateLimit>>);

impl Limit {
    pub(super) fn new(options: &LiveOptions) -> Self {
        Self(Arc::new(Mutex::new(options.borrow().datagram_limit())))
    }

    fn with<T>(&self, act: impl FnOnce(&mut RateLimit) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// One socket of the reflector.
#[derive(Debug)]
pub(super) struct Reflector {
    datagrams: Datagrams,
    options: LiveOptions,
    limit: Limit,
    metrics: Metrics,
    /// The counter of each kind of answer, looked up once.
    answered: [(&'static str, IntCounter); 2],
}

impl Reflector {
    pub(super) fn new(
        datagrams: Datagrams,
        options: LiveOptions,
        limit: Limit,
        metrics: Metrics,
    ) -> Self {
        let counter = |kind| (kind, metrics.udp_answered.with_label_values(&[kind]));
        let answered = ["stun", "text"].map(counter);
        Self { datagrams, options, limit, metrics, answered }
    }

    /// Answers until the instance stops.
    pub(super) async fn run(mut self, mut phase: watch::Receiver<Phase>) {
        let mut batch = Batch::new();
        loop {
            select! {
                biased;
                () = reached(&mut phase, Phase::Stopping) => return,
                Ok(()) = self.options.changed() => {
                    // Each socket does so, and the last one is right as well.
                    let now = self.options.borrow_and_update();
                    self.limit.with(|limit| *limit = now.datagram_limit());
                }
                received = self.datagrams.receive(&mut batch) => match received {
                    Ok(()) => self.reflect(batch.datagrams()),
                    Err(error) => {
                        self.dropped("receive_error");
                        tracing::debug!(%error, "cannot receive datagrams");
                        sleep(PAUSE).await;
                    }
                },
            }
        }
    }

    fn reflect<'a>(&self, datagrams: impl Iterator<Item = (&'a [u8], Ends)>) {
        let now = clock::now();
        let answers = datagrams.filter_map(|(datagram, ends)| {
            let answer =
                self.answer(datagram, ends, now).inspect_err(|reason| self.dropped(reason));
            Some((ends, answer.ok()?))
        });
        let answers: Vec<_> = answers.collect();
        // A client without an answer asks again; nothing waits for room in the send buffer.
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
            let (limit, metrics) = (Limit::new(&options), Metrics::new());
            let reflector = Reflector::new(datagrams, options.clone(), limit, metrics);
            let to = to.map(|to| to.parse().unwrap());
            let from = (forged.parse::<std::net::IpAddr>().unwrap(), port).into();
            assert_eq!(reflector.answer(b"x", Ends { from, to }, clock::now()), Err("own_address"));
        }
    }
}
