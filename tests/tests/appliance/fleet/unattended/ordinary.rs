//! Ordinary work of every kind raises no alert, and fills the dashboards.
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::time::{Duration, Instant};

use dwcp_testkit::{FaultProxy, Node, OutputInTime as _, TIMEOUT, address};
use serde_json::{Value, json};

use super::prometheus::{ALERT_DELAY_MAX, Prometheus, configs};
use super::{Monitored, sample, status};
use crate::appliance::fleet::data::write_random;
use crate::appliance::fleet::placement::wait_for_pools;
use crate::appliance::fleet::shops::{assert_code, build, release};

#[test]
fn ordinary_work_reports_nothing_and_fills_the_panels() {
    let monitored = Monitored::start(2);
    let work = Workload::prepare(&monitored.fleet);
    work.run_round(0);
    if let Some(prometheus) = &monitored.prometheus {
        // A rule needs a scrape and an evaluation before its delay begins.
        let end = Instant::now() + ALERT_DELAY_MAX + Duration::from_secs(90);
        (1..).take_while(|_| Instant::now() < end).for_each(|round| work.run_round(round));
        let alerts = prometheus.past_alerts();
        let empty = empty_panels(prometheus);
        assert!(alerts.is_empty() && empty == [EBPF_PANEL], "alerts: {alerts:?}; empty panels: {empty:?}");
    }
    monitored.wait_until_clear();
    for node in monitored.fleet.iter() {
        assert_eq!(status(node)["failed"], Value::Null, "{}", node.name);
    }
}

#[test]
fn a_request_that_waits_on_purpose_is_not_counted_as_latency() {
    let pair = crate::appliance::pair::Pair::start();
    let file = pair.space.path().join("file");
    write_random(&file, 1000, 1);
    let counted = |method: &str, route: &str, body: Option<&Value>| {
        let count = || sample(&pair.a, "dwcp_latency_seconds_count").unwrap();
        let before = count();
        let response = pair.a.request(method, &format!("/api/v1/dwcp/{route}"), body).unwrap();
        assert!(response.0 < 300, "{route}: {response:?}");
        // The first scrape counts too.
        count() - before - 1
    };
    let mut transfer =
        json!({"direction": "send", "peer": "b", "sources": [file], "destination": "incoming/"});
    assert_eq!(counted("POST", "transfers", Some(&transfer)), 1);
    transfer["deadline"] = json!("1h");
    assert_eq!(counted("POST", "transfers", Some(&transfer)), 0);
    assert_eq!(counted("GET", "events", None), 1);
    assert_eq!(counted("GET", "events?wait=1", None), 0);
}

/// A hub that uses every feature with its shops.
struct Workload<'a> {
    hub: &'a Node,
    entrance: String,
    target: TcpListener,
    _second_path: FaultProxy,
}

impl<'a> Workload<'a> {
    fn prepare(nodes: &'a [Node]) -> Self {
        let [hub, lyon, tokyo] = nodes else { unreachable!() };
        let target = TcpListener::bind(address()).unwrap();
        let target_address = target.local_addr().unwrap();
        let second_path = FaultProxy::new(tokyo.listen());
        tokyo.configure(&json!({"fleet": {"data_addresses": [second_path.address]}}));
        // A limit makes transfers last, so that scrapes see them running.
        hub.configure(&json!({"transport": {"pacing_rate": "8Mbps"}}));
        // Only voters exchange gossip in rounds.
        for shop in [lyon, tokyo] {
            hub.ok(&format!("cluster promote {}", shop.name));
        }
        lyon.ok(&format!("config set tunnels.allow=paris:{target_address}"));
        for shop in [lyon, tokyo] {
            shop.export("shared", "--access read-write --members paris");
            shop.export("pool", "--pool 1GB --members all");
        }
        wait_for_pools(hub, 2);
        let entrance = address();
        hub.ok(&format!("tunnel add {entrance} lyon:{target_address}"));
        let watched = build(hub, "watched");
        fs::create_dir(&watched).unwrap();
        hub.ok(&format!("sync -r --watch --detach {}/ tokyo:shared/mirror/", watched.display()));
        Self { hub, entrance, target, _second_path: second_path }
    }

    fn run_round(&self, round: u64) {
        let hub = self.hub;
        self.run_transfers(round);
        write_random(&build(hub, "watched").join("file"), 100_000, round);
        write_random(&build(hub, "tree").join("file"), 100_000, round);
        hub.ok("replicate paris:builds/tree --to tier=edge --into data/ --by 1h");
        assert_code(&release(hub, &format!("v{round}"), "--steps 50,100"), 0);
        hub.ok(&format!(
            "store {} --name set-{round} --where tier=edge --copies 2",
            build(hub, "tree").display()
        ));
        hub.ok(&format!("fetch @set-{round} {}/", hub.home.join("fetched").display()));
        self.use_tunnel();
        hub.ok("config reload");
        hub.ok(&format!("backup state --output {}", hub.home.join(format!("backup-{round}")).display()));
        let selection = json!({"link_bytes_per_s": 1_000_000, "sample": "AAAA"});
        assert_eq!(hub.request("POST", "/api/v1/compression/select", Some(&selection)).unwrap().0, 200);
    }

    fn run_transfers(&self, round: u64) {
        let hub = self.hub;
        let dump = hub.home.join("dump");
        // Only the first round runs without Prometheus, and so it is short.
        write_random(&dump, if round == 0 { 100_000 } else { 20_000_000 }, round);
        fs::write(&dump, hex::encode(fs::read(&dump).unwrap())).unwrap();
        let dump = dump.display();
        hub.ok(&format!("send --by 1h {dump} lyon:shared/"));
        let large = hub.home.join("large");
        write_random(&large, 5_000_000, round + 1000);
        let unwanted = hub.json(&format!("send --detach --bwlimit 64kbps {} tokyo:shared/", large.display()));
        hub.ok(&format!("transfers cancel {}", unwanted["id"]));
        let input = fs::File::open(hub.home.join("dwcp.yaml")).unwrap();
        let stream = hub
            .dwcp()
            .args(["send", "-", "lyon:shared/stream"])
            .stdin(input)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
            .output_in_time();
        assert!(stream.status.success(), "{stream:?}");
        hub.ok(&format!("fetch lyon:shared/stream {}/", hub.home.join("fetched").display()));
    }

    fn use_tunnel(&self) {
        let mut client = TcpStream::connect(&self.entrance).unwrap();
        client.write_all(b"ping").unwrap();
        self.target.set_nonblocking(true).unwrap();
        let mut server = self.hub.until("the tunnel connects", || self.target.accept().ok()).0;
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        server.read_exact(&mut [0; 4]).unwrap();
    }
}

/// The titles of the panels in which no query has had a number during the last ten minutes.
fn empty_panels(prometheus: &Prometheus) -> Vec<String> {
    let has_number = |target: &Value| {
        let query = target["expr"].as_str().unwrap().replace("$job", "dwcp").replace("$instance", ".*");
        let query = query.replace("$__rate_interval", "1m").replace("$before", "5m");
        // The comparison drops NaN, which Grafana does not draw.
        !prometheus.query(&format!("count_over_time((({query}) > -Inf)[10m:15s])")).expect(&query).is_empty()
    };
    let mut empty = Vec::new();
    for entry in fs::read_dir(configs().join("grafana")).unwrap() {
        let file: Value = serde_json::from_slice(&fs::read(entry.unwrap().path()).unwrap()).unwrap();
        for panel in file.get("dashboard").unwrap_or(&file)["panels"].as_array().unwrap() {
            if !panel["targets"].as_array().unwrap().iter().any(has_number) {
                empty.push(panel["title"].as_str().unwrap().to_owned());
            }
        }
    }
    empty
}

/// The test's nodes run without eBPF.
const EBPF_PANEL: &str = "Bytes by class in the kernel";
