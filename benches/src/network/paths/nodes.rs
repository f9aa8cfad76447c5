//! A sending and a receiving node with one worker each, on a new network.
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::{Fleet, Node, Setup, Wait};
use dwcp_wan::Namespace;
use serde_json::{Value, json};

use super::Trial;
use super::network::Network;
use crate::harness::full_node::{export_to_members, form_cluster, unpin};
use crate::harness::link::{FIRST, SECOND};
use crate::harness::measure::same_trees;
use crate::runner::Build;

/// The paths that the sender is configured with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Paths {
    /// The receiver's address on the first link.
    Single,
    /// The receiver's addresses on both links.
    Addresses,
    /// Two addresses on the first link.
    SharedLink,
    /// One address, and an uplink for each link.
    Uplinks,
    /// The same, with the second uplink as standby.
    Standby,
}

pub(crate) struct Nodes<'a> {
    trial: &'a Trial<'a>,
    pub(crate) fleet: Fleet,
    pub(crate) network: Network,
}

/// A transfer or an order that has been submitted.
pub(crate) struct Job {
    route: String,
    started: Instant,
}

impl<'a> Nodes<'a> {
    /// Starts two configured peers, which have never connected.
    pub(crate) fn peers(trial: &'a Trial<'a>, build: &Build, paths: Paths) -> Result<Self> {
        let paths = if trial.options.is_single_path { Paths::Single } else { paths };
        let nodes = Self::launch(trial, build, |_, _| Value::Null)?;
        let [source, address] = nodes.network.links[1].addresses();
        let identity = nodes.fleet[1].fingerprint().context("the receiver has no identity")?;
        let mut settings =
            json!({"peers": [{"name": "b", "address": format!("{SECOND}:{PORT}"), "identity": identity}]});
        match paths {
            Paths::Single => {}
            Paths::Addresses => settings["peers"][0]["addresses"] = json!([format!("{address}:{PORT}")]),
            Paths::SharedLink => {
                settings["peers"][0]["addresses"] = json!([format!("{}:{PORT}", Network::ALIAS)])
            }
            Paths::Uplinks | Paths::Standby => {
                // The far end of the first link is a neighbour, which no other uplink leads to.
                settings["peers"][0]["address"] = json!(format!("{}:{PORT}", Network::ALIAS));
                let second = json!({"name": "second", "source": source, "standby": paths == Paths::Standby});
                settings["transport"]["uplinks"] = json!([{"name": "first", "interface": "wan0"}, second]);
            }
        }
        nodes.fleet[1].set_peers(&[(&nodes.fleet[0], "")])?;
        nodes.fleet[0].try_configure(&settings)?;
        Ok(nodes)
    }

    /// Starts two members of a cluster, which publish their addresses on both links unless `paths` is `Single`. The
    /// sender exports the directory `from`.
    pub(crate) fn members(trial: &'a Trial<'a>, build: &Build, paths: Paths) -> Result<Self> {
        let nodes = Self::launch(trial, build, |network, end| {
            if trial.options.is_single_path || paths == Paths::Single {
                return Value::Null;
            }
            let address = network.links[1].addresses()[end];
            json!({"fleet": {"data_addresses": [format!("{address}:{PORT}")]}})
        })?;
        let fleet = &nodes.fleet;
        form_cluster(&[&fleet[0], &fleet[1]], &[FIRST, SECOND])?;
        export_to_members(&fleet[0], Node::EXPORT, &trial.scratch.path().join("from"))?;
        export_to_members(&fleet[1], Node::EXPORT, &fleet[1].incoming())?;
        fleet.try_wait_for_members(2)?;
        if paths != Paths::Single && !trial.options.is_single_path {
            let has_both = || Some(fleet[1].get("/api/v1/dwcp/peers")?["peers"][0]["paths"].get(1)?.clone());
            fleet[1].try_until("gossip has brought the second address", has_both)?;
        }
        Ok(nodes)
    }

    fn launch(
        trial: &'a Trial<'a>,
        build: &Build,
        settings: impl Fn(&Network, usize) -> Value,
    ) -> Result<Self> {
        let network = Network::start(&trial.links)?;
        let directory = trial.scratch.fresh("nodes")?;
        let setup = |name, end: usize, namespace: &Namespace| {
            let common = json!({
                "dataplane": {"workers": 1},
                // The nodes share one cgroup, so each node's eBPF programs would also run for the other's packets.
                "ebpf": {"enabled": false},
                "monitoring": {"log_level": trial.options.log_level.as_deref().unwrap_or("info")},
            });
            let setup = Setup::new(name, &directory.join(name)).on(build.host().in_network(namespace));
            setup.with(&common).with(&settings(&network, end)).with(&trial.options.settings)
        };
        let fleet = Fleet::launch([setup("a", 0, network.sender()), setup("b", 1, network.receiver())])?;
        // The emulator has real-time priority, and would starve a worker that cannot leave its core.
        fleet.iter().try_for_each(|node| unpin(node.supervisor()))?;
        Ok(Self { trial, fleet, network })
    }

    pub(crate) fn send(&self, source: &Path) -> Result<Job> {
        self.submit("transfers", &format!("send {} b:{}/", source.display(), Node::EXPORT))
    }

    /// Submits an order for an entry of the sender's export.
    pub(crate) fn order(&self, name: &str) -> Result<Job> {
        self.submit("orders", &format!("copy a:{0}/{name} b:{0}/", Node::EXPORT))
    }

    fn submit(&self, collection: &str, command: &str) -> Result<Job> {
        let started = Instant::now();
        let created: Value =
            serde_json::from_str(&self.fleet[0].try_ok(&format!("{command} --detach --json"))?)?;
        Ok(Job { route: format!("/api/v1/dwcp/{collection}/{}", created["id"]), started })
    }

    /// Fails if the job has failed or needed a second attempt.
    pub(crate) fn is_done(&self, job: &Job) -> Result<bool> {
        let status = self.fleet[0].get(&job.route).context("the sender does not answer")?;
        let has_failed = ["failed", "partial", "cancelled"].iter().any(|state| status["state"] == *state);
        ensure!(!has_failed, "the job has failed: {status}");
        ensure!(
            status["attempt"].as_u64().is_none_or(|attempt| attempt <= 1),
            "the job needed a second attempt"
        );
        Ok(status["state"] == "done")
    }

    /// Waits for the end of a job and verifies the copy of `source`. Returns the job's time in seconds.
    pub(crate) fn finish(&self, job: &Job, source: &Path) -> Result<f64> {
        wait_until_done(self.trial, || self.is_done(job))?;
        let seconds = job.started.elapsed().as_secs_f64();
        let copy = self.fleet[1].incoming().join(source.file_name().context("the source has no name")?);
        same_trees(source, &copy)?;
        Ok(seconds)
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        if self.trial.options.log_level.is_none() {
            return;
        }
        for node in self.fleet.iter() {
            node.log().lines().for_each(|line| eprintln!("{}: {line}", node.name));
        }
        eprintln!("{}", self.fleet[0].run("path b").output());
    }
}

/// Polls `is_done` until it returns true or fails.
pub(crate) fn wait_until_done(trial: &Trial<'_>, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let wait = Wait::up_to(Duration::from_secs(30 + 4 * trial.options.seconds)).every(POLL_INTERVAL);
    wait.try_until("the job is done", || is_done().map(|is_done| is_done.then_some(())).transpose())?
}

const PORT: u16 = 9_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
