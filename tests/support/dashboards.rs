//! A real Prometheus for a test, and the shipped dashboards' panels as Grafana would evaluate them.

use std::{
    fmt::Debug,
    fs,
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use emnetchain_common::base::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::process::ChildGuard;
use super::{Client, cluster::Cluster, eventually, privileged::require};

/// The dashboards of `deploy/grafana/dashboards/`.
pub const DASHBOARDS: [&str; 5] = ["chains", "instance", "overview", "raft", "relay"];

/// How long to wait for a value or an alert: several scrapes at the shipped interval.
const PATIENCE: Duration = Duration::from_secs(60);

/// One query of a panel.
#[derive(Debug)]
pub struct Query {
    /// Dashboard and title of the panel.
    pub place: String,
    /// PromQL, with Grafana's variables.
    pub text: String,
    /// Whether its panel is a stat tile.
    pub is_tile: bool,
    legend: String,
}

/// One line of a panel.
#[derive(Debug)]
pub struct Series {
    /// Its name in the legend.
    pub legend: String,
    /// Its labels, as a JSON object.
    pub labels: Value,
    /// Unix times in seconds, and values. A time without a number is left out.
    pub points: Vec<(f64, f64)>,
}

/// Returns a file of `deploy/`.
pub fn read(name: &str) -> String {
    let path = crate::repository().join("deploy").join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns a dashboard.
pub fn dashboard(name: &str) -> Value {
    serde_json::from_str(&read(&format!("grafana/dashboards/{name}.json"))).unwrap()
}

/// Returns the JSON of the first panel at a place such as `overview: Restarts`.
pub fn panel_definition(place: &str) -> Value {
    let (name, title) = place.split_once(": ").expect("a dashboard and a title");
    let dashboard = dashboard(name);
    let panel = dashboard["panels"].as_array().unwrap().iter().find(|it| it["title"] == title);
    panel.unwrap_or_else(|| panic!("no panel {place}")).clone()
}

/// Returns every query of a dashboard.
pub fn queries(name: &str) -> Vec<Query> {
    let dashboard = dashboard(name);
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        queries.extend(panel["targets"].as_array().into_iter().flatten().map(|target| Query {
            place: format!("{name}: {}", text(&panel["title"])),
            text: text(&target["expr"]),
            is_tile: panel["type"] == "stat",
            legend: text(&target["legendFormat"]),
        }));
    }
    queries
}

/// A Prometheus with this repository's rules. Its instances are `node1`, `node2` and so on.
pub struct Prometheus {
    dir: TempDir,
    _child: ChildGuard,
    /// Paths to GET. They go to a thread that stays in the network namespace of Prometheus.
    requests: mpsc::Sender<(String, mpsc::Sender<String>)>,
    /// Grafana's `$__rate_interval`.
    rate_interval: &'static str,
    /// Grafana's `$job`.
    job: String,
}

impl Prometheus {
    /// Starts Prometheus with short intervals: it scrapes twice a second, and alerts fire after
    /// 2 s. It has no targets yet.
    pub fn start() -> Self {
        let config = "\
            global: {scrape_interval: 500ms, scrape_timeout: 500ms, evaluation_interval: 500ms}\n\
            rule_files: [rules.yml]\n\
            scrape_configs:\n  - job_name: emnetchain\n    ";
        Self::spawn(config, &quick(&read("prometheus/rules.yml")), "20s")
    }

    /// Starts Prometheus with the shipped rules, and the shipped intervals for one machine. It has
    /// no targets yet.
    pub fn start_as_shipped() -> Self {
        let shipped = read("prometheus/local.yml");
        let (config, _) = shipped.split_once("static_configs:").unwrap();
        Self::spawn(config, &read("prometheus/rules.yml"), "40s")
    }

    /// Starts Prometheus with the shipped Kubernetes job and short intervals. Panels show the
    /// cluster in `namespace`. Debian's Prometheus has no Kubernetes discovery, so the caller
    /// passes the pods' `__meta_kubernetes_*` labels to [`Self::discover`].
    pub fn start_for_pods(namespace: &str) -> Self {
        let shipped = read("prometheus/kubernetes.yml").replace("10s", "1s");
        let (config, _) = shipped.split_once("kubernetes_sd_configs:").unwrap();
        let prometheus = Self::spawn(config, &quick(&read("prometheus/rules.yml")), "20s");
        Self { job: format!("emnetchain-{namespace}"), ..prometheus }
    }

    /// Starts Prometheus on a host of the test network, with the shipped intervals and rules, and
    /// waits until it has scraped these HTTP addresses.
    #[cfg(target_os = "linux")]
    pub fn start_on(host: &super::net::Host, targets: &[SocketAddr]) -> Self {
        let shipped = read("prometheus/prometheus.yml");
        let (config, _) = shipped.split_once("static_configs:").unwrap();
        // Four times the interval in `grafana/datasource.yml`.
        let prometheus = host.within(|| Self::spawn(config, &read("prometheus/rules.yml"), "40s"));
        prometheus.scrape(targets.iter().copied().map(Some));
        prometheus.expect("sum(up)", |up| up == [targets.len() as f64]);
        prometheus
    }

    /// Starts Prometheus. `config` must end at the point where the scrape job's targets belong.
    fn spawn(config: &str, rules: &str, rate_interval: &'static str) -> Self {
        require(&["prometheus"]);
        let dir = TempDir::new().unwrap();
        let targets = "file_sd_configs: [{files: [targets.json], refresh_interval: 1s}]";
        fs::write(dir.path().join("prometheus.yml"), format!("{config}{targets}\n")).unwrap();
        fs::write(dir.path().join("rules.yml"), rules).unwrap();
        fs::write(dir.path().join("targets.json"), "[]").unwrap();
        let mut child = Command::new("prometheus")
            .arg(format!("--config.file={}", dir.path().join("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", dir.path().join("data").display()))
            .args(["--web.listen-address=127.0.0.1:0", "--log.level=info"])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let (sender, found) = mpsc::channel();
        thread::spawn(move || {
            for line in lines {
                if let Some((_, rest)) = line.split_once("\"Listening on\" address=") {
                    let _ = sender.send(rest.split(' ').next().unwrap().parse().unwrap());
                }
            }
        });
        let address = found.recv_timeout(PATIENCE).expect("it listens");
        let (requests, queue) = mpsc::channel::<(String, mpsc::Sender<String>)>();
        thread::spawn(move || {
            for (path, reply) in queue {
                // With HTTP/1.0, the response has no chunked encoding.
                let request = format!("GET {path} HTTP/1.0\r\nhost: prometheus\r\n\r\n");
                let _ = reply.send(Client::say(address, request).rest());
            }
        });
        let job = "emnetchain".to_owned();
        let prometheus = Self { dir, _child: ChildGuard(child), requests, rate_interval, job };
        eventually("Prometheus is ready", || {
            prometheus.get("/-/ready").starts_with("HTTP/1.0 200").then_some(())
        });
        prometheus
    }

    /// Sets the cluster's instances as the targets. An instance that is down keeps its last address
    /// in `known`.
    pub fn watch(&self, cluster: &Cluster, known: &mut [Option<SocketAddr>; 3]) {
        for id in cluster.running() {
            known[id - 1] = Some(cluster.at(id).address("HTTP"));
        }
        self.scrape(known.iter().copied());
    }

    fn scrape(&self, addresses: impl Iterator<Item = Option<SocketAddr>>) {
        let targets = (1..).zip(addresses).filter_map(|(id, at)| {
            let labels = json!({ "instance": format!("node{id}") });
            at.map(|at| json!({ "targets": [at.to_string()], "labels": labels }))
        });
        self.discover(targets.collect());
    }

    /// Replaces the target groups of its service discovery.
    pub fn discover(&self, groups: Vec<Value>) {
        let draft = self.dir.path().join("targets.new");
        fs::write(&draft, Value::from(groups).to_string()).unwrap();
        fs::rename(draft, self.dir.path().join("targets.json")).unwrap();
    }

    /// Returns a panel's PromQL with values for Grafana's variables, and the default time range.
    pub fn interpolate(&self, query: &Query, job: &str, instance: &str) -> String {
        query
            .text
            .replace("$__rate_interval", self.rate_interval)
            .replace("$__range", "1h")
            .replace("$job", job)
            .replace("$instances", instance)
            .replace("$instance", instance)
            .replace("$chain", ".*")
    }

    /// Returns the numbers that a panel shows now, in the order of their legends; none for NO DATA.
    /// `place` is a dashboard and a title, as in `overview: Restarts`.
    pub fn panel(&self, place: &str) -> Vec<f64> {
        let series = self.evaluate(place, "query?");
        series.iter().flat_map(|series| &series.points).map(|(_, value)| *value).collect()
    }

    /// Returns what a panel has shown in each second since a Unix time, in the order of legends.
    pub fn panel_since(&self, place: &str, since: u64) -> Vec<Series> {
        let now = clock::unix_seconds();
        self.evaluate(place, &format!("query_range?start={since}&end={now}&step=1&"))
    }

    /// Waits until a panel shows numbers that satisfy `holds`.
    pub fn expect_panel(&self, place: &str, holds: impl Fn(&[f64]) -> bool) {
        until(place, || self.panel(place), holds);
    }

    /// Waits until the series that a panel shows now satisfy `holds`.
    pub fn expect_series(&self, place: &str, holds: impl Fn(&[Series]) -> bool) {
        until(place, || self.evaluate(place, "query?"), holds);
    }

    /// Evaluates a panel's queries. The dashboard `instance` shows `node1`, and the other
    /// dashboards show all instances.
    fn evaluate(&self, place: &str, endpoint: &str) -> Vec<Series> {
        let (name, _) = place.split_once(": ").expect("a dashboard and a title");
        let instance = if name == "instance" { "node1" } else { ".*" };
        let mut queries = queries(name);
        queries.retain(|query| query.place == place);
        let is_tile = queries.first().unwrap_or_else(|| panic!("no panel {place}")).is_tile;
        let mut all = Vec::new();
        // If a tile and a graph share a title, only the first of the two panels is used.
        for query in queries.iter().filter(|query| query.is_tile == is_tile) {
            let results = self.query(endpoint, &self.interpolate(query, &self.job, instance));
            all.extend(results.iter().map(|result| series(result, &query.legend)));
        }
        all.sort_by(|a, b| a.legend.cmp(&b.legend));
        all
    }

    fn query(&self, endpoint: &str, query: &str) -> Vec<Value> {
        let answer = self.api(&format!("/api/v1/{endpoint}query={}", escaped(query)));
        assert_eq!(answer["status"], "success", "{query}: {answer}");
        answer["data"]["result"].as_array().unwrap().clone()
    }

    /// The numbers that a query gives now.
    pub fn ask(&self, query: &str) -> Vec<f64> {
        self.query("query?", query).iter().map(|result| point(&result["value"]).1).collect()
    }

    /// Waits until a query gives numbers that satisfy `holds`.
    pub fn expect(&self, query: &str, holds: impl Fn(&[f64]) -> bool) {
        until(query, || self.ask(query), holds);
    }

    /// The labels of the series that a query gives now.
    pub fn labels(&self, query: &str) -> Vec<String> {
        self.query("query?", query).iter().map(|result| result["metric"].to_string()).collect()
    }

    /// The names of the alerts that fire.
    pub fn firing(&self) -> Vec<String> {
        let answer = self.api("/api/v1/alerts");
        let alerts = answer["data"]["alerts"].as_array().unwrap();
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        firing.map(|alert| alert["labels"]["alertname"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits until these alerts fire.
    pub fn expect_firing(&self, alerts: &[&str]) {
        let all = |firing: &[String]| alerts.iter().all(|it| firing.contains(&(*it).to_owned()));
        until(&format!("{alerts:?} fire"), || self.firing(), all);
    }

    /// Waits until none of these alerts fires.
    pub fn expect_clear(&self, alerts: &[&str]) {
        let none = |firing: &[String]| !firing.iter().any(|it| alerts.contains(&it.as_str()));
        until(&format!("{alerts:?} clear"), || self.firing(), none);
    }

    fn get(&self, path: &str) -> String {
        let (reply, answer) = mpsc::channel();
        self.requests.send((path.to_owned(), reply)).unwrap();
        answer.recv().expect("Prometheus answers")
    }

    fn api(&self, path: &str) -> Value {
        let answer = self.get(path);
        let (_, body) = answer.split_once("\r\n\r\n").expect("an HTTP answer");
        serde_json::from_str(body).unwrap_or_else(|error| panic!("{path}: {error}: {answer}"))
    }
}

fn until<T: Debug>(what: &str, look: impl Fn() -> Vec<T>, holds: impl Fn(&[T]) -> bool) {
    let deadline = clock::now() + PATIENCE;
    loop {
        let seen = look();
        if holds(&seen) {
            return;
        }
        assert!(clock::now() < deadline, "{what}: still {seen:?}");
        thread::sleep(Duration::from_millis(200));
    }
}

/// Reads one result of an instant or a range query.
fn series(result: &Value, format: &str) -> Series {
    let labels = result["metric"].as_object().unwrap().iter();
    let legend = labels.fold(format.to_owned(), |legend, (label, value)| {
        legend.replace(&format!("{{{{{label}}}}}"), value.as_str().unwrap())
    });
    let points = result["values"].as_array().into_iter().flatten().chain(result.get("value"));
    let points = points.map(point).filter(|(_, value)| !value.is_nan()).collect();
    Series { legend, labels: result["metric"].clone(), points }
}

fn point(sample: &Value) -> (f64, f64) {
    (sample[0].as_f64().unwrap(), sample[1].as_str().unwrap().parse().unwrap())
}

/// Returns the alert rules with every `for:`, and the minimum age of a gap, shortened to 2 s.
fn quick(rules: &str) -> String {
    let shorten = |line: &str| match line.trim_start().starts_with("for: ") {
        true => format!("{}for: 2s\n", &line[..line.len() - line.trim_start().len()]),
        false => format!("{line}\n"),
    };
    let rules = rules.replace("longest_broken_seconds < 60", "longest_broken_seconds < 2");
    rules.lines().map(shorten).collect()
}

fn escaped(query: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => char::from(byte).to_string(),
        other => format!("%{other:02X}"),
    };
    query.bytes().map(escape).collect()
}
