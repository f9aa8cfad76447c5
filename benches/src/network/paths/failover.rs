//! The rows that cut a path during a transfer, and the traffic of a standby path. Both read the emulator's counters.
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_wan::{BlackHole, Emulator};

use super::Trial;
use super::nodes::{Nodes, Paths, wait_until_done};
use super::throughput::large_file;
use crate::runner::{Build, Stats, stat};

/// The pause in seconds after the first link starts to drop everything.
pub(crate) fn cut_first_link(trial: &Trial<'_>, build: &Build, paths: Paths) -> Result<Stats> {
    let source = large_file(trial, trial.bytes_in(0, CUT_AFTER_S) + trial.bytes_in(1, 3 * CUT_AFTER_S))?;
    let nodes = Nodes::peers(trial, build, paths)?;
    let [first, second] = &nodes.network.links;
    let job = nodes.send(&source)?;
    wait_until_cut_is_due(trial, first, || nodes.is_done(&job))?;
    first.set_black_hole(BlackHole::All);
    let pause = longest_pause(trial, second, || nodes.is_done(&job))?;
    let seconds = nodes.finish(&job, &source)?;
    Ok(stat("pause s", pause.as_secs_f64()).note(format!("{seconds:.2} s, {}", nodes.network.summary())))
}

/// The bytes per second in both directions of a standby link, including headers, from the start of the nodes until
/// the end of a transfer.
pub(crate) fn standby_traffic(trial: &Trial<'_>, build: &Build) -> Result<Stats> {
    let source = large_file(trial, trial.bytes_in(0, trial.options.seconds))?;
    let nodes = Nodes::peers(trial, build, Paths::Standby)?;
    let seconds = nodes.finish(&nodes.send(&source)?, &source)?;
    let standby = nodes.network.links[1].snapshot();
    let bytes = standby.there.bytes + standby.back.bytes;
    Ok(stat("bytes/s", bytes as f64 / seconds))
}

/// Waits until the first link has carried [`CUT_AFTER_S`] of data.
pub(crate) fn wait_until_cut_is_due(
    trial: &Trial<'_>,
    first: &Emulator,
    mut is_done: impl FnMut() -> Result<bool>,
) -> Result<()> {
    wait_until_done(trial, || {
        ensure!(!is_done()?, "the job ended before the cut");
        Ok(first.snapshot().there.delivered_bytes >= trial.bytes_in(0, CUT_AFTER_S))
    })
}

/// Waits for the end of a job, and returns the longest time in which `link` made no progress. This includes a wait at
/// the end for data that was lost on another path.
pub(crate) fn longest_pause(
    trial: &Trial<'_>,
    link: &Emulator,
    mut is_done: impl FnMut() -> Result<bool>,
) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    let mut last_progress = Instant::now();
    let mut last_bytes = link.snapshot().there.delivered_bytes;
    wait_until_done(trial, || {
        longest = longest.max(last_progress.elapsed());
        let bytes = link.snapshot().there.delivered_bytes;
        if bytes >= last_bytes + PROGRESS_BYTES {
            last_progress = Instant::now();
            last_bytes = bytes;
        }
        is_done()
    })?;
    Ok(longest)
}

pub(crate) const CUT_AFTER_S: u64 = 3;
/// This is more than the handshakes and keepalives of all lanes.
const PROGRESS_BYTES: u64 = 128 << 10;
