//! The session of protocol 2: one call that stays. The service says what each side *is*, and says
//! it again on every call; the node says which partner does not answer.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{Action, Core, HalfState, PARTS, connector::CallId, outage::ISOLATED_PONG_TIMEOUT};
use crate::{
    base::{ids::Part, sanitise::plain},
    client::{
        event::{Event, PeerInfo, Trouble},
        url::{HostPort, Scheme},
    },
    wire::{
        Object, WireError,
        v2::{
            Secret,
            client::{Beyond, ClientRequest, Credentials, IntroducedPeer, ServerUpdate},
        },
    },
};

/// Longest wait for the answer to a PING, which is the instance's own.
const PONG_MAX: Duration = Duration::from_secs(5);

/// Shortest time between two pings.
const PING_EVERY_MIN: Duration = Duration::from_secs(1);

/// Between two reports that a partner of one side does not answer.
const LOST_EVERY: Duration = Duration::from_secs(2);

/// Maximum entries taken from a list of addresses that the service advertises.
const ADVERTISED_MAX: usize = 32;

/// The session, and what stays of it from call to call.
pub(super) struct Conversation {
    /// Whether the service speaks protocol 2, as far as is known. A HELLO says so, and an answer of
    /// the legacy protocol says that it does not.
    pub(super) is_spoken: bool,
    pub(super) stage: CallStage,
    /// Further addresses of the service, as it says.
    pub(super) servers: Vec<HostPort>,
    /// The STUN servers that it has advertised.
    pub(super) reflectors: Vec<HostPort>,
    /// Whether STUN had confirmed the sockets of the last CONNECT.
    pub(super) announced_confirmed: bool,
    /// Whether the service has rejected those sockets, so that new ones are worth a retry at once.
    pub(super) awaits_address: bool,
    /// The fields of a CONNECT that stay the same.
    credentials: Credentials,
    /// The number of the last CONNECT. Those of a program's next run are higher, because it begins
    /// with the milliseconds since 1970.
    pub(super) seq: u64,
    pub(super) seq_retries: u32,
    /// Whether the service has ever taken the node in.
    pub(super) was_welcome: bool,
    ping_every: Duration,
    ping_at: Instant,
    /// When the service should have said something, because it was asked.
    pong_by: Option<Instant>,
    /// When to go to another instance, because this one stops.
    move_at: Option<Instant>,
    /// The call to the one that stops. It stays open until another one has taken the node in: a
    /// session that ends makes the neighbours look after us.
    before: Option<CallId>,
}

/// The state of the present call to the chain server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallStage {
    /// Nothing is known of it, or it is a legacy one.
    Silent,
    /// The service was reached, and has not said which protocol it speaks.
    Reached { hello_by: Instant },
    /// No address has sent HELLO: the service is an original, or all its instances hang.
    PresumedLegacy { recheck_at: Instant },
    /// It has said HELLO.
    Greeted { welcome_by: Instant },
    /// The node is in its chain.
    Welcome,
}

impl Conversation {
    pub(super) fn new(credentials: Credentials, seq: u64, now: Instant) -> Self {
        Self {
            is_spoken: false,
            stage: CallStage::Silent,
            servers: Vec::new(),
            reflectors: Vec::new(),
            announced_confirmed: false,
            awaits_address: false,
            seq_retries: 0,
            credentials,
            seq,
            was_welcome: false,
            ping_every: PING_EVERY_MIN,
            ping_at: now,
            pong_by: None,
            move_at: None,
            before: None,
        }
    }

    /// Returns the next CONNECT.
    pub(super) fn connect(&mut self, sockets: [SocketAddr; 2], is_confirmed: bool) -> String {
        (self.announced_confirmed, self.awaits_address) = (is_confirmed, false);
        self.seq += 1;
        ClientRequest::connect(sockets, self.seq, &self.credentials).encode()
    }

    /// Cancels the timers of the previous connection.
    pub(super) fn restart(&mut self) {
        (self.stage, self.pong_by, self.move_at) = (CallStage::Silent, None, None);
    }

    /// Returns the times at which something may be due.
    pub(super) fn times(&self) -> [Option<Instant>; 3] {
        let of_stage = match self.stage {
            CallStage::Reached { hello_by: at }
            | CallStage::PresumedLegacy { recheck_at: at }
            | CallStage::Greeted { welcome_by: at } => Some(at),
            CallStage::Welcome => Some(self.ping_at),
            CallStage::Silent => None,
        };
        [of_stage, self.pong_by, self.move_at]
    }
}

impl Core {
    /// Hears the service on the call that began with CONNECT.
    pub(super) fn hear_service(&mut self, said: Result<Object, WireError>) {
        let is_greeted = matches!(self.talk.stage, CallStage::Greeted { .. } | CallStage::Welcome);
        let object = match said {
            Ok(object) => object,
            Err(_) if is_greeted => return,
            Err(_) => return self.hear_stranger(),
        };
        self.talk.pong_by = None;
        match ServerUpdate::parse(&object) {
            Some(ServerUpdate::Hello { ping, servers, reflectors })
                if self.service.scheme != Scheme::Legacy =>
            {
                self.talk.ping_every = Duration::from_secs_f64(ping).max(PING_EVERY_MIN);
                self.handle_hello(parse_advertised(servers), parse_advertised(reflectors));
            }
            Some(word) if is_greeted => self.obey(word),
            None if is_greeted => {}
            Some(_) | None => self.told_by_connect(&object),
        }
    }

    /// Hears something that no chain server says.
    pub(super) fn hear_stranger(&mut self) {
        let text = format!(
            "{} answers, and is no chain server: the URL names the port of -chain-addr, usually \
             8081",
            self.service.chain
        );
        self.give_up(Trouble::new(text));
    }

    fn obey(&mut self, word: ServerUpdate<'_>) {
        let now = self.now;
        match word {
            ServerUpdate::Bye(id) => {
                self.leave_id = id.unwrap_or(self.leave_id);
                self.say_farewell();
            }
            ServerUpdate::Hello { .. } => {}
            ServerUpdate::Move { servers, within } => {
                self.learn_servers(parse_advertised(servers));
                let within = Duration::from_secs_f64(within);
                self.talk.move_at = Some(now + within.mul_f64(self.draw()));
            }
            ServerUpdate::Probe => self.talk.ping_at = now,
            ServerUpdate::Error { code, field, text, retry_after } => {
                let [code, field, text] = [code, field, text].map(plain);
                self.handle_error(
                    Trouble { code, field, text },
                    retry_after.map(Duration::from_secs_f64),
                );
            }
            ServerUpdate::Link { part, link, peer, beyond } => {
                self.side_is(part, link, peer.map(peer_info), beyond);
            }
            ServerUpdate::Suspect { part, link } => {
                let half = self.half(part);
                if half.link == link {
                    half.partner().into_iter().for_each(|partner| partner.hurry(now));
                }
            }
            ServerUpdate::Welcome { id } => self.welcome(&plain(id)),
        }
    }

    fn welcome(&mut self, id: &str) {
        self.failover.succeeded();
        (self.talk.stage, self.talk.was_welcome) = (CallStage::Welcome, true);
        (self.talk.ping_at, self.talk.pong_by) = (self.now + self.talk.ping_every, None);
        self.actions.extend(self.talk.before.take().map(Action::HangUp));
        let is_new = self.id.as_deref() != Some(id);
        for half in [&mut self.tail, &mut self.head] {
            half.awaits_word = true;
            // A service that did not know us counts from its own beginning.
            half.link = if is_new { 0 } else { half.link };
        }
        if is_new {
            (self.id, self.trouble) = (Some(id.into()), None);
            self.actions.push(Action::Tell(Event::Status(self.status())));
        }
        self.service_is(None);
    }

    /// Hears that a side has a partner, or none.
    fn side_is(&mut self, part: Part, link: u64, peer: Option<PeerInfo>, beyond: Beyond) {
        let now = self.now;
        let half = self.half(part);
        // The first word of a call counts with any number: a service that was restored from a
        // backup counts from there. Behind it, a lower number is late.
        let is_first = std::mem::take(&mut half.awaits_word);
        if link < half.link && !is_first {
            return;
        }
        let is_known = std::mem::replace(&mut half.link, link) == link;
        match peer {
            // The service does not know yet that this partner is lost.
            Some(_) if is_known && !half.is_linked() => self.mark_lost(part),
            Some(peer) => {
                if !self.meet(part, peer) && !self.half(part).is_up() {
                    self.mark_lost(part);
                }
                if !is_known {
                    self.half(part).partner().into_iter().for_each(|it| it.reset_timeout(now));
                }
            }
            // A link that works is not torn: the next partner takes its place.
            None if half.is_up() => half.partner().into_iter().for_each(|it| it.hurry(now)),
            None => self.withdraw_introduction(part, beyond),
        }
        self.set_beyond(part, beyond);
    }

    /// Keeps the session up, and says what the service has to know.
    pub(super) fn converse(&mut self, sockets: [SocketAddr; 2]) {
        let now = self.now;
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        if is_due(self.talk.move_at) {
            (self.talk.move_at, self.talk.stage) = (None, CallStage::Silent);
            let before = std::mem::replace(&mut self.talk.before, self.inquiry.reset());
            self.actions.extend(before.map(Action::HangUp));
        }
        if is_due(self.talk.pong_by) {
            self.talk.pong_by = None;
            let text = format!("{} has stopped responding", self.service.chain);
            self.give_up(Trouble::new(text));
        }
        let is_confirmed = self.is_address_confirmed();
        if self.talk.awaits_address && is_confirmed && self.announced != Some(sockets) {
            self.inquiry.skip_backoff();
        }
        if self.is_isolated() {
            self.inquiry.limit_backoff();
        }
        if self.inquiry.is_free(now) {
            return self.connect(sockets);
        }
        if self.talk.stage != CallStage::Welcome {
            return;
        }
        if self.announced != Some(sockets) {
            self.announced = Some(sockets);
            let words = self.talk.connect(sockets, is_confirmed);
            self.tell_service(words);
        }
        for part in PARTS {
            let half = self.half(part);
            let may_say = half.lost_again_at.is_none_or(|at| at <= now);
            if matches!(half.state, HalfState::Lost(_)) && may_say {
                (half.state, half.lost_again_at) = (HalfState::Joining, Some(now + LOST_EVERY));
                let words = ClientRequest::Lost { part: part.as_str(), link: half.link }.encode();
                self.tell_service(words);
                // It matters now whether the instance still hears us.
                self.talk.ping_at = now;
                if self.is_isolated() {
                    let by = now + ISOLATED_PONG_TIMEOUT;
                    self.talk.pong_by = Some(self.talk.pong_by.map_or(by, |at| at.min(by)));
                }
            }
        }
        if self.talk.ping_at <= now {
            self.talk.ping_at = now + self.talk.ping_every;
            self.talk.pong_by.get_or_insert(now + PONG_MAX);
            self.tell_service(ClientRequest::Ping.encode());
        }
    }

    /// Says something over the open call.
    pub(super) fn tell_service(&mut self, words: String) {
        self.actions.extend(self.inquiry.call().map(|call| Action::Say { call, words }));
    }
}

/// Parses advertised addresses, skipping invalid entries.
fn parse_advertised(addresses: &[String]) -> Vec<HostPort> {
    let valid = addresses.iter().filter_map(|text| HostPort::parse(text, "", 0).ok());
    valid.filter(|at| at.port != 0).take(ADVERTISED_MAX).collect()
}

/// Sanitises the fields that applications print. `data` is opaque, and passed on unchanged.
fn peer_info(IntroducedPeer { socket, id, name, key, data }: IntroducedPeer<'_>) -> PeerInfo {
    PeerInfo {
        socket,
        id: plain(id),
        name: plain(name),
        data: data.into(),
        key: Secret(key.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_advertised_addresses_are_skipped() {
        let advertised = ["nonsense:x", "a:8081", "no-port", "[::1]:7"].map(String::from);
        let parsed = parse_advertised(&advertised);
        assert_eq!(Vec::from_iter(parsed.iter().map(ToString::to_string)), ["a:8081", "[::1]:7"]);
    }

    #[test]
    fn a_name_is_sanitised_and_data_is_not() {
        let (socket, name) = ("192.0.2.9:7".parse().unwrap(), "\u{1b}[31mbob");
        let peer = peer_info(IntroducedPeer { socket, id: "n5", name, key: "k", data: "a\nb" });
        assert_eq!(peer.to_string(), "\u{fffd}[31mbob (192.0.2.9:7)");
        assert_eq!((&peer.id[..], &peer.key.0[..], &peer.data[..]), ("n5", "k", "a\nb"));
    }
}
