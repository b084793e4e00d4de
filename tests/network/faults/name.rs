//! Finds the service by its DNS name. For each attempt, a client queries the DNS server and picks a
//! random address, so a retry most likely goes to another instance.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use super::{
    fleet::{CHAIN_PORT, REPAIR_PORT},
    net::SERVICE_NAME,
    site::{Door, Lost, Place},
};
use crate::support::{TestRng, eventually};

/// The timeout for establishing a connection.
const CONNECTING_MAX: Duration = Duration::from_millis(300);

/// The timeout for a response, after which a client retries. It is longer than an election.
const WAITING_MAX: Duration = Duration::from_millis(1500);

const PAUSE: Duration = Duration::from_millis(20);

const LOOK_UP_MAX: Duration = Duration::from_millis(500);

/// The service's DNS name, through which the workload's clients find an instance.
#[derive(Debug)]
pub(crate) struct Name {
    dns: SocketAddr,
    chance: Mutex<TestRng>,
    abandoned: AtomicBool,
}

impl Name {
    pub(crate) fn new(dns: SocketAddr, chance: TestRng) -> Self {
        Self { dns, chance: Mutex::new(chance), abandoned: AtomicBool::new(false) }
    }

    /// Resolves the service's name to its IPv4 addresses.
    ///
    /// # Errors
    /// If the DNS server does not answer.
    pub(crate) fn look_up(&self) -> io::Result<Vec<IpAddr>> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect(self.dns)?;
        socket.set_read_timeout(Some(LOOK_UP_MAX))?;
        socket.send(&question())?;
        let mut answer = [0; 512];
        let count = socket.recv(&mut answer)?;
        addresses(&answer[..count]).ok_or_else(|| io::Error::other("no answer of a DNS server"))
    }
}

impl Door for Name {
    fn find(&self) -> Place {
        let addresses = eventually("the name is resolved", || self.look_up().ok());
        let mut chance = self.chance.lock().unwrap();
        let address = chance.pick(&addresses);
        let [chain, repair] = [CHAIN_PORT, REPAIR_PORT].map(|port| (address, port).into());
        Place { life: 0, chain, repair }
    }

    fn lost(&self, _: Place, what: &str) -> Lost {
        assert!(!self.abandoned.load(Ordering::SeqCst), "the test has failed: {what}");
        thread::sleep(PAUSE);
        Lost
    }

    fn abandon(&self) {
        self.abandoned.store(true, Ordering::SeqCst);
    }

    fn may_deliver_late(&self) -> bool {
        true
    }

    fn patience(&self) -> (Duration, Duration) {
        (CONNECTING_MAX, WAITING_MAX)
    }
}

/// Returns a DNS query for the A records of the service's name (RFC 1035, 4.1).
fn question() -> Vec<u8> {
    let mut query = vec![0x45, 0x4d, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in SERVICE_NAME.split('.') {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    query
}

/// Parses the A records of a DNS response. Assumes compressed names, which all servers send.
fn addresses(answer: &[u8]) -> Option<Vec<IpAddr>> {
    let mut records = answer.get(question().len()..)?;
    let mut addresses = Vec::new();
    for _ in 0..*answer.get(7)? {
        let (head, rest) = records.split_at_checked(12)?;
        let (data, rest) = rest.split_at_checked(usize::from(head[11]))?;
        if head[2..4] == [0, 1] {
            addresses.push(IpAddr::from(<[u8; 4]>::try_from(data).ok()?));
        }
        records = rest;
    }
    (!addresses.is_empty()).then_some(addresses)
}
