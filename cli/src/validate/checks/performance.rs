//! Checks P1 to P6: baselines of throughput and compression, the error rate, and the latency of the HTTP API.
use std::time::Duration;

use dwcp_compression::{BlockCodec, Choice, Encoder, Limits, encoded_length_max};
use dwcp_config::Algorithm;

use super::milliseconds;
use crate::checks::finding::{Finding, Outcome, fail, skip};
use crate::units;
use crate::validate::facts::{CONCURRENCY, Facts};
use crate::validate::loopback;

pub(in crate::validate) fn throughput(facts: &Facts<'_>) -> Outcome {
    let transfer = facts.loopback.as_ref()?.transfer.as_ref()?;
    let (bytes, seconds) = (transfer.counts.bytes_done, transfer.elapsed_seconds.max(0.001));
    let rate = units::rate((bytes as f64 / seconds) as u64);
    Ok(format!("{rate} for {} over loopback, including connection setup", units::bytes(bytes)))
}

pub(in crate::validate) fn compression(facts: &Facts<'_>) -> Outcome {
    let (stats, config) = (facts.compression.as_ref()?, &facts.config.as_ref()?.compression);
    let baseline = |original: u64, compressed: u64, source: String| {
        let ratio = original as f64 / compressed.max(1) as f64;
        if ratio < RATIO_MIN {
            return Err(fail(
                format!("compression enlarges {source}: the ratio is {ratio:.2}"),
                "dwcp stats compression",
            ));
        }
        Ok(format!("ratio {ratio:.2} ({:.0} % saved) on {source}", (100.0 - 100.0 / ratio).max(0.0)))
    };
    if stats.bytes_original >= SAMPLE_BYTES as u64 {
        let source = format!("the {} that the node has sent", units::bytes(stats.bytes_original));
        return baseline(stats.bytes_original, stats.bytes_compressed, source);
    }
    // A new node has no traffic yet, and it does not compress over loopback.
    let algorithm = if config.enabled { config.algorithm } else { Algorithm::None };
    let length =
        encoded_length(algorithm, config.level.0).map_err(|error| skip(error.to_string(), "dwcp doctor"))?;
    let codec = if config.enabled { &stats.algorithm } else { "none" };
    baseline(SAMPLE_BYTES as u64, length as u64, format!("sample log lines with the codec {codec}"))
}

fn encoded_length(algorithm: Algorithm, level: u8) -> Result<usize, Box<dyn std::error::Error>> {
    let choice = match algorithm {
        Algorithm::None => Choice::RAW,
        Algorithm::Lz4 => Choice::LZ4,
        Algorithm::Snappy => Choice::SNAPPY,
        Algorithm::Zstd => Choice::new(BlockCodec::Zstd, level)?,
        Algorithm::ZstdMax => Choice::new(BlockCodec::Zstd, level.max(19))?,
    };
    let mut encoder = Encoder::new(Limits::new(SAMPLE_BYTES as u32, 1000)?);
    let mut block = vec![0; encoded_length_max(SAMPLE_BYTES)];
    Ok(encoder.encode(&loopback::sample(1, SAMPLE_BYTES), choice, &mut block)?.length)
}

pub(in crate::validate) fn p99(facts: &Facts<'_>) -> Outcome {
    let measured = facts.load.as_ref()?.percentile(99).ok_or_else(no_response)?;
    // The gauge is the upper bound of a bucket, so it may equal the target. It is NaN without requests.
    let reported_ms = facts.metrics.as_ref()?.value("dwcp_latency_p99_ms")?;
    let reported = Duration::try_from_secs_f64(reported_ms.max(0.0) / 1000.0).unwrap_or(Duration::MAX);
    let [load, all, target] = [measured, reported, facts.targets.p99].map(milliseconds);
    let evidence = format!("{load} under load, and at most {all} over five minutes (limit: {target})");
    if measured < facts.targets.p99 && reported <= facts.targets.p99 {
        Ok(evidence)
    } else {
        Err(fail(evidence, SLOW))
    }
}

pub(in crate::validate) fn error_rate(facts: &Facts<'_>) -> Outcome {
    let percent = facts.metrics.as_ref()?.fault_percent()?;
    let evidence =
        format!("{percent:.2} % of the transfers failed in five minutes (limit: {ERROR_PERCENT_MAX} %)");
    if percent < ERROR_PERCENT_MAX {
        Ok(evidence)
    } else {
        Err(fail(evidence, "dwcp transfers --state failed"))
    }
}

pub(in crate::validate) fn health_latency(facts: &Facts<'_>) -> Outcome {
    let (median, target) =
        (facts.idle.as_ref()?.percentile(50).ok_or_else(no_response)?, facts.targets.health_median);
    let evidence = format!("the median is {} (limit: {})", milliseconds(median), milliseconds(target));
    if median < target { Ok(evidence) } else { Err(fail(evidence, SLOW)) }
}

pub(in crate::validate) fn load(facts: &Facts<'_>) -> Outcome {
    let (load, targets) = (facts.load.as_ref()?, &facts.targets);
    let (served, requests, failed) = (load.latencies.len(), targets.requests, load.failed);
    let rate = served as f64 / load.duration.as_secs_f64();
    let evidence = format!(
        "{served} of {requests} requests from {CONCURRENCY} clients served at {rate:.0}/s; {failed} failed"
    );
    if served == requests && load.duration < targets.load_duration {
        Ok(evidence)
    } else {
        Err(fail(evidence, SLOW))
    }
}

fn no_response() -> Finding {
    fail("no request to /health returned 200", "dwcp doctor")
}

const SLOW: &str = "check the CPU load with `dwcp top`, and lower dataplane.workers to leave control a core";
const ERROR_PERCENT_MAX: f64 = 0.1;
/// Incompressible data grows only by a header for each block.
const RATIO_MIN: f64 = 0.95;
const SAMPLE_BYTES: usize = 256 << 10;
