//! The parameters of one direction of a link, and their text form: `rate=1gbit,delay=50ms,loss=0.1%`. Command lines and
//! tests supply them, and `direction` applies them.
use std::path::Path;
use std::str::FromStr;

use crate::delay_trace::{DELAY_NS_MAX, DelayTrace};
use crate::loss::Loss;
use crate::policer::Policing;
use crate::trace::Trace;
use crate::units::{probability, rate_bits_per_s, size_bytes, time_ns};

/// One direction of a link. The default is a wire without limit, delay or loss.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Spec {
    /// Rate of the bottleneck in bits per second, IP headers included; `None` = no bottleneck.
    pub rate_bits_per_s: Option<u64>,
    /// How the rate changes after the emulator has started. If `rate_bits_per_s` is set too, the trace is scaled to
    /// that mean.
    pub trace: Option<Trace>,
    /// Propagation delay after the bottleneck, in nanoseconds.
    pub delay_ns: u64,
    /// An additional delay that changes after the emulator has started. It does not reorder.
    pub delays: Option<DelayTrace>,
    /// A policer in front of the bottleneck.
    pub policing: Option<Policing>,
    /// Maximum extra delay in nanoseconds. It varies slowly and does not reorder.
    pub jitter_ns: u64,
    /// Loss after the bottleneck, so lost segments still consume its capacity.
    pub loss: Loss,
    /// Which segments are held back, so that later ones overtake them.
    pub reorder: Option<Reorder>,
    /// Probability that a segment arrives twice.
    pub duplicate: f64,
    /// The bottleneck's buffer.
    pub buffer: Buffer,
    /// Periods in which all segments are dropped.
    pub outages: Vec<Outage>,
}

/// Segments that are held back.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Reorder {
    /// Probability per segment.
    pub probability: f64,
    /// Extra delay in nanoseconds.
    pub delay_ns: u64,
}

/// The size of a bottleneck's tail-drop buffer.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Buffer {
    /// In bytes.
    Bytes(u64),
    /// In multiples of the bandwidth-delay product.
    RoundTrips(f64),
}

impl Default for Buffer {
    fn default() -> Self {
        Self::RoundTrips(1.0)
    }
}

/// A period in which the link is down, in nanoseconds since the emulator started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// Start time.
    pub start_ns: u64,
    /// Duration.
    pub length_ns: u64,
}

impl Outage {
    pub(crate) fn covers(&self, now_ns: u64) -> bool {
        now_ns >= self.start_ns && now_ns - self.start_ns < self.length_ns
    }
}

/// Why a link specification is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// An item is not `key=value` with a known key.
    #[error("unknown key '{0}'; valid keys with examples: {KEYS}")]
    UnknownKey(String),
    /// A value is invalid.
    #[error("'{0}': expected {1}")]
    Value(String, &'static str),
    /// A trace file is unreadable or invalid.
    #[error("trace {0}: {1}")]
    Trace(String, String),
    /// The specification has too many outages.
    #[error("at most {OUTAGES_MAX} outages")]
    TooManyOutages,
}

impl Spec {
    /// Applies the keys of a text specification, and keeps the values of all other keys.
    pub(crate) fn extend(&mut self, text: &str) -> Result<(), SpecError> {
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (key, value) = part.split_once('=').ok_or_else(|| SpecError::UnknownKey(part.to_owned()))?;
            if key == "trace" {
                self.trace = Some(read_trace(Path::new(value))?);
                continue;
            }
            if key == "delays" {
                self.delays = Some(read_trace(Path::new(value))?);
                continue;
            }
            self.set(key, value).map_err(|expected| match expected {
                UNKNOWN => SpecError::UnknownKey(key.to_owned()),
                expected => SpecError::Value(part.to_owned(), expected),
            })?;
            if self.outages.len() > OUTAGES_MAX {
                return Err(SpecError::TooManyOutages);
            }
        }
        Ok(())
    }

    /// The trace with the rates that the link has.
    #[must_use]
    pub fn scaled_trace(&self) -> Option<Trace> {
        let trace = self.trace.as_ref()?;
        Some(self.rate_bits_per_s.map_or_else(|| trace.clone(), |mean| trace.scaled(mean)))
    }

    /// The buffer size in bytes for this RTT; `None` means unlimited. With a trace, a BDP is that of the mean rate.
    pub(crate) fn buffer_bytes(&self, round_trip_ns: u64) -> Option<u64> {
        let rate_bits_per_s = self.rate_bits_per_s.or(self.trace.as_ref().map(Trace::mean_bits_per_s))?;
        Some(match self.buffer {
            Buffer::Bytes(bytes) => bytes,
            Buffer::RoundTrips(times) => {
                let bytes = times * rate_bits_per_s as f64 / 8.0 * round_trip_ns as f64 / 1e9;
                // A link without delay still has a queue.
                (bytes as u64).max(BUFFER_BYTES_MIN)
            }
        })
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match key {
            "rate" => self.rate_bits_per_s = Some(rate(value).ok_or("a rate of 1kbit to 100gbit")?),
            "police" => self.policing = Some(policing(value)?),
            "delay" => self.delay_ns = delay(value)?,
            "jitter" => self.jitter_ns = delay(value)?,
            "loss" => self.loss = loss(value)?,
            "reorder" => self.reorder = Some(reorder(value)?),
            "duplicate" => self.duplicate = probability(value).ok_or("a percentage")?,
            "buffer" => self.buffer = buffer(value)?,
            "outage" => self.outages.push(outage(value)?),
            _ => return Err(UNKNOWN),
        }
        Ok(())
    }
}

impl FromStr for Spec {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let mut spec = Self::default();
        spec.extend(text)?;
        Ok(spec)
    }
}

/// Reads a [`Trace`] or a [`DelayTrace`] from a file.
///
/// # Errors
/// Fails if the file is unreadable or invalid.
pub fn read_trace<T: FromStr<Err: std::error::Error>>(path: &Path) -> Result<T, SpecError> {
    let invalid =
        |error: &dyn std::error::Error| SpecError::Trace(path.display().to_string(), error.to_string());
    let text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
    text.parse::<T>().map_err(|error| invalid(&error))
}

fn rate(value: &str) -> Option<u64> {
    rate_bits_per_s(value).filter(|rate| (RATE_MIN..=RATE_MAX).contains(rate))
}

fn policing(value: &str) -> Result<Policing, &'static str> {
    let read = || {
        let (sustained, burst) = value.split_once('+')?;
        Some(Policing { rate_bits_per_s: rate(sustained)?, burst_bytes: size_bytes(burst)? })
    };
    read().ok_or("a rate and a burst, such as 20mbit+1mib")
}

fn delay(value: &str) -> Result<u64, &'static str> {
    time_ns(value).filter(|&time| time <= DELAY_NS_MAX).ok_or("a time up to 10s")
}

/// `1%`, `1%x20` (bursts of 20) or `0.1%/10%/0%/50%` (Gilbert-Elliott).
fn loss(value: &str) -> Result<Loss, &'static str> {
    const EXPECTED: &str =
        "1%, bursts as 0.1%x20, or Gilbert-Elliott as TO_BAD%/TO_GOOD%/LOSS_GOOD%/LOSS_BAD%";
    if let Some((share, length)) = value.split_once('x') {
        let length = length.parse().ok().filter(|length| (1..=1_000_000).contains(length));
        let bursts = probability(share).zip(length);
        return bursts.map(|(probability, length)| Loss::Bursts { probability, length }).ok_or(EXPECTED);
    }
    let shares: Option<Vec<f64>> = value.split('/').map(probability).collect();
    match *shares.ok_or(EXPECTED)?.as_slice() {
        [probability] => Ok(Loss::Random { probability }),
        [to_bad, to_good, loss_good, loss_bad] => {
            Ok(Loss::GilbertElliott { to_bad, to_good, loss_good, loss_bad })
        }
        _ => Err(EXPECTED),
    }
}

fn reorder(value: &str) -> Result<Reorder, &'static str> {
    let read = || {
        let (share, held) = value.split_once('@')?;
        Some(Reorder { probability: probability(share)?, delay_ns: delay(held).ok()? })
    };
    read().ok_or("a percentage and a delay, such as 1%@5ms")
}

fn buffer(value: &str) -> Result<Buffer, &'static str> {
    let times = value.strip_suffix("bdp").and_then(|times| times.parse::<f64>().ok());
    let times = times.filter(|times| (0.0..=100.0).contains(times)).map(Buffer::RoundTrips);
    times
        .or_else(|| size_bytes(value).map(Buffer::Bytes))
        .ok_or("a size such as 256kib, or a multiple of the BDP such as 1.5bdp")
}

fn outage(value: &str) -> Result<Outage, &'static str> {
    let read = || {
        let (start, length) = value.split_once('+')?;
        Some(Outage { start_ns: time_ns(start)?, length_ns: time_ns(length)? })
    };
    read().ok_or("a start and a duration, such as 3s+500ms")
}

const KEYS: &str = "rate=1gbit trace=FILE delay=50ms delays=FILE jitter=1ms loss=0.1% reorder=1%@5ms \
                    duplicate=0.1% buffer=1bdp police=20mbit+1mib outage=3s+500ms";
const UNKNOWN: &str = "unknown";
const RATE_MIN: u64 = 1_000;
const RATE_MAX: u64 = 100_000_000_000;
const OUTAGES_MAX: usize = 1_000;
const BUFFER_BYTES_MIN: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Spec {
        text.parse().unwrap()
    }

    #[test]
    fn all_keys_are_parsed() {
        let spec = read(
            "rate=1gbit, delay=50ms,jitter=2ms,loss=0.1%,reorder=1%@5ms,duplicate=2%,buffer=256kib,outage=1s+20ms",
        );
        let expected = Spec {
            rate_bits_per_s: Some(1_000_000_000),
            trace: None,
            delay_ns: 50_000_000,
            delays: None,
            policing: None,
            jitter_ns: 2_000_000,
            loss: Loss::Random { probability: 0.001 },
            reorder: Some(Reorder { probability: 0.01, delay_ns: 5_000_000 }),
            duplicate: 0.02,
            buffer: Buffer::Bytes(262_144),
            outages: vec![Outage { start_ns: 1_000_000_000, length_ns: 20_000_000 }],
        };
        assert_eq!(spec, expected);
        assert_eq!(read(""), Spec::default());
        let policing = Policing { rate_bits_per_s: 20_000_000, burst_bytes: 1 << 20 };
        assert_eq!(read("police=20mbit+1mib").policing, Some(policing));
        assert_eq!(read("loss=0.1%x20").loss, Loss::Bursts { probability: 0.001, length: 20 });
        assert!(matches!(read("loss=1%/10%/0%/50%").loss, Loss::GilbertElliott { .. }));
    }

    #[test]
    fn invalid_specs_are_rejected() {
        assert!(matches!("speed=1".parse::<Spec>(), Err(SpecError::UnknownKey(_))));
        let wrong =
            ["rate=fast", "rate=0bit", "delay=11s", "loss=1", "loss=1%/2%", "loss=1%x0", "reorder=1%"];
        for text in wrong.into_iter().chain(["buffer=much", "outage=1s", "duplicate=200%", "buffer=-1bdp"]) {
            assert!(matches!(text.parse::<Spec>(), Err(SpecError::Value(..))), "{text}");
        }
        assert_eq!("outage=1s+1s,".repeat(1_001).parse::<Spec>(), Err(SpecError::TooManyOutages));
    }

    #[test]
    fn a_trace_is_read_from_a_file_and_scaled_to_the_rate() {
        let path = std::env::temp_dir().join(format!("dwcp-wan-trace-{}", std::process::id()));
        let key = format!("trace={}", path.display());
        std::fs::write(&path, "0 50\n1 150\n2 0\n").unwrap();
        let (plain, scaled) = (read(&key), read(&format!("{key},rate=200mbit")));
        std::fs::remove_file(&path).unwrap();
        let peak = |spec: &Spec| spec.scaled_trace().unwrap().peak_bits_per_s();
        assert_eq!((peak(&plain), plain.buffer_bytes(100_000_000)), (150_000_000, Some(1_250_000)));
        assert_eq!((peak(&scaled), scaled.buffer_bytes(100_000_000)), (300_000_000, Some(2_500_000)));
        assert!(matches!(key.parse::<Spec>(), Err(SpecError::Trace(..))));
    }

    #[test]
    fn buffers_follow_the_link() {
        let spec = read("rate=100mbit,buffer=2bdp");
        assert_eq!(spec.buffer_bytes(100_000_000), Some(2_500_000));
        assert_eq!(read("rate=100mbit,buffer=9kib").buffer_bytes(1), Some(9_216));
        assert_eq!(read("delay=1ms").buffer_bytes(1), None);
    }
}
