//! The runs that measure the speed or the CPU time of two nodes or of iperf3, and their sources.
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::thread::sleep;

use anyhow::{Result, ensure};
use dwcp_testkit::Need;
use dwcp_wan::BlackHole;

use super::Trial;
use super::network::Network;
use super::nodes::{Job, Nodes, Paths, wait_until_done};
use crate::harness::competing_flow::HEAD_START;
use crate::harness::iperf3::Iperf3;
use crate::harness::link::PAYLOAD_SHARE;
use crate::harness::measure::{Cost, family_cpu_s};
use crate::runner::{Build, Stats, require, stat};

/// A transfer's goodput as a share of the rates of its paths.
pub(crate) fn share(trial: &Trial<'_>, build: &Build, paths: Paths) -> Result<Stats> {
    let bytes =
        if paths == Paths::Single { trial.bytes_in(0, trial.options.seconds) } else { bytes_of_both(trial) };
    let source = large_file(trial, bytes)?;
    let nodes = Nodes::peers(trial, build, paths)?;
    let seconds = nodes.finish(&nodes.send(&source)?, &source)?;
    Ok(stat("share", trial.options.seconds as f64 / seconds).note(nodes.network.summary()))
}

pub(crate) fn share_of_order(trial: &Trial<'_>, build: &Build) -> Result<Stats> {
    let source = large_file(trial, bytes_of_both(trial))?;
    let nodes = Nodes::members(trial, build, Paths::Addresses)?;
    let seconds = nodes.finish(&nodes.order("file")?, &source)?;
    Ok(stat("share", trial.options.seconds as f64 / seconds).note(nodes.network.summary()))
}

pub(crate) fn share_of_mptcp(trial: &Trial<'_>) -> Result<Stats> {
    require(Need::Program("mptcpize"))?;
    let network = Network::start(&trial.links)?;
    network.enable_mptcp()?;
    let (bytes, seconds) = Iperf3::Multipath.run(&network.links[0], trial.options.seconds)?;
    let rate = trial.bytes_in(0, 1) + trial.bytes_in(1, 1);
    Ok(stat("share", bytes as f64 / seconds / rate as f64).note(network.summary()))
}

/// Times a transfer. It also gets a path on the second link if a state is given for that link.
pub(crate) fn transfer(
    trial: &Trial<'_>,
    build: &Build,
    source: &Path,
    second_link: Option<BlackHole>,
) -> Result<Stats> {
    let nodes = Nodes::peers(trial, build, second_link.map_or(Paths::Single, |_| Paths::Addresses))?;
    nodes.network.links[1].set_black_hole(second_link.unwrap_or(BlackHole::Off));
    Ok(stat("s", nodes.finish(&nodes.send(source)?, source)?).note(nodes.network.summary()))
}

pub(crate) fn tuned_iperf3(trial: &Trial<'_>, delivered: &Cell<Option<u64>>) -> Result<Stats> {
    let network = Network::start(&trial.links)?;
    let (bytes, seconds) = Iperf3::Tuned.run(&network.links[0], trial.options.seconds)?;
    delivered.set(Some(bytes));
    Ok(stat("s", seconds).note(network.summary()))
}

/// The share of the first link that a transfer takes from a CUBIC flow.
pub(crate) fn beside_cubic(trial: &Trial<'_>, build: &Build, paths: Paths) -> Result<Stats> {
    let seconds = 2 * trial.options.seconds;
    let source = large_file(trial, trial.bytes_in(0, seconds + 2 * HEAD_START.as_secs()))?;
    let nodes = Nodes::peers(trial, build, paths)?;
    let job = nodes.send(&source)?;
    sleep(HEAD_START);
    let (competing_bytes, competing_seconds) = Iperf3::Cubic.run(&nodes.network.links[0], seconds)?;
    ensure!(!nodes.is_done(&job)?, "the transfer ended before the competing flow");
    let capacity = trial.bytes_in(0, 1) as f64 * PAYLOAD_SHARE;
    Ok(stat("share", 1.0 - competing_bytes as f64 / competing_seconds / capacity))
}

/// The time of a job between new members, and the CPU time of both.
pub(crate) fn cost(
    trial: &Trial<'_>,
    build: &Build,
    submit: fn(&Nodes<'_>, &Path) -> Result<Job>,
) -> Result<Stats> {
    let bytes = trial.bytes_in(0, trial.options.seconds);
    let source = large_file(trial, bytes)?;
    let nodes = Nodes::members(trial, build, Paths::Single)?;
    trial.scratch.warm_free(bytes)?;
    let total_cpu_s = || nodes.fleet.iter().map(|node| family_cpu_s(node.supervisor())).sum::<f64>();
    let before_s = total_cpu_s();
    let job = submit(&nodes, &source)?;
    wait_until_done(trial, || nodes.is_done(&job))?;
    // The sender goes on to store a baseline while `finish` verifies the copy.
    let cpu_s = total_cpu_s() - before_s;
    Ok(Cost { wall_s: nodes.finish(&job, &source)?, cpu_s }.stats(bytes))
}

/// Creates an incompressible source, and prepares the memory for its copy.
pub(crate) fn large_file(trial: &Trial<'_>, bytes: u64) -> Result<PathBuf> {
    let source = trial.scratch.file("from/file", bytes)?;
    trial.scratch.keep_free(bytes).map(|()| source)
}

/// A file that the first link carries in half of the row's time.
pub(crate) fn half_file(trial: &Trial<'_>) -> Result<PathBuf> {
    large_file(trial, trial.bytes_in(0, trial.options.seconds) / 2)
}

pub(crate) fn small_files(trial: &Trial<'_>) -> Result<PathBuf> {
    const BYTES_MEAN: u64 = 8_192;
    let files = trial.bytes_in(0, trial.options.seconds) / 4 / BYTES_MEAN;
    let (source, bytes) = trial.scratch.tree("tree", files, BYTES_MEAN)?;
    trial.scratch.keep_free(2 * bytes).map(|()| source)
}

fn bytes_of_both(trial: &Trial<'_>) -> u64 {
    trial.bytes_in(0, trial.options.seconds) + trial.bytes_in(1, trial.options.seconds)
}
