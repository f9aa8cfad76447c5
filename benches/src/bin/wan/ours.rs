//! Two DWCP dataplanes at the ends of a link.
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::far::FarPair;
use dwcp_benches::road::Road;
use dwcp_benches::scratch::{Scratch, same};
use dwcp_wan::Emulator;

use crate::looks;
use crate::row::Outcome;

/// Sends a large file for `seconds` and counts the bytes that the receiver writes. Without an earlier transfer
/// (`before`), the time includes lane setup.
pub(crate) fn stream(
    road: &Road,
    scratch: &Scratch,
    before: Option<&Path>,
    (source, seconds): (&Path, u64),
) -> Result<Outcome> {
    let mut pair = start(road, scratch)?;
    if let Some(before) = before {
        pair.send(before)?;
        sleep(PAUSE);
    }
    let written = pair.bytes_written()?;
    let (looks, counted) = road.count(|| {
        let begun = Instant::now();
        pair.begin(source)?;
        let mut looks = vec![(0, 0.0)];
        while looks.last().is_some_and(|&(_, at_s)| at_s < seconds as f64) {
            ensure!(begun.elapsed() < Duration::from_secs(seconds) + TIMEOUT, "the transfer is stalled");
            sleep(POLL_INTERVAL);
            // The counters are published ten times a second, and are exact at that moment. A read that races with an
            // update is retried at the next poll.
            let received = pair.bytes_written().ok().map(|bytes| bytes - written);
            let received = received.filter(|&bytes| looks.last().is_some_and(|&(last, _)| bytes > last));
            looks.extend(received.map(|bytes| (bytes, begun.elapsed().as_secs_f64())));
        }
        Ok(looks)
    })?;
    let outcome = looks::outcome(&looks, counted);
    ensure!(outcome.all.0 > 0, "nothing arrived");
    Ok(outcome)
}

/// Times a file or tree from submission to completion, after a warm-up transfer.
pub(crate) fn send(
    road: &Road,
    scratch: &Scratch,
    warm: &Path,
    (source, bytes): (&Path, u64),
) -> Result<Outcome> {
    let mut pair = start(road, scratch)?;
    pair.send(warm)?;
    // Long enough for TCP to reset its congestion window after idling (RFC 2861).
    sleep(PAUSE);
    let (taken, counted) = road.count(|| {
        let begun = Instant::now();
        pair.send(source)?;
        Ok(begun.elapsed().as_secs_f64())
    })?;
    if let (true, Some(name)) = (source.is_file(), source.file_name()) {
        same(source, &pair.arrived().join(name))?;
    }
    Ok(Outcome { all: (bytes, taken), settled: None, risen_s: None, counted })
}

/// Starts both dataplanes with default settings.
pub(crate) fn start(road: &Road, scratch: &Scratch) -> Result<FarPair> {
    FarPair::start(scratch, (road.first(), road.second()), Emulator::ADDRESSES[1])
}

const PAUSE: Duration = Duration::from_secs(1);
/// Interval at which the counters are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(5);
