//! Delay, bottlenecks and capture without netem, which not every kernel has: the core routes
//! forwarded packets into a TUN device, and a thread writes each one back when it is due.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _, Write as _},
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;
use tokio::{io::unix::AsyncFd, sync::oneshot, time::sleep_until};

use super::{
    super::TestRng,
    Host,
    capture::{Capture, Packet, Tap},
};

/// Packets from the device itself and from the core's own programs take the direct route.
const ROUTES: &str = "
    ip link set wire txqueuelen 10000 up
    for family in -4 -6; do
        ip $family route add default dev wire table 100
        ip $family rule add priority 10 iif wire table main
        ip $family rule add priority 11 iif lo table main
        ip $family rule add priority 12 table 100
    done
";

/// The most packets that are read in a row, before the packets that are due are written.
const READ_BATCH: usize = 64;

/// A line of limited rate behind a drop-tail queue.
#[derive(Clone, Copy, Debug)]
pub struct Bottleneck {
    /// The rate, counting IP headers.
    pub bits_per_second: u64,
    /// The longest wait in the queue. A packet that would wait longer is dropped.
    pub queue: Duration,
    /// The share of packets that are lost at random before the queue, from 0 to 1.
    pub loss: f64,
}

/// The bytes between a site and all others, with IP headers. They are counted at the site, so
/// `sent` includes the packets that a bottleneck drops, and `received` does not.
#[derive(Clone, Copy, Debug, Default)]
pub struct SiteTraffic {
    pub sent: u64,
    pub received: u64,
}

/// One direction of a site's line.
#[derive(Debug, Default)]
struct Lane {
    /// The bottleneck, and the time at which its queue will be empty.
    bottleneck: Option<(Bottleneck, Instant)>,
    jitter: Duration,
    /// When the latest packet with jitter leaves. The next packet must not overtake it.
    last_exit: Option<Instant>,
}

impl Lane {
    /// Returns when a packet leaves the lane, unless it is dropped.
    fn pass(&mut self, packet: &Packet, now: Instant, rng: &mut TestRng) -> Option<Instant> {
        let mut fraction = || rng.next() as f64 / u64::MAX as f64;
        let mut exit = now;
        if let Some((line, empty_at)) = &mut self.bottleneck {
            if fraction() < line.loss || *empty_at > now + line.queue {
                return None;
            }
            let nanos = packet.bytes().len() as u64 * 8_000_000_000 / line.bits_per_second;
            *empty_at = now.max(*empty_at) + Duration::from_nanos(nanos);
            exit = *empty_at;
        }
        if self.jitter.is_zero() {
            return Some(exit);
        }
        self.last_exit = self.last_exit.max(Some(exit + self.jitter.mul_f64(fraction())));
        self.last_exit
    }
}

#[derive(Debug, Default)]
struct SiteLine {
    delay: Duration,
    uplink: Lane,
    downlink: Lane,
    traffic: SiteTraffic,
}

/// Where a packet waits. It joins the downlink's queue only when it has left the uplink, or a slow
/// sender would hold up the packets of other sites.
#[derive(Clone, Copy, Debug)]
enum Leg {
    Uplink,
    Downlink,
}

#[derive(Debug)]
struct State {
    sites: Vec<SiteLine>,
    /// The lanes for single pairs of sender and receiver. Such a lane replaces the sender's uplink.
    paths: BTreeMap<[u8; 2], Lane>,
    taps: Vec<Tap>,
    rng: TestRng,
}

impl State {
    /// Returns until when a new packet waits, and on which leg. Returns `None` if it is dropped.
    fn admit(&mut self, packet: &Packet, now: Instant) -> Option<(Instant, Leg)> {
        self.taps.retain(|tap| tap.record(packet));
        let from = &mut self.sites[usize::from(packet.sites()[0])];
        from.traffic.sent += packet.bytes().len() as u64;
        let lane = self.paths.get_mut(&packet.sites()).unwrap_or(&mut from.uplink);
        let exit = lane.pass(packet, now, &mut self.rng)?;
        if exit > now {
            return Some((exit, Leg::Uplink));
        }
        Some((self.enter_downlink(packet, now)?, Leg::Downlink))
    }

    /// Returns when a packet that has left its uplink arrives, unless it is dropped.
    fn enter_downlink(&mut self, packet: &Packet, now: Instant) -> Option<Instant> {
        let [from, to] = packet.sites().map(usize::from);
        let exit = self.sites[to].downlink.pass(packet, now, &mut self.rng)?;
        self.sites[to].traffic.received += packet.bytes().len() as u64;
        Some(exit + self.sites[from].delay + self.sites[to].delay)
    }
}

/// The lines of all sites. They carry packets until this is dropped.
#[derive(Debug)]
pub(super) struct Lines {
    state: Arc<Mutex<State>>,
    _stop: oneshot::Sender<()>,
}

impl Lines {
    pub(super) fn start(core: &Host) -> Self {
        let device = core.within(open_device);
        let state = Arc::new(Mutex::new(State {
            sites: (0..=u8::MAX).map(|_| SiteLine::default()).collect(),
            paths: BTreeMap::new(),
            taps: Vec::new(),
            rng: TestRng::from_seed(TestRng::seed()),
        }));
        let (_stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let forwarding = forward(device, Arc::clone(&state), stopped);
        thread::spawn(move || {
            // Raise this thread's priority, so that a busy machine adds no delay. On Linux, `nice`
            // affects only the calling thread.
            let _ = rustix::process::nice(-15);
            runtime.block_on(forwarding);
        });
        core.shell(ROUTES);
        Self { state, _stop }
    }

    pub(super) fn set_delay(&self, site: u8, one_way: Duration) {
        self.state.lock().unwrap().sites[usize::from(site)].delay = one_way;
    }

    pub(super) fn set_downlink(&self, site: u8, bottleneck: Bottleneck) {
        let empty = Some((bottleneck, clock::now()));
        self.state.lock().unwrap().sites[usize::from(site)].downlink.bottleneck = empty;
    }

    pub(super) fn set_uplink(&self, site: u8, bottleneck: Bottleneck) {
        let empty = Some((bottleneck, clock::now()));
        self.state.lock().unwrap().sites[usize::from(site)].uplink.bottleneck = empty;
    }

    pub(super) fn set_path(&self, sites: [u8; 2], bottleneck: Bottleneck) {
        let lane = Lane { bottleneck: Some((bottleneck, clock::now())), ..Lane::default() };
        self.state.lock().unwrap().paths.insert(sites, lane);
    }

    pub(super) fn clear_paths_to(&self, site: u8) {
        self.state.lock().unwrap().paths.retain(|[_, to], _| *to != site);
    }

    pub(super) fn set_jitter(&self, site: u8, most: Duration) {
        let line = &mut self.state.lock().unwrap().sites[usize::from(site)];
        line.uplink.jitter = most;
        line.downlink.jitter = most;
    }

    pub(super) fn traffic(&self, site: u8) -> SiteTraffic {
        self.state.lock().unwrap().sites[usize::from(site)].traffic
    }

    pub(super) fn capture(&self, site: u8) -> Capture {
        let (capture, tap) = Capture::new(site);
        self.state.lock().unwrap().taps.push(tap);
        capture
    }
}

async fn forward(device: File, state: Arc<Mutex<State>>, mut stopped: oneshot::Receiver<()>) {
    #[allow(unsafe_code, reason = "tokio has no safe way to poll a device")]
    // SAFETY: a `File` owns its descriptor until it is dropped.
    let device = unsafe { AsyncFd::register(device) }.unwrap();
    // The count keeps packets that are due at the same instant apart, and in order.
    let (mut queue, mut count) = (BTreeMap::<_, (Leg, Packet)>::new(), 0_u64);
    let mut buffer = vec![0; 1 << 16];
    loop {
        let now = clock::now();
        while let Some(first) = queue.first_entry().filter(|first| *first.key() <= (now, count)) {
            let ((exit, number), (leg, packet)) = first.remove_entry();
            match leg {
                Leg::Uplink => {
                    if let Some(due) = state.lock().unwrap().enter_downlink(&packet, exit) {
                        queue.insert((due, number), (Leg::Downlink, packet));
                    }
                }
                // A packet that the kernel refuses is lost, as on any line.
                Leg::Downlink => _ = device.get_ref().write(packet.bytes()),
            }
        }
        let due = queue.first_key_value().map(|((due, _), _)| *due);
        let mut ready = tokio::select! {
            _ = &mut stopped => return,
            () = sleep_until(due.unwrap_or(now).into()), if due.is_some() => continue,
            ready = device.readable() => ready.unwrap(),
        };
        let mut state = state.lock().unwrap();
        for _ in 0..READ_BATCH {
            let Ok(length) = ready.try_io(|it| it.get_ref().read(&mut buffer)) else { break };
            let packet = Packet::new(&buffer[..length.unwrap()]);
            if let Some((due, leg)) = state.admit(&packet, clock::now()) {
                count += 1;
                queue.insert((due, count), (leg, packet));
            }
        }
    }
}

#[allow(unsafe_code, reason = "a TUN device is created by an ioctl")]
fn open_device() -> File {
    let mut options = File::options();
    options.read(true).write(true).custom_flags(libc::O_NONBLOCK);
    let device = options.open("/dev/net/tun").expect("the kernel has TUN devices");
    // An `ifreq`: the name, then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..4].copy_from_slice(b"wire");
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as u16;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the kernel copies one `ifreq` from and to the buffer, which has that size.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    assert_eq!(result, 0, "TUNSETIFF: {}", io::Error::last_os_error());
    device
}
