//! A node with the settings of the benchmarks, and the requests that they make.
use std::ops::Deref;
use std::path::Path;
use std::{fmt, fs};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::process::{family, threads};
use dwcp_testkit::{Node, Setup, address, free_port};
use dwcp_wan::Namespace;
use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::runner::Build;

/// A running node, which has the methods of a [`Node`] too.
pub(crate) struct FullNode {
    node: Node,
    api: String,
}

/// Joins nodes into a cluster. Each listens for the others on its address.
pub(crate) fn form_cluster(nodes: &[&Node], addresses: &[impl fmt::Display]) -> Result<()> {
    nodes[0].try_ok(&format!("cluster init --address {}:6000", addresses[0]))?;
    for (node, address) in nodes.iter().zip(addresses).skip(1) {
        let token = nodes[0].try_ok("cluster token")?;
        node.try_ok(&format!("cluster join --token {token} --address {address}:6000"))?;
    }
    Ok(())
}

/// Exports a directory to all members. They may read it too, because deltas need that.
pub(crate) fn export_to_members(node: &Node, name: &str, directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    node.try_ok(&format!("exports add {name} {} --access read-write --members all", directory.display()))
        .map(drop)
}

/// Lets every thread run on all CPUs. Nodes that share a machine would all pin their workers to the same one.
pub(crate) fn unpin(pid: u32) -> Result<()> {
    let all = sched_getaffinity(Pid::from_raw(0))?;
    for thread in family(pid).into_iter().flat_map(threads) {
        // A thread may have exited in the meantime.
        sched_setaffinity(Pid::from_raw(thread.cast_signed()), &all).unwrap_or_default();
    }
    Ok(())
}

impl FullNode {
    /// Starts a node on loopback with one worker on `core`, and waits until it is ready.
    pub(crate) fn start(build: &Build, home: &Path, name: &'static str, core: u16) -> Result<Self> {
        let settings = json!({
            "security": {"enable_tls": false},
            "transport": {"congestion_algorithm": "cubic"},
            "dataplane": {"workers": 1, "cores": [core]},
        });
        Self::launch(Setup::new(name, home).on(build.host()).listening_at(&address()).with(&settings))
    }

    /// Starts a node that listens for peers on the address `ip` of a namespace, and waits until it is ready.
    pub(crate) fn start_in(build: &Build, namespace: &Namespace, ip: &str, setup: Setup) -> Result<Self> {
        Self::launch(
            setup.on(build.host().in_network(namespace)).listening_at(&format!("{ip}:{}", free_port())),
        )
    }

    fn launch(setup: Setup) -> Result<Self> {
        let api = address();
        let settings =
            json!({"api": {"listen": api}, "monitoring": {"metrics_port": 0, "log_level": "error"}});
        let node = Node::try_start(setup.with(&settings))?;
        fs::create_dir_all(node.incoming())?;
        Ok(Self { node, api })
    }

    /// Where its HTTP interface listens.
    pub(crate) fn api(&self) -> &str {
        &self.api
    }

    /// Submits a transfer to the peer's export and returns its ID.
    pub(crate) fn submit(&self, peer: &str, source: &Path, lanes: u16) -> Result<u64> {
        let response = self.submit_with(peer, source, json!({ "options": { "streams": lanes } }))?;
        response["id"].as_u64().context("the response has no transfer ID")
    }

    /// Submits a transfer whose request also has the fields of the object `body`, and returns the response.
    pub(crate) fn submit_with(&self, peer: &str, source: &Path, mut body: Value) -> Result<Value> {
        body["direction"] = json!("send");
        body["peer"] = json!(peer);
        body["sources"] = json!([source]);
        body["destination"] = json!(format!("{}/", Node::EXPORT));
        let (status, response) =
            self.request("POST", "/api/v1/dwcp/transfers", Some(&body)).context("control does not answer")?;
        ensure!(status == 201, "{response}");
        Ok(serde_json::from_str(&response)?)
    }

    /// Returns a transfer's current status.
    pub(crate) fn transfer(&self, id: u64) -> Result<Value> {
        self.get_json(&format!("/api/v1/dwcp/transfers/{id}"))
    }

    /// Returns the body of the response to a `GET`.
    pub(crate) fn get_json(&self, path: &str) -> Result<Value> {
        let (_, body) = self.request("GET", path, None).context("control does not answer")?;
        Ok(serde_json::from_str(&body)?)
    }
}

impl Deref for FullNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}
