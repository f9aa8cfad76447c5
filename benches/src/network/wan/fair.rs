//! Fairness: the throughput of a plain connection that starts while another flow saturates the link.
use std::path::Path;
use std::thread::sleep;

use anyhow::{Result, ensure};
use dwcp_benches::competing_flow::{CompetingFlow, HEAD_START, MEASURED_TIME};
use dwcp_benches::emulated_link::EmulatedLink;
use dwcp_benches::scratch::Scratch;
use dwcp_wan::Emulator;

use crate::ours;
use crate::row::Outcome;

/// Competes with another plain connection.
pub(crate) fn against_plain(wan: &EmulatedLink) -> Result<Outcome> {
    let first =
        CompetingFlow::begin(wan.first(), wan.second(), Emulator::ADDRESSES[1], HEAD_START + MEASURED_TIME)?;
    let outcome = late_flow(wan)?;
    first.end()?;
    Ok(outcome)
}

/// Competes with a DWCP transfer that lasts longer than the measurement.
pub(crate) fn against_dwcp(wan: &EmulatedLink, scratch: &Scratch, source: &Path) -> Result<Outcome> {
    let mut pair = ours::start(wan, scratch)?;
    pair.begin(source)?;
    let outcome = late_flow(wan)?;
    ensure!(pair.bytes_written()? > 0, "the DWCP transfer made no progress");
    Ok(outcome)
}

/// Measures a connection that starts later.
fn late_flow(wan: &EmulatedLink) -> Result<Outcome> {
    sleep(HEAD_START);
    let (all, counted) = wan.count(|| {
        CompetingFlow::begin(wan.first(), wan.second(), Emulator::ADDRESSES[1], MEASURED_TIME)?.end()
    })?;
    Ok(Outcome { all, settled: None, ramp_up_s: None, counted })
}

/// How long the first flow must last.
pub(crate) const SECONDS: u64 = HEAD_START.as_secs() + MEASURED_TIME.as_secs();
