//! The long tests of the npm package: build tools from the registry, adverse networks, and the
//! speed of a link to a native node.

mod native;
mod networks;
mod tools;
mod types;

use std::time::Duration;

use tempfile::TempDir;

use crate::{
    support::net::{Access, Net},
    terminal::Terminal,
};

/// One instance at site 1, and two hosts behind home routers at sites 10 and 11.
struct LoneService {
    instance: Option<Terminal>,
    net: Net,
    dir: TempDir,
}

impl LoneService {
    fn new(round_trip: Duration) -> Self {
        let mut net = Net::new();
        for (site, access) in [(1, Access::Server), (10, Access::Home), (11, Access::Home)] {
            net.add(site, access);
            net.delay(site, round_trip / 4);
        }
        net.name(&[1]);
        let mut service = Self { instance: None, net, dir: TempDir::new().unwrap() };
        service.start();
        service
    }

    fn start(&mut self) {
        let run = "exec EMNetChain -dis-addr [::]:8080 -chain-addr [::]:8081 --web-origins '*'";
        let instance = crate::terminal::open_shell(self.net.host(1), self.dir.path(), run);
        self.instance.insert(instance).expect("HTTP Server listening");
    }
}
