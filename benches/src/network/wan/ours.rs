//! Two DWCP dataplanes at the ends of a link.
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::emulated_link::EmulatedLink;
use dwcp_benches::scratch::{Scratch, same};
use dwcp_benches::wan_pair::WanPair;
use dwcp_wan::Emulator;

use crate::row::Outcome;
use crate::samples;

/// Sends a large file for `seconds` and counts the bytes that the receiver writes. Without an earlier transfer
/// (`before`), the time includes lane setup.
pub(crate) fn stream(
    wan: &EmulatedLink,
    scratch: &Scratch,
    before: Option<&Path>,
    source: &Path,
    seconds: u64,
) -> Result<Outcome> {
    let mut pair = start(wan, scratch)?;
    if let Some(before) = before {
        pair.send(before)?;
        sleep(PAUSE);
    }
    let written = pair.bytes_written()?;
    let (samples, counted) = wan.count(|| {
        let begun = Instant::now();
        pair.begin(source)?;
        let mut samples = vec![(0, 0.0)];
        while samples.last().is_some_and(|&(_, at_s)| at_s < seconds as f64) {
            ensure!(begun.elapsed() < Duration::from_secs(seconds) + TIMEOUT, "the transfer is stalled");
            sleep(POLL_INTERVAL);
            // The counters are published ten times a second, and are exact at that moment. A read that races with an
            // update is retried at the next poll.
            let received = pair.bytes_written().ok().map(|bytes| bytes - written);
            let received = received.filter(|&bytes| samples.last().is_some_and(|&(last, _)| bytes > last));
            samples.extend(received.map(|bytes| (bytes, begun.elapsed().as_secs_f64())));
        }
        Ok(samples)
    })?;
    let outcome = samples::outcome(&samples, counted);
    ensure!(outcome.all.0 > 0, "nothing arrived");
    Ok(outcome)
}

/// Times a file or tree from submission to completion, after a warm-up transfer.
pub(crate) fn send(
    wan: &EmulatedLink,
    scratch: &Scratch,
    warm: &Path,
    source: &Path,
    bytes: u64,
) -> Result<Outcome> {
    let mut pair = start(wan, scratch)?;
    pair.send(warm)?;
    // Long enough for TCP to reset its congestion window after idling (RFC 2861).
    sleep(PAUSE);
    let (taken, counted) = wan.count(|| {
        let begun = Instant::now();
        pair.send(source)?;
        Ok(begun.elapsed().as_secs_f64())
    })?;
    if let (true, Some(name)) = (source.is_file(), source.file_name()) {
        same(source, &pair.export_dir().join(name))?;
    }
    Ok(Outcome { all: (bytes, taken), settled: None, ramp_up_s: None, counted })
}

/// Starts both dataplanes with default settings.
pub(crate) fn start(wan: &EmulatedLink, scratch: &Scratch) -> Result<WanPair> {
    WanPair::start(scratch, wan.first(), wan.second(), Emulator::ADDRESSES[1])
}

const PAUSE: Duration = Duration::from_secs(1);
/// Interval at which the counters are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(5);
