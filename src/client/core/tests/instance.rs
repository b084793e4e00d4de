//! Connects simulated nodes to the service's own sessions, registry and relay.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use emnetchain_service::{
    RelayClient, SimulatedInstance,
    registry::{Registry, Serial, UnlinkedReason},
    server::Protocol,
};
use serde_json::{Value, json};

use super::{Answer, Open};
use crate::{
    base::ids::{ChainName, Part},
    client::core::Input,
    wire::{Decoder, Dialect},
};

/// The address of an instance on the simulated internet.
pub(super) const SERVICE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// A node's index, and its channel to the relay.
type RelayEnd = (usize, u64);

pub(super) struct Instance {
    server: SimulatedInstance,
    /// The open connections, by the server's numbers for them.
    open: BTreeMap<u64, (Open, Decoder)>,
    accepted: u64,
    backup: Option<Registry>,
    /// Set if the bug of [`Self::with_false_hold_downs`] is planted: for each socket that has lost
    /// a neighbour, the new links that were falsely reported since.
    false_reports: Option<BTreeMap<(Open, String), BTreeSet<u64>>>,
}

impl Instance {
    fn start(has_relay: bool) -> Self {
        let server = SimulatedInstance::new((SERVICE, 8081).into(), has_relay);
        Self { server, open: BTreeMap::new(), accepted: 0, backup: None, false_reports: None }
    }

    pub(super) fn without_relay() -> Self {
        Self::start(false)
    }

    pub(super) fn newest() -> Self {
        Self::start(true)
    }

    /// Returns an instance with a planted bug. After a node has lost a neighbour, the instance
    /// reports that node's next two links as failed, so the registry holds a healthy pair down.
    pub(super) fn with_false_hold_downs() -> Self {
        Self { false_reports: Some(BTreeMap::new()), ..Self::newest() }
    }

    pub(super) fn back_up(&mut self) {
        self.backup = Some(self.server.back_up());
    }

    pub(super) fn discard_backup(&mut self) {
        self.backup = None;
    }

    /// Lets the next run continue from the backup, and returns whether there is a backup.
    pub(super) fn restore(&mut self, now: u64) -> bool {
        const UNIX_MS: u64 = 1_800_000_000_000;
        self.backup.take().map(|backup| self.server.restore(backup, UNIX_MS + now)).is_some()
    }

    pub(super) fn hide_members(&self) {
        self.server.hide_members();
    }

    /// Returns the LOST that the planted bug puts in place of a SIGNAL.
    fn false_report(&mut self, from: Open, request: &str) -> Option<String> {
        let reports = self.false_reports.as_mut()?;
        let request: Value = serde_json::from_str(request).ok()?;
        let (part, link) = (request["part"].as_str()?, request["link"].as_u64()?);
        if request["msg"] == "LOST" {
            reports.entry((from, part.to_owned())).or_default();
        }
        let links = reports.get_mut(&(from, part.to_owned()))?;
        (request["msg"] == "SIGNAL" && links.len() < 2).then(|| {
            links.insert(link);
            format!("{}\n", json!({ "msg": "LOST", "part": part, "link": link }))
        })
    }

    /// Returns whether two members are kept apart because their link has failed twice.
    pub(super) fn has_hold_down(&self) -> bool {
        self.server.read_registry(|registry| {
            registry.chain_members(&ChainName::default(), Serial(0)).any(|(_, it)| {
                it.session.is_some()
                    && it.word(Part::Head).lack == Some(UnlinkedReason::Unreachable)
            })
        })
    }

    fn number_of(&self, open: Open) -> Option<u64> {
        self.open.iter().find(|(_, it)| it.0 == open).map(|(number, _)| *number)
    }

    /// Handles a request from this address. A connection opens with its first request.
    pub(super) fn serve(&mut self, from: Open, ip: IpAddr, request: &str) -> Vec<Answer> {
        let number = self.number_of(from).unwrap_or_else(|| {
            self.accepted += 1;
            self.open.insert(self.accepted, (from, Decoder::new(Dialect::Seed)));
            self.server.accept(self.accepted, Protocol::Chain, ip);
            self.accepted
        });
        let planted = self.false_report(from, request);
        self.server.receive(number, planted.as_deref().unwrap_or(request).as_bytes());
        self.run_for(Duration::ZERO).1
    }

    /// Runs for `limit`, or until the instance sends something. Returns the time that has passed.
    pub(super) fn run_for(&mut self, limit: Duration) -> (Duration, Vec<Answer>) {
        let (passed, output) = self.server.run_for(limit);
        let mut answers = Vec::new();
        for (number, bytes) in output {
            let Some((open, decoder)) = self.open.get_mut(&number) else { continue };
            let (node, connection) = *open;
            if let Some(mut bytes) = bytes.as_deref() {
                while let Some(decoded) = decoder.next(&mut bytes) {
                    answers.push((node, Input::Received { connection, decoded }));
                }
            } else {
                answers.push((node, Input::Disconnected { connection, why: None }));
                self.close(number);
            }
        }
        (passed, answers)
    }

    fn close(&mut self, number: u64) {
        self.open.remove(&number);
        self.server.close(number);
    }

    /// Returns the messages that one message to the relay causes.
    pub(super) fn relay(
        &self,
        from: RelayEnd,
        is_udp: bool,
        bytes: &[u8],
    ) -> Vec<(RelayEnd, Vec<u8>)> {
        let sent = self.server.relay(relay_client(from, is_udp), bytes).into_iter();
        sent.map(|(to, bytes)| ((to.address.port().into(), to.channel), bytes)).collect()
    }

    /// Notices that a TCP connection to the relay has ended.
    pub(super) fn close_relay(&self, end: RelayEnd) {
        self.server.close_relay(relay_client(end, false));
    }

    pub(super) fn handle_disconnect(&mut self, open: Open) -> Vec<Answer> {
        if let Some(number) = self.number_of(open) {
            self.close(number);
        }
        self.run_for(Duration::ZERO).1
    }

    /// Kills the instance, which forgets everything that is not on its disk.
    pub(super) fn end(&mut self) {
        self.server.restart();
        self.open.clear();
    }

    /// Returns the port of the host's head.
    pub(super) fn host(&self) -> Option<u16> {
        self.server.read_registry(|registry| {
            let (_, host) = registry.chain_members(&ChainName::default(), Serial(0)).next()?;
            Some(registry.client(host.client)?.head.0.endpoint().port)
        })
    }

    pub(super) fn pass(&mut self, mut time: Duration) -> Vec<Answer> {
        let mut all = Vec::new();
        while !time.is_zero() {
            let (passed, answers) = self.run_for(time);
            time -= passed;
            all.extend(answers);
        }
        all
    }
}

fn relay_client((node, channel): RelayEnd, is_udp: bool) -> RelayClient {
    RelayClient { address: ([203, 0, 113, 1], node as u16).into(), channel, is_udp }
}
