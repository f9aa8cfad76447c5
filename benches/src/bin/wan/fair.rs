//! Fairness: the throughput of a plain connection that starts while another flow saturates the link.
use std::path::Path;
use std::thread::sleep;

use anyhow::{Result, ensure};
use dwcp_benches::neighbour::{EARLIER, Neighbour, WATCHED};
use dwcp_benches::road::Road;
use dwcp_benches::scratch::Scratch;
use dwcp_wan::Emulator;

use crate::ours;
use crate::row::Outcome;

/// Competes with another plain connection.
pub(crate) fn beside_another(road: &Road) -> Result<Outcome> {
    let first = Neighbour::begin(road.first(), road.second(), Emulator::ADDRESSES[1], EARLIER + WATCHED)?;
    let outcome = latecomer(road)?;
    first.end()?;
    Ok(outcome)
}

/// Competes with a DWCP transfer that lasts longer than the measurement.
pub(crate) fn beside_ours(road: &Road, scratch: &Scratch, source: &Path) -> Result<Outcome> {
    let mut pair = ours::start(road, scratch)?;
    pair.begin(source)?;
    let outcome = latecomer(road)?;
    ensure!(pair.bytes_written()? > 0, "the DWCP transfer made no progress");
    Ok(outcome)
}

/// Measures a connection that starts later.
fn latecomer(road: &Road) -> Result<Outcome> {
    sleep(EARLIER);
    let (all, counted) =
        road.count(|| Neighbour::begin(road.first(), road.second(), Emulator::ADDRESSES[1], WATCHED)?.end())?;
    Ok(Outcome { all, settled: None, risen_s: None, counted })
}

/// How long the first flow must last.
pub(crate) const SECONDS: u64 = EARLIER.as_secs() + WATCHED.as_secs();
