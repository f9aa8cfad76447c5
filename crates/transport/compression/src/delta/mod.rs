//! Delta encoding against a baseline. [`index`] holds the baseline's anchors, [`matcher`] finds the matching parts of a
//! target, [`table_match`] finds those in which every number changed, and [`streams`] records the differences.
//! [`encode`] and [`apply`] are the encoder and the decoder.
//!
//! Called by [`crate::Encoder`] and [`crate::Decoder`]. Blocks are independent, except as described in [`self_match`].
pub(crate) mod apply;
mod baseline_reader;
mod coarse;
mod compare;
pub(crate) mod encode;
mod gear;
mod index;
mod literal_context;
mod matcher;
mod self_match;
mod sketch;
mod stream_frames;
mod streams;
mod table_match;
mod word_diff;
mod zero_anchors;

pub use coarse::{CoarseIndex, WINDOW_BYTES, Window};
pub use encode::MatchContext;
pub(crate) use gear::each_anchor;
pub use index::Index;
pub(crate) use matcher::Segment;
pub use self_match::{ObjectHistory, Repeats};
pub use sketch::features;
pub(crate) use streams::{put, take};
