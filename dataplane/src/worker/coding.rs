//! Compression of chunks: what a chunk is coded with is decided by what the path carries, what the data promise, and what
//! a core can do (`hde`'s cost model); by the configuration alone where it says so. Where nothing is known of a path, a long
//! one counts as slow and a short one as fast.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dwcp_abi::link::Transport;
use dwcp_abi::shm::Algorithm;
use dwcp_abi::wire::hello::{FEATURE_ARCHIVES, FEATURE_REPEATS};
use dwcp_abi::wire::{BlockCodec, CHUNK_BYTES};
use dwcp_hde::{
    Choice, Chooser, Conditions, Configured, Decoder, Encoded, Encoder, Known, Limits, ObjectMemory, Outcome,
    PreparedDictionary,
};

use crate::baselines::Ways;

/// A worker's codecs.
pub(super) struct Coding {
    pub(super) limits: Limits,
    encoder: Encoder,
    decoder: Decoder,
    chooser: Chooser,
    /// What is known of objects under way; forgotten when there are many.
    memories: HashMap<(u64, u64), ObjectMemory>,
    configured: Option<Choice>,
    adaptive: bool,
    has_portfolio: bool,
    /// Of archives, since this worker had nothing to do.
    pub(super) unpacked_bytes: usize,
    /// After so long a better dictionary is looked for; none = they are not used.
    dictionary_interval: Option<Duration>,
    workers: u16,
    coded: u32,
}

/// A chunk or pack as a block.
#[derive(Debug, Clone, Copy)]
pub(super) struct Coded {
    pub(super) algorithm: Algorithm,
    /// With its header.
    pub(super) length: usize,
}

impl Coded {
    /// None where it is better sent as it is.
    pub(super) fn of(encoded: Encoded) -> Option<Self> {
        let Encoded { codec, length } = encoded;
        (codec != BlockCodec::Raw).then_some(Self { algorithm: Algorithm::of(codec), length })
    }
}

/// A path to a peer, as far as it is known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Link {
    /// Its round trip is not that of a local network.
    pub(super) is_long: bool,
    /// Most that it was seen to carry lately, all lanes and workers together.
    pub(super) bytes_per_s: Option<u64>,
    /// What it cannot go beyond: where a queue has grown, or what is configured.
    pub(super) limit_bytes_per_s: Option<u64>,
    /// One worker codes and sends all of a job.
    pub(super) at_home: bool,
}

impl Link {
    /// Whether looking for differences to what a peer has takes less time than sending everything would.
    pub(super) fn differences_pay(self, workers: u16) -> bool {
        let found = DELTA_BYTES_PER_S.saturating_mul(u64::from(workers.max(1)));
        self.bytes_per_s.map_or(self.is_long, |carried| carried < found)
    }

    /// The same for unpacking archives. Only a limit tells for sure: a path that is given little for that looks slow. Until
    /// one is found, a long path that was not seen to be fast may be taken `on_trust`.
    fn unpacking_pays(self, on_trust: bool) -> bool {
        let may_be_slow = self.is_long && self.bytes_per_s.is_none_or(|rate| rate < UNPACKED_BYTES_PER_S);
        self.limit_bytes_per_s.map_or(on_trust && may_be_slow, |limit| limit < UNPACKED_BYTES_PER_S)
    }
}

/// In how many bytes a second one core finds differences: measured over version pairs, at Zstandard's third level.
const DELTA_BYTES_PER_S: u64 = 250_000_000;
/// The same between archives, with the map of the former one, is 20 to 30 MB; and some chunks gain nothing.
const UNPACKED_BYTES_PER_S: u64 = 15_000_000;
/// So many are unpacked while a path's rate is searched for. Where it turns out to be fast, that has cost half a second.
const TRUSTED_BYTES: usize = 8 << 20;
/// Objects whose compressibility is remembered.
const MEMORIES_MAX: usize = 256;
/// One in so many coded chunks is timed, for the cost model.
const TIMED_SHARE: u32 = 8;
/// Bytes per second below which differences are worth Zstandard's level 9; level 3 is four times as fast.
const SLOW_BYTES_PER_S: u64 = 12_500_000;

impl Coding {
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
            chooser: Chooser::new(),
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

    /// Whether chunks for this path may become smaller before they are sent.
    pub(super) fn is_on(&self, link: Link) -> bool {
        let Some(choice) = self.configured else { return false };
        if !self.adaptive {
            return true;
        }
        let share = link.bytes_per_s.map(|rate| rate / u64::from(self.workers));
        share.map_or(link.is_long, |share| share < hopeless_from(choice))
    }

    /// The delta methods that are allowed for a chunk on a lane with these features.
    pub(super) fn delta_ways(&self, link: Link, features: u64) -> Ways {
        let level = match self.configured {
            Some(choice) if !self.adaptive && choice.codec() == BlockCodec::Zstd => choice.level(),
            _ if link.bytes_per_s.is_some_and(|rate| rate < SLOW_BYTES_PER_S) => 9,
            _ => 3,
        };
        let may = |feature| self.has_portfolio && features & feature != 0;
        let (repeats, archives) = (
            may(FEATURE_REPEATS),
            may(FEATURE_ARCHIVES) && link.unpacking_pays(self.unpacked_bytes < TRUSTED_BYTES),
        );
        Ways { level, repeats, archives }
    }

    /// Codes a chunk of an object into `out`; none where it is better sent as it is.
    pub(super) fn encode(
        &mut self,
        link: Link,
        object: (u64, u64),
        plain: &[u8],
        out: &mut [u8],
    ) -> Option<Coded> {
        let conditions = self.conditions(link)?;
        if self.memories.len() >= MEMORIES_MAX && !self.memories.contains_key(&object) {
            self.memories.clear();
        }
        let memory = self.memories.entry(object).or_default();
        let choice = self.chooser.choose(plain, &conditions, memory);
        if choice == Choice::RAW {
            return None;
        }
        self.coded = self.coded.wrapping_add(1);
        let since = self.coded.is_multiple_of(TIMED_SHARE).then(Instant::now);
        let encoded = self.encoder.encode(plain, choice, out).ok()?;
        memory.record(choice, encoded);
        if let Some(since) = since {
            let outcome = Outcome {
                plain_length: plain.len(),
                coded_length: encoded.length,
                encode_ns: since.elapsed().as_nanos() as u64,
            };
            let features = self.chooser.features(plain, &conditions);
            self.chooser.record(choice, &features, outcome);
        }
        Coded::of(encoded)
    }

    pub(super) const fn dictionary_interval(&self) -> Option<Duration> {
        self.dictionary_interval
    }

    /// Codes a small pack with a dictionary into `out`; none where that is of no use.
    pub(super) fn encode_with(
        &mut self,
        dictionary: &PreparedDictionary,
        plain: &[u8],
        out: &mut [u8],
    ) -> Option<Coded> {
        let coded = Coded::of(self.encoder.encode_with_dictionary(plain, dictionary, out).ok()?)?;
        Some(Coded { algorithm: Algorithm::Dictionary, ..coded })
    }

    fn conditions(&self, link: Link) -> Option<Conditions> {
        let configured = match self.configured? {
            choice if self.adaptive && choice.codec() == BlockCodec::Zstd => Configured::Auto,
            choice => Configured::Fixed(choice),
        };
        let cores_thousandths = if link.at_home { 1000 } else { u32::from(self.workers) * 1000 };
        Some(Conditions { link_bytes_per_s: link.bytes_per_s, cores_thousandths, configured })
    }

    /// Decodes a block that must have so many plain bytes, and may be made of what is `known`.
    pub(super) fn decode(
        &mut self,
        block: &[u8],
        plain_length: u32,
        known: &dyn Known,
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

/// Bytes per second of a worker's share of a path from which on coding is not even tried: half of what one core encodes
/// at the fastest (measured over version pairs and single objects: LZ4 750 MB/s, Snappy 736, Zstandard's first level 640).
/// Nearer to its own speed a codec could win a little only where data is very compressible.
const fn hopeless_from(choice: Choice) -> u64 {
    match choice.codec() {
        BlockCodec::Lz4 | BlockCodec::Snappy | BlockCodec::Zstd => 370_000_000,
        // The first codes nothing; the others need a baseline and are not configured.
        BlockCodec::Raw
        | BlockCodec::Same
        | BlockCodec::Delta
        | BlockCodec::Reference
        | BlockCodec::Archive => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    const FAST: Link = Link { bytes_per_s: Some(2_000_000_000), ..UNKNOWN_SHORT };
    const SLOW: Link = Link { bytes_per_s: Some(10_000_000), ..UNKNOWN_LONG };
    const UNKNOWN_SHORT: Link =
        Link { is_long: false, bytes_per_s: None, limit_bytes_per_s: None, at_home: false };
    const UNKNOWN_LONG: Link = Link { is_long: true, ..UNKNOWN_SHORT };

    fn coding(codec: u8, codec_adaptive: bool) -> Coding {
        let plan = Plan::default();
        Coding::new(&Transport { codec, codec_level: 3, codec_adaptive, ..plan.transport }, 2)
    }

    fn length(coding: &mut Coding, link: Link, plain: &[u8]) -> Option<usize> {
        coding.encode(link, (1, 1), plain, &mut vec![0; plain.len() + 4096]).map(|coded| coded.length)
    }

    #[test]
    fn what_the_path_carries_decides() {
        let adaptive = coding(3, true);
        let on = [FAST, SLOW, UNKNOWN_SHORT, UNKNOWN_LONG].map(|link| adaptive.is_on(link));
        assert_eq!(on, [false, true, false, true]);
        assert!(
            [FAST, SLOW].into_iter().all(|link| coding(3, false).is_on(link)),
            "as the configuration says"
        );
        assert!([FAST, SLOW].into_iter().all(|link| !coding(0, true).is_on(link)));
    }

    #[test]
    fn archives_are_unpacked_below_a_limit_and_for_peers_that_can() {
        let limited = |rate| Link { limit_bytes_per_s: Some(rate), ..SLOW };
        let ways = |coding: &mut Coding, link, features| {
            let Ways { repeats, archives, .. } = coding.delta_ways(link, features);
            (repeats, archives)
        };
        let (auto, all) = (&mut coding(3, true), FEATURE_REPEATS | FEATURE_ARCHIVES);
        assert_eq!(ways(auto, limited(10_000_000), all), (true, true));
        assert_eq!(ways(auto, limited(100_000_000), all), (true, false));
        assert_eq!([SLOW, UNKNOWN_SHORT].map(|link| ways(auto, link, all).1), [true, false]);
        auto.unpacked_bytes = TRUSTED_BYTES;
        assert_eq!(ways(auto, SLOW, all), (true, false), "it may have been given little");
        assert_eq!(ways(auto, limited(10_000_000), 0), (false, false), "a peer of a former version");
        let anchors = &mut Coding::new(&Transport { delta_portfolio: false, ..Plan::default().transport }, 1);
        assert_eq!(ways(anchors, limited(10_000_000), all), (false, false));
    }

    /// What many cores could code in time would hold up a job that has one.
    #[test]
    fn a_job_that_stays_at_home_has_one_core() {
        let cores = [false, true].map(|at_home| {
            let link = Link { at_home, ..SLOW };
            coding(3, true).conditions(link).unwrap().cores_thousandths
        });
        assert_eq!(cores, [2000, 1000]);
    }

    #[test]
    fn a_slow_path_is_worth_more_time() {
        let mut coding = coding(3, true);
        // Words that come again in ever other company.
        let word = |noise: &[u8]| {
            let number = (u64::from(noise[0]) << 8 | u64::from(noise[1])) % 3000;
            format!("{:x} ", number * number * 7_919).into_bytes()
        };
        let text: Vec<u8> = crate::node::noise(120_000, 7).chunks(2).flat_map(word).collect();
        let plain = &text[..CHUNK_BYTES as usize / 2];
        let fast = Link { bytes_per_s: Some(500_000_000), ..SLOW };
        let slow = length(&mut coding, SLOW, plain).expect("text gets smaller");
        let fast = length(&mut coding, fast, plain).unwrap_or(plain.len());
        assert!(slow < fast, "{slow} {fast}");
    }
}
