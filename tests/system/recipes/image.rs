//! The image that the Kubernetes manifest names, built by Docker and unpacked.

use std::collections::BTreeMap;

use serde_json::Value;
use tempfile::TempDir;

use super::{
    checkout::Checkout,
    files::{commands, items, text, yaml},
    machine::Machine,
    process::shell,
};
use crate::support::net::{Access, Net};

/// The settings of an image, which a container may override.
#[derive(Clone)]
pub(crate) struct ImageConfig {
    pub(crate) user: String,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) command: Vec<String>,
}

pub(crate) struct Image {
    pub(crate) tag: String,
    pub(crate) root: TempDir,
    pub(crate) config: ImageConfig,
}

impl Image {
    pub(crate) fn build(checkout: Checkout) -> Self {
        let (mut net, root) = (Net::new(), TempDir::new().unwrap());
        let machine = Machine::boot_in(net.add(1, Access::Server), checkout);
        machine.make_base_images();
        machine.run(&commands(checkout.deploy("docker/container.md"), "Build and start")[0]);
        let manifest = yaml(&checkout.deploy("kubernetes/statefulset.yaml"));
        let tag = text(&manifest["spec"]["template"]["spec"]["containers"][0]["image"]);
        machine.run(&format!("docker export -o /root/image.tar $(docker create {tag})"));
        shell(root.path(), &format!("tar -xf '{}/image.tar'", machine.home().display()));

        let found: Value = machine.run(&format!("docker inspect {tag}")).parse().unwrap();
        let config = &found[0]["Config"];
        let list = |key| items(&config[key]).map(text);
        let env = list("Env").map(|variable| variable.split_once('=').unwrap());
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let command = list("Entrypoint").chain(list("Cmd")).map(str::to_owned).collect();
        let config = ImageConfig { user: text(&config["User"]).to_owned(), env, command };
        Self { tag: tag.to_owned(), root, config }
    }
}
