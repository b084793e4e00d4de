//! Simulates the StatefulSet controller and the kubelet, which run the pods of the manifest.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;
use serde_json::Value;
use tempfile::TempDir;

use super::{
    container::Container,
    files::{items, text},
    image::Image,
    process::{Terminal, get, shell},
};
use crate::support::{
    eventually,
    net::{Access, Net},
};

/// Pod `n` runs on site `n` of the test network.
const PODS_MAX: u8 = 4;

const RESTART_BACKOFF: Duration = Duration::from_secs(2);

pub(crate) struct Pod {
    pub(crate) process: Terminal,
    pub(crate) container: Container,
    started: Instant,
}

pub(crate) struct StatefulSet {
    pub(crate) manifest: Value,
    pub(crate) pods: BTreeMap<u8, Pod>,
    pub(crate) net: Net,
    images: Vec<Image>,
    storage: TempDir,
}

impl StatefulSet {
    pub(crate) fn new(images: Vec<Image>) -> Self {
        let (mut net, storage) = (Net::new(), TempDir::new().unwrap());
        for site in 1..=PODS_MAX {
            net.add(site, Access::Server);
        }
        Self { manifest: Value::Null, pods: BTreeMap::new(), net, images, storage }
    }

    /// Returns the directory of a volume claim, a secret or a ConfigMap.
    pub(crate) fn storage(&self, name: &str) -> PathBuf {
        self.storage.path().join(name)
    }

    fn pod_spec(&self) -> &Value {
        &self.manifest["spec"]["template"]["spec"]
    }

    fn pod_name(&self, ordinal: u8) -> String {
        format!("{}-{ordinal}", text(&self.manifest["metadata"]["name"]))
    }

    /// Deletes surplus pods, creates missing ones, and restarts containers that have exited.
    pub(crate) fn reconcile(&mut self) {
        let number = |value: &Value| u8::try_from(value.as_u64().unwrap_or(0)).unwrap();
        let first = number(&self.manifest["spec"]["ordinals"]["start"]);
        let end = first + number(&self.manifest["spec"]["replicas"]);
        self.pods.retain(|ordinal, _| *ordinal < end);
        for ordinal in first..end {
            let is_due = |pod: &mut Pod| {
                pod.process.exited().is_some() && clock::now() > pod.started + RESTART_BACKOFF
            };
            if self.pods.get_mut(&ordinal).is_none_or(is_due) {
                let container = self.create(ordinal);
                let pod = Pod { process: container.start(), container, started: clock::now() };
                self.pods.insert(ordinal, pod);
            }
        }
    }

    /// Waits until every probe of every pod succeeds.
    pub(crate) fn wait_ready(&mut self) {
        let probes = ["startupProbe", "livenessProbe", "readinessProbe"];
        eventually("all pods are ready", || {
            self.reconcile();
            let is_ready = |ordinal: &u8| probes.iter().all(|probe| self.probe(*ordinal, probe));
            self.pods.keys().all(is_ready).then_some(())
        });
    }

    fn probe(&self, ordinal: u8, kind: &str) -> bool {
        let container = &self.pod_spec()["containers"][0];
        let request = &container[kind]["httpGet"];
        let port = items(&container["ports"]).find(|port| port["name"] == request["port"]).unwrap();
        let (ip, path) = (self.net.ip(ordinal), text(&request["path"]));
        get(&format!("http://{ip}:{}{path}", port["containerPort"])).is_some()
    }

    /// Returns an `/etc/hosts` for the headless Service. Odd pods get IPv6, to test both families.
    fn hosts_file(&self) -> String {
        let service = text(&self.manifest["spec"]["serviceName"]);
        let ip = |n| if n % 2 == 1 { self.net.ipv6(n) } else { self.net.ip(n) };
        (1..=PODS_MAX).map(|n| format!("{} {}.{service}\n", ip(n), self.pod_name(n))).collect()
    }

    fn create(&self, ordinal: u8) -> Container {
        let spec = self.pod_spec();
        let image = self.images.iter().find(|it| spec["containers"][0]["image"] == it.tag).unwrap();
        let mut container = Container::new(image, self.net.host(ordinal), &self.hosts_file());
        container.config.user = user(spec);
        let env = &mut container.config.env;
        if spec["enableServiceLinks"] != false {
            env.insert("EMNETCHAIN_SERVICE_PORT".to_owned(), "8081".to_owned());
        }
        for variable in items(&spec["containers"][0]["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                None => expand(text(&variable["value"]), env),
                Some("metadata.labels['apps.kubernetes.io/pod-index']") => ordinal.to_string(),
                Some(field) => panic!("not replayed: {field}"),
            };
            env.insert(text(&variable["name"]).to_owned(), value);
        }
        for mount in items(&spec["containers"][0]["volumeMounts"]) {
            self.mount(&mut container, ordinal, mount);
        }
        container
    }

    /// Mounts a volume with the group and modes that `fsGroup` gives it.
    fn mount(&self, container: &mut Container, ordinal: u8, mount: &Value) {
        let (name, target) = (text(&mount["name"]), text(&mount["mountPath"]));
        let group = &self.pod_spec()["securityContext"]["fsGroup"];
        let Some(volume) = items(&self.pod_spec()["volumes"]).find(|it| it["name"] == name) else {
            assert_eq!(self.manifest["spec"]["volumeClaimTemplates"][0]["metadata"]["name"], name);
            let claim = format!("{name}-{}", self.pod_name(ordinal));
            shell(self.storage.path(), &format!("install -d -m 2775 -g {group} {claim}"));
            return container.bind(&self.storage(&claim), target);
        };
        assert!(volume["emptyDir"].is_null(), "`kubectl drain` would refuse the pod");
        if let Some(name) = volume["configMap"]["name"].as_str() {
            assert_eq!(volume["configMap"]["optional"], true);
            shell(self.storage.path(), &format!("install -d -m 755 {name}"));
            return container.bind(&self.storage(name), target);
        }
        let secret = self.storage(text(&volume["secret"]["secretName"]));
        let mode = volume["secret"]["defaultMode"].as_u64().unwrap() | 0o440;
        shell(&secret, &format!("chgrp {group} *; chmod {mode:o} *"));
        let file = match mount["subPathExpr"].as_str() {
            Some(expression) => expand(expression, &container.config.env),
            None => text(&mount["subPath"]).to_owned(),
        };
        // A copy, because such a mount does not follow changes of the secret.
        let copy = self.storage(&format!("{ordinal}-{file}"));
        copy_all(&secret.join(file), &copy);
        container.bind(&copy, target);
    }
}

pub(crate) fn copy_all(from: &Path, to: &Path) {
    shell(Path::new("/"), &format!("cp -a '{}' '{}'", from.display(), to.display()));
}

/// Returns `UID:GID` of a pod.
pub(crate) fn user(spec: &Value) -> String {
    let context = &spec["securityContext"];
    format!("{}:{}", context["runAsUser"], context["runAsGroup"])
}

fn expand(text: &str, env: &BTreeMap<String, String>) -> String {
    env.iter()
        .fold(text.to_owned(), |text, (name, value)| text.replace(&format!("$({name})"), value))
}
