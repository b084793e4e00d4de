//! Wraps the library's congestion controller, to keep a [`RateFloor`] under it, to exempt
//! [light traffic](super::light), and to restart it on a new path. The library cannot restart it
//! itself, because it sees only one virtual address.

use std::{
    any::Any,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use noq_proto::{
    RttEstimator,
    congestion::{Bbr3Config, Controller, ControllerFactory, ControllerMetrics, CubicConfig},
};

use super::{
    floor::{PacketFate, RateFloor},
    light::{LightLoad, OvertakingCredit},
    strain::StrainMeter,
};
use crate::{
    base::{clock::Instant, mutex},
    client::core::channel::LinkLoad,
};

/// The UDP payload that every IPv6 path carries: 1,280 bytes less the IP and UDP headers.
pub(crate) const PACKET_BYTES_MAX: u16 = 1232;

/// The round-trip time that is assumed until one is measured.
pub(super) const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(50);

/// A new link may send this much, its handshake included, without waiting for an acknowledgement.
/// Otherwise a first message of 20 kB would wait a round trip for its second half. A larger initial
/// window would also raise BBR's later windows, and so the queue of a slow line.
const FIRST_FLIGHT_BYTES: u64 = 30_000;

/// The floor's window allows for this much delayed acknowledgement and jitter. It is based on the
/// minimum round-trip time, so that it does not grow with a queue that it has caused.
const DELAY_ALLOWANCE: Duration = Duration::from_millis(60);

/// A round trip that exceeds the minimum by this much shows a queue. It is above the 25 ms for
/// which a peer may delay an acknowledgement.
const QUEUE_DELAY: Duration = Duration::from_millis(30);

/// The library's pacer saves up only 2 ms of its rate, so a task that is woken late would fall
/// short of its rate. This much of the unused rate may be sent without pacing.
const CATCH_UP: Duration = Duration::from_millis(40);

/// What the library's pacer saves up: ten packets, within these times at its rate.
const PACER_BYTES: f64 = 10.0 * PACKET_BYTES_MAX as f64;
const PACER_TIMES: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(10)];

/// The share of lost packets that, together with a queue, shows an overflow; and the number of
/// packets over which that share is averaged.
const OVERFLOW_LOSS: f64 = 0.1;
const LOSS_PACKETS: f64 = 64.0;

/// Acknowledgements that pause for two round trips and this time show that a whole flight was lost
/// or delayed. A probe for a lost flight is answered no sooner.
const BREAK_MARGIN: Duration = Duration::from_millis(20);

/// The congestion control algorithm of a node's encrypted links. It affects only what the node
/// sends, so neighbours need not agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Congestion {
    /// BBRv3, which keeps queues short and tolerates some random loss.
    #[default]
    Bbr,
    /// CUBIC (RFC 9438): slightly faster on a clean path, and much slower on a lossy one.
    Cubic,
}

impl Congestion {
    fn build(self, now: Instant) -> Box<dyn Controller> {
        match self {
            Self::Bbr => Arc::new(Bbr3Config::default()).build(now, PACKET_BYTES_MAX),
            Self::Cubic => Arc::new(CubicConfig::default()).build(now, PACKET_BYTES_MAX),
        }
    }
}

/// A connection's controller. The library owns one handle and the transport another, because the
/// library gives no mutable access to its own.
#[derive(Clone, Debug)]
pub(super) struct SharedController(Arc<Mutex<ControllerState>>);

#[derive(Debug)]
struct ControllerState {
    algorithm: Congestion,
    inner: Box<dyn Controller>,
    light: LightLoad,
    overtaking: OvertakingCredit,
    strain: StrainMeter,
    floor: RateFloor,
    /// The floor at the last transmission, in bytes per second.
    floor_rate: u64,
    /// The bytes by which transmission was behind the floor at `floor_updated`, less those since.
    arrears: f64,
    floor_updated: Instant,
    /// The bytes by which a late wake-up has left this transmission behind the algorithm's rate.
    late_bytes: f64,
    /// The minimum round-trip time on the current path, and the smoothed one.
    min_round_trip: Option<Duration>,
    round_trip: Duration,
    /// The moving average of the share of packets that are lost.
    loss_share: f64,
    next_packet: u64,
    in_flight: u64,
    /// The bytes that remain of [`FIRST_FLIGHT_BYTES`].
    first_flight: u64,
    /// Packets below this number were sent on an earlier path, and `inner` does not know them.
    first_packet: u64,
    /// Their bytes in flight. These extend the window, so that they do not block the new path.
    earlier_in_flight: u64,
    is_paced: bool,
    /// Whether the library's smoothed round-trip time has caught up with the current path.
    is_primed: bool,
    /// When BBR was last seen probing for bandwidth.
    probed_at: Instant,
    /// Since when an acknowledgement has been awaited.
    awaited_since: Instant,
    /// When an acknowledgement last ended a pause in CUBIC's first slow start.
    pause_ended_at: Option<Instant>,
    /// Whether that pause has turned out to be a break of the path, in which packets were lost.
    is_startup_broken: bool,
}

impl ControllerState {
    /// Returns how long a packet stays in flight if it meets no queue.
    fn flight_time(&self) -> Duration {
        self.min_round_trip.unwrap_or(self.round_trip) + DELAY_ALLOWANCE
    }

    fn floor_window(&self) -> u64 {
        (self.floor_rate as f64 * self.flight_time().as_secs_f64()) as u64
    }

    fn light_window(&self) -> u64 {
        if self.floor.is_overloaded(self.floor_updated) {
            return 0;
        }
        self.light.window(self.flight_time())
    }

    /// Returns the smallest window on the current path that admits another packet.
    fn needed_window(&self) -> u64 {
        self.in_flight.saturating_sub(self.earlier_in_flight) + u64::from(PACKET_BYTES_MAX)
    }

    /// Returns the window on the current path.
    fn window(&self) -> u64 {
        let overtaking = if self.overtaking.is_granted() { self.needed_window() } else { 0 };
        let exempt = overtaking.max(if self.first_flight > 0 { FIRST_FLIGHT_BYTES } else { 0 });
        self.inner.window().max(self.floor_window()).max(self.light_window()).max(exempt)
    }

    /// Returns whether only the floor admits the next packet. The algorithm's rate does not apply
    /// to it: BBR starts with hundreds of Mbit/s, and relies on its window.
    fn is_beyond_inner_window(&self) -> bool {
        let needed = self.needed_window();
        self.inner.window() < needed && needed <= self.floor_window()
    }

    /// Returns whether BBR has finished a bandwidth probe and not begun the next.
    ///
    /// BBR should remember its highest delivery rate for two probes. noq-proto 1.6 ages that filter
    /// in every round trip between probes, so the estimate decays to whatever loss leaves of it.
    /// Samples that are marked application-limited do not age it. The first after a probe stay
    /// unmarked, which ages it once per cycle, as intended.
    fn is_between_probes(&mut self, now: Instant) -> bool {
        let metrics = self.inner.metrics();
        let (Some(pacing), Some(estimate)) = (metrics.pacing_rate, metrics.bandwidth_estimate)
        else {
            return false;
        };
        // The pacing gain exceeds 1 only in a probe. The estimate is in bits.
        if pacing > estimate / 8 {
            self.probed_at = now;
        }
        now > self.probed_at + self.min_round_trip.unwrap_or(self.round_trip) / 2
    }

    /// Returns whether the path's queue overflows while it delivers less than half of BBR's
    /// estimate. Its capacity has then fallen, so the estimate must age. Probes would not age it,
    /// because loss ends each of them before a sample is unmarked.
    ///
    /// Delay without loss is no such sign. It may be a longer route or another flow's queue, and
    /// yielding to those would starve the link.
    fn has_lost_capacity(&self) -> bool {
        let (Some(min), Some(estimate)) =
            (self.min_round_trip, self.inner.metrics().bandwidth_estimate)
        else {
            return false;
        };
        let bits_per_second = 8.0 * self.in_flight as f64 / self.round_trip.as_secs_f64();
        self.loss_share > OVERFLOW_LOSS
            && self.round_trip > min * 5 / 4 + QUEUE_DELAY
            && bits_per_second < estimate as f64 / 2.0
    }

    /// Returns whether an acknowledgement ends a pause in CUBIC's first slow start.
    ///
    /// If the path was down for a moment, CUBIC takes its small window for the path's capacity. It
    /// then needs seconds to reach a rate that the slow start finds in a few round trips.
    fn ends_pause_in_startup(&self, now: Instant) -> bool {
        self.awaited_since + 2 * self.round_trip + BREAK_MARGIN < now
            && self.inner.metrics().ssthresh == Some(u64::MAX)
    }

    /// Replaces the algorithm with a new instance, which learns nothing of the packets in flight.
    fn restart_algorithm(&mut self, now: Instant) {
        self.inner = self.algorithm.build(now);
        self.is_primed = false;
        self.is_startup_broken = false;
        self.first_packet = self.next_packet;
        self.earlier_in_flight = self.in_flight;
    }

    fn record(&mut self, fate: PacketFate, now: Instant) {
        self.floor.record(fate, now);
        self.loss_share += (f64::from(fate == PacketFate::Lost) - self.loss_share) / LOSS_PACKETS;
    }

    /// Accounts for an acknowledged or lost packet. Returns whether it took the current path.
    fn settle(&mut self, packet: u64, bytes: u64) -> bool {
        self.in_flight = self.in_flight.saturating_sub(bytes);
        if packet < self.first_packet {
            self.earlier_in_flight = self.earlier_in_flight.saturating_sub(bytes);
        }
        packet >= self.first_packet
    }
}

impl SharedController {
    /// Creates a controller whose floor is at most `floor_limit` bits per second.
    pub(super) fn new(algorithm: Congestion, floor_limit: u64, now: Instant) -> Self {
        Self(Arc::new(Mutex::new(ControllerState {
            algorithm,
            inner: algorithm.build(now),
            light: LightLoad::default(),
            overtaking: OvertakingCredit::default(),
            strain: StrainMeter::new(now),
            floor: RateFloor::new(floor_limit, now),
            floor_rate: 0,
            arrears: 0.0,
            floor_updated: now,
            late_bytes: 0.0,
            min_round_trip: None,
            round_trip: INITIAL_ROUND_TRIP,
            loss_share: 0.0,
            next_packet: 0,
            in_flight: 0,
            first_flight: FIRST_FLIGHT_BYTES,
            first_packet: 0,
            earlier_in_flight: 0,
            is_paced: true,
            is_primed: false,
            probed_at: now,
            awaited_since: now,
            pause_ended_at: None,
            is_startup_broken: false,
        })))
    }

    /// Records an unreliable message from the application.
    pub(super) fn offer(&self, bytes: usize, now: Instant) {
        self.state().floor.offer(bytes, now);
    }

    /// Tries to admit one packet although the window is full. Returns whether it has.
    pub(super) fn try_overtake(&self) -> bool {
        let mut state = self.state();
        state.window() < state.needed_window() && state.overtaking.request(PACKET_BYTES_MAX.into())
    }

    /// Repeats a broken startup, and brings the floor up to date. Like [`Self::restart`], it must
    /// not be called during the handshake.
    pub(super) fn prepare_transmission(&self, now: Instant) {
        let mut state = self.state();
        if state.is_startup_broken {
            state.restart_algorithm(now);
        }
        let before = state.floor_rate;
        let elapsed = now - state.floor_updated.min(now);
        state.floor_rate = state.floor.rate(now);
        // A burst raises the floor from now on. Arrears for the time before would unpace it.
        let rate = state.floor_rate.min(before) as f64;
        let bound = rate * CATCH_UP.as_secs_f64();
        state.arrears = (state.arrears + rate * elapsed.as_secs_f64()).clamp(-bound, bound);
        state.floor_updated = now;
    }

    /// Makes up for a transmission that starts this long after it was due; zero ends that. BBR
    /// would take the shortfall for the path's capacity, and slow down further in every round.
    pub(super) fn set_lateness(&self, late: Duration) {
        let mut state = self.state();
        let rate = state.inner.metrics().pacing_rate.unwrap_or(0) as f64;
        let [least, most] = PACER_TIMES.map(|time| rate * time.as_secs_f64());
        state.late_bytes = rate * late.min(CATCH_UP).as_secs_f64() - PACER_BYTES.clamp(least, most);
    }

    /// Forgets what was learnt about the path. Must not be called during the handshake, whose
    /// packets are numbered separately.
    pub(super) fn restart(&self, now: Instant) {
        let mut state = self.state();
        state.restart_algorithm(now);
        state.floor.restart(now);
        state.strain = StrainMeter::new(now);
        state.min_round_trip = None;
        state.loss_share = 0.0;
    }

    /// Lets a closed connection send its CONNECTION_CLOSE at once: its owner may not wait.
    pub(super) fn stop_pacing(&self) {
        self.state().is_paced = false;
    }

    pub(super) fn take_load(&self, now: Instant) -> Option<LinkLoad> {
        self.state().strain.take_load(now)
    }

    /// Returns the algorithm's own congestion window, without the floor.
    pub(super) fn inner_window(&self) -> u64 {
        self.state().inner.window()
    }

    fn state(&self) -> MutexGuard<'_, ControllerState> {
        mutex::lock(&self.0)
    }
}

impl ControllerFactory for SharedController {
    fn build(self: Arc<Self>, _: Instant, _: u16) -> Box<dyn Controller> {
        self.clone_box()
    }
}

impl Controller for SharedController {
    fn on_sent(&mut self, now: Instant, bytes: u64, largest: u64) {
        self.state().inner.on_sent(now, bytes, largest);
    }

    fn on_packet_sent(&mut self, now: Instant, bytes: u16, packet: u64) {
        let mut state = self.state();
        state.next_packet = packet + 1;
        if state.in_flight == 0 {
            state.awaited_since = now;
        }
        state.in_flight += u64::from(bytes);
        state.first_flight = state.first_flight.saturating_sub(bytes.into());
        state.arrears -= f64::from(bytes);
        state.late_bytes -= f64::from(bytes);
        state.light.handle_sent(bytes.into());
        state.overtaking.handle_sent();
        state.inner.on_packet_sent(now, bytes, packet);
    }

    fn on_cwnd_limited(&mut self) {
        self.state().inner.on_cwnd_limited();
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        packet: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        let mut state = self.state();
        if state.ends_pause_in_startup(now) {
            state.pause_ended_at = Some(now);
        }
        state.awaited_since = now;
        if state.settle(packet, bytes) {
            let sample = now.saturating_duration_since(sent);
            let min = state.min_round_trip.map_or(sample, |min| min.min(sample));
            state.min_round_trip = Some(min);
            state.round_trip = rtt.get();
            // The smoothed time ignores a single outlier, and the sample a queue that has drained.
            let is_queued = sample.min(rtt.get()) > min + QUEUE_DELAY;
            let fate = if is_queued { PacketFate::Queued } else { PacketFate::Prompt };
            state.record(fate, now);
            state.overtaking.handle_acknowledged(bytes);
            state.strain.handle_acknowledged(bytes, sample, now);
            // BBR takes the smoothed time at its first acknowledgement as the path's minimum. One
            // that is a guess, or from a shorter path, would keep its window too small for 10 s.
            state.is_primed = state.is_primed || rtt.get() >= min * 3 / 4;
            if state.is_primed {
                state.inner.on_ack(now, sent, bytes, packet, app_limited, rtt);
            }
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, last: Option<u64>) {
        let mut state = self.state();
        state.in_flight = in_flight;
        state.earlier_in_flight = state.earlier_in_flight.min(in_flight);
        if app_limited {
            state.light.handle_app_limited();
        }
        if last.is_none_or(|packet| packet >= state.first_packet) {
            let in_flight = in_flight - state.earlier_in_flight;
            let keeps_estimate = state.is_between_probes(now) && !state.has_lost_capacity();
            let is_marked = keeps_estimate || app_limited;
            state.inner.on_end_acks(now, in_flight, is_marked, last);
            // In one call, noq-proto 1.6 ends an application-limited phase or begins one, but not
            // both. BBR would take every other message of a quiet link for the path's capacity.
            if app_limited && state.algorithm == Congestion::Bbr {
                state.inner.on_end_acks(now, in_flight, true, last);
            }
        }
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent: bool,
        is_ecn: bool,
        bytes: u64,
        largest: u64,
    ) {
        let mut state = self.state();
        if largest >= state.first_packet {
            state.inner.on_congestion_event(now, sent, is_persistent, is_ecn, bytes, largest);
        }
    }

    fn on_packet_lost(&mut self, bytes: u16, packet: u64, now: Instant) {
        let mut state = self.state();
        if state.settle(packet, bytes.into()) {
            state.record(PacketFate::Lost, now);
            state.strain.handle_lost(now);
            state.is_startup_broken |= state.pause_ended_at == Some(now);
            state.inner.on_packet_lost(bytes, packet, now);
        }
    }

    fn on_spurious_congestion_event(&mut self) {
        self.state().inner.on_spurious_congestion_event();
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.state().inner.on_mtu_update(mtu);
    }

    fn on_ack_frequency_update(&mut self, threshold: u64, max_ack_delay: Duration) {
        self.state().inner.on_ack_frequency_update(threshold, max_ack_delay);
    }

    fn window(&self) -> u64 {
        let state = self.state();
        state.window().saturating_add(state.earlier_in_flight)
    }

    fn metrics(&self) -> ControllerMetrics {
        let state = self.state();
        let mut metrics = state.inner.metrics();
        // Without a rate of its own, an algorithm is paced at about one window per round trip.
        let rate = metrics.pacing_rate.unwrap_or_else(|| {
            (metrics.congestion_window as f64 / state.round_trip.as_secs_f64()) as u64
        });
        let is_behind = state.arrears.max(state.late_bytes) >= PACKET_BYTES_MAX.into();
        // At a high rate, the pacer itself allows a burst, which an exemption would double.
        let allows_burst = rate as f64 * PACER_TIMES[1].as_secs_f64() >= PACER_BYTES
            && !state.is_beyond_inner_window();
        let is_light = !allows_burst && state.needed_window() <= state.light_window();
        if !state.is_paced || is_behind || is_light {
            // The library does not pace a window of this size.
            metrics.pacing_rate = None;
            metrics.congestion_window = 1 << 32;
            metrics.send_quantum = None;
        } else if state.floor_rate > rate || state.is_beyond_inner_window() {
            metrics.pacing_rate = Some(state.floor_rate);
            metrics.send_quantum = None;
        }
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.state().inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
