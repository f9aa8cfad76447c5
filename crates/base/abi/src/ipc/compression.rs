//! Messages of the compression selector: the model that control sends, and the workers' reports about their decisions.
use crate::codec::{codes, records};

codes! {
    /// The part that the selector's model plays.
    pub enum ModelRole: u8 {
        /// The model does not run.
        Unused = 0,
        /// The heuristic decides, and the model is scored in trials.
        Shadow = 1,
        /// The model decides, and the heuristic is scored in trials.
        Acting = 2,
    }
}

records! {
    /// The next bytes of the selector's trees, as `dwcp_compression::selector::Forest` encodes them.
    pub struct ModelPart<'a> {
        /// At most [`crate::codec::SHORT_BYTES_MAX`] bytes.
        pub bytes: &'a [u8],
    }

    /// The end of a model. It takes effect with the configuration that it is part of, and stays in effect for later
    /// configurations on the same connection.
    pub struct ModelEnd {
        /// The model's ID in hexadecimal digits; zeros if there is no model.
        pub model: [u8; 12],
        /// Its role.
        pub role: ModelRole,
        /// An acting model decides only for this share of the jobs ([`is_in_rollout`]), and is a shadow for the others.
        pub percent: u8,
    }

    /// The result of one codec for a chunk.
    pub struct CodecResult {
        /// The codec's index among the selector's candidates; [`CANDIDATE_RAW`] for none.
        pub candidate: u8,
        /// The compressed length.
        pub coded_length: u32,
        /// The encoding time.
        pub encode_ns: u64,
    }

    /// A chunk that was encoded with the choices of both the heuristic and the model.
    pub struct CodecTrial {
        /// The model's ID.
        pub model_id: [u8; 12],
        /// The chunk's features, as little-endian `f32`.
        pub features: [u8; 48],
        /// The chunk's length.
        pub plain_length: u32,
        /// The rate of the link.
        pub link_bytes_per_s: u64,
        /// The cores that encode, in thousandths.
        pub cores_thousandths: u32,
        /// The host's usual encoding time, in thousandths of the reference host's.
        pub slowdown_thousandths: u32,
        /// The result of the heuristic's choice.
        pub heuristic: CodecResult,
        /// The result of the model's choice.
        pub model: CodecResult,
    }

    /// A worker's codec decisions since its previous report.
    pub struct SelectorCounts {
        /// Decisions of the heuristic.
        pub heuristic: u32,
        /// Decisions of the model.
        pub model: u32,
        /// Predictions that were not made because the dataplane rejected the model.
        pub missing: u32,
        /// Predictions that were not made because a feature was outside the training range.
        pub out_of_range: u32,
        /// Predictions that were not finite.
        pub not_finite: u32,
        /// The host's usual encoding time, in thousandths of the reference host's.
        pub slowdown_thousandths: u32,
    }
}

/// [`CodecResult::candidate`] of a chunk that is not compressed.
pub const CANDIDATE_RAW: u8 = u8::MAX;

/// Whether a job is among the `percent` on which learned models may act. A job that is in stays in at any higher
/// percentage. Fibonacci hashing (Knuth, TAOCP volume 3, section 6.4) spreads consecutive IDs evenly, and without a
/// period that a recurring batch of jobs could match.
#[must_use]
pub const fn is_in_rollout(job: u64, percent: u8) -> bool {
    ((job.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) * 100) >> 32 < percent as u64
}

impl SelectorCounts {
    /// All counts at zero.
    pub const NOTHING: Self =
        Self { heuristic: 0, model: 0, missing: 0, out_of_range: 0, not_finite: 0, slowdown_thousandths: 0 };
}
