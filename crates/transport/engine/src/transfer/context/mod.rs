//! The state that the sending and the receiving side share, and the operations on lanes that both need. Nothing here
//! calls either side.
pub(super) mod credit;
mod lane_count;
mod outbox;
mod retirement;
mod transmit;

use alloc::vec::Vec;

use dwcp_abi::ipc::{Counts, Outcome};
use dwcp_outcome::{Cause, CauseKind};

use super::config::Config;
use super::jobs::JobTable;
use super::lanes::LaneTable;
use super::outputs::Outputs;
use super::peers::PeerTable;
use super::task::Task;
use crate::counters::ErrorCounters;
use crate::io::{JobKey, Output, Time};
use crate::slab::Slab;

/// The state that both sides borrow.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) config: Config,
    pub(super) now: Time,
    pub(super) outputs: Outputs,
    pub(super) lanes: LaneTable,
    pub(super) peers: PeerTable,
    pub(super) jobs: JobTable,
    /// The tasks of both sides, because the driver expects one range of IDs.
    pub(super) tasks: Slab<Task>,
    pub(super) error_counters: ErrorCounters,
    /// Counts retransmitted final frames, to rotate them among equally good lanes.
    resend_count: usize,
}

impl Context {
    pub(super) fn new(config: Config) -> Self {
        Self {
            now: 0,
            outputs: Outputs::new(&config),
            lanes: LaneTable::default(),
            peers: PeerTable::default(),
            jobs: JobTable::new(config.jobs_max),
            tasks: Slab::new(),
            error_counters: ErrorCounters::default(),
            resend_count: 0,
            config,
        }
    }

    /// Returns true if the job cannot start: it is already running, there is no slot, or its paths do not fit a frame.
    pub(super) fn refuse_start(&mut self, job: JobKey, attempt: u32, paths_bytes: usize) -> bool {
        if self.jobs.contains(job) {
            return true;
        }
        let (outcome, cause) = if paths_bytes > PATHS_BYTES_MAX {
            let text = alloc::format!(
                "the remote paths and patterns together exceed the limit of {PATHS_BYTES_MAX} bytes; name fewer paths, or \
                 their directory"
            );
            (Outcome::Failed, Cause::new(CauseKind::Protocol, text))
        } else if let Err(limit) = self.jobs.admit(job, &self.peers) {
            (Outcome::Interrupted, Cause::new(CauseKind::Busy, limit))
        } else {
            return false;
        };
        self.outputs.push(Output::Ended {
            job,
            attempt,
            is_accepted: false,
            outcome,
            lanes: 0,
            counts: Counts::NOTHING,
            elapsed_ns: 0,
            causes: alloc::vec![cause],
            changes: Vec::new(),
        });
        true
    }
}

/// Maximum bytes of paths and filters in one frame.
const PATHS_BYTES_MAX: usize = dwcp_abi::wire::JOB_PATHS_BYTES_MAX;
