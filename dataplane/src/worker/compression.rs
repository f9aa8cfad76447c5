//! Compresses chunks. In adaptive mode, `hde`'s cost model selects the codec from the path's rate, the data's
//! compressibility and the CPU's speed; otherwise the configuration does.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::Transport;
use dwcp_abi::shm::Algorithm;
use dwcp_abi::wire::hello::{FEATURE_ARCHIVES, FEATURE_REPEATS};
use dwcp_abi::wire::{BlockCodec, CHUNK_BYTES};
use dwcp_hde::{
    Choice, CodecSelector, Conditions, Configured, Decoder, Encoded, Encoder, Limits, Outcome, PathEstimate,
    PreparedDictionary, ProbeBackoff, Resolver,
};

use crate::baselines::DeltaOptions;

/// A worker's codecs.
pub(super) struct Compressor {
    pub(super) limits: Limits,
    encoder: Encoder,
    decoder: Decoder,
    selector: CodecSelector,
    /// The compressibility of objects in flight. It is cleared when it grows too large.
    memories: HashMap<(u64, u64), ProbeBackoff>,
    configured: Option<Choice>,
    adaptive: bool,
    has_portfolio: bool,
    /// Bytes of archives unpacked since this worker was last idle.
    pub(super) unpacked_bytes: usize,
    /// How often to look for a better dictionary; `None` if dictionaries are disabled.
    dictionary_interval: Option<Duration>,
    workers: u16,
    coded: u32,
}

/// A compressed chunk or pack.
#[derive(Debug, Clone, Copy)]
pub(super) struct Compressed {
    pub(super) algorithm: Algorithm,
    /// Length including the block header.
    pub(super) length: usize,
}

impl Compressed {
    /// Returns `None` if the data is better sent uncompressed.
    pub(super) fn of(encoded: Encoded) -> Option<Self> {
        let Encoded { codec, length } = encoded;
        (codec != BlockCodec::Raw).then_some(Self { algorithm: Algorithm::of(codec), length })
    }
}

/// Objects whose compressibility is remembered.
const MEMORIES_MAX: usize = 256;
/// One in this many compressed chunks is timed, for the cost model.
const TIMED_ONE_IN: u32 = 8;

impl Compressor {
    pub(super) fn new(transport: &Transport, workers: u16) -> Self {
        let ratio = u32::from(transport.codec_ratio_min_thousandths).max(1000);
        let Ok(limits) = Limits::new(CHUNK_BYTES, ratio) else {
            unreachable!("a chunk is shorter than the longest block, and the ratio is within its bounds");
        };
        let configured = configured(transport);
        let has_dictionaries = configured.is_some_and(|choice| choice.codec() == BlockCodec::Zstd)
            && transport.dictionary_interval_s > 0;
        let dictionary_interval = Duration::from_secs(u64::from(transport.dictionary_interval_s));
        Self {
            limits,
            encoder: Encoder::new(limits),
            decoder: Decoder::new(limits),
            selector: CodecSelector::new(),
            memories: HashMap::new(),
            configured,
            adaptive: transport.codec_adaptive,
            has_portfolio: transport.delta_portfolio,
            unpacked_bytes: 0,
            dictionary_interval: has_dictionaries.then_some(dictionary_interval),
            workers: workers.max(1),
            coded: 0,
        }
    }

    /// Whether to try compressing chunks on this path.
    pub(super) fn is_enabled(&self, path: PathEstimate) -> bool {
        let Some(choice) = self.configured else { return false };
        !self.adaptive || path.compression_is_worthwhile(choice, self.workers)
    }

    /// The delta methods that are allowed for a chunk on a lane with these features.
    pub(super) fn delta_options(&self, path: PathEstimate, features: u64) -> DeltaOptions {
        let level = match self.configured {
            Some(choice) if !self.adaptive && choice.codec() == BlockCodec::Zstd => choice.level(),
            _ => path.delta_level(),
        };
        let may = |feature| self.has_portfolio && features & feature != 0;
        let (repeats, archives) = (
            may(FEATURE_REPEATS),
            may(FEATURE_ARCHIVES) && path.unpacking_is_worthwhile(self.unpacked_bytes),
        );
        DeltaOptions { level, repeats, archives }
    }

    /// Compresses a chunk of an object into `out`. Returns `None` if it is better sent uncompressed.
    pub(super) fn encode(
        &mut self,
        path: PathEstimate,
        object: (u64, u64),
        plain: &[u8],
        out: &mut [u8],
    ) -> Option<Compressed> {
        let conditions = self.conditions(path)?;
        if self.memories.len() >= MEMORIES_MAX && !self.memories.contains_key(&object) {
            self.memories.clear();
        }
        let memory = self.memories.entry(object).or_default();
        let choice = self.selector.choose(plain, &conditions, memory);
        if choice == Choice::RAW {
            return None;
        }
        self.coded = self.coded.wrapping_add(1);
        let since = self.coded.is_multiple_of(TIMED_ONE_IN).then(Instant::now);
        let encoded = self.encoder.encode(plain, choice, out).ok()?;
        memory.record(choice, encoded);
        if let Some(since) = since {
            let outcome = Outcome {
                plain_length: plain.len(),
                coded_length: encoded.length,
                encode_ns: since.elapsed().as_nanos() as u64,
            };
            let features = self.selector.features(plain, &conditions);
            self.selector.record(choice, &features, outcome);
        }
        Compressed::of(encoded)
    }

    pub(super) const fn dictionary_interval(&self) -> Option<Duration> {
        self.dictionary_interval
    }

    /// Compresses a small pack with a dictionary into `out`. Returns `None` if that does not help.
    pub(super) fn encode_with(
        &mut self,
        dictionary: &PreparedDictionary,
        plain: &[u8],
        out: &mut [u8],
    ) -> Option<Compressed> {
        let coded = Compressed::of(self.encoder.encode_with_dictionary(plain, dictionary, out).ok()?)?;
        Some(Compressed { algorithm: Algorithm::Dictionary, ..coded })
    }

    fn conditions(&self, path: PathEstimate) -> Option<Conditions> {
        let configured = match self.configured? {
            choice if self.adaptive && choice.codec() == BlockCodec::Zstd => Configured::Auto,
            choice => Configured::Fixed(choice),
        };
        let cores_thousandths = if path.at_home { 1000 } else { u32::from(self.workers) * 1000 };
        Some(Conditions { link_bytes_per_s: path.bytes_per_s, cores_thousandths, configured })
    }

    /// Decodes a block of exactly `plain_length` bytes. `known` supplies its baseline or dictionary.
    pub(super) fn decode(
        &mut self,
        block: &[u8],
        plain_length: u32,
        known: &dyn Resolver,
        out: &mut [u8],
    ) -> Result<usize, dwcp_hde::DecodeError> {
        self.decoder.decode_with(block, plain_length, known, out)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime_config::RuntimeConfig;

    const FAST: PathEstimate = PathEstimate { bytes_per_s: Some(2_000_000_000), ..UNKNOWN_SHORT };
    const SLOW: PathEstimate = PathEstimate { bytes_per_s: Some(10_000_000), ..UNKNOWN_LONG };
    const UNKNOWN_SHORT: PathEstimate =
        PathEstimate { is_long: false, bytes_per_s: None, limit_bytes_per_s: None, at_home: false };
    const UNKNOWN_LONG: PathEstimate = PathEstimate { is_long: true, ..UNKNOWN_SHORT };

    fn compressor(codec: u8, codec_adaptive: bool) -> Compressor {
        let plan = RuntimeConfig::default();
        Compressor::new(&Transport { codec, codec_level: 3, codec_adaptive, ..plan.transport }, 2)
    }

    fn length(compressor: &mut Compressor, path: PathEstimate, plain: &[u8]) -> Option<usize> {
        compressor.encode(path, (1, 1), plain, &mut vec![0; plain.len() + 4096]).map(|coded| coded.length)
    }

    #[test]
    fn adaptive_compression_depends_on_the_path_rate() {
        let adaptive = compressor(3, true);
        let on = [FAST, SLOW, UNKNOWN_SHORT, UNKNOWN_LONG].map(|path| adaptive.is_enabled(path));
        assert_eq!(on, [false, true, false, true]);
        assert!(
            [FAST, SLOW].into_iter().all(|path| compressor(3, false).is_enabled(path)),
            "a fixed codec is always used"
        );
        assert!([FAST, SLOW].into_iter().all(|path| !compressor(0, true).is_enabled(path)));
    }

    #[test]
    fn archives_are_unpacked_below_a_limit_and_for_peers_that_can() {
        let limited = |rate| PathEstimate { limit_bytes_per_s: Some(rate), ..SLOW };
        let options = |compressor: &mut Compressor, path, features| {
            let DeltaOptions { repeats, archives, .. } = compressor.delta_options(path, features);
            (repeats, archives)
        };
        let (auto, all) = (&mut compressor(3, true), FEATURE_REPEATS | FEATURE_ARCHIVES);
        assert_eq!(options(auto, limited(10_000_000), all), (true, true));
        assert_eq!(options(auto, limited(100_000_000), all), (true, false));
        assert_eq!([SLOW, UNKNOWN_SHORT].map(|path| options(auto, path, all).1), [true, false]);
        auto.unpacked_bytes = usize::MAX;
        assert_eq!(options(auto, SLOW, all), (true, false), "the path may be app-limited");
        assert_eq!(options(auto, limited(10_000_000), 0), (false, false), "an older peer");
        let anchors = &mut Compressor::new(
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
            compressor(3, true).conditions(path).unwrap().cores_thousandths
        });
        assert_eq!(cores, [2000, 1000]);
    }

    #[test]
    fn a_slow_path_gets_stronger_compression() {
        let mut compressor = compressor(3, true);
        // Words that repeat in varying order.
        let word = |noise: &[u8]| {
            let number = (u64::from(noise[0]) << 8 | u64::from(noise[1])) % 3000;
            format!("{:x} ", number * number * 7_919).into_bytes()
        };
        let text: Vec<u8> = crate::shared::random_bytes(120_000, 7).chunks(2).flat_map(word).collect();
        let plain = &text[..CHUNK_BYTES as usize / 2];
        let fast = PathEstimate { bytes_per_s: Some(500_000_000), ..SLOW };
        let slow = length(&mut compressor, SLOW, plain).expect("text gets smaller");
        let fast = length(&mut compressor, fast, plain).unwrap_or(plain.len());
        assert!(slow < fast, "{slow} {fast}");
    }
}
