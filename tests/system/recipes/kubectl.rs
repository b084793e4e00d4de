//! Replays the commands of the guides in `deploy/kubernetes`. An unknown command fails the test.

use std::{collections::BTreeSet, fs, path::PathBuf};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    checkout::Checkout,
    files::{commands, items, text, yaml, yaml_documents},
    image::Image,
    pods::{StatefulSet, copy_all, user},
    process::{Terminal, shell},
};
use crate::support::eventually;

const SET: &str = "statefulset/emnetchain";

pub(crate) struct Operator {
    pub(crate) set: StatefulSet,
    /// The source of the guides, the manifests and the operator's own program.
    pub(crate) checkout: Checkout,
    workdir: TempDir,
    /// The cluster id that a command printed last.
    cluster: String,
    /// The manifest of the maintenance pod, while that exists.
    maintenance: Value,
    /// The Services of `kubectl apply -f`.
    pub(crate) services: Vec<Value>,
}

impl Operator {
    pub(crate) fn new() -> Self {
        Self::starting_in(Checkout::Current)
    }

    pub(crate) fn starting_in(checkout: Checkout) -> Self {
        let images = BTreeSet::from([Checkout::Current, checkout]).into_iter().map(Image::build);
        let (set, workdir) = (StatefulSet::new(images.collect()), TempDir::new().unwrap());
        Self {
            set,
            checkout,
            workdir,
            cluster: String::new(),
            maintenance: Value::Null,
            services: Vec::new(),
        }
    }

    /// Runs the commands of a section. Each must succeed.
    pub(crate) fn follow(&mut self, heading: &str) {
        let page = match heading {
            "Install" | "Give each relay an address" => "kubernetes/README.md",
            "Restore" => "kubernetes/backup.md",
            _ => "kubernetes/maintenance.md",
        };
        for line in commands(self.checkout.deploy(page), heading) {
            let line = line
                .replace(" CLUSTER", &format!(" {}", self.cluster))
                .replace("=CLUSTER", &format!("={}", self.cluster));
            let output = self.run(&line);
            let mut words = output.split(|c: char| !c.is_ascii_hexdigit());
            if let Some(id) = words.find(|word| word.len() == 32) {
                id.clone_into(&mut self.cluster);
            }
        }
    }

    pub(crate) fn run(&mut self, line: &str) -> String {
        let line = line.trim_end_matches("&&").trim();
        if line == "deploy/kubernetes/restart.sh" {
            self.restart_pods();
            return String::new();
        }
        let Some(arguments) = line.strip_prefix("kubectl ") else {
            let bin = self.checkout.program().parent().unwrap().display();
            return shell(self.workdir.path(), &format!("PATH='{bin}':$PATH; {line}"));
        };
        let words = shell(self.workdir.path(), &format!("printf '%s\\n' {arguments}"));
        match words.lines().collect::<Vec<_>>()[..] {
            ["exec", pod, "--", ref command @ ..] => return self.exec(pod, command),
            ["create", "secret", "generic", name, ref files @ ..] => {
                self.create_secret(name, files)
            }
            ["create", "configmap", name, ref literals @ ..] => self.create_config(name, literals),
            ["patch", "configmap", name, "--patch", patch] => self.patch_config(name, patch),
            ["delete", "secret" | "pvc", name] => {
                fs::remove_dir_all(self.set.storage(name)).unwrap()
            }
            ["apply", "-k", dir] => {
                let dir = self.checkout.root().join(dir);
                let kustomization = yaml(&dir.join("kustomization.yaml"));
                assert!(items(&kustomization["resources"]).any(|it| it == "statefulset.yaml"));
                self.set.manifest = yaml(&dir.join("statefulset.yaml"));
            }
            ["scale", SET, replicas] => {
                let replicas = replicas.strip_prefix("--replicas=").unwrap();
                self.set.manifest["spec"]["replicas"] = replicas.parse().unwrap();
            }
            ["set", "env", SET, ref variables @ ..] => self.set_env(variables),
            ["wait", SET, condition, _timeout] => {
                self.set.wait_ready();
                assert!(condition.ends_with(&format!("readyReplicas}}={}", self.set.pods.len())));
            }
            ["wait", "--for=delete", ..] => assert!(self.set.pods.is_empty()),
            ["apply", "-f", file] => self.apply(file),
            ["wait", "--for=condition=Ready", pod, _timeout] => {
                assert_eq!(pod.strip_prefix("pod/"), self.maintenance["metadata"]["name"].as_str());
            }
            ["cp", from, to] => {
                copy_all(&self.locate(from), &self.locate(to));
                if to.contains(':') {
                    let owner = user(&self.maintenance["spec"]);
                    shell(&self.locate(to), &format!("chown -R {owner} ."));
                }
            }
            ["delete", "pod", pod] => assert_eq!(self.maintenance.take()["metadata"]["name"], pod),
            _ => panic!("not replayed: {line}"),
        }
        self.set.reconcile();
        String::new()
    }

    /// Runs a command beside `kubectl port-forward emnetchain-1`. A forwarded connection begins on
    /// the pod's loopback interface.
    pub(crate) fn run_forwarded(&mut self, line: &str) -> String {
        let in_pod = self.set.net.host(1).wrapper().join(" ");
        self.run(&format!(r#"{in_pod} env -C "$PWD" {line}"#))
    }

    fn apply(&mut self, file: &str) {
        for object in yaml_documents(&self.checkout.root().join(file)) {
            match text(&object["kind"]) {
                "Pod" => self.maintenance = object,
                "Service" => self.services.push(object),
                kind => panic!("not replayed: {kind}"),
            }
        }
    }

    fn restart_pods(&mut self) {
        for ordinal in self.set.pods.keys().rev().copied().collect::<Vec<_>>() {
            self.set.pods.remove(&ordinal).unwrap().process.stop();
            self.set.wait_ready();
        }
    }

    fn exec(&mut self, pod: &str, command: &[&str]) -> String {
        let ordinal = pod.strip_prefix("emnetchain-").unwrap().parse().unwrap();
        let mut process = Terminal::spawn(self.set.pods[&ordinal].container.exec().args(command));
        let status = eventually("the command ends", || {
            self.set.reconcile();
            process.exited()
        });
        assert!(status.success(), "{command:?}");
        process.output()
    }

    fn create_secret(&self, name: &str, files: &[&str]) {
        let secret = self.set.storage(name);
        fs::create_dir(&secret).unwrap();
        for file in files {
            copy_all(&self.locate(file.strip_prefix("--from-file=").unwrap()), &secret);
        }
    }

    /// The directory exists, because the pods have mounted it while it was empty.
    fn create_config(&self, name: &str, literals: &[&str]) {
        let dir = self.set.storage(name);
        for literal in literals {
            let (file, content) =
                literal.strip_prefix("--from-literal=").unwrap().split_once('=').unwrap();
            fs::write(dir.join(file), content).unwrap();
        }
        shell(&dir, "chmod 644 *");
    }

    fn patch_config(&self, name: &str, patch: &str) {
        let patch: Value = serde_json::from_str(patch).unwrap();
        for (file, content) in patch["data"].as_object().unwrap() {
            self.create_config(name, &[&format!("--from-literal={file}={}", text(content))]);
        }
    }

    fn set_env(&mut self, variables: &[&str]) {
        let env = &mut self.set.manifest["spec"]["template"]["spec"]["containers"][0]["env"];
        for (name, value) in variables.iter().map(|it| it.split_once('=').unwrap()) {
            env.as_array_mut().unwrap().push(json!({"name": name, "value": value}));
        }
    }

    /// Resolves a local path, or `POD:PATH` in the maintenance pod.
    fn locate(&self, path: &str) -> PathBuf {
        let Some((pod, path)) = path.split_once(':') else { return self.workdir.path().join(path) };
        assert_eq!(self.maintenance["metadata"]["name"], pod);
        let spec = &self.maintenance["spec"];
        let claim = text(&spec["volumes"][0]["persistentVolumeClaim"]["claimName"]);
        let mount = text(&spec["containers"][0]["volumeMounts"][0]["mountPath"]);
        self.set.storage(&format!("{claim}{}", path.strip_prefix(mount).unwrap()))
    }
}
