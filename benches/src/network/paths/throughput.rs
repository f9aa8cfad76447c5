//! The rows that compare the speed of two nodes with the links' rates, with one path, or with iperf3.
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use dwcp_benches::competing_flow::HEAD_START;
use dwcp_benches::iperf3::Iperf3;
use dwcp_benches::reference_tools::installed;
use dwcp_wan::BlackHole;

use crate::network::Network;
use crate::nodes::{Job, Nodes, Paths};
use crate::{Outcome, Trial};

/// A transfer's goodput as a share of the first link's rate.
pub(crate) fn single(trial: &Trial<'_>) -> Result<Outcome> {
    let source = large_file(trial, trial.bytes_in(0, trial.options.seconds))?;
    Ok(Run::transfer(trial, Paths::Single, &source)?.share(trial))
}

/// A transfer's goodput as a share of the sum of both rates.
pub(crate) fn sum(trial: &Trial<'_>, paths: Paths) -> Result<Outcome> {
    let source = large_file(trial, bytes_of_both(trial))?;
    Ok(Run::transfer(trial, paths, &source)?.share(trial))
}

/// As [`sum`], for an order.
pub(crate) fn sum_of_order(trial: &Trial<'_>) -> Result<Outcome> {
    let source = large_file(trial, bytes_of_both(trial))?;
    let nodes = Nodes::members(trial, &trial.scratch.path().join("from"), Paths::Addresses)?;
    Ok(Run::finish(&nodes, &nodes.order("file")?, &source)?.share(trial))
}

/// As [`sum`], for iperf3 over the kernel's MPTCP.
pub(crate) fn sum_of_mptcp(trial: &Trial<'_>) -> Result<Outcome> {
    ensure!(installed("iperf3"), "iperf3 is not installed");
    let network = Network::start(&trial.links)?;
    network.enable_mptcp()?;
    let (bytes, seconds) = Iperf3::Multipath.run(&network.links[0], trial.options.seconds)?;
    let rate = trial.bytes_in(0, 1) + trial.bytes_in(1, 1);
    Ok(Outcome { value: bytes as f64 / seconds / rate as f64, details: network.summary() })
}

/// The speed of a large file on both paths, divided by that on the first.
pub(crate) fn large_against_first(trial: &Trial<'_>, second_link: BlackHole) -> Result<Outcome> {
    let source = large_file(trial, trial.bytes_in(0, trial.options.seconds) / 2)?;
    against_first(trial, &source, second_link)
}

/// The same for small files.
pub(crate) fn small_against_first(trial: &Trial<'_>) -> Result<Outcome> {
    let files = trial.bytes_in(0, trial.options.seconds) / 4 / SMALL_FILE_BYTES_MEAN;
    let (source, bytes) = trial.scratch.tree("tree", files, SMALL_FILE_BYTES_MEAN)?;
    trial.scratch.keep_free(2 * bytes)?;
    against_first(trial, &source, BlackHole::Off)
}

fn against_first(trial: &Trial<'_>, source: &Path, second_link: BlackHole) -> Result<Outcome> {
    let one = Run::transfer(trial, Paths::Single, source)?;
    let nodes = Nodes::peers(trial, Paths::Addresses)?;
    nodes.network.links[1].set_black_hole(second_link);
    let two = Run::finish(&nodes, &nodes.send(source)?, source)?;
    Ok(Outcome { value: one.seconds / two.seconds, details: format!("two paths: {two}; one: {one}") })
}

/// The speed of a transfer of as many bytes as tuned iperf3 has delivered, divided by iperf3's.
pub(crate) fn against_iperf3(trial: &Trial<'_>) -> Result<Outcome> {
    let network = Network::start(&trial.links)?;
    let (bytes, seconds) = Iperf3::Tuned.run(&network.links[0], trial.options.seconds)?;
    let theirs = Run { seconds, summary: network.summary() };
    drop(network);
    let ours = Run::transfer(trial, Paths::Single, &large_file(trial, bytes)?)?;
    Ok(Outcome { value: theirs.seconds / ours.seconds, details: format!("{ours}; iperf3: {theirs}") })
}

/// The share that two paths take from a CUBIC flow on one link, divided by the share of one path.
pub(crate) fn shared_bottleneck(trial: &Trial<'_>) -> Result<Outcome> {
    let seconds = 2 * trial.options.seconds;
    let source = large_file(trial, trial.bytes_in(0, seconds + 2 * HEAD_START.as_secs()))?;
    let share = |paths| -> Result<f64> {
        let nodes = Nodes::peers(trial, paths)?;
        let link = &nodes.network.links[0];
        let job = nodes.send(&source)?;
        std::thread::sleep(HEAD_START);
        let (competing_bytes, competing_seconds) = Iperf3::Cubic.run(link, seconds)?;
        ensure!(!nodes.is_done(&job)?, "the transfer ended before the competing flow");
        let capacity = trial.bytes_in(0, 1) as f64 * PAYLOAD_SHARE;
        Ok(1.0 - competing_bytes as f64 / competing_seconds / capacity)
    };
    let one = share(Paths::Single)?;
    let two = share(Paths::SharedLink)?;
    Ok(Outcome { value: two / one, details: format!("share of two paths: {two:.2}; of one: {one:.2}") })
}

/// Creates an incompressible source, and prepares the memory for its copy.
pub(crate) fn large_file(trial: &Trial<'_>, bytes: u64) -> Result<PathBuf> {
    trial.scratch.fresh("from")?;
    let source = trial.scratch.file("from/file", bytes)?;
    trial.scratch.keep_free(bytes)?;
    Ok(source)
}

fn bytes_of_both(trial: &Trial<'_>) -> u64 {
    trial.bytes_in(0, trial.options.seconds) + trial.bytes_in(1, trial.options.seconds)
}

/// A finished job.
struct Run {
    seconds: f64,
    summary: String,
}

impl Run {
    fn transfer(trial: &Trial<'_>, paths: Paths, source: &Path) -> Result<Self> {
        let nodes = Nodes::peers(trial, paths)?;
        Self::finish(&nodes, &nodes.send(source)?, source)
    }

    fn finish(nodes: &Nodes<'_>, job: &Job, source: &Path) -> Result<Self> {
        let seconds = nodes.finish(job, source)?;
        Ok(Self { seconds, summary: nodes.network.summary() })
    }

    /// The goodput as a share of the rate for which the source was sized.
    fn share(&self, trial: &Trial<'_>) -> Outcome {
        Outcome { value: trial.options.seconds as f64 / self.seconds, details: self.to_string() }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.2} s, {}", self.seconds, self.summary)
    }
}

const SMALL_FILE_BYTES_MEAN: u64 = 8_192;
/// The rest of a packet is the headers of IPv4 and of TCP with timestamps.
const PAYLOAD_SHARE: f64 = 1448.0 / 1500.0;
