//! One emulated link with a sending node at the first end and its peers at the second. All of the sender's traffic passes
//! one bottleneck, which is thus its uplink.
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use dwcp_testkit::Setup;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::bench::payload::same;
use dwcp_wan::{Emulator, LinkSpec, Spec};
use serde_json::{Value, json};

use crate::harness::full_node::FullNode;
use crate::harness::link::{FIRST, SECOND};
use crate::runner::{Build, Runner, Scenario, Stats, concurrently, setting};

/// One row: its link and its nodes.
pub(crate) struct Topology {
    pub(crate) label: String,
    /// The way back has the same delay, and no bottleneck or loss.
    pub(crate) uplink: Spec,
    /// Further sections of the sender's configuration.
    pub(crate) sender_settings: Value,
    pub(crate) peers: &'static [&'static str],
}

/// The running nodes.
pub(crate) struct Network {
    pub(crate) sender: FullNode,
    pub(crate) peers: Vec<FullNode>,
}

impl Topology {
    /// Starts the link and the nodes, runs `work`, and stops them.
    pub(crate) fn run(&self, build: &Build, work: impl FnOnce(&Network) -> Result<Stats>) -> Result<Stats> {
        let home = Scratch::new()?;
        let back = Spec { delay_ns: self.uplink.delay_ns, ..Spec::default() };
        let emulator =
            Emulator::start(&LinkSpec { there: self.uplink.clone(), back, ..LinkSpec::both_ways("")? })?;
        let stats = work(&self.start_nodes(build, home.path(), &emulator)?)?;
        Ok(stats.void(emulator.stop()?.void()))
    }

    fn start_nodes(&self, build: &Build, home: &Path, emulator: &Emulator) -> Result<Network> {
        // Files are sent repeatedly, so deltas are off. eBPF is off because many nodes share the host.
        let common = json!({
            "dataplane": {"workers": 1},
            "ebpf": {"enabled": false},
            "compression": {"enable_delta_encoding": false, "baseline_store_size": 0},
        });
        let start = |name: &'static str, namespace, ip, settings: &Value| {
            FullNode::start_in(
                build,
                namespace,
                ip,
                Setup::new(name, &home.join(name)).with(&common).with(settings),
            )
        };
        let sender = start("sender", emulator.first(), FIRST, &self.sender_settings)?;
        let peers = self.peers.iter().map(|name| start(name, emulator.second(), SECOND, &Value::Null));
        let peers = peers.collect::<Result<Vec<_>>>()?;
        peers.iter().try_for_each(|peer| peer.set_peers(&[(&sender, "")]))?;
        sender.set_peers(&peers.iter().map(|peer| (&**peer, peer.listen())).collect::<Vec<_>>())?;
        Ok(Network { sender, peers })
    }
}

/// Whether a transfer has succeeded. Any other final state is an error, and so is a retry, which would distort the times.
pub(crate) fn is_done(transfer: &Value) -> Result<bool> {
    ensure!(
        transfer["attempt"] == 1,
        "a transfer was interrupted; if the machine is overloaded, lower DWCP_BENCH_LINKS: {transfer}"
    );
    match transfer["state"].as_str() {
        Some("done") => Ok(true),
        Some("partial" | "failed" | "cancelled") | None => bail!("a transfer did not succeed: {transfer}"),
        Some(_) => Ok(false),
    }
}

/// The time since a transfer started, or its duration once it has ended, by the sender's clock.
pub(crate) fn elapsed_s(transfer: &Value) -> Result<f64> {
    transfer["elapsed_seconds"].as_f64().with_context(|| format!("no elapsed_seconds in {transfer}"))
}

/// Compares the peer's copy of `source` with it, and removes the copy.
pub(crate) fn verify(peer: &FullNode, source: &Path) -> Result<()> {
    let copy = peer.incoming().join(source.file_name().context("a source without a name")?);
    same(source, &copy)?;
    Ok(fs::remove_file(copy)?)
}

/// Measures the selected rows, up to `DWCP_BENCH_LINKS` at a time. The number is small because an emulator has real-time
/// priority, so many of them would starve the daemons. The rows share files of `sizes_s` seconds at the mean rate.
pub(crate) fn run_rows(
    runner: &Runner,
    mut rows: Vec<Topology>,
    sizes_s: &[u64],
    measure: impl Fn(&Topology, &Build, &[PathBuf]) -> Result<Stats> + Sync,
) -> Result<()> {
    rows.retain(|row| runner.selects(&row.label));
    if rows.is_empty() {
        return Ok(());
    }
    let scratch = Scratch::new()?;
    let file = |(index, size_s)| scratch.file(&format!("file-{index}"), size_s * mbit_per_s() * 125_000);
    let sources = sizes_s.iter().enumerate().map(file).collect::<Result<Vec<_>>>()?;
    let run = |row: &Topology| {
        runner.measure(Scenario::new(&row.label).dwcp("dwcp", |build| measure(row, build, &sources)))
    };
    concurrently(&rows, setting("DWCP_BENCH_LINKS", 4), |_| 1, run)
        .iter()
        .for_each(|outcome| runner.add(outcome));
    Ok(())
}

/// The mean rate of every uplink.
pub(crate) fn mbit_per_s() -> u64 {
    setting("DWCP_BENCH_MBIT", 20).max(1)
}
