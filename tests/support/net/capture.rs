//! Packet capture in the core, the test network's central router.

use std::sync::{Arc, Mutex, Weak};

/// An IPv4 or IPv6 packet.
#[derive(Clone, Debug)]
pub struct Packet(Vec<u8>);

impl Packet {
    pub(super) fn new(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }

    /// Returns the whole packet, from the IP header on.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the sites of its source and its destination.
    pub fn sites(&self) -> [u8; 2] {
        let offsets = if self.0[0] >> 4 == 4 { [14, 18] } else { [13, 29] };
        offsets.map(|offset| self.0[offset])
    }
}

/// The packets between one site and all others. It records until it is dropped.
#[derive(Debug)]
pub struct Capture(Arc<Mutex<Vec<Packet>>>);

impl Capture {
    pub(super) fn new(site: u8) -> (Self, Tap) {
        let packets = Arc::default();
        let tap = Tap { site, packets: Arc::downgrade(&packets) };
        (Self(packets), tap)
    }

    /// Returns the packets so far.
    pub fn packets(&self) -> Vec<Packet> {
        self.0.lock().unwrap().clone()
    }

    /// Returns the number of bytes that were sent to a site.
    pub fn bytes_to(&self, site: u8) -> usize {
        let packets = self.0.lock().unwrap();
        packets.iter().filter(|it| it.sites()[1] == site).map(|it| it.0.len()).sum()
    }

    /// Returns whether any packet contains the text.
    pub fn contains(&self, text: &str) -> bool {
        let has_text = |packet: &Packet| String::from_utf8_lossy(&packet.0).contains(text);
        self.0.lock().unwrap().iter().any(has_text)
    }
}

/// The recording end of a [`Capture`].
#[derive(Debug)]
pub(super) struct Tap {
    site: u8,
    packets: Weak<Mutex<Vec<Packet>>>,
}

impl Tap {
    /// Returns whether the capture still exists.
    pub(super) fn record(&self, packet: &Packet) -> bool {
        let Some(packets) = self.packets.upgrade() else { return false };
        if packet.sites().contains(&self.site) {
            packets.lock().unwrap().push(packet.clone());
        }
        true
    }
}
