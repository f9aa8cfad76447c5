//! The core of AMST, the Adaptive Multi-Stream Transport. It decides which bytes travel on which lane, and when a job
//! is done. Each worker has one [`Engine`], and the workers of a node cooperate through [`WorkerMessage`] messages.
//!
//! The crate is sans-io: it uses no clock, socket, file, thread or random source. The driver (the dataplane or the
//! simulator) feeds [`Input`]s and executes [`Output`]s. The engine never touches payload, and refers to buffers by
//! [`BufferId`].
#![no_std]

extern crate alloc;

mod counters;
mod digest;
mod invariant;
mod io;
pub mod paths;
mod range;
mod rate_control;
mod slab;
mod transfer;
mod tunnel;

pub use counters::ErrorCounters;
pub use digest::{SubtreeDigests, ZERO_CHUNK, ZEROS, is_long_hole, is_slice};
pub use dwcp_outcome::Cause;
pub use io::{
    BufferId, ComparedSegment, Digest, FetchSpec, FileId, Files, FinalCheck, FoundObject, Hash, Input,
    JobKey, JobSummary, LaneEnd, LaneId, MissingInput, Offers, OpenedObject, Output, Owner, PackId,
    PartialFilePolicy, PathId, PathRole, PathUse, PeerId, ReadError, SegmentHashes, SegmentRange, SegmentTag,
    SendSpec, Source, TargetState, TaskId, Time, UnchangedPages, WorkerMessage,
};
pub use range::RangeSet;
pub use rate_control::{
    Congestion, CongestionChange, Demand, LaneCongestion, PathConfig, PathMode, PathSample, RateController,
    RateDecision, Reason, lanes_in_use, spare_thousandths,
};
pub use transfer::{BURST_BYTES_PER_S, Config, Engine, JobWait, LONG_RTT_NS, LaneWait};
pub use tunnel::{ConnectionKey, Mux, Opener, Striping, TunnelEvent, TunnelLane, TunnelLimits, Violation};
