//! Nodes whose only way out is an HTTP proxy. The proxy is a mock inside the test network.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use super::{
    FIRST_SITE, concurrently,
    node::{Node, Route, converse, new_chain},
    poll, start_service,
};
use crate::{
    hosted::Hosted,
    program,
    support::{
        Finish as _,
        net::{Access, Host, SERVICE_NAME},
    },
};

const PROXY: u8 = FIRST_SITE;
const NEIGHBOUR: u8 = FIRST_SITE + 1;

/// A site whose firewall drops everything except DNS and connections to the proxy.
const FILTERED: u8 = FIRST_SITE + 2;

/// A site that has routes only to the DNS server and to the proxy.
const UNROUTED: u8 = FIRST_SITE + 3;

/// A name of instance 1 that only the proxy knows.
const OUTSIDE_NAME: &str = "outside.test";

/// A proxy that serves until it is dropped.
pub(crate) struct MockProxy {
    at: SocketAddr,
    listener: TcpListener,
    connections: Arc<AtomicUsize>,
}

impl MockProxy {
    fn start(hosted: &Hosted, admits_addresses: bool) -> Self {
        let net = &hosted.net;
        Self::start_at(net.host(PROXY), net.ip(PROXY), net.ip(1), admits_addresses)
    }

    pub(crate) fn start_at(
        host: &Host,
        ip: IpAddr,
        instance: IpAddr,
        admits_addresses: bool,
    ) -> Self {
        let connections = Arc::<AtomicUsize>::default();
        host.within(|| {
            let listener = TcpListener::bind((ip, 0)).unwrap();
            let (accepting, count) = (listener.try_clone().unwrap(), Arc::clone(&connections));
            thread::spawn(move || {
                for client in accepting.incoming().map_while(Result::ok) {
                    count.fetch_add(1, Ordering::Relaxed);
                    thread::spawn(move || serve(client, instance, admits_addresses));
                }
            });
            Self { at: listener.local_addr().unwrap(), listener, connections }
        })
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.at)
    }

    fn command(&self, hosted: &Hosted, site: u8, arguments: &[&str]) -> Command {
        let mut command = hosted.net.host(site).command(program());
        command.env("HTTPS_PROXY", self.url()).args(arguments);
        command
    }

    fn node(&self, hosted: &Hosted, site: u8, arguments: &[&str], no_proxy: &str) -> Node {
        Node::start_as(|name| {
            let mut command = self.command(hosted, site, &["node", "--json", "--stdin"]);
            command.env("NO_PROXY", no_proxy).args(arguments).args(["--name", name]);
            command
        })
    }
}

impl Drop for MockProxy {
    fn drop(&mut self) {
        let _ = socket2::SockRef::from(&self.listener).shutdown(Shutdown::Both);
    }
}

fn serve(mut client: TcpStream, instance: IpAddr, admits_addresses: bool) -> io::Result<()> {
    let mut reader = BufReader::new(client.try_clone()?);
    let lines = (&mut reader).lines().map_while(Result::ok);
    let header: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let target = header.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    let to = match target.strip_prefix(OUTSIDE_NAME) {
        Some(port) => format!("{instance}{port}").parse::<SocketAddr>().ok(),
        None => target.parse().ok().filter(|_| admits_addresses),
    };
    let Some(Ok(mut server)) = to.map(TcpStream::connect) else {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n");
    };
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let mut writer = server.try_clone()?;
    thread::spawn(move || (io::copy(&mut reader, &mut writer), writer.shutdown(Shutdown::Write)));
    io::copy(&mut server, &mut client)?;
    client.shutdown(Shutdown::Write)
}

fn start() -> Hosted {
    let mut hosted = start_service(&[]);
    hosted.add_client(PROXY, Access::Public);
    for site in [NEIGHBOUR, FILTERED, UNROUTED] {
        hosted.add_client(site, Access::Home);
    }
    let (proxy, dns) = (hosted.net.ip(PROXY), hosted.net.dns().ip());
    hosted.net.host(FILTERED).nft(&format!(
        "table ip office {{
             chain out {{
                 type filter hook output priority 0; ip daddr != {{ {proxy}, {dns} }} drop
             }}
         }}"
    ));
    hosted.net.host(UNROUTED).shell(&format!(
        "ip route del default; for to in {proxy} {dns}; do ip route add $to via 192.168.1.1; done"
    ));
    hosted
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn session_and_relay_use_the_proxy_only_if_a_direct_connection_fails() {
    let hosted = start();
    let authority = hosted.enable_tls().display().to_string();
    let [open, names_only, unused] = [true, false, true].map(|it| MockProxy::start(&hosted, it));
    let link = |proxy: &MockProxy, site, arguments: &[&str]| {
        let own = arguments[0].replace(OUTSIDE_NAME, SERVICE_NAME);
        let mut first =
            unused.node(&hosted, NEIGHBOUR, &[&[&own[..]], &arguments[1..]].concat(), "");
        first.wait_joined().expect("it joins directly");
        let mut nodes = [first, proxy.node(&hosted, site, arguments, "other.test")];
        converse(&mut nodes, "");
        // The first messages may arrive before the link is up.
        assert_eq!(poll(|| nodes[1].route()), Some(Route::Relayed));
    };
    let expect_trouble = |mut node: Node, words: &str| {
        let has_words = |text: &str| text.contains(words);
        let found = node.wait_for(|event| event["trouble"].as_str().is_some_and(has_words));
        assert!(found.is_some(), "no trouble with `{words}`");
    };
    let outside = new_chain().replace(SERVICE_NAME, OUTSIDE_NAME);
    let cases: [&(dyn Fn() + Sync); 5] = [
        &|| link(&open, FILTERED, &[&new_chain().replace("emnet:", "emnets:"), "--ca", &authority]),
        &|| link(&names_only, UNROUTED, &[&outside]),
        &|| expect_trouble(names_only.node(&hosted, FILTERED, &[&new_chain()], ""), "status 403"),
        &|| expect_trouble(unused.node(&hosted, UNROUTED, &[&new_chain()], ".test"), "unreachable"),
        &|| {
            let output = names_only.command(&hosted, UNROUTED, &["doctor", &outside]).finish();
            let report = String::from_utf8(output.stdout).unwrap();
            let is_told = ["only through HTTPS_PROXY", "TCP at outside.test:8081 carries data"]
                .map(|words| report.contains(words));
            assert!(output.status.success() && is_told == [true; 2], "{report}");
        },
    ];
    concurrently(cases, Duration::ZERO, |case| case());
    assert_eq!(unused.connections.load(Ordering::Relaxed), 0);
}
