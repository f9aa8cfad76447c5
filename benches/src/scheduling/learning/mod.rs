//! `bench learning`: the predictor and the scheduler end to end, with full nodes on emulated links. `eta` scores ETAs
//! on links that follow a trace, `step` on a link whose rate halves, and `deadline` compares the scheduler with fair
//! sharing on a shared uplink. Arguments select the rows whose label contains all of them.
//!
//! The links are slow, so several rows of a case run concurrently, each with its own link and nodes.
mod deadline;
mod eta;
mod network;
mod scores;
mod step;
mod traces;

use anyhow::Result;

use crate::harness::link;
use crate::runner::Runner;

pub(super) fn run(runner: &Runner) -> Result<()> {
    link::require_emulator()?;
    step::run(runner)?;
    eta::run(runner)?;
    deadline::run(runner)
}
