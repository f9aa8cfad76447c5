//! Chooses how a worker encodes data: whether to compress, with which codec, and which delta methods to allow. In
//! adaptive mode, the thresholds of [`PathEstimate`] decide whether to try, and the selector picks the codec within the
//! [`Conditions`] that are defined here. Otherwise the configuration decides.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{PathClassification, Transport};
use dwcp_abi::wire::BlockCodec;
use dwcp_compression::selector::{Conditions, Configured};
use dwcp_compression::{Choice, Encoded, PathEstimate};
use dwcp_engine::PeerId;

use crate::baselines::DeltaOptions;

/// The configuration and the path estimates that choices of encoding depend on.
pub(in crate::worker) struct CodecPolicy {
    /// The estimate of the path to each peer.
    paths: HashMap<PeerId, PathEstimate>,
    /// When each path will have carried the chunks that this worker has encoded for it.
    drained_at: HashMap<PeerId, Instant>,
    /// How quickly each unmeasured path has accepted this worker's chunks.
    intake: HashMap<PeerId, Intake>,
    /// Whether the operator has declared that all paths are local.
    is_datacenter: bool,
    configured: Option<Choice>,
    is_adaptive: bool,
    has_portfolio: bool,
    /// How often to look for a better dictionary; `None` if dictionaries are disabled.
    dictionary_interval: Option<Duration>,
    workers: u16,
    /// Bytes of archives unpacked since this worker was last idle.
    unpacked_bytes: usize,
}

/// The wire bytes of one period. Rate control measures only a path whose lanes have a backlog, which a fast path never has
/// while the encoder is its bottleneck. Such a path shows itself by accepting more than a slow path could buffer.
#[derive(Clone, Copy)]
struct Intake {
    since: Instant,
    bytes: usize,
}

impl CodecPolicy {
    pub(super) fn new(transport: &Transport, workers: u16) -> Self {
        let configured = configured(transport);
        let has_dictionaries = configured.is_some_and(|choice| choice.codec() == BlockCodec::Zstd)
            && transport.dictionary_interval_s > 0;
        let dictionary_interval = Duration::from_secs(u64::from(transport.dictionary_interval_s));
        Self {
            paths: HashMap::new(),
            drained_at: HashMap::new(),
            intake: HashMap::new(),
            is_datacenter: transport.links == PathClassification::Datacenter,
            configured,
            is_adaptive: transport.codec_adaptive,
            has_portfolio: transport.delta_portfolio,
            dictionary_interval: has_dictionaries.then_some(dictionary_interval),
            workers: workers.max(1),
            unpacked_bytes: 0,
        }
    }

    /// Applies a new configuration. The path estimates are kept.
    pub(super) fn configure(&mut self, transport: &Transport, workers: u16) {
        let paths = std::mem::take(&mut self.paths);
        *self = Self { paths, intake: std::mem::take(&mut self.intake), ..Self::new(transport, workers) };
    }

    /// `estimate.seems_fast` says whether the peer has a loopback address.
    pub(in crate::worker) fn set_path(&mut self, peer: PeerId, mut estimate: PathEstimate) {
        // A loopback address may lead to a relay, so a fixed codec turns that assumption off for deltas too.
        let is_declared_fast = self.is_adaptive && (estimate.seems_fast || self.is_datacenter);
        let is_proven_fast = self.intake.get(&peer).is_some_and(|intake| intake.bytes >= FAST_BYTES);
        estimate.seems_fast = is_declared_fast || is_proven_fast;
        // Rate control seeks no bottleneck on a short path. Its peak was measured with a backlog, so that is the limit.
        if !estimate.is_long {
            estimate.limit_bytes_per_s =
                estimate.limit_bytes_per_s.into_iter().chain(estimate.bytes_per_s).min();
        }
        self.paths.insert(peer, estimate);
    }

    pub(super) fn path(&self, peer: PeerId) -> PathEstimate {
        self.paths.get(&peer).copied().unwrap_or_default()
    }

    /// Whether this many cores can compute deltas faster than the path to a peer carries the data. True until the path
    /// has an estimate.
    pub(in crate::worker) fn delta_may_be_worthwhile(&self, peer: PeerId, cores: u16) -> bool {
        self.paths.get(&peer).is_none_or(|path| path.delta_is_worthwhile(cores))
    }

    /// Renews the allowance for unpacking archives, because the worker has no jobs.
    pub(in crate::worker) const fn on_idle(&mut self) {
        self.unpacked_bytes = 0;
    }

    /// Whether to try compressing on this path.
    pub(super) fn compresses(&self, path: PathEstimate) -> bool {
        let Some(choice) = self.configured else { return false };
        !self.is_adaptive || path.compression_is_worthwhile(choice, self.workers)
    }

    /// Adds a chunk or pack to the backlog of the path to a peer. The workers share the path's rate equally.
    pub(in crate::worker) fn record_chunk(&mut self, peer: PeerId, wire_bytes: usize, now: Instant) {
        let path = self.path(peer);
        let Some(rate) = path.bytes_per_s else { return self.record_intake(peer, wire_bytes, now) };
        let senders = if path.at_home { 1 } else { u64::from(self.workers) };
        let duration = Duration::from_nanos(wire_bytes as u64 * senders * 1_000_000 / rate.max(1) * 1000);
        let backlog = (self.backlog(peer, now) + duration).min(BACKLOG_MAX);
        self.drained_at.insert(peer, now + backlog);
    }

    fn record_intake(&mut self, peer: PeerId, wire_bytes: usize, now: Instant) {
        let Some(path) = self.paths.get_mut(&peer).filter(|path| !path.seems_fast) else { return };
        let intake = self.intake.entry(peer).or_insert(Intake { since: now, bytes: 0 });
        if now.saturating_duration_since(intake.since) > FAST_PERIOD {
            *intake = Intake { since: now, bytes: 0 };
        }
        intake.bytes += wire_bytes;
        path.seems_fast = intake.bytes >= FAST_BYTES;
    }

    /// The time that the path to a peer still needs for the chunks that this worker has encoded.
    pub(super) fn backlog(&self, peer: PeerId, now: Instant) -> Duration {
        self.drained_at.get(&peer).map_or(Duration::ZERO, |drained| drained.saturating_duration_since(now))
    }

    /// The delta methods that are allowed for a chunk.
    pub(super) fn delta_options(&self, path: PathEstimate, backlog: Duration) -> DeltaOptions {
        let level = match self.configured {
            Some(choice) if !self.is_adaptive && choice.codec() == BlockCodec::Zstd => choice.level(),
            _ => path.delta_level(backlog),
        };
        let archives = self.has_portfolio && path.unpacking_is_worthwhile(self.unpacked_bytes);
        DeltaOptions { level, repeats: self.has_portfolio, archives }
    }

    /// As [`Self::delta_options`], while lanes wait for the encoder. The measured rate is then that of the encoder and not
    /// that of the path. It would raise the level, which would lower the rate further.
    pub(super) fn quick_delta_options(&self, path: PathEstimate) -> DeltaOptions {
        let is_peak = !path.is_long && path.limit_bytes_per_s == path.bytes_per_s;
        let limit_bytes_per_s = if is_peak { None } else { path.limit_bytes_per_s };
        let level = self.delta_options(PathEstimate { limit_bytes_per_s, ..path }, Duration::ZERO).level;
        DeltaOptions { level, ..self.delta_options(path, Duration::ZERO) }
    }

    pub(super) fn record_delta(&mut self, delta: Encoded, plain_length: usize) {
        if delta.codec == BlockCodec::Archive {
            self.unpacked_bytes = self.unpacked_bytes.saturating_add(plain_length);
        }
    }

    pub(super) const fn dictionary_interval(&self) -> Option<Duration> {
        self.dictionary_interval
    }

    /// The selector's inputs for a path; `None` if compression is off.
    pub(super) fn conditions(&self, path: PathEstimate) -> Option<Conditions> {
        let configured = match self.configured? {
            choice if self.is_adaptive && choice.codec() == BlockCodec::Zstd => Configured::Auto,
            choice => Configured::Fixed(choice),
        };
        let cores_thousandths = if path.at_home { 1000 } else { u32::from(self.workers) * 1000 };
        Some(Conditions { link_bytes_per_s: path.presumed_bytes_per_s(), cores_thousandths, configured })
    }
}

fn configured(transport: &Transport) -> Option<Choice> {
    match transport.codec {
        1 => Some(Choice::LZ4),
        2 => Some(Choice::SNAPPY),
        3 => Some(Choice::new(BlockCodec::Zstd, transport.codec_level).unwrap_or(Choice::ZSTD_3)),
        _ => None,
    }
}

/// A worker's lanes and their sockets hold about half of this.
const FAST_BYTES: usize = 16 << 20;
const FAST_PERIOD: Duration = Duration::from_millis(500);
/// Limits how long a rate estimate that was too low can affect the level.
const BACKLOG_MAX: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::CHUNK_BYTES;

    use dwcp_compression::Encoder;

    use super::super::selection::{ObjectKey, Selection};
    use super::*;
    use crate::runtime_config::RuntimeConfig;

    const FAST: PathEstimate = PathEstimate { bytes_per_s: Some(2_000_000_000), ..UNKNOWN_SHORT };
    const SLOW: PathEstimate = PathEstimate { bytes_per_s: Some(10_000_000), ..UNKNOWN_LONG };
    const UNKNOWN_SHORT: PathEstimate = PathEstimate {
        is_long: false,
        seems_fast: false,
        outruns_encoder: false,
        bytes_per_s: None,
        limit_bytes_per_s: None,
        at_home: false,
    };
    const UNKNOWN_LONG: PathEstimate = PathEstimate { is_long: true, ..UNKNOWN_SHORT };

    fn policy(codec: u8, codec_adaptive: bool) -> CodecPolicy {
        let config = RuntimeConfig::default();
        CodecPolicy::new(&Transport { codec, codec_level: 3, codec_adaptive, ..config.transport }, 2)
    }

    fn length(policy: &CodecPolicy, path: PathEstimate, plain: &[u8]) -> Option<usize> {
        let mut encoder = Encoder::new(super::super::limits(&RuntimeConfig::default().transport));
        let (object, mut out) = (ObjectKey { job: 1, object: 1 }, vec![0; plain.len() + 4096]);
        let encoded =
            Selection::new().encode(&mut encoder, &policy.conditions(path)?, object, plain, &mut out)?;
        (encoded.codec != BlockCodec::Raw).then_some(encoded.length)
    }

    #[test]
    fn adaptive_compression_depends_on_the_path_rate() {
        let adaptive = policy(3, true);
        let on = [FAST, SLOW, UNKNOWN_SHORT, UNKNOWN_LONG].map(|path| adaptive.compresses(path));
        assert_eq!(on, [false, true, true, true]);
        assert!(
            [FAST, SLOW].into_iter().all(|path| policy(3, false).compresses(path)),
            "a fixed codec is always used"
        );
        assert!([FAST, SLOW].into_iter().all(|path| !policy(0, true).compresses(path)));
    }

    #[test]
    fn a_short_path_is_encoded_for_until_it_shows_that_it_is_fast() {
        let mut policy = policy(3, true);
        let start = Instant::now();
        let mut encodes_after = |peer: PeerId, path: PathEstimate, chunk_ms: u64| {
            policy.set_path(peer, path);
            for chunk in 0..64 {
                policy.record_chunk(
                    peer,
                    CHUNK_BYTES as usize,
                    start + Duration::from_millis(chunk * chunk_ms),
                );
            }
            policy.set_path(peer, path);
            [policy.compresses(policy.path(peer)), policy.delta_may_be_worthwhile(peer, 1)]
        };
        assert_eq!(encodes_after(PeerId(1), UNKNOWN_SHORT, 100), [true; 2]);
        assert_eq!(encodes_after(PeerId(2), UNKNOWN_SHORT, 2), [false; 2]);
        assert_eq!(
            encodes_after(PeerId(3), PathEstimate { seems_fast: true, ..UNKNOWN_SHORT }, 100),
            [false; 2]
        );
        // A measured rate overrides every sign.
        let measured = PathEstimate { bytes_per_s: Some(1_000_000), ..UNKNOWN_SHORT };
        assert_eq!(encodes_after(PeerId(2), measured, 2), [true; 2]);
        assert_eq!(policy.path(PeerId(2)).delta_level(Duration::ZERO), 9);
    }

    #[test]
    fn a_slow_encoder_does_not_raise_its_own_level() {
        let (mut policy, peer) = (policy(3, true), PeerId(1));
        policy.set_path(peer, PathEstimate { bytes_per_s: Some(1_000_000), ..UNKNOWN_SHORT });
        assert_eq!(policy.quick_delta_options(policy.path(peer)).level, 3);
        let bottleneck = PathEstimate { limit_bytes_per_s: Some(1_000_000), ..SLOW };
        assert_eq!(policy.quick_delta_options(bottleneck).level, 9);
    }

    #[test]
    fn archives_are_unpacked_below_a_limit() {
        let limited = |rate| PathEstimate { limit_bytes_per_s: Some(rate), ..SLOW };
        let options = |policy: &mut CodecPolicy, path| {
            let DeltaOptions { repeats, archives, .. } = policy.delta_options(path, Duration::ZERO);
            (repeats, archives)
        };
        let auto = &mut policy(3, true);
        assert_eq!(options(auto, limited(10_000_000)), (true, true));
        assert_eq!(options(auto, limited(100_000_000)), (true, false));
        assert_eq!([SLOW, UNKNOWN_SHORT, FAST].map(|path| options(auto, path).1), [true, true, false]);
        auto.unpacked_bytes = usize::MAX;
        assert_eq!(options(auto, SLOW), (true, false), "the path may be app-limited");
        let anchors = &mut CodecPolicy::new(
            &Transport { delta_portfolio: false, ..RuntimeConfig::default().transport },
            1,
        );
        assert_eq!(options(anchors, limited(10_000_000)), (false, false));
    }

    #[test]
    fn the_backlog_grows_only_while_encoding_outpaces_the_path() {
        let (mut policy, peer, start) = (policy(3, true), PeerId(1), Instant::now());
        policy.set_path(peer, PathEstimate { at_home: true, ..SLOW });
        let at = |ms| start + Duration::from_millis(ms);
        (0..100).for_each(|ms| policy.record_chunk(peer, 5_000, at(ms)));
        assert_eq!(policy.backlog(peer, at(100)), Duration::ZERO);
        (100..200).for_each(|ms| policy.record_chunk(peer, 40_000, at(ms)));
        assert_eq!(policy.backlog(peer, at(200)), Duration::from_millis(300));
        assert_eq!(policy.backlog(PeerId(2), at(200)), Duration::ZERO);
        policy.record_chunk(peer, 100_000_000, at(200));
        assert_eq!(policy.backlog(peer, at(200)), BACKLOG_MAX);
    }

    /// A codec that several cores could keep up with would slow down a job that has only one.
    #[test]
    fn a_job_on_its_home_worker_has_one_core() {
        let cores = [false, true].map(|at_home| {
            let path = PathEstimate { at_home, ..SLOW };
            policy(3, true).conditions(path).unwrap().cores_thousandths
        });
        assert_eq!(cores, [2000, 1000]);
    }

    /// Words that repeat in varying order.
    fn text() -> Vec<u8> {
        let word = |noise: &[u8]| {
            let number = (u64::from(noise[0]) << 8 | u64::from(noise[1])) % 3000;
            format!("{:x} ", number * number * 7_919).into_bytes()
        };
        let mut text: Vec<u8> =
            dwcp_testkit::data::random_bytes(120_000, 7).chunks(2).flat_map(word).collect();
        text.truncate(CHUNK_BYTES as usize / 2);
        text
    }

    #[test]
    fn a_path_that_outruns_the_encoder_gets_a_faster_codec_until_it_is_measured() {
        let policy = policy(3, true);
        let plain = &text();
        let is_weaker = |path| {
            let idle = PathEstimate { outruns_encoder: true, ..path };
            length(&policy, idle, plain) > length(&policy, path, plain)
        };
        let measured = PathEstimate { is_long: false, ..SLOW };
        assert_eq!([UNKNOWN_SHORT, UNKNOWN_LONG, measured].map(is_weaker), [true, true, false]);
    }

    #[test]
    fn a_slow_path_gets_stronger_compression() {
        let (policy, plain) = (policy(3, true), &text());
        let fast = PathEstimate { bytes_per_s: Some(500_000_000), ..SLOW };
        let slow = length(&policy, SLOW, plain).expect("text gets smaller");
        let fast = length(&policy, fast, plain).unwrap_or(plain.len());
        assert!(slow < fast, "{slow} {fast}");
    }
}
