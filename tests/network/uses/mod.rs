//! Applications on a chain whose nodes are behind NATs: file transfer, the example VPN, a crowd.

mod crowd;
mod figures;
mod host;
mod tar;
mod transfer;
mod vpn;

use std::time::Duration;

use tempfile::TempDir;

use crate::{
    program,
    support::{
        Service,
        net::{Access, Net},
    },
};

/// NATs between any two of which there is a direct path, so that no relay limits the rate.
const NATS: [Access; 4] = [Access::Home, Access::OpenWrt, Access::Carrier, Access::Cone];

/// The site of the instance. The clients get the following sites.
const SERVICE_SITE: u8 = 1;

/// The longest that one transfer may take, with unoptimised code on a busy machine.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(240);

/// One instance, and hosts behind NATs. Lines have no delay or limit until a test sets them.
struct Lab {
    _service: Service,
    net: Net,
    dir: TempDir,
    sites: Vec<u8>,
}

impl Lab {
    fn new(clients: usize) -> Self {
        let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
        let mut command = net.add(SERVICE_SITE, Access::Server).command(program());
        let (ip, data) = (net.ip(SERVICE_SITE), dir.path().join("data"));
        command.args(["--chain-addr", &format!("{ip}:8081"), "--dis-addr", &format!("{ip}:8080")]);
        command.args(["--udp-addr", &format!("{ip}:3478"), "--data-dir"]).arg(&data);
        let _service = Service::try_start_as(command, &data, Vec::new()).unwrap();
        let sites: Vec<u8> = (SERVICE_SITE + 1..).take(clients).collect();
        sites.iter().zip(NATS.iter().cycle()).for_each(|(site, nat)| _ = net.add(*site, *nat));
        Self { _service, net, dir, sites }
    }

    fn url(&self, chain: &str) -> String {
        format!("emnet://{}/{chain}", self.net.ip(SERVICE_SITE))
    }
}
