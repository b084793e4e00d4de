//! What the simulated clients do: they join the chain, send requests, read answers, die, and notice
//! that a partner is gone. `protocol_2.rs` adds the parts that only protocol 2 clients have.

use std::{net::IpAddr, time::Duration};

use emnetchain_common::base::ids::{Endpoint, InstanceId, Part, RepairId, Socket};
use emnetchain_service::server::Protocol;
use serde_json::{Deserializer, Value};

use crate::{
    client_stream::ClientEnd,
    sim_client::{Connection, Request, SimClient},
    world::{Event, World},
};

/// New clients are added until this many are alive.
const POPULATION: usize = 9;

/// How many link checks in a row may find a repair unanswered before the client joins again. If
/// both of its connections broke, the service may have removed it from the chain.
const WAITS_MAX: u32 = 3;

/// The most clients in one run, dead clients included. The limit keeps runs short.
const CLIENTS_MAX: usize = 40;

impl World {
    /// Adds a client unless a limit on clients is reached, and schedules the next arrival.
    pub(crate) fn add_client(&mut self) {
        if !self.injects_faults {
            return;
        }
        self.schedule(50, 500, Event::Join);
        let living = self.clients.iter().filter(|client| client.alive).count();
        if living >= POPULATION || self.clients.len() >= CLIENTS_MAX {
            return;
        }
        let number = self.clients.len();
        if self.rng.percent(15) {
            // Two sockets that belong to no chain send the same repair id, and must be paired.
            let id = RepairId(format!("pair {number}").into());
            for number in [number, number + 1] {
                let request = Request::Repair(Part::Head, id.clone());
                self.clients.push(SimClient::new(number, false));
                self.clients[number].requests.push(request.clone());
                self.schedule(1, 8_000, Event::SendRequest(number, request));
            }
            return;
        }
        let talks = self.rng.percent(50);
        self.clients.push(if talks {
            SimClient::new_v2(number)
        } else {
            SimClient::new(number, true)
        });
        self.start_request(number, if talks { Request::Session } else { Request::Connect });
        self.schedule(3_000, 9_000, Event::CheckLinks(number));
    }

    /// Records a new request of a client, and sends it.
    pub(crate) fn start_request(&mut self, client: usize, request: Request) {
        self.clients[client].requests.push(request.clone());
        self.try_request(client, request);
    }

    /// Stops retrying a request, because it needs no further answer.
    fn finish_request(&mut self, client: usize, request: &Request) {
        self.clients[client].requests.retain(|other| other != request);
    }

    /// Sends a request to a random instance, unless the client has died or got its answer.
    pub(crate) fn try_request(&mut self, client: usize, request: Request) {
        if !self.clients[client].alive || !self.clients[client].requests.contains(&request) {
            return;
        }
        if request == Request::Session {
            return self.connect_v2(client);
        }
        let instance = self.any_instance();
        self.send_request(client, request, instance);
    }

    /// Records a new request of a legacy client, and sends it to `instance`. Retries go to any
    /// instance.
    pub(crate) fn start_request_at(
        &mut self,
        client: usize,
        request: Request,
        instance: InstanceId,
    ) {
        self.clients[client].requests.push(request.clone());
        self.send_request(client, request, instance);
    }

    fn send_request(&mut self, client: usize, request: Request, instance: InstanceId) {
        let (protocol, text) = self.clients[client].legacy_request(&request);
        let source = self.clients[client].source();
        let Some((number, stream)) = self.open_connection(instance, protocol, source) else {
            return self.schedule(20, 600, Event::SendRequest(client, request));
        };
        stream.send(text);
        if self.rng.percent(20) {
            self.schedule(0, 100, Event::HalfClose(number));
        }
        if self.instances[&instance].is_paused() {
            // The client times out and retries; its request stays in the instance's socket.
            self.schedule(200, 2_000, Event::ConnectionLost(number));
        }
        self.oracle.note(format!("{client} asks {request:?} over {number} at {instance:?}"));
        self.connections.insert(number, Connection::new(client, request, stream));
    }

    /// Opens a client connection to an instance, and returns its number and the client's end.
    /// Returns `None` if the instance does not accept clients.
    pub(crate) fn open_connection(
        &mut self,
        instance: InstanceId,
        protocol: Protocol,
        source: IpAddr,
    ) -> Option<(u64, ClientEnd)> {
        self.events += 1;
        let number = self.events;
        let delays = [(); 2].map(|()| Duration::from_millis(self.rng.between(1, 30)));
        let stream = self.instances[&instance].enter(protocol, source, number, delays)?;
        Some((number, stream))
    }

    pub(crate) fn half_close(&self, number: u64) {
        if let Some(connection) = self.connections.get(&number) {
            connection.stream.half_close();
        }
    }

    /// Handles bytes that arrive at a client on connection `number`.
    pub(crate) fn receive(&mut self, number: u64, bytes: &[u8]) {
        if self.receive_at_prober(number, bytes) {
            return;
        }
        let Some(connection) = self.connections.get_mut(&number) else { return };
        connection.heard.extend_from_slice(bytes);
        let mut messages = Deserializer::from_slice(&connection.heard).into_iter::<Value>();
        let whole: Vec<Value> = messages.by_ref().map_while(Result::ok).collect();
        let read = messages.byte_offset();
        connection.heard.drain(..read);
        let (client, request) = (connection.client, connection.request.clone());
        for message in whole {
            self.oracle.note(format!("{client} hears {message} over {number}"));
            match request {
                Request::Connect | Request::Repair(..) => {
                    self.receive_legacy(client, &request, &message)
                }
                Request::Impostor | Request::Session => self.receive_v2(number, &message),
            }
        }
    }

    fn receive_legacy(&mut self, number: usize, request: &Request, message: &Value) {
        let part = match (message["part"].as_str(), request) {
            (Some("head"), Request::Connect) => Part::Head,
            (Some("tail"), Request::Connect) => Part::Tail,
            (None, Request::Repair(part, _)) => *part,
            _ => return self.oracle.fail(format!("S9: an answer to no request: {message}")),
        };
        let ip = message["ip"].as_str().and_then(Socket::parse);
        let Some(ip) = ip.map(|ip| ip.endpoint()) else {
            return self.oracle.fail(format!("S9: an answer without a socket: {message}"));
        };
        self.set_partner(number, part, ip);
        let client = &self.clients[number];
        if client.knows_both() || matches!(request, Request::Repair(..)) {
            self.finish_request(number, request);
        }
    }

    /// Records the partner that a client's socket was given. If that partner is dead, the client
    /// notices within 2 s.
    pub(crate) fn set_partner(&mut self, number: usize, part: Part, ip: Endpoint) {
        *self.clients[number].partner_mut(part) = Some(ip);
        self.clients[number].suspected.retain(|doubted| *doubted != part);
        if self.clients.iter().any(|other| !other.alive && other.owns(ip)) {
            self.schedule(100, 2_000, Event::PartnerLost(number, part, ip));
        }
    }

    /// Handles a client's discovery that a connection is closed or broken. The client retries if it
    /// still needs an answer.
    pub(crate) fn on_connection_lost(&mut self, number: u64) {
        if self.on_prober_connection_lost(number) {
            return;
        }
        let Some(Connection { client, request, stream, seq, .. }) =
            self.connections.remove(&number)
        else {
            return;
        };
        stream.close();
        if request == Request::Impostor {
            return;
        }
        if request == Request::Connect && self.clients[client].knows_both() {
            return self.finish_request(client, &request);
        }
        // Do not retry if a newer connection has replaced this connection. An older connection does
        // not count, because it may have announced sockets that the client no longer has.
        let mut others = self.connections.values();
        if !others
            .any(|other| other.client == client && other.request == request && other.seq >= seq)
        {
            self.schedule(20, 1_500, Event::SendRequest(client, request));
        }
    }

    /// Breaks a random client connection.
    pub(crate) fn break_connection(&mut self) {
        self.schedule(50, 1_500, Event::Break);
        let numbers: Vec<u64> = self.connections.keys().copied().collect();
        if !self.injects_faults || numbers.is_empty() {
            return;
        }
        let number = self.rng.pick(&numbers);
        // The instance notices at once, and the client up to 3 s later.
        self.schedule(1, 3_000, Event::ConnectionLost(number));
        self.connections[&number].stream.reset_at_server();
    }

    /// Kills a random client. A protocol 2 client sends LEAVE first in half of the cases.
    pub(crate) fn kill_client(&mut self) {
        if !self.injects_faults {
            return;
        }
        self.schedule(300, 3_000, Event::KillClient);
        let living: Vec<usize> =
            self.clients.iter().filter(|p| p.alive && p.joins_chain).map(|p| p.number).collect();
        if living.len() < 3 {
            return;
        }
        let number = self.rng.pick(&living);
        let leaving = if self.rng.percent(50) { self.leave(number) } else { None };
        self.clients[number].alive = false;
        self.oracle.note(format!("{number} is dead"));
        let its = self.connections.iter().filter(|(_, connection)| connection.client == number);
        let its = its.map(|(id, _)| *id).filter(|id| Some(*id) != leaving).collect::<Vec<_>>();
        for connection in its {
            let connection = self.connections.remove(&connection).expect("it is one of them");
            match self.rng.percent(50) {
                true => connection.stream.die(),
                false => connection.stream.reset_at_server(), // the client's machine is gone
            }
        }
        let dead = self.clients[number].clone();
        for client in self.clients.clone() {
            for (part, told) in [(Part::Head, client.told_head), (Part::Tail, client.told_tail)] {
                if let Some(lost) = told.filter(|told| dead.owns(*told)) {
                    self.schedule(100, 3_000, Event::PartnerLost(client.number, part, lost));
                }
            }
        }
    }

    /// A client notices that its partner `lost` does not answer, and reports it.
    pub(crate) fn on_partner_lost(&mut self, number: usize, part: Part, lost: Endpoint) {
        if !self.clients[number].alive || *self.clients[number].partner_mut(part) != Some(lost) {
            return;
        }
        if self.clients[number].v2.is_some() {
            return self.send_lost(number, part, lost);
        }
        *self.clients[number].partner_mut(part) = None;
        let repairs = |request: &Request| matches!(request, Request::Repair(of, _) if *of == part);
        if self.clients[number].requests.iter().any(repairs) {
            return;
        }
        // The two ends of a gap either share a repair id, which the dead client between them handed
        // out, or each end invents its own id.
        let me = self.clients[number].socket(part).endpoint();
        let knew_me = self.clients.iter().any(|other| {
            let told =
                if other.head.endpoint() == lost { other.told_head } else { other.told_tail };
            other.owns(lost) && told == Some(me)
        });
        let id = match knew_me && self.has_common_ids && self.rng.percent(60) {
            true => format!("gap {}", lost.ip),
            false => format!("own {number} {}", self.events),
        };
        self.start_request(number, Request::Repair(part, RepairId(id.into())));
    }

    /// Closes all connections of a client, which then starts over with a CONNECT.
    fn join_again(&mut self, number: usize) {
        let its = self.connections.iter().filter(|(_, connection)| connection.client == number);
        for connection in its.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.connections.remove(&connection).into_iter().for_each(|old| old.stream.close());
        }
        let client = &mut self.clients[number];
        (client.requests, client.unanswered_checks) = (vec![Request::Connect], 0);
        // The client ignores its partners until the service answers it again. So a partner that
        // still counts on this client notices the silence, and asks for a repair too.
        (client.told_head, client.told_tail) = (None, None);
        self.schedule(100, 500, Event::SendRequest(number, Request::Connect));
    }

    /// A client's periodic check of both its links. It reports a partner that fails two checks in a
    /// row, by being dead or by having another partner.
    pub(crate) fn check_links(&mut self, number: usize) {
        if !self.clients[number].alive {
            return;
        }
        self.schedule(3_000, 6_000, Event::CheckLinks(number));
        self.ping(number);
        let client = &mut self.clients[number];
        let repairs = client.requests.iter().any(|request| matches!(request, Request::Repair(..)));
        client.unanswered_checks = if repairs { client.unanswered_checks + 1 } else { 0 };
        if client.unanswered_checks > WAITS_MAX {
            return self.join_again(number);
        }
        for part in [Part::Tail, Part::Head] {
            let me = self.clients[number].clone();
            let told = self.clients[number].partner_mut(part).to_owned();
            let Some(ip) = told else {
                if !me.is_asking(part) {
                    return self.start_request(number, Request::Connect);
                }
                continue;
            };
            let mut others = self.clients.iter().filter(|other| other.owns(ip));
            let listens = others.any(|other| {
                let its =
                    if other.head.endpoint() == ip { other.told_head } else { other.told_tail };
                other.alive && its == Some(me.socket(part).endpoint())
            });
            let suspected = &mut self.clients[number].suspected;
            let was_in_doubt = suspected.contains(&part);
            suspected.retain(|doubted| *doubted != part);
            if !listens && was_in_doubt {
                return self.on_partner_lost(number, part, ip);
            }
            if !listens {
                suspected.push(part);
            }
        }
    }
}
