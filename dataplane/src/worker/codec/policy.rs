//! Chooses how a worker encodes data: whether to compress, with which codec, and which delta methods to allow. In
//! adaptive mode, the thresholds of [`PathEstimate`] decide whether to try, and `hde`'s selector and cost model pick
//! the codec from the path's rate, the data's compressibility and the CPU's speed. Otherwise the configuration decides.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::Transport;
use dwcp_abi::wire::BlockCodec;
use dwcp_abi::wire::hello::{FEATURE_ARCHIVES, FEATURE_REPEATS};
use dwcp_engine::PeerId;
use dwcp_hde::selector::{CodecSelector, Conditions, Configured, ObjectState, Outcome};
use dwcp_hde::{Choice, Encoded, Encoder, PathEstimate};

use crate::baselines::DeltaOptions;

/// The only owner of the codec selector, its cost model and their inputs.
pub(in crate::worker) struct CodecPolicy {
    selector: CodecSelector,
    /// The estimate of the path to each peer.
    paths: HashMap<PeerId, PathEstimate>,
    /// The compressibility of objects in flight. It is cleared when it grows too large.
    objects: HashMap<ObjectKey, ObjectState>,
    configured: Option<Choice>,
    is_adaptive: bool,
    has_portfolio: bool,
    /// How often to look for a better dictionary; `None` if dictionaries are disabled.
    dictionary_interval: Option<Duration>,
    workers: u16,
    /// Bytes of archives unpacked since this worker was last idle.
    unpacked_bytes: usize,
}

/// Identifies data whose blocks are likely to be equally compressible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ObjectKey {
    pub(super) job: u64,
    pub(super) object: u64,
}

impl ObjectKey {
    /// All packs of a job count as one object.
    pub(super) const fn packs_of(job: u64) -> Self {
        Self { job, object: u64::MAX }
    }
}

impl CodecPolicy {
    pub(super) fn new(transport: &Transport, workers: u16) -> Self {
        let configured = configured(transport);
        let has_dictionaries = configured.is_some_and(|choice| choice.codec() == BlockCodec::Zstd)
            && transport.dictionary_interval_s > 0;
        let dictionary_interval = Duration::from_secs(u64::from(transport.dictionary_interval_s));
        Self {
            selector: CodecSelector::new(),
            paths: HashMap::new(),
            objects: HashMap::new(),
            configured,
            is_adaptive: transport.codec_adaptive,
            has_portfolio: transport.delta_portfolio,
            dictionary_interval: has_dictionaries.then_some(dictionary_interval),
            workers: workers.max(1),
            unpacked_bytes: 0,
        }
    }

    /// Applies a new configuration. The path estimates and the selector's measurements are kept.
    pub(super) fn configure(&mut self, transport: &Transport, workers: u16) {
        let previous = std::mem::replace(self, Self::new(transport, workers));
        (self.selector, self.paths, self.objects) = (previous.selector, previous.paths, previous.objects);
    }

    pub(in crate::worker) fn set_path(&mut self, peer: PeerId, estimate: PathEstimate) {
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

    /// Selects a codec for a block, encodes it into `out`, and feeds the result back into the selection. Returns `None`
    /// if no codec was tried.
    pub(super) fn encode(
        &mut self,
        encoder: &mut Encoder,
        path: PathEstimate,
        object: ObjectKey,
        plain: &[u8],
        out: &mut [u8],
    ) -> Option<Encoded> {
        let conditions = self.conditions(path)?;
        if self.objects.len() >= OBJECTS_MAX && !self.objects.contains_key(&object) {
            self.objects.clear();
        }
        let state = self.objects.entry(object).or_default();
        let decision = self.selector.choose(plain, &conditions, state);
        if decision.choice == Choice::RAW {
            return None;
        }
        let since = Instant::now();
        let encoded = encoder.encode(plain, decision.choice, out).ok()?;
        self.selector.record(
            &decision,
            state,
            &Outcome::new(decision.choice, plain.len(), encoded, since.elapsed()),
        );
        Some(encoded)
    }

    /// The delta methods that are allowed for a chunk on a lane with these features.
    pub(super) fn delta_options(&self, path: PathEstimate, features: u64) -> DeltaOptions {
        let level = match self.configured {
            Some(choice) if !self.is_adaptive && choice.codec() == BlockCodec::Zstd => choice.level(),
            _ => path.delta_level(),
        };
        let allows = |feature| self.has_portfolio && features & feature != 0;
        let archives = allows(FEATURE_ARCHIVES) && path.unpacking_is_worthwhile(self.unpacked_bytes);
        DeltaOptions { level, repeats: allows(FEATURE_REPEATS), archives }
    }

    pub(super) fn record_delta(&mut self, delta: Encoded, plain_length: usize) {
        if delta.codec == BlockCodec::Archive {
            self.unpacked_bytes = self.unpacked_bytes.saturating_add(plain_length);
        }
    }

    pub(super) const fn dictionary_interval(&self) -> Option<Duration> {
        self.dictionary_interval
    }

    fn conditions(&self, path: PathEstimate) -> Option<Conditions> {
        let configured = match self.configured? {
            choice if self.is_adaptive && choice.codec() == BlockCodec::Zstd => Configured::Auto,
            choice => Configured::Fixed(choice),
        };
        let cores_thousandths = if path.at_home { 1000 } else { u32::from(self.workers) * 1000 };
        Some(Conditions { link_bytes_per_s: path.bytes_per_s, cores_thousandths, configured })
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

/// Limit on objects whose compressibility is remembered.
const OBJECTS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::CHUNK_BYTES;

    use super::*;
    use crate::runtime_config::RuntimeConfig;

    const FAST: PathEstimate = PathEstimate { bytes_per_s: Some(2_000_000_000), ..UNKNOWN_SHORT };
    const SLOW: PathEstimate = PathEstimate { bytes_per_s: Some(10_000_000), ..UNKNOWN_LONG };
    const UNKNOWN_SHORT: PathEstimate =
        PathEstimate { is_long: false, bytes_per_s: None, limit_bytes_per_s: None, at_home: false };
    const UNKNOWN_LONG: PathEstimate = PathEstimate { is_long: true, ..UNKNOWN_SHORT };

    fn policy(codec: u8, codec_adaptive: bool) -> CodecPolicy {
        let config = RuntimeConfig::default();
        CodecPolicy::new(&Transport { codec, codec_level: 3, codec_adaptive, ..config.transport }, 2)
    }

    fn length(policy: &mut CodecPolicy, path: PathEstimate, plain: &[u8]) -> Option<usize> {
        let mut encoder = Encoder::new(super::super::limits(&RuntimeConfig::default().transport));
        let (object, mut out) = (ObjectKey { job: 1, object: 1 }, vec![0; plain.len() + 4096]);
        let encoded = policy.encode(&mut encoder, path, object, plain, &mut out)?;
        (encoded.codec != BlockCodec::Raw).then_some(encoded.length)
    }

    #[test]
    fn adaptive_compression_depends_on_the_path_rate() {
        let adaptive = policy(3, true);
        let on = [FAST, SLOW, UNKNOWN_SHORT, UNKNOWN_LONG].map(|path| adaptive.compresses(path));
        assert_eq!(on, [false, true, false, true]);
        assert!(
            [FAST, SLOW].into_iter().all(|path| policy(3, false).compresses(path)),
            "a fixed codec is always used"
        );
        assert!([FAST, SLOW].into_iter().all(|path| !policy(0, true).compresses(path)));
    }

    #[test]
    fn archives_are_unpacked_below_a_limit_and_for_peers_that_can() {
        let limited = |rate| PathEstimate { limit_bytes_per_s: Some(rate), ..SLOW };
        let options = |policy: &mut CodecPolicy, path, features| {
            let DeltaOptions { repeats, archives, .. } = policy.delta_options(path, features);
            (repeats, archives)
        };
        let (auto, all) = (&mut policy(3, true), FEATURE_REPEATS | FEATURE_ARCHIVES);
        assert_eq!(options(auto, limited(10_000_000), all), (true, true));
        assert_eq!(options(auto, limited(100_000_000), all), (true, false));
        assert_eq!([SLOW, UNKNOWN_SHORT].map(|path| options(auto, path, all).1), [true, false]);
        auto.unpacked_bytes = usize::MAX;
        assert_eq!(options(auto, SLOW, all), (true, false), "the path may be app-limited");
        assert_eq!(options(auto, limited(10_000_000), 0), (false, false), "an older peer");
        let anchors = &mut CodecPolicy::new(
            &Transport { delta_portfolio: false, ..RuntimeConfig::default().transport },
            1,
        );
        assert_eq!(options(anchors, limited(10_000_000), all), (false, false));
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

    #[test]
    fn the_measured_speed_survives_a_new_configuration() {
        let mut policy = policy(3, true);
        length(&mut policy, SLOW, &text());
        let measured = policy.selector.cost_model().clone();
        assert_ne!(&measured, CodecSelector::new().cost_model());
        policy.configure(&RuntimeConfig::default().transport, 4);
        assert_eq!(policy.selector.cost_model(), &measured);
    }

    /// Words that repeat in varying order.
    fn text() -> Vec<u8> {
        let word = |noise: &[u8]| {
            let number = (u64::from(noise[0]) << 8 | u64::from(noise[1])) % 3000;
            format!("{:x} ", number * number * 7_919).into_bytes()
        };
        let mut text: Vec<u8> = crate::shared::random_bytes(120_000, 7).chunks(2).flat_map(word).collect();
        text.truncate(CHUNK_BYTES as usize / 2);
        text
    }

    #[test]
    fn a_slow_path_gets_stronger_compression() {
        let (mut policy, plain) = (policy(3, true), &text());
        let fast = PathEstimate { bytes_per_s: Some(500_000_000), ..SLOW };
        let slow = length(&mut policy, SLOW, plain).expect("text gets smaller");
        let fast = length(&mut policy, fast, plain).unwrap_or(plain.len());
        assert!(slow < fast, "{slow} {fast}");
    }
}
