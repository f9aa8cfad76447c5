//! The `step` case: a new node sends one file over a steady link, whose rate halves after half a minute. It measures the
//! width of the ETA's interval before that step, and the ETA's error after it.
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_wan::Spec;
use serde_json::Value;

use super::network::{Network, Topology, elapsed_s, is_done, mbit_per_s, run_rows, verify};
use super::scores::Sample;
use crate::runner::{Runner, Stats, Target, at_most, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    runner.table("The ETA around a step, relative to the time left");
    let row = |rtt_ms: u64| -> Result<Topology> {
        let mut uplink: Spec = format!("rate={}kbit,delay={}ms", mbit_per_s() * 500, rtt_ms / 2).parse()?;
        // The trace is so long that its mean is the rate after the step.
        uplink.trace = Some(format!("0 2\n{} 1\n1000000 1\n", STEP.as_secs()).parse()?);
        Ok(Topology {
            label: format!("step {rtt_ms}ms"),
            uplink,
            sender_settings: Value::Null,
            peers: &["peer"],
        })
    };
    run_rows(runner, vec![row(40)?, row(2)?], &[SIZE_S], |row, build, sources| {
        let step = Instant::now() + STEP;
        row.run(build, |network| send(network, &sources[0], step))
    })
}

fn send(network: &Network, source: &Path, step: Instant) -> Result<Stats> {
    let peer = &network.peers[0];
    let id = network.sender.submit(peer.name, source, 0)?;
    sleep(STEADY);
    let steady = network.sender.transfer(id)?;
    ensure!(Instant::now() < step, "the nodes took too long to start");
    sleep((step + AFTER_STEP).saturating_duration_since(Instant::now()));
    let halved = network.sender.transfer(id)?;
    let duration_s = loop {
        ensure!(step.elapsed() < TRANSFER_TIMEOUT, "the transfer took more than {TRANSFER_TIMEOUT:?}");
        sleep(Duration::from_millis(500));
        let transfer = network.sender.transfer(id)?;
        if is_done(&transfer)? {
            break elapsed_s(&transfer)?;
        }
    };
    verify(peer, source)?;
    let true_s = duration_s - elapsed_s(&halved)?;
    // The first ETA cannot foresee the step, so its width is compared with its own median.
    let steady = Sample::new(&steady, 0.0).eta.context("no ETA on the steady link")?;
    let halved = Sample::new(&halved, true_s).eta.context("no ETA after the step")?;
    let width = stat("width after 20 s", (steady.high_s - steady.low_s) / steady.median_s).target(FLOOR);
    Ok(width.and("error 10 s after the step", (halved.median_s - true_s).abs() / true_s).target(FLOOR))
}

/// The size of the file, in seconds at the first rate.
const SIZE_S: u64 = 70;
const STEADY: Duration = Duration::from_secs(20);
/// From the start of the link.
const STEP: Duration = Duration::from_secs(30);
const AFTER_STEP: Duration = Duration::from_secs(10);
const FLOOR: Target = at_most(0.15).required();
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
