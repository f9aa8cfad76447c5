//! One emulated link with a sending node at the first end and its peers at the second. All of the sender's traffic passes
//! one bottleneck, which is thus its uplink.
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use dwcp_benches::emulated_link::{FIRST, SECOND};
use dwcp_benches::full_node::FullNode;
use dwcp_benches::scratch::same;
use dwcp_benches::setting;
use dwcp_testkit::Setup;
use dwcp_wan::{Emulator, LinkSpec, Spec};
use serde_json::{Value, json};

/// What to start.
pub(crate) struct Topology<'a> {
    pub(crate) home: PathBuf,
    /// The way back has the same delay, and no bottleneck or loss.
    pub(crate) uplink: &'a Spec,
    /// Further sections of the sender's configuration.
    pub(crate) sender_settings: &'a Value,
    pub(crate) peers: &'a [&'static str],
}

/// The running nodes.
pub(crate) struct Network {
    pub(crate) sender: FullNode,
    pub(crate) peers: Vec<FullNode>,
}

/// The result of one run.
pub(crate) struct Measured<T> {
    pub(crate) result: T,
    /// The reason if the emulator did not keep up.
    pub(crate) void: Option<String>,
}

impl Topology<'_> {
    /// Starts the link and the nodes, runs `work`, and stops them.
    pub(crate) fn run<T>(&self, work: impl FnOnce(&Network) -> Result<T>) -> Result<Measured<T>> {
        let back = Spec { delay_ns: self.uplink.delay_ns, ..Spec::default() };
        let emulator =
            Emulator::start(&LinkSpec { there: self.uplink.clone(), back, ..LinkSpec::both_ways("")? })?;
        let result = work(&self.start_nodes(&emulator)?)?;
        Ok(Measured { result, void: emulator.stop()?.void() })
    }

    fn start_nodes(&self, emulator: &Emulator) -> Result<Network> {
        // Files are sent repeatedly, so deltas are off. eBPF is off because many nodes share the host.
        let common = json!({
            "dataplane": {"workers": 1},
            "ebpf": {"enabled": false},
            "compression": {"enable_delta_encoding": false, "baseline_store_size": 0},
        });
        let start = |name: &'static str, namespace, ip, settings: &Value| {
            FullNode::start_in(
                namespace,
                ip,
                Setup::new(name, &self.home.join(name)).with(&common).with(settings),
            )
        };
        let sender = start("sender", emulator.first(), FIRST, self.sender_settings)?;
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

/// Runs `work` for each item, with the item's index, on up to `DWCP_BENCH_LINKS` threads at a time. The number is small
/// because an emulator has real-time priority, so many of them would starve the daemons.
pub(crate) fn concurrently<I: Sync, T: Send>(
    items: &[I],
    work: impl Fn(usize, &I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let (work, mut results) = (&work, Vec::new());
    for batch in items.chunks(setting("DWCP_BENCH_LINKS", 4).max(1) as usize) {
        thread::scope(|scope| -> Result<()> {
            let numbered = (results.len()..).zip(batch);
            let threads: Vec<_> =
                numbered.map(|(index, item)| scope.spawn(move || work(index, item))).collect();
            for thread in threads {
                results.push(thread.join().map_err(|_| anyhow!("a row panicked"))??);
            }
            Ok(())
        })?;
    }
    Ok(results)
}

/// The mean rate of every uplink.
pub(crate) fn mbit_per_s() -> u64 {
    setting("DWCP_BENCH_MBIT", 20).max(1)
}
