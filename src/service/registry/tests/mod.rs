//! Golden scripts: each file in `testscripts/` shows one behaviour. A script refers to clients by
//! name; `a` owns the sockets `a.head` and `a.tail`. Each block of commands is followed by its
//! effects and by a drawing of the chain: `a=b` are linked, `a b` are not, `?` marks a waiting
//! socket, and `!` a reported socket.
//!
//! The scripts directly in `testscripts/` run under every rules version. The scripts in `rules-2/`
//! show behaviour that only version 2 has. The scripts in any other `rules-N/` show what version N
//! added. Most start at an earlier version and raise it themselves, often after showing the old
//! behaviour. The scripts in `one-chain/` run under versions 2 to 13, in which nodes and plain JSON
//! clients share a chain. Those in `up-to-14/` run under versions 2 to 14, in which a join policy
//! removes nobody.
//!
//! `UPDATE_GOLDENFILES=1 cargo test registry` rewrites the expected outputs. Review the diff
//! afterwards.

mod operation;
pub(crate) mod recovery;
mod room;
mod search;

use std::{collections::BTreeMap, error::Error, fmt::Write, time::Duration};

use goldenscript::{ArgumentConsumer, Block, Command as Line, Context};

use super::*;
use crate::{base::ids::*, registry::index::path::Chain};

struct Script {
    registry: Registry,
    sockets: BTreeMap<Endpoint, String>,
    sessions: BTreeMap<SessionId, String>,
    connections: u64,
    incarnation: u64,
    /// The link numbers, in the order in which they first appeared in the output.
    links: Vec<Serial>,
    /// The last `seq` or request id that the script has generated.
    seq: u64,
    /// The effects that have not been printed yet.
    deferred: Vec<Effect>,
    certifications: Vec<Certification>,
}

impl Script {
    fn new(rules: Rules) -> Self {
        let mut script = Self {
            registry: Registry::default(),
            sockets: BTreeMap::new(),
            sessions: BTreeMap::new(),
            connections: 0,
            incarnation: 0,
            links: Vec::new(),
            seq: 0,
            deferred: Vec::new(),
            certifications: Vec::new(),
        };
        script.start();
        script.apply(Command::UpgradeRules { rules });
        script
    }

    fn start(&mut self) -> Applied {
        self.incarnation += 1;
        let incarnation = Incarnation(self.incarnation);
        self.apply(Command::Start { instance: InstanceId(1), incarnation })
    }

    fn restart(&mut self) -> Result<Applied, Violation> {
        self.registry = Registry::from_dataset(self.registry.dataset().clone())?;
        Ok(self.start())
    }

    fn apply(&mut self, command: Command) -> Applied {
        let at = self.registry.now();
        let mut outcome =
            self.registry.apply(&Proposal { at, batch: None, commands: vec![command] });
        self.deferred.append(&mut outcome.deferred);
        self.certifications.append(&mut outcome.certifications);
        outcome
    }

    /// `a.head` is 10.0.0.1:2 and `a.tail` is 10.0.0.1:1; `b` has 10.0.0.2, and so on.
    /// `refused` is a socket that the address policy has refused.
    fn socket(&mut self, name: &str) -> Socket {
        if name == "refused" {
            return Socket::placeholder(0, Part::Head);
        }
        let (client, part) = name.split_once('.').unwrap_or((name, "x"));
        let number = client.bytes().fold(0_u32, |sum, byte| sum * 26 + u32::from(byte - b'a') + 1);
        let port = match part {
            "tail" => 1,
            "head" => 2,
            _ => 3,
        };
        let socket = Socket::parse(&format!("10.0.{}.{}:{port}", number / 256, number % 256));
        let socket = socket.expect("made to be well-formed");
        self.sockets.insert(socket.endpoint(), name.to_owned());
        socket
    }

    /// Returns the session named by `on=`, or a new one with the client's name.
    fn session(&mut self, args: &mut ArgumentConsumer<'_>, name: &str) -> SessionId {
        let name = args.take_key("on").unwrap_or(name).to_owned();
        let known = self.sessions.iter().find(|(_, known)| **known == name).map(|(id, _)| *id);
        known.unwrap_or_else(|| {
            self.connections += 1;
            let session = SessionId {
                instance: InstanceId(1),
                incarnation: Incarnation(self.incarnation),
                connection: self.connections,
            };
            self.sessions.insert(session, name);
            session
        })
    }

    fn name(&self, ip: &Socket) -> String {
        self.sockets.get(&ip.endpoint()).cloned().unwrap_or_else(|| ip.to_string())
    }

    /// Returns a short name for a link, such as `#1`, so that the output does not depend on the
    /// registry's serials.
    fn link(&mut self, link: Serial) -> String {
        let known = self.links.iter().position(|known| *known == link);
        let place = known.unwrap_or_else(|| {
            self.links.push(link);
            self.links.len() - 1
        });
        format!("#{}", place + 1)
    }

    fn effect(&mut self, effect: &Effect) -> String {
        let session = self.sessions[&effect.session()].clone();
        match effect {
            Effect::Tell { message, then, .. } => {
                let what = match message {
                    Message::Link { part, ip } => {
                        format!("CONNECT part={} ip={}", part.as_str(), self.name(ip))
                    }
                    Message::Repair { ip } => format!("CONNECT ip={}", self.name(ip)),
                    Message::PeerAdded { id } => format!("SUCCESS id={}", id.0),
                    Message::PeerFound { address } => format!("SUCCESS IP={address}"),
                    Message::PeerFailed => "FAILED".to_owned(),
                    Message::News(Notification::Welcome { is_resumed, .. }) => {
                        format!("WELCOME{}", if *is_resumed { " back" } else { "" })
                    }
                    Message::News(Notification::Partner(partner)) => {
                        let PartnerUpdate { part, ip, link, by, peer } = &**partner;
                        let key = peer.as_ref().map(|(_, Profile { key, has_ice, .. })| {
                            format!(" key={key:?}{}", if *has_ice { " ice" } else { "" })
                        });
                        let (part, by, ip) = (part.as_str(), by.as_str(), self.name(ip));
                        let (link, key) = (self.link(*link), key.unwrap_or_default());
                        format!("CONNECT part={part} ip={ip} link={link} why={by}{key}")
                    }
                    Message::News(Notification::Alone { part, link, why }) => {
                        format!("NONE part={} link={} why={why:?}", part.as_str(), self.link(*link))
                    }
                    Message::News(Notification::Suspect { part, link }) => {
                        format!("SUSPECT part={} link={}", part.as_str(), self.link(*link))
                    }
                    Message::News(Notification::Status(totals)) => format!("STATUS {totals:?}"),
                };
                let then = match then {
                    AfterSend::Close => ", close",
                    AfterSend::Confirm if matches!(message, Message::News(_)) => ", probe",
                    AfterSend::Confirm => ", confirm",
                    AfterSend::Stay => "",
                };
                format!("→ {session}: {what}{then}")
            }
            Effect::Release { why, .. } => format!("→ {session}: close ({why:?})"),
            Effect::Refuse { why, .. } => format!("→ {session}: silence ({why:?})"),
            Effect::Signal(LinkSignal { part, link, data, .. }) => {
                let (part, link) = (part.as_str(), self.link(*link));
                format!("→ {session}: SIGNAL part={part} link={link} data={data}")
            }
            Effect::EncryptionRequired(_) => format!("→ {session}: ENCRYPTION_REQUIRED"),
            Effect::IdentityRequired(_) => format!("→ {session}: IDENTITY_REQUIRED"),
            Effect::Room(_, notice) => format!("→ {session}: {notice:?}"),
        }
    }

    /// Returns a line for each effect of the last command.
    fn effects(&mut self, applied: &Applied) -> String {
        let mut lines: Vec<_> = applied.effects.iter().map(|it| self.effect(it)).collect();
        for Certification { effect, issuer, keys, at, is_strict, .. } in
            self.certifications.drain(..)
        {
            let (strict, issuer) = (if is_strict { " strict" } else { "" }, issuer.0[0]);
            let _ =
                write!(lines[effect], " keys={} issuer={issuer} at={}{strict}", keys.nonce, at.0);
        }
        let mut text: String = lines.into_iter().map(|line| line + "\n").collect();
        for effect in std::mem::take(&mut self.deferred) {
            text += &(self.effect(&effect) + "\n");
        }
        text
    }

    /// `sign-in NAME [on=SESSION] [chain=NAME] [token=TEXT] [listed=true] [from=IP] [secret=NAME]
    /// [seq=N] [key=TEXT] [head=SOCKET] [tail=SOCKET] [probes=yes] [ice=yes] [keys=NUMBER]
    /// [user=NAME [size=N] | access=none|shared]`: CONNECT by protocol 2; `seq` rises by itself.
    fn sign_in(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<Applied, Box<dyn Error>> {
        let name = args.next_pos().ok_or("whose?")?;
        let session = self.session(args, name);
        let source = Source::of(args.take_key("from").unwrap_or("10.0.0.1").parse()?);
        let chain = ChainName(args.take_key("chain").unwrap_or_default().into());
        let secret = hash(args.take_key("secret").unwrap_or(name));
        let token = args.take_key("token").map(hash);
        let needs_terms = args.take_key("listed").is_some();
        self.seq += 1;
        let seq = args.take_key("seq").map_or(Ok(self.seq), str::parse)?;
        let key = args.take_key("key").unwrap_or_default().to_owned();
        let head = args.take_key("head").map_or(format!("{name}.head"), str::to_owned);
        let tail = args.take_key("tail").map_or(format!("{name}.tail"), str::to_owned);
        let has_ice = args.take_key("ice").is_some();
        for (part, suffix) in [(Part::Head, "head"), (Part::Tail, "tail")] {
            let id = u64::from_be_bytes(secret.0[..8].try_into()?);
            let placeholder = Socket::placeholder(id, part).endpoint();
            self.sockets.insert(placeholder, format!("{name}.{suffix}-placeholder"));
        }
        let request = SignIn {
            session,
            source,
            chain,
            token,
            needs_terms,
            head: HeadAddr(self.socket(&head)),
            tail: TailAddr(self.socket(&tail)),
            secret,
            seq,
            profile: Profile { key, has_ice, ..Profile::default() },
        };
        let applied = self.apply(match (args.take_key("keys"), room::access(args)?) {
            (Some(number), _) => {
                let number: u8 = number.parse()?;
                let seconds: u16 = args.take_key("grace").map_or(Ok(0), |it| it.parse())?;
                let keys = BoundKeys::new([number; 32], number.into(), true);
                let request = IdentifiedSignIn::new(request, keys.with_grace_ms(seconds * 1000));
                Command::SignInWithKeys(Box::new(request))
            }
            (None, Some((access, relies_on_shared_token))) => {
                let grants = room::grants(args)?;
                Command::SignInChecked(Box::new(CheckedSignIn {
                    request,
                    keys: None,
                    access,
                    grants,
                    relies_on_shared_token,
                }))
            }
            (None, None) => Command::SignIn(Box::new(request)),
        });
        if args.take_key("probes").is_some() {
            self.apply(Command::AcceptProbes(session));
        }
        Ok(applied)
    }

    /// `lose SESSION PART [link=NUMBER]`, for the present link unless another is named;
    /// likewise `signal SESSION PART DATA` and `path SESSION PART direct|relayed`; `leave SESSION`;
    /// `count SESSION`.
    fn talk(
        &mut self,
        what: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Applied, Box<dyn Error>> {
        let name = args.next_pos().ok_or("which session?")?;
        let session = self.session(args, name);
        let part = if args.next_pos() == Some("head") { Part::Head } else { Part::Tail };
        let present = self.registry.index.accounts.at(session);
        let present = present.and_then(|client| self.registry.account_of(client));
        let link = match args.take_key("link") {
            Some(number) => self.links[number.parse::<usize>()? - 1],
            None => present.map_or_default(|account| account.word(part).link),
        };
        Ok(self.apply(match what {
            "leave" => Command::Leave { session },
            "count" => Command::QueryStatus { session },
            "signal" => {
                let data = args.next_pos().ok_or("data?")?.to_owned();
                Command::Signal(Box::new(LinkSignal::new(session, part, link, data)))
            }
            "path" => {
                let is_relayed = args.next_pos().ok_or("which path?")? == "relayed";
                Command::ReportPath(PathReport::new(session, part, link, is_relayed))
            }
            _ => Command::Lose { session, part, link },
        }))
    }

    /// `terms CHAIN [token=TEXT] [max=COUNT] [legacy=no] [encrypted=yes] [strict=yes]`;
    /// `drop-terms CHAIN`.
    fn terms(
        &mut self,
        what: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Applied, Box<dyn Error>> {
        let chain = ChainName(args.next_pos().ok_or("which chain?")?.into());
        if what == "drop-terms" {
            return Ok(self.apply(Command::DeleteJoinPolicy { chain }));
        }
        let token = args.take_key("token").map(hash);
        let connected_max = args.take_key("max").map(str::parse).transpose()?;
        let takes_legacy = args.take_key("legacy") != Some("no");
        let requires_encryption = args.take_key("encrypted").is_some();
        let is_strict = args.take_key("strict").is_some();
        let terms = JoinPolicy {
            chain,
            token,
            connected_max,
            takes_legacy,
            requires_encryption,
            is_strict,
        };
        Ok(self.apply(Command::SetJoinPolicy(Box::new(terms))))
    }

    /// `restart`: the instance was killed and started again; `restore`; `new-leader`.
    fn disrupt(&mut self, what: &str) -> Result<Applied, Violation> {
        match what {
            "restart" => self.restart(),
            "restore" => self.restore(),
            _ => {
                self.registry.leader_changed();
                Ok(self.apply(Command::Tick))
            }
        }
    }

    /// `restore`: a new cluster starts from a backup of the present state.
    fn restore(&mut self) -> Result<Applied, Violation> {
        self.start();
        self.registry.leave_history_at(0);
        self.restart()
    }

    /// `members [CHAIN]`: each with its rank. The first is the host, and its rank the epoch.
    fn members(&self, chain: &str) -> String {
        let mut text = "members:".to_owned();
        for (rank, account) in self.registry.chain_members(&ChainName(chain.into()), Serial(0)) {
            let head = self.name(&self.registry.client(account.client).unwrap().head.0);
            let away = if account.is_away() { ", away" } else { "" };
            let _ = write!(text, " {}({}{away})", head.trim_end_matches(".head"), rank.0);
        }
        text + "\n"
    }

    /// `presence SESSION`: prints the response that the session's client would get to PRESENCE.
    fn presence(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
        let name = args.next_pos().ok_or("which session?")?;
        let session = self.session(args, name);
        let asker = self.registry.account_at(session).ok_or("it has no client")?;
        let Company { is_present: Sides([tail, head]), absent_ms } =
            self.registry.company_of(asker, self.registry.now());
        let absent = absent_ms.map_or_default(|ms| format!(" absent={ms}"));
        Ok(format!("{name}: tail={tail} head={head}{absent}\n"))
    }

    fn totals(&self) -> String {
        let Totals { clients, broken_links, .. } = self.registry.totals();
        let abandoned = self.registry.abandoned_clients();
        format!("{clients} clients, {abandoned} abandoned, {broken_links} broken links\n")
    }

    /// Returns the kind of each record, the oldest first.
    fn records(&self) -> String {
        let mut text = "records:".to_owned();
        for (_, record) in self.registry.dataset().records.iter() {
            let debug = format!("{record:?}");
            let _ = write!(text, " {}", debug.split('(').next().unwrap_or_default());
        }
        text + "\n"
    }

    /// Returns a line for each socket that has a partner.
    fn transports(&self) -> String {
        let mut text = String::new();
        for (serial, record) in self.registry.dataset().records.iter() {
            for part in [Part::Tail, Part::Head] {
                if let Some(client) = record.client()
                    && let Some(link) = self.registry.link_transport(serial, part)
                {
                    let LinkTransport { is_encrypted, is_relayed } = link;
                    let name = self.name(client.socket(part));
                    let _ =
                        writeln!(text, "{name}: encrypted={is_encrypted} relayed={is_relayed:?}");
                }
            }
        }
        text
    }

    /// Draws a line for each chain. A room's nodes come before its plain JSON clients.
    fn draw(&self) -> String {
        let mut text = String::new();
        let mut chains = Vec::from_iter(self.registry.index.chains.iter());
        chains.sort_by(|a, b| a.0.cmp(&b.0));
        for (ChainKey { room, .. }, chain) in chains {
            let _ = write!(text, "{}", if room.0.is_empty() { "chain:" } else { &room.0 });
            let path = chain.path_ends().map(|(first, _)| first);
            self.draw_run(&mut text, chain, path);
            for front in chain.sections.fronts() {
                let (first, _) = chain.ends(chain.sections.range(front).0).unwrap_or_default();
                if !chain.is_path(first) {
                    text.push_str("  cut off:");
                    self.draw_run(&mut text, chain, Some(first));
                }
            }
        }
        text
    }

    /// Draws a run, starting at `first`. `=` is a link, `?` a waiting socket and `!` a reported
    /// socket. `|` precedes a client that counts as first.
    fn draw_run(&self, text: &mut String, chain: &Chain, first: Option<Serial>) {
        let mark = |side: &Side| match side {
            Side::Asking(_) => "?",
            side if side.is_reported() => "!",
            Side::Open(_) | Side::Linked { .. } | Side::Paired { .. } => "",
        };
        let mut linked = false;
        let next = |serial: &Serial| chain.neighbour(*serial, Part::Head);
        for serial in std::iter::successors(first, next) {
            let client = self.registry.client(serial).expect("members are clients");
            let head = self.name(&client.head.0);
            let gap = match (linked, client.is_marked) {
                (true, _) => "=",
                (false, true) => " |",
                (false, false) => " ",
            };
            let short = head.split('.').next().unwrap_or_default();
            let (tail, head) = (mark(&client.tail_side), mark(&client.head_side));
            let _ = write!(text, "{gap}{tail}{short}{head}");
            linked = client.head_side.is_linked();
        }
        text.push('\n');
    }
}

/// Returns the command of a line that reports what has happened to a session.
fn session_command(name: &str, session: SessionId) -> Command {
    match name {
        "disconnect" => Command::Disconnect { session },
        "half-close" => Command::HalfClose { session },
        "end-handshake" => Command::EndHandshake(session),
        _ => Command::Delivered { session },
    }
}

impl goldenscript::Runner for Script {
    type Command = Line;

    fn run(&mut self, line: &Line, _: &Context) -> Result<String, Box<dyn Error>> {
        let (mut args, policy) = (line.consume_args(), *self.registry.policy());
        let applied = match line.name.as_str() {
            // connect NAME [on=SESSION] [chain=NAME] [from=IP] [head=SOCKET] [tail=SOCKET] [age=S]
            "connect" => {
                let name = args.next_pos().ok_or("whose?")?;
                let session = self.session(&mut args, name);
                let source = Source::of(args.take_key("from").unwrap_or("10.0.0.1").parse()?);
                let chain = ChainName(args.take_key("chain").unwrap_or_default().into());
                let head = args.take_key("head").map_or(format!("{name}.head"), str::to_owned);
                let tail = args.take_key("tail").map_or(format!("{name}.tail"), str::to_owned);
                let (head, tail) = (HeadAddr(self.socket(&head)), TailAddr(self.socket(&tail)));
                self.apply(aged(
                    Command::Connect { session, source, chain, head, tail },
                    &mut args,
                )?)
            }
            // reconnect SOCKET id=ID [on=SESSION] [from=IP] [age=S]
            "reconnect" => {
                let name = args.next_pos().ok_or("which socket?")?;
                let session = self.session(&mut args, &format!("repair {name}"));
                let source = Source::of(args.take_key("from").unwrap_or("10.0.0.1").parse()?);
                let id = RepairId(args.take_key("id").ok_or("id?")?.into());
                let orphan = OrphanAddr(self.socket(name));
                self.apply(aged(Command::Reconnect { session, source, id, orphan }, &mut args)?)
            }
            "sign-in" => self.sign_in(&mut args)?,
            "lose" | "leave" | "count" | "signal" | "path" => self.talk(&line.name, &mut args)?,
            "disconnect" | "half-close" | "delivered" | "end-handshake" => {
                let name = args.next_pos().ok_or("which session?")?;
                let session = self.session(&mut args, name);
                self.apply(session_command(&line.name, session))
            }
            // add-peer TEXT [candidate=ID] [from=IP]
            "add-peer" => {
                let session = self.session(&mut args, "emnet");
                let address = args.next_pos().ok_or("address?")?.to_owned();
                let source = Source::of(args.take_key("from").unwrap_or("10.0.0.1").parse()?);
                let candidate = PeerId(args.take_key("candidate").unwrap_or("7").parse()?);
                self.apply(Command::AddPeer { session, source, address, candidate })
            }
            "ask-ip" => {
                let session = self.session(&mut args, "emnet");
                let id = PeerId(args.next_pos().ok_or("id?")?.parse()?);
                self.apply(Command::AskIp { session, id })
            }
            // wait SECONDS: log time passes
            "wait" => {
                let time = Duration::from_secs_f64(args.next_pos().ok_or("how long?")?.parse()?);
                let at = self.registry.now().plus_ms(time.as_millis().try_into()?);
                self.registry.apply(&Proposal { at, batch: None, commands: vec![Command::Tick] })
            }
            "restart" | "restore" | "new-leader" => self.disrupt(&line.name)?,
            "terms" | "drop-terms" => self.terms(&line.name, &mut args)?,
            "drop-chain" | "issuer" | "keep-abandoned" | "raise" | "unresponsive" => {
                self.apply(operator_command(&line.name, args.next_pos().ok_or("operand?")?)?)
            }
            "set-data" | "set-state" | "remove" | "close" => self.in_room(&line.name, &mut args)?,
            "operate" => return self.operate(&mut args),
            "order" => return self.order(&mut args),
            "room" => return Ok(self.room(args.next_pos().unwrap_or_default())),
            "transports" => return Ok(self.transports()),
            "members" => return Ok(self.members(args.next_pos().unwrap_or_default())),
            "presence" => return self.presence(&mut args),
            "totals" => return Ok(self.totals()),
            "records" => return Ok(self.records()),
            "policy" => self.apply(Command::SetPolicy(settings(policy, &mut args)?)),
            name => return Err(format!("unknown command {name}").into()),
        };
        args.reject_next()?;
        self.registry.check()?;
        // Loading a dataset fails if it is not settled, so this checks that the command left no
        // work undone.
        Registry::from_dataset(self.registry.dataset().clone())?;
        Ok(self.effects(&applied))
    }

    fn end_block(&mut self, _: &Block) -> Result<String, Box<dyn Error>> {
        Ok(self.draw())
    }
}

/// Returns a request that reached its instance `age=SECONDS` ago, if the line says so.
fn aged(request: Command, args: &mut ArgumentConsumer<'_>) -> Result<Command, Box<dyn Error>> {
    Ok(match args.take_key("age") {
        Some(seconds) => request.delayed(seconds.parse::<u64>()? * 1000),
        None => request,
    })
}

/// `drop-chain CHAIN`; `issuer NUMBER`; `keep-abandoned SECONDS`; `raise VERSION`;
/// `unresponsive INSTANCE`.
fn operator_command(name: &str, operand: &str) -> Result<Command, Box<dyn Error>> {
    Ok(match name {
        "issuer" => Command::SetIssuer(IssuerSeed([operand.parse()?; 32])),
        "drop-chain" => Command::DropChain(ChainName(operand.into())),
        "keep-abandoned" => Command::SetAbandonedRetention(operand.parse::<u64>()? * 1000),
        "unresponsive" => Command::Unresponsive(InstanceId(operand.parse()?)),
        _ => Command::UpgradeRules { rules: Rules(operand.parse()?) },
    })
}

/// Returns a stand-in for the hash of a short text: the text itself, padded with zeros.
fn hash(text: &str) -> SecretHash {
    let mut hash = [0; 32];
    hash[..text.len()].copy_from_slice(text.as_bytes());
    SecretHash(hash)
}

/// Returns `policy` with the changes that the line's arguments give.
fn settings(mut policy: Policy, args: &mut ArgumentConsumer<'_>) -> Result<Policy, Box<dyn Error>> {
    while let Some((key, value)) = args.next_key() {
        *match key {
            "client_retention_ms" => &mut policy.client_retention_ms,
            "clients_max" => &mut policy.clients_max,
            "clients_per_source_max" => &mut policy.clients_per_source_max,
            "repairs_max" => &mut policy.repairs_max,
            "repairs_per_source_max" => &mut policy.repairs_per_source_max,
            "peers_max" => &mut policy.peers_max,
            "peers_per_source_max" => &mut policy.peers_per_source_max,
            key => return Err(format!("unknown setting {key}").into()),
        } = value.parse()?;
    }
    Ok(policy)
}

/// Runs the scripts of a folder, each starting at the version `rules`. Returns the number of
/// scripts.
fn run_scripts(folder: &str, rules: Rules) -> usize {
    let folder = format!("{}/registry/testscripts/{folder}", env!("CARGO_MANIFEST_DIR"));
    let paths = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let run = |path: &std::path::PathBuf| {
        goldenscript::run(&mut Script::new(rules), path)
            .unwrap_or_else(|error| panic!("{} at {rules:?}: {error}", path.display()));
    };
    paths.filter(|path| path.is_file()).inspect(run).count()
}

#[test]
#[ignore = "slow"]
fn scripts_have_the_same_output_under_older_rules() {
    for rules in (Rules::FIRST.0..Rules::V17.0).map(Rules) {
        assert!(run_scripts(".", rules) > 80);
        assert!(rules > Rules::V14 || run_scripts("up-to-14", rules) > 0);
        assert!(rules >= Rules::V14 || run_scripts("one-chain", rules) > 5);
    }
}

#[test]
fn scripts() {
    assert!(run_scripts(".", Rules::V17) > 80);
    assert!(run_scripts("up-to-14", Rules::V14) > 0);
    assert!(run_scripts("one-chain", Rules::V13) > 5);
    assert!(run_scripts("rules-2", Rules::FIRST) > 0);
    assert!(run_scripts("rules-3", Rules::FIRST) > 10);
    assert!(run_scripts("rules-4", Rules::V3) > 5);
    assert!(run_scripts("rules-5", Rules::V4) > 4);
    assert!(run_scripts("rules-6", Rules::V5) > 8);
    assert!(run_scripts("rules-7", Rules::V6) > 5);
    assert!(run_scripts("rules-8", Rules::V7) > 5);
    assert!(run_scripts("rules-10", Rules::V10) > 1);
    assert!(run_scripts("rules-11", Rules::V10) > 4);
    assert!(run_scripts("rules-12", Rules::V11) > 3);
    assert!(run_scripts("rules-13", Rules::V12) > 3);
    assert!(run_scripts("rules-14", Rules::V13) > 4);
    assert!(run_scripts("rules-15", Rules::V14) > 8);
    assert!(run_scripts("rules-16", Rules::V15) > 5);
    assert!(run_scripts("rules-17", Rules::V16) > 0);
}

fn with_keys(request: SignIn, number: u8, has_direct_links: bool) -> Command {
    let keys = BoundKeys::new([number; 32], number.into(), has_direct_links);
    Command::SignInWithKeys(Box::new(IdentifiedSignIn::new(request, keys)))
}

#[test]
fn peers_are_drawn_evenly_from_those_that_take_direct_links() {
    let mut script = Script::new(Rules::V7);
    let mut chance = crate::fuzz::TestRng::from_seed(1);
    let mut direct = Vec::new();
    for number in 0..300 {
        let Command::SignIn(request) = numbered_sign_in(number) else { unreachable!("a CONNECT") };
        let session = request.session;
        script.apply(match number % 3 {
            2 => Command::SignIn(request),
            kind => with_keys(*request, 1, kind == 0),
        });
        let registry = &script.registry;
        direct.extend(registry.account_at(session).map(|it| it.client).filter(|_| number % 3 == 0));
        // A small chain is listed whole.
        if direct.len() <= 10 {
            let asker = registry.account_of(direct[0]).unwrap();
            let (mut peers, count) = registry.sample_peers(asker, |below| chance.next() % below);
            peers.sort();
            assert_eq!((&peers[..], count), (&direct[1..], u64::from(number) + 1));
        }
    }
    let asker = script.registry.account_of(direct[0]).unwrap();
    let mut counts = BTreeMap::<Serial, u32>::new();
    for _ in 0..1100 {
        let (peers, _) = script.registry.sample_peers(asker, |below| chance.next() % below);
        assert_eq!(BTreeSet::from_iter(&peers).len(), 9);
        peers.into_iter().for_each(|peer| *counts.entry(peer).or_default() += 1);
    }
    assert!(counts.keys().eq(&direct[1..]));
    assert!(counts.values().all(|count| (60..140).contains(count)), "about 100 each: {counts:?}");
}

#[test]
fn the_issuer_seed_is_in_no_debug_output() {
    let (mut script, command) = (Script::new(Rules::V7), Command::SetIssuer(IssuerSeed([201; 32])));
    script.apply(command.clone());
    let text = format!("{command:?} {:?}", script.registry);
    assert!(text.contains("Some(IssuerSeed(..))") && !text.contains("201"), "{text}");
}

fn numbered_sign_in(number: u32) -> Command {
    let [_, a, b, c] = number.to_be_bytes();
    let socket = |port| Socket::parse(&format!("10.{a}.{b}.{c}:{port}")).unwrap();
    let (instance, incarnation) = (InstanceId(1), Incarnation(1));
    Command::SignIn(Box::new(SignIn {
        session: SessionId { instance, incarnation, connection: number.into() },
        source: Source::of([10, 0, 0, 1].into()),
        chain: ChainName::default(),
        token: None,
        needs_terms: false,
        head: HeadAddr(socket(1)),
        tail: TailAddr(socket(2)),
        secret: hash(&number.to_string()),
        seq: 1,
        profile: Profile::default(),
    }))
}

/// Rule 30: two rounds, of 32 and 1,024 probes, begin a second apart. The last round then has two
/// seconds to answer.
#[test]
fn a_thousand_frozen_clients_are_noticed_within_four_seconds_of_one_report() {
    let mut script = Script::new(Rules::V6);
    let mut last = None;
    for command in (0..=1000).map(numbered_sign_in) {
        last = command.session();
        script.apply(command);
        script.apply(Command::AcceptProbes(last.unwrap()));
    }
    let (mut registry, session) = (script.registry, last.unwrap());
    let link = registry.account_at(session).unwrap().tail_word.link;
    let report = Command::Lose { session, part: Part::Tail, link };
    for (at, command) in [(2_000, report), (6_000, Command::Tick)] {
        registry.apply(&Proposal { at: Timestamp(at), batch: None, commands: vec![command] });
    }
    let members = registry.chain_members(&ChainName::default(), Serial(0));
    assert_eq!(Vec::from_iter(members.map(|(_, account)| account.session)), [last]);
    registry.check().unwrap();
}

#[test]
fn presence_assumes_somebody_is_present_beyond_its_search_limit() {
    let company_behind = |crashed: u32| {
        let mut script = Script::new(Rules::V6);
        let mut sessions: Vec<_> = (0..=crashed)
            .map(numbered_sign_in)
            .filter_map(|command| command.session().inspect(|_| drop(script.apply(command))))
            .collect();
        let (mut registry, asker) = (script.registry, sessions.pop().unwrap());
        let crashes = sessions.into_iter().map(|session| Command::Disconnect { session }).collect();
        for (at, commands) in [(0, crashes), (4_000, vec![Command::Tick])] {
            registry.apply(&Proposal { at: Timestamp(at), batch: None, commands });
        }
        let company = registry.company_of(registry.account_at(asker).unwrap(), Timestamp(5_000));
        (company.is_present.0, company.absent_ms)
    };
    assert_eq!(company_behind(64), ([false, false], Some(2_000)));
    assert_eq!(company_behind(65), ([true, false], None));
}

#[test]
#[ignore = "long"]
fn a_chain_of_100_000_members_is_read_from_any_rank() {
    let mut registry = Script::new(Rules::V5).registry;
    for first in (0..100_000).step_by(100) {
        let commands = (first..first + 100).map(numbered_sign_in).collect();
        registry.apply(&Proposal { at: Timestamp(0), batch: None, commands });
    }
    let (mut from, mut connections) = (Serial(0), Vec::new());
    for _ in 0..100 {
        for (rank, account) in registry.chain_members(&ChainName::default(), from).take(1000) {
            connections.push(account.session.unwrap().connection);
            from = Serial(rank.0 + 1);
        }
    }
    assert!(connections.into_iter().eq(0..100_000));
    assert_eq!(registry.chain_members(&ChainName::default(), from).count(), 0);
}

#[test]
fn an_instances_batches_apply_once_and_in_order() {
    let mut registry = Registry::default();
    let instance = InstanceId(1);
    let mut apply = |incarnation, number, commands: &[Command]| {
        let batch = BatchId { instance, incarnation: Incarnation(incarnation), number };
        let at = Timestamp(0);
        registry.apply(&Proposal { at, batch: Some(batch), commands: commands.to_vec() }).verdict
    };
    assert_eq!(apply(1, 1, &[]), Verdict::Stale, "it was never started");
    let start = |life| Command::Start { instance, incarnation: Incarnation(life) };
    assert_eq!(apply(0, 1, &[start(1)]), Verdict::Applied);
    assert_eq!(apply(1, 2, &[]), Verdict::Early);
    assert_eq!(apply(1, 1, &[]), Verdict::Applied);
    assert_eq!(apply(1, 1, &[]), Verdict::Duplicate);
    assert_eq!(apply(1, 2, &[start(2)]), Verdict::Applied);
    assert_eq!(apply(1, 3, &[]), Verdict::Stale);
    assert_eq!(apply(2, 1, &[]), Verdict::Applied);
}

/// The leader starts a new incarnation for these instances when it stops hearing from them.
#[test]
fn instances_are_listed_only_for_sessions_of_their_current_incarnation() {
    let mut registry = Registry::default();
    let mut apply = |command| {
        let at = Timestamp(0);
        registry.apply(&Proposal { at, batch: None, commands: vec![command] });
        registry.instances_with_sessions()
    };
    let start =
        |id, life| Command::Start { instance: InstanceId(id), incarnation: Incarnation(life) };
    for (id, life) in [(1, 1), (2, 1), (3, 1)] {
        assert_eq!(apply(start(id, life)), []);
    }
    let socket = |port| Socket::parse(&format!("10.0.0.1:{port}")).unwrap();
    let session = SessionId { instance: InstanceId(2), incarnation: Incarnation(1), connection: 7 };
    let connect = Command::Connect {
        session,
        source: Source::of([10, 0, 0, 1].into()),
        chain: ChainName::default(),
        head: HeadAddr(socket(1)),
        tail: TailAddr(socket(2)),
    };
    // Instances 1 and 3, which sort before and after this session's instance, must not be listed.
    assert_eq!(apply(connect), [(InstanceId(2), Incarnation(1))]);
    assert_eq!(apply(start(2, 2)), [], "the ask is of an earlier life");
}
