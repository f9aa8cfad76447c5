//! The three nodes, and timed requests to them. Tokyo restarts periodically; Paris and Lyon must never restart.
use std::path::{Path, PathBuf};
use std::sync::{RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::{Fleet, Node, Setup, TIMEOUT, address};
use serde_json::{Value, json};

use super::latency::Latencies;
use crate::harness::full_node::unpin;
use crate::runner::Build;

pub(crate) struct Cluster {
    fleet: Fleet,
    /// A node's lock is held exclusively while it restarts. Requests wait for it, but jobs do not.
    restarting: [RwLock<()>; 3],
    pub(crate) latencies: Latencies,
}

/// One node of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) node: &'a Node,
    restarting: &'a RwLock<()>,
    latencies: &'a Latencies,
}

impl Cluster {
    /// Starts nodes that keep their history for `retention`, and that export `data` to each other.
    pub(crate) fn start(build: &Build, directory: &Path, retention: Duration) -> Result<Self> {
        let keep = format!("{}s", retention.as_secs());
        let setups = ["paris", "lyon", "tokyo"].map(|name| {
            Setup::new(name, &directory.join(name)).on(build.host()).listening_at(&address()).with(&json!({
                "consensus": {"listen": address()},
                "api": {"listen": "127.0.0.1:0"},
                "monitoring": {"metrics_port": 0},
                "dataplane": {"workers": 1},
                "ebpf": {"enabled": false},
                // At the speed of loopback, a node would send no deltas.
                "transport": {"pacing_rate": "50Mbps"},
                "compression": {"baseline_store_size": "4MiB"},
                "state": {"keep_transfers": keep, "keep_audit": keep, "keep_performance": keep, "keep_allocations": keep},
            }))
        });
        let fleet = Fleet::launch(setups)?.into_cluster("")?;
        for node in fleet.iter() {
            unpin(node.supervisor())?;
            node.export("data", "--access read-write --members all");
        }
        Ok(Self { fleet, restarting: Default::default(), latencies: Latencies::default() })
    }

    pub(crate) fn members(&self) -> [Member<'_>; 3] {
        std::array::from_fn(|index| Member {
            node: &self.fleet[index],
            restarting: &self.restarting[index],
            latencies: &self.latencies,
        })
    }

    pub(crate) fn lyon(&self) -> Member<'_> {
        self.members()[1]
    }
}

impl<'a> Member<'a> {
    /// A path in the node's export.
    pub(crate) fn path(self, name: &str) -> PathBuf {
        self.node.home.join("data").join(name)
    }

    /// Creates a directory in the node's export.
    pub(crate) fn directory(self, name: &str) -> Result<PathBuf> {
        let path = self.path(name);
        fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// Waits until the node runs, and delays its next restart until the result is dropped.
    pub(crate) fn keep_running(self) -> RwLockReadGuard<'a, ()> {
        self.restarting.read().unwrap()
    }

    /// Restarts the node, after SIGKILL in even rounds and after SIGTERM in odd ones.
    pub(crate) fn restart(self, round: u32) -> Result<()> {
        let _restarting = self.restarting.write().unwrap();
        if round % 2 == 1 {
            self.node.stop()?;
        }
        self.node.launch(&mut self.node.server())?;
        self.node.try_wait_until_ready()?;
        unpin(self.node.supervisor())
    }

    /// Sends a request that must succeed, records its latency, and returns the response's body.
    pub(crate) fn request(self, method: &str, route: &str, body: Option<&Value>) -> Result<String> {
        let _running = self.keep_running();
        let started = Instant::now();
        let response = self.send(method, route, body);
        self.latencies.record(method, route, started.elapsed());
        response
    }

    /// Submits a transfer or an order to its collection, and returns its route.
    pub(crate) fn submit(self, collection: &str, request: &Value) -> Result<String> {
        let created: Value = serde_json::from_str(&self.request("POST", collection, Some(request))?)?;
        Ok(format!("{collection}/{}", created["id"]))
    }

    /// Waits until a transfer or an order has ended, which it must do in the state `expected`.
    pub(crate) fn await_end(self, route: &str, expected: &str) -> Result<()> {
        let started = Instant::now();
        thread::sleep(POLL_INTERVAL);
        let mut response = self.request("GET", route, None)?;
        loop {
            let status: Value = serde_json::from_str(&response)?;
            if status["state"] == expected {
                return Ok(());
            }
            let has_ended =
                ["done", "partial", "failed", "cancelled"].iter().any(|state| status["state"] == *state);
            ensure!(
                !has_ended && started.elapsed() < TIMEOUT,
                "{}: not {expected}: {status}",
                self.node.name
            );
            thread::sleep(POLL_INTERVAL);
            // Further polls are not timed, because many cheap requests would hide the slow ones in a percentile.
            let _running = self.keep_running();
            response = self.send("GET", route, None)?;
        }
    }

    /// The sum of a metric's series.
    pub(crate) fn metric(self, name: &str) -> Result<f64> {
        let page = self.request("GET", "/metrics", None)?;
        let series = page.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        Ok(series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    fn send(self, method: &str, route: &str, body: Option<&Value>) -> Result<String> {
        let name = self.node.name;
        let response = self.node.request(method, route, body);
        let (status, text) = response.with_context(|| format!("{name}: {method} {route}: no response"))?;
        ensure!((200..300).contains(&status), "{name}: {method} {route}: {status} {text}");
        Ok(text)
    }
}

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(150);
