//! Nodes that are left alone report blocked and failed work in `dwcp status` and in their metrics.
//!
//! With `DWCP_TEST_PROMETHEUS` set to the program, each test also runs Prometheus with the shipped rules, unchanged and
//! in real time. `cargo xtask test --alerts` does so.
mod faults;
mod ordinary;
mod prometheus;
mod schedules;

use dwcp_testkit::{Fleet, Node, address};
use serde_json::{Value, json};

use super::shops;
use prometheus::Prometheus;

/// A hub and its shops, as in [`shops`], and the Prometheus that scrapes them.
struct Monitored {
    fleet: Fleet,
    prometheus: Option<Prometheus>,
}

/// One series of the gauge or of the counter.
#[derive(Clone, Copy)]
struct Report<'a> {
    node: &'a Node,
    kind: &'a str,
    cause: &'a str,
}

impl Monitored {
    fn start(shop_count: usize) -> Self {
        let addresses: Vec<String> = (0..=shop_count).map(|_| address()).collect();
        let fleet =
            shops::enrol(Fleet::start(addresses.len(), |index| json!({"api": {"listen": addresses[index]}})));
        let prometheus = Prometheus::start(&fleet, &addresses);
        Self { fleet, prometheus }
    }

    /// Waits until exactly these warnings and pages fire. Each has its labels `alertname instance kind cause`.
    #[track_caller]
    fn wait_for_alerts(&self, expected: &[&str]) {
        if let Some(prometheus) = &self.prometheus {
            prometheus.wait_for_alerts(expected);
        }
    }

    /// Waits until no work is blocked, and no alert fires.
    #[track_caller]
    fn wait_until_clear(&self) {
        if let Some(prometheus) = &self.prometheus {
            prometheus.wait_until_clear();
        }
        for node in self.fleet.iter() {
            node.until("nothing is blocked", || status(node)["blocked"].is_null());
        }
    }
}

impl Report<'_> {
    /// Waits until one item is blocked, and checks its description.
    #[track_caller]
    fn wait_until_blocked(self, words: &str) {
        self.wait_for_sample("dwcp_work_blocked", |count| count == 1);
        self.wait_for_line("Blocked:", words);
    }

    /// Waits for at least `count` failures, checks the description of the last, and returns their number.
    #[track_caller]
    fn wait_until_failed(self, count: u64, words: &str) -> u64 {
        let found = self.wait_for_sample("dwcp_work_failed_total", |found| found >= count);
        self.wait_for_line("Failed:", words);
        found
    }

    #[track_caller]
    fn wait_for_sample(self, metric: &str, is_wanted: impl Fn(u64) -> bool) -> u64 {
        let series = format!("{metric}{{kind=\"{}\",cause=\"{}\"}}", self.kind, self.cause);
        let found =
            self.node.try_until(&series, || sample(self.node, &series).filter(|count| is_wanted(*count)));
        found.unwrap_or_else(|error| panic!("{error:#}\n{}", self.node.run("status").stdout))
    }

    #[track_caller]
    fn wait_for_line(self, heading: &str, words: &str) {
        let mut text = String::new();
        let found = self.node.try_until(&format!("the status says '{words}'"), || {
            text = self.node.run("status").stdout;
            text.lines()
                .any(|line| line.starts_with(heading) && line.contains(words) && line.contains(self.cause))
        });
        found.unwrap_or_else(|error| panic!("{error:#}\n{text}"));
    }
}

fn status(node: &Node) -> Value {
    node.get("/api/v1/dwcp/status").unwrap()
}

fn sample(node: &Node, series: &str) -> Option<u64> {
    node.text("/metrics")?.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}
