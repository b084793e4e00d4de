//! The checks of `EMNetChain doctor`: what a node on this host would meet on its way to a link.
//!
//! The name is resolved, and each address is greeted (`instance`), then each further one that the
//! instances advertise. After that, `join` and `relay` run at every instance while `nat` queries
//! the STUN servers. Every step has a timeout and every list a limit, so a run always ends.
//! A page's URL gets the checks of `web` instead.

mod connection;
mod finding;
mod instance;
mod join;
mod nat;
mod relay;
mod web;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
};

use tokio::{task::JoinSet, time::timeout};
use tungstenite::http::HeaderValue;

pub use self::finding::{CheckStatus, Diagnosis};
use self::{
    connection::{InstanceAddress, STEP_TIMEOUT},
    finding::{DoctorCheck, excuse_if_any_works},
    instance::GreetedInstance,
    join::TrialChain,
    nat::{ReflectorSource, RelayEvidence, StunSurvey},
};
use super::{
    JoinFailed,
    io::{
        proxy::{BY_NAME, HttpProxy},
        resolver::{Resolver, is_unknown_name},
        tls::TlsClient,
    },
    options::{NodeOptions, trim},
    url::{HostPort, Scheme, ServiceUrl},
};
use crate::base::{ids::is_local, web_url::WebSocketUrl};

/// The most addresses that are checked from each source: the URL, and what instances advertise.
const ADDRESSES_MAX: usize = 16;

/// Runs all checks. It joins a temporary room, or the URL's if `joins_own_chain` is set.
///
/// # Errors
///
/// If the URL or the CA file is unusable. Anything else is a finding.
pub async fn diagnose(
    url: &str,
    options: &NodeOptions,
    access_token: &str,
    joins_own_chain: bool,
) -> Result<Vec<Diagnosis>, JoinFailed> {
    let service: ServiceUrl = url.parse()?;
    let ca = options.ca.as_deref();
    let tls = (service.scheme == Scheme::Secure).then(|| TlsClient::new(ca)).transpose()?;
    if ca.is_some() && tls.is_none() {
        return Err(JoinFailed::Trust("--ca needs a URL that begins with emnets://".to_owned()));
    }
    let resolver = Resolver::default();
    let proxy = HttpProxy::from_env(&service, &resolver);
    let mut doctor = Doctor { service, tls, proxy, resolver, findings: Vec::new() };
    let instances = doctor.find_instances().await;
    if !instances.is_empty() {
        let chain = doctor.choose_chain([trim(&options.token), access_token], joins_own_chain);
        doctor.check_instances(&instances, chain).await;
    }
    if let Some(at) = doctor.proxy.as_ref().and_then(HttpProxy::by_name) {
        let (stand_in, name) = (format!("[{}]", at.ip()), &doctor.service.chain.host);
        for finding in &mut doctor.findings {
            finding.subject = finding.subject.replace(&stand_in, name);
            finding.detail = finding.detail.replace(&stand_in, name);
        }
    }
    doctor.findings.sort_by_key(|finding| finding.check);
    Ok(doctor.findings)
}

/// Checks the URL that a web page with this `origin` dials, which has no room's name.
///
/// # Errors
///
/// If the CA file is unusable.
pub async fn diagnose_web(
    url: WebSocketUrl,
    options: &NodeOptions,
    origin: Option<HeaderValue>,
) -> Result<Vec<Diagnosis>, JoinFailed> {
    let service: ServiceUrl = url.authority().parse()?;
    let tls = url.is_secure.then(|| TlsClient::new(options.ca.as_deref())).transpose()?;
    let resolver = Resolver::default();
    let mut doctor = Doctor { service, tls, proxy: None, resolver, findings: Vec::new() };
    let (mut findings, mut advertised) = doctor.greet_as_page(&url, origin.as_ref()).await;
    advertised.sort_by_key(ToString::to_string);
    advertised.dedup();
    for other in advertised.iter().filter(|other| **other != url).take(ADDRESSES_MAX) {
        let (mut more, _) = doctor.greet_as_page(other, origin.as_ref()).await;
        let failures = more.iter_mut().filter(|finding| !web::is_refusal(finding));
        for advice in failures.filter_map(|finding| finding.advice.as_mut()) {
            advice.push_str("; the service advertises this URL, which --web-urls changes");
        }
        findings.extend(more);
    }
    doctor.findings.extend(findings.extract_if(.., |finding| web::is_refusal(finding)));
    excuse_if_any_works(&mut findings);
    doctor.findings.extend(findings);
    Ok(doctor.findings)
}

struct Doctor {
    service: ServiceUrl,
    tls: Option<TlsClient>,
    proxy: Option<HttpProxy>,
    resolver: Resolver,
    findings: Vec<Diagnosis>,
}

impl Doctor {
    /// Returns the instances that answer.
    async fn find_instances(&mut self) -> Vec<GreetedInstance> {
        let mut own = self.resolve([self.service.chain.clone()]).await;
        let known: BTreeSet<_> = own.keys().copied().collect();
        if known.iter().any(|at| has_route(*at)) {
            self.skip_unroutable(&mut own);
        }
        let (mut findings, mut instances) = self.greet(own).await;
        // As for a node, the proxy may know a name that DNS does not, or admit only names.
        if let Some(proxy) = &self.proxy
            && let Some(at) = proxy.by_name().filter(|_| instances.is_empty())
            && known.iter().all(|at| proxy.applies_to(*at))
        {
            let name = self.service.chain.clone();
            let (by_name, greeted) = self.greet([(at, name)].into()).await;
            // A failed lookup is excused if this works.
            findings.extend(self.findings.extract_if(.., |it| it.status == CheckStatus::Fail));
            findings.extend(by_name);
            instances = greeted;
        }
        if let Some(proxy) = &self.proxy {
            proxy.set_needed(instances.iter().any(|it| it.is_tunnelled));
        }
        let names: Vec<_> = instances.iter().flat_map(|it| it.servers.clone()).collect();
        let mut advertised = self.resolve(names).await;
        advertised.retain(|at, _| !known.contains(at));
        self.skip_unroutable(&mut advertised);
        let (mut more, further) = self.greet(advertised).await;
        for advice in more.iter_mut().filter_map(|finding| finding.advice.as_mut()) {
            advice
                .push_str("; the service advertises this address, which --client-servers changes");
        }
        findings.extend(more);
        instances.extend(further);
        excuse_if_any_works(&mut findings);
        self.findings.extend(findings);
        instances
    }

    /// Removes the addresses without a route, with one finding per family: many hosts lack IPv6.
    fn skip_unroutable(&mut self, addresses: &mut BTreeMap<SocketAddr, HostPort>) {
        for (at, _) in addresses.extract_if(.., |at, _| !has_route(*at)) {
            let family = if at.is_ipv4() { "IPv4" } else { "IPv6" };
            if self.findings.iter().all(|finding| finding.subject != family) {
                self.findings.push(DoctorCheck::Instance.of(family).skip(
                    format!("not checked: this host has no route to addresses such as {at}"),
                    format!("run the doctor on a host with {family} too"),
                ));
            }
        }
    }

    /// Resolves names, and returns each address with its name. A name gets one finding.
    async fn resolve(
        &mut self,
        names: impl IntoIterator<Item = HostPort>,
    ) -> BTreeMap<SocketAddr, HostPort> {
        let distinct: BTreeMap<_, _> = names.into_iter().map(|it| (it.to_string(), it)).collect();
        let lookups = distinct.into_values().take(ADDRESSES_MAX).map(|name| {
            let resolver = self.resolver.clone();
            async move {
                let found = timeout(STEP_TIMEOUT, resolver.resolve(&name)).await;
                (name, found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())))
            }
        });
        let mut all = BTreeMap::new();
        for (name, found) in concurrently(lookups).await {
            let is_new = |it: &Diagnosis| it.check != DoctorCheck::Dns || it.subject != name.host;
            if name.ip().is_none() && self.findings.iter().all(is_new) {
                self.findings.push(check_lookup(&name, &found, name == self.service.chain));
            }
            all.extend(found.into_iter().flatten().map(|at| (at, name.clone())));
        }
        all.into_iter().take(ADDRESSES_MAX).collect()
    }

    async fn greet(
        &self,
        addresses: BTreeMap<SocketAddr, HostPort>,
    ) -> (Vec<Diagnosis>, Vec<GreetedInstance>) {
        let own = &self.service.chain;
        let greetings = addresses.into_iter().map(|(at, name)| {
            // As a node does, verify an advertised IP address against the name in the URL.
            let host = if name.ip().is_some() && own.ip().is_none() { own } else { &name };
            let tls = self.tls.clone().map(|tls| (tls, host.host.clone()));
            let proxy = self.proxy.clone();
            instance::greet(InstanceAddress { at, tls, proxy })
        });
        let (findings, instances): (_, Vec<_>) = concurrently(greetings).await.into_iter().unzip();
        (findings, instances.into_iter().flatten().collect())
    }

    /// Returns the findings about each address of a URL, and the URLs that they advertise.
    async fn greet_as_page(
        &mut self,
        url: &WebSocketUrl,
        origin: Option<&HeaderValue>,
    ) -> (Vec<Diagnosis>, Vec<WebSocketUrl>) {
        let mut addresses =
            self.resolve([HostPort { host: url.host.clone(), port: url.port }]).await;
        if addresses.keys().any(|at| has_route(*at)) {
            self.skip_unroutable(&mut addresses);
        }
        // Unlike a native node, a browser verifies an IP address as it stands.
        let tls =
            url.is_secure.then(|| self.tls.clone().or_else(|| TlsClient::new(None).ok())).flatten();
        let greetings = addresses.into_keys().map(|at| {
            let tls = tls.clone().map(|tls| (tls, url.host.clone()));
            web::greet(url.clone(), InstanceAddress { at, tls, proxy: None }, origin.cloned())
        });
        let (findings, urls): (_, Vec<_>) = concurrently(greetings).await.into_iter().unzip();
        (findings, urls.concat())
    }

    /// Returns the room to join, and reports what that leaves unchecked.
    fn choose_chain(&mut self, tokens: [&str; 2], joins_own_chain: bool) -> TrialChain {
        let topic = DoctorCheck::Join.of(&self.service.chain);
        if joins_own_chain {
            let (name, [token, access_token]) =
                (self.service.name.clone(), tokens.map(str::to_owned));
            let secret = self.service.plaintext_secret(tokens != ["", ""]);
            return TrialChain::Named { name, token, access_token, secret };
        }
        if tokens != ["", ""] {
            let detail = "the token was not checked, as that means joining the room";
            self.findings.push(topic.skip(detail, "add --join; the room's members will notice"));
        }
        TrialChain::Temporary
    }

    async fn check_instances(&mut self, instances: &[GreetedInstance], chain: TrialChain) {
        self.findings.extend(instances.iter().filter_map(GreetedInstance::check_source));
        self.findings.extend(instances.iter().filter_map(GreetedInstance::check_certificate));
        if self.service.scheme == Scheme::Plain {
            self.findings.push(DoctorCheck::Tls.of(&self.service.chain).skip(
                "not used: an on-path attacker could replace neighbours' keys, and nodes send no \
                 token to a public address",
                "on the internet, use emnets://, for which the instances need --client-tls-cert",
            ));
        }
        let joins = instances.iter().map(|it| join::check(it.clone(), chain.clone()));
        let (joins, surveys) = tokio::join!(concurrently(joins), self.survey(instances));
        let (joins, relays): (Vec<_>, Vec<_>) = joins.into_iter().unzip();
        let mut joins = joins.concat();
        excuse_if_any_works(&mut joins);
        let evidence = RelayEvidence::of(&relays);
        let addresses = relay::check_addresses(&relays);
        self.findings.extend(joins);
        self.findings.extend(relays.into_iter().flat_map(|it| it.findings).chain(addresses));
        self.findings.extend(surveys.iter().flat_map(|survey| survey.findings(evidence)));
    }

    /// Queries the STUN servers of each address family in which an instance has answered.
    async fn survey(&mut self, instances: &[GreetedInstance]) -> Vec<StunSurvey> {
        let names: Vec<_> = instances.iter().flat_map(|it| it.reflectors.clone()).collect();
        let advertised = self.resolve(names).await;
        let own = self.resolve([self.service.udp.clone()]).await;
        let mut servers = BTreeMap::new();
        for ip in instances.iter().map(|it| it.address.at.ip()).filter(|ip| *ip != BY_NAME) {
            if advertised.keys().all(|at| at.ip() != ip) {
                let guesses = advertised.keys().map(|at| SocketAddr::new(ip, at.port()));
                servers.extend(guesses.take(3).map(|at| (at, ReflectorSource::Guessed)));
            }
        }
        servers.extend(own.into_keys().map(|at| (at, ReflectorSource::Url)));
        // As for a node, the private address of a public service only names a port.
        let is_private = instances.iter().any(|it| is_local(it.address.at.ip()));
        let usable = advertised.into_keys().filter(|at| is_private || !is_local(at.ip()));
        servers.extend(usable.map(|at| (at, ReflectorSource::Advertised)));
        let survey = async |is_v4: bool| {
            let instance = instances.iter().find(|it| it.local_ip.is_ipv4() == is_v4)?;
            let mut servers = servers.clone();
            servers.retain(|at, _| at.is_ipv4() == is_v4);
            Some(StunSurvey::run(instance, servers).await)
        };
        let mut surveys = Vec::new();
        for result in
            <[_; 2]>::from(tokio::join!(survey(true), survey(false))).into_iter().flatten()
        {
            match result {
                Ok(survey) => surveys.push(survey),
                Err(error) => self.findings.push(DoctorCheck::Stun.of(&self.service.udp).fail(
                    format!("cannot send requests: {error}"),
                    "check that this program may open UDP sockets",
                )),
            }
        }
        surveys
    }
}

/// Asks the routing table. Nothing is sent.
fn has_route(to: SocketAddr) -> bool {
    let any = if to.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(to)).is_ok()
}

fn check_lookup(name: &HostPort, found: &io::Result<Vec<SocketAddr>>, is_vital: bool) -> Diagnosis {
    let topic = DoctorCheck::Dns.of(&name.host);
    let error = match found {
        Ok(found) => {
            let ips: BTreeSet<_> = found.iter().map(|at| at.ip().to_string()).collect();
            return topic.ok(ips.into_iter().take(ADDRESSES_MAX).collect::<Vec<_>>().join(", "));
        }
        Err(error) => error,
    };
    let advice = if is_unknown_name(error) {
        "check the spelling, or add an A or AAAA record for each instance"
    } else {
        "check this host's DNS servers and its network connection"
    };
    if is_vital { topic.fail(error, advice) } else { topic.warn(error, advice) }
}

/// Runs futures as tasks, and returns their results in the order given.
async fn concurrently<T: Send + 'static>(
    futures: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    let tasks = futures.enumerate().map(|(index, future)| async move { (index, future.await) });
    let mut results = tasks.collect::<JoinSet<_>>().join_all().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
