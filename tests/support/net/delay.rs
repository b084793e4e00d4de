//! Delay without netem, which not every kernel has: the core routes forwarded packets into a TUN
//! device, and a thread writes each one back when it is due.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _, Write as _},
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use emnetchain::clock;
use tokio::{io::unix::AsyncFd, sync::oneshot, time::sleep_until};

use super::Host;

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

/// The one-way delay of each site.
type Delays = Arc<Mutex<[Duration; 256]>>;

/// Delays packets until it is dropped.
#[derive(Debug)]
pub(super) struct DelayLine {
    delays: Delays,
    _stop: oneshot::Sender<()>,
}

impl DelayLine {
    pub(super) fn start(core: &Host) -> Self {
        let device = core.within(open_device);
        let delays = Arc::new(Mutex::new([Duration::ZERO; 256]));
        let (_stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let forwarding = forward(device, Arc::clone(&delays), stopped);
        thread::spawn(move || {
            // A busy machine should not lengthen the line. On Linux this affects one thread.
            let _ = rustix::process::nice(-15);
            runtime.block_on(forwarding);
        });
        core.shell(ROUTES);
        Self { delays, _stop }
    }

    pub(super) fn set(&self, site: u8, one_way: Duration) {
        self.delays.lock().unwrap()[usize::from(site)] = one_way;
    }
}

async fn forward(device: File, delays: Delays, mut stopped: oneshot::Receiver<()>) {
    #[allow(unsafe_code, reason = "tokio has no safe way to poll a device")]
    // SAFETY: a `File` owns its descriptor until it is dropped.
    let device = unsafe { AsyncFd::register(device) }.unwrap();
    // The count keeps packets that are due at the same instant apart, and in order.
    let mut queue = BTreeMap::<_, Vec<u8>>::new();
    let mut buffer = vec![0; 1 << 16];
    for count in 0_u64.. {
        let now = clock::now();
        while let Some(first) = queue.first_entry().filter(|first| *first.key() <= (now, count)) {
            // A packet that the kernel refuses is lost, as on any line.
            let _ = device.get_ref().write(&first.remove());
        }
        let due = queue.first_key_value().map(|((due, _), _)| *due);
        let read = device.async_io(tokio::io::Interest::READABLE, |mut it| it.read(&mut buffer));
        tokio::select! {
            _ = &mut stopped => return,
            () = sleep_until(due.unwrap_or(now).into()), if due.is_some() => {}
            length = read => {
                let packet = buffer[..length.unwrap()].to_vec();
                let delays = delays.lock().unwrap();
                let [from, to] = sites_of(&packet).map(|site| delays[usize::from(site)]);
                queue.insert((clock::now() + from + to, count), packet);
            }
        }
    }
}

/// Returns the bytes of the source and destination addresses that hold the number of a site.
fn sites_of(packet: &[u8]) -> [u8; 2] {
    let offsets = if packet[0] >> 4 == 4 { [14, 18] } else { [13, 29] };
    offsets.map(|offset| packet[offset])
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
