//! Decides from the estimate of a network path whether compression, deltas and unpacking archives are faster than
//! sending the bytes. An unmeasured path counts as slow whatever its RTT, unless something shows that it is fast: needless
//! encoding costs a fraction of a second, but uncompressed data can fill a slow path for minutes. The codec of each
//! block is then chosen by a [`CodecSelector`](crate::selector::CodecSelector).
use std::time::Duration;

use dwcp_abi::wire::BlockCodec;

use crate::Choice;

/// The current estimate of a network path to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PathEstimate {
    /// Whether the RTT is longer than on a LAN.
    pub is_long: bool,
    /// Whether there is a sign other than a measured rate that a short path is fast.
    pub seems_fast: bool,
    /// Whether the path has been idle because its lanes waited for the CPU.
    pub outruns_encoder: bool,
    /// The highest recent rate, over all lanes and workers.
    pub bytes_per_s: Option<u64>,
    /// The bottleneck rate or the configured limit, if either is known.
    pub limit_bytes_per_s: Option<u64>,
    /// Whether the home worker alone compresses and sends each job.
    pub at_home: bool,
}

impl PathEstimate {
    /// Whether this many workers can compress with `choice` faster than the path carries the uncompressed data.
    #[must_use]
    pub fn compression_is_worthwhile(self, choice: Choice, workers: u16) -> bool {
        let share = self.bytes_per_s.map(|rate| rate / u64::from(workers.max(1)));
        share.map_or(self.is_presumed_slow(), |share| share < rate_cutoff(choice))
    }

    /// The rate for which a codec is chosen. A path gets no measured rate while the encoder is its bottleneck, so such
    /// a path counts as Gigabit Ethernet. If it is slower, it fills up and is measured.
    #[must_use]
    pub fn presumed_bytes_per_s(self) -> Option<u64> {
        self.bytes_per_s.or_else(|| self.outruns_encoder.then_some(GIGABIT_BYTES_PER_S))
    }

    /// Whether computing deltas on this many workers is faster than sending everything.
    #[must_use]
    pub fn delta_is_worthwhile(self, workers: u16) -> bool {
        let encoding_rate = DELTA_BYTES_PER_S.saturating_mul(u64::from(workers.max(1)));
        self.bytes_per_s.map_or(self.is_presumed_slow(), |rate| rate < encoding_rate)
    }

    /// Whether unpacking archives for deltas is worthwhile. Only a known limit is reliable, because unpacking makes the
    /// path app-limited, so that it looks slow. Until a limit is known, a small number of bytes may be unpacked on a
    /// path that has not proved fast. `unpacked_bytes` is the number unpacked so far.
    #[must_use]
    pub fn unpacking_is_worthwhile(self, unpacked_bytes: usize) -> bool {
        let may_be_slow =
            self.bytes_per_s.map_or(self.is_presumed_slow(), |rate| rate < UNPACKED_BYTES_PER_S);
        let has_allowance = unpacked_bytes < OPTIMISTIC_BYTES;
        self.limit_bytes_per_s.map_or(has_allowance && may_be_slow, |limit| limit < UNPACKED_BYTES_PER_S)
    }

    /// The Zstandard level for a delta, unless the configuration fixes one. `backlog` is the time that the path still
    /// needs for the blocks that are already encoded.
    ///
    /// Most deltas are so small that the path waits for the encoder, and a higher level would only prolong the transfer.
    /// The level therefore rises only while a backlog hides the extra time, as with `zstd --adapt`. The exception is a
    /// path that is known to be so slow that the saved bytes always outweigh that time.
    #[must_use]
    pub fn delta_level(self, backlog: Duration) -> u8 {
        let is_slow = self.limit_bytes_per_s.is_some_and(|limit| limit < SLOW_BYTES_PER_S);
        match backlog.as_millis() {
            _ if is_slow => 9,
            ..120 => 3,
            120..240 => 6,
            240.. => 9,
        }
    }

    const fn is_presumed_slow(self) -> bool {
        self.is_long || !self.seems_fast
    }
}

/// Compression is not tried at or above this per-worker rate. It is half of one core's best encoding speed (measured on
/// version pairs and single objects: LZ4 750 MB/s, Snappy 736 MB/s, Zstandard 640 MB/s at level 1). On a path that is
/// closer to the codec's own speed, the codec gains little, and only on very compressible data.
const fn rate_cutoff(choice: Choice) -> u64 {
    match choice.codec() {
        BlockCodec::Lz4 | BlockCodec::Snappy | BlockCodec::Zstd => 370_000_000,
        // `Raw` does not compress. The others need a baseline and cannot be configured.
        BlockCodec::Raw
        | BlockCodec::Same
        | BlockCodec::Delta
        | BlockCodec::Reference
        | BlockCodec::Archive => 0,
    }
}

/// From this rate, the sender does not store the first version of a file. Most files never get a second one, and a stored
/// baseline would save little time over a signature.
pub const FAST_PATH_BYTES_PER_S: u64 = 50_000_000;
const GIGABIT_BYTES_PER_S: u64 = 125_000_000;
/// Delta encoding speed of one core, measured on version pairs at Zstandard level 3.
const DELTA_BYTES_PER_S: u64 = 250_000_000;
/// Delta encoding of archives runs at 20 to 30 MB/s, including indexing the old one, and some chunks gain nothing.
const UNPACKED_BYTES_PER_S: u64 = 15_000_000;
/// Bytes unpacked optimistically during start-up of rate control. This costs half a second if the path proves fast.
const OPTIMISTIC_BYTES: usize = 8 << 20;
/// Below this rate, deltas always use Zstandard level 9. For each literal byte, it takes about 15 ns longer than level 3
/// and saves about 0.03 bytes.
const SLOW_BYTES_PER_S: u64 = 2_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(bytes_per_s: u64) -> PathEstimate {
        PathEstimate { is_long: true, bytes_per_s: Some(bytes_per_s), ..PathEstimate::default() }
    }

    #[test]
    fn more_workers_make_deltas_and_compression_worthwhile_on_a_faster_path() {
        let path = measured(400_000_000);
        assert_eq!([1, 2].map(|workers| path.delta_is_worthwhile(workers)), [false, true]);
        assert_eq!([1, 2].map(|workers| path.compression_is_worthwhile(Choice::LZ4, workers)), [false, true]);
    }

    #[test]
    fn the_delta_level_rises_only_with_a_backlog_or_a_known_low_limit() {
        let levels =
            [0, 100, 200, 1000].map(|ms| measured(12_500_000).delta_level(Duration::from_millis(ms)));
        assert!(levels.is_sorted() && levels[0] <= 3 && levels[3] == 9, "{levels:?}");
        let app_limited = measured(SLOW_BYTES_PER_S - 1);
        assert_eq!(app_limited.delta_level(Duration::ZERO), levels[0]);
        let slow = PathEstimate { limit_bytes_per_s: app_limited.bytes_per_s, ..app_limited };
        assert_eq!(slow.delta_level(Duration::ZERO), 9);
    }

    #[test]
    fn only_a_known_limit_allows_unpacking_beyond_the_allowance() {
        let slow = measured(1_000_000);
        assert!(slow.unpacking_is_worthwhile(OPTIMISTIC_BYTES - 1));
        assert!(!slow.unpacking_is_worthwhile(OPTIMISTIC_BYTES));
        assert!(
            PathEstimate { limit_bytes_per_s: Some(1_000_000), ..slow }.unpacking_is_worthwhile(usize::MAX)
        );
    }
}
