//! Blocks as differences to a baseline: [`index`] knows where a baseline's anchors are, [`matcher`] finds which parts of a
//! target stand there, [`tables`] finds those whose numbers all changed, [`streams`] writes down how they differ,
//! [`encode`] and [`apply`] are the two directions.
//!
//! Called by [`crate::Encoder`] and [`crate::Decoder`]. Blocks do not depend on each other.
pub(crate) mod apply;
mod auto;
mod coarse;
mod compare;
pub(crate) mod encode;
mod features;
mod gear;
mod index;
mod matcher;
mod near;
mod pieces;
mod reads;
mod repeats;
mod shapes;
mod streams;
mod tables;
mod words;

pub use auto::{Auto, DELTA_BLOCK_BYTES, Method, SEGMENT_BYTES_MAX, Span};
pub use coarse::{CoarseIndex, WINDOW_BYTES, Window};
pub use encode::Against;
pub use features::features;
pub(crate) use gear::each_anchor;
pub use index::Index;
pub(crate) use matcher::Segment;
pub use repeats::{Own, Repeats};
pub(crate) use streams::{put, take};
