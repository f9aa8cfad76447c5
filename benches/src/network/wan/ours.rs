//! Two DWCP dataplanes at the ends of a link.
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_wan::Emulator;

use super::samples::Sample;
use crate::harness::link::{self, Counted};
use crate::harness::pair::Pair;

/// Sends a file, and then idles for so long that TCP resets its congestion window (RFC 2861).
pub(crate) fn warm_up(pair: &mut Pair, source: &Path) -> Result<()> {
    pair.send(source)?;
    sleep(PAUSE);
    Ok(())
}

/// Times a file or tree of `bytes` from submission to completion.
pub(crate) fn send(
    wan: &Emulator,
    pair: &mut Pair,
    source: &Path,
    bytes: u64,
) -> Result<Counted<Vec<Sample>>> {
    let counted = link::count(wan, || Ok(vec![(bytes, pair.send(source)?.wall_s)]))?;
    if source.is_file() {
        pair.verify(source)?;
    }
    Ok(counted)
}

/// Sends a large file for `seconds`, and samples the bytes that the receiver writes.
pub(crate) fn stream(
    wan: &Emulator,
    pair: &mut Pair,
    source: &Path,
    seconds: u64,
) -> Result<Counted<Vec<Sample>>> {
    let written = pair.bytes_written()?;
    link::count(wan, || {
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
    })
}

const PAUSE: Duration = Duration::from_secs(1);
/// Interval at which the counters are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(5);
