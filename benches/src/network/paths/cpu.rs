//! The rows on CPU time: an order against a transfer, and an encrypted transfer against the plain reference program.
use std::sync::OnceLock;

use anyhow::{Context as _, Result};
use dwcp_benches::blocking_copy;
use dwcp_benches::loopback_pair::Pair;
use dwcp_benches::measure::{Cost, family_cpu_s, median};
use dwcp_benches::node::{Cipher, NodeConfig};

use crate::nodes::{Job, Nodes, Paths, wait_until_done};
use crate::throughput::large_file;
use crate::{Outcome, Trial};

/// The speed of an order, divided by that of a transfer.
pub(crate) fn order_speed(trial: &Trial<'_>) -> Result<Outcome> {
    let [order, transfer] = order_and_transfer(trial)?.map(|cost| cost.wall_s);
    Ok(Outcome {
        value: transfer / order,
        details: format!("order: {order:.2} s; transfer: {transfer:.2} s"),
    })
}

/// The CPU time of both nodes for an order, divided by that for a transfer.
pub(crate) fn order_cpu(trial: &Trial<'_>) -> Result<Outcome> {
    let [order, transfer] = order_and_transfer(trial)?.map(|cost| cost.cpu_s);
    Ok(Outcome {
        value: order / transfer,
        details: format!("order: {order:.2} s; transfer: {transfer:.2} s"),
    })
}

/// The CPU time of an encrypted GiB over loopback, divided by that of the plain program, as in `bench file`.
pub(crate) fn encrypted_cpu(trial: &Trial<'_>) -> Result<Outcome> {
    let scratch = &trial.scratch;
    let source = scratch.file("source", FILE_BYTES)?;
    scratch.keep_free(2 * FILE_BYTES + (512 << 20))?;
    let mut ratios = Vec::new();
    let mut details = Vec::new();
    for _ in 0..ROUNDS {
        let destination = scratch.fresh("to")?;
        scratch.warm_free(FILE_BYTES)?;
        let plain = blocking_copy::copy(&source, &destination, FILE_BYTES)?
            .context("the plain program did not run")?;
        scratch.fresh("to")?;
        let config = NodeConfig { workers: 1, lanes: 1, cipher: Cipher::Tls };
        let ours = Pair::measure_file(&dwcp_benches::node::binary()?, scratch, config, &source)?;
        ratios.push(ours.cpu_s / plain.cpu_s);
        details.push(format!("{:.2} s over {:.2} s", ours.cpu_s, plain.cpu_s));
    }
    Ok(Outcome { value: median(ratios), details: format!("median of {}", details.join(", ")) })
}

/// Sends the same file by an order and by a transfer, each between new nodes. The two rows have the same link,
/// so they share the result.
fn order_and_transfer(trial: &Trial<'_>) -> Result<[Cost; 2]> {
    static MEASURED: OnceLock<[Cost; 2]> = OnceLock::new();
    if let Some(costs) = MEASURED.get() {
        return Ok(*costs);
    }
    let bytes = trial.bytes_in(0, trial.options.seconds);
    let source = large_file(trial, bytes)?;
    let measure = |submit: &dyn Fn(&Nodes<'_>) -> Result<Job>| -> Result<Cost> {
        let nodes = Nodes::members(trial, &trial.scratch.path().join("from"), Paths::Single)?;
        trial.scratch.warm_free(bytes)?;
        let total_cpu_s = || nodes.fleet.iter().map(|node| family_cpu_s(node.supervisor())).sum::<f64>();
        let before_s = total_cpu_s();
        let job = submit(&nodes)?;
        wait_until_done(trial, || nodes.is_done(&job))?;
        // The sender goes on to store a baseline while `finish` verifies the copy.
        let cpu_s = total_cpu_s() - before_s;
        Ok(Cost { wall_s: nodes.finish(&job, &source)?, cpu_s, bytes })
    };
    let order = measure(&|nodes| nodes.order("file"))?;
    let transfer = measure(&|nodes| nodes.send(&source))?;
    Ok(*MEASURED.get_or_init(|| [order, transfer]))
}

const FILE_BYTES: u64 = 1 << 30;
const ROUNDS: usize = 3;
