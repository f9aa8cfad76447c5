//! The shares that the scheduler leases to jobs, and the fetches that it plans for. Part of the jobs' state machine.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::ipc::LeaseShare;
use dwcp_abi::wire::JobShare;
use dwcp_api::{Direction, TransferState, Yield};
use dwcp_scheduler::steering::{CAP_MIN_BYTES_PER_S, Share};

use super::active_job::{ActiveJob, Phase};
use super::{JobRequest, Jobs};
use crate::util::Now;

/// A fetch that has data left to receive. Sizes are estimates of bytes on the wire.
#[derive(Debug, Clone)]
pub(crate) struct Fetching {
    pub(crate) id: u64,
    pub(crate) request: Arc<JobRequest>,
    /// The peer has accepted the job.
    pub(crate) is_open: bool,
    pub(crate) is_promised: bool,
    /// The job's own rate limit at present; 0 = none.
    pub(crate) limit_bytes_per_s: u64,
    pub(crate) bytes_total: f64,
    pub(crate) bytes_left: f64,
    pub(crate) bytes_received: u64,
}

/// The share that the scheduler has currently leased to a job in the dataplane.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    share: JobShare,
    sent_at: Duration,
}

impl Lease {
    /// Whether the lease limits the job's rate.
    pub(super) fn is_capped(self) -> bool {
        self.share.bytes_per_s > 0
    }
}

impl Jobs {
    /// The running fetches, oldest first.
    pub(crate) fn fetches(&self) -> Vec<Fetching> {
        self.active.values().filter_map(ActiveJob::fetching).collect()
    }

    /// Records to which deadline each job gives way, by job ID.
    pub(crate) fn set_yields(&mut self, mut yields: BTreeMap<u64, Yield>) {
        for (id, job) in &mut self.active {
            job.yields = yields.remove(id);
        }
    }

    /// Leases `share` to a running job, renews its lease, or returns the job to its own share.
    pub(crate) fn lease(&mut self, id: u64, share: Share, now: Now) {
        let own = self.own_share(id, now.unix_ms / 1000);
        let Some(job) = self.active.get_mut(&id).filter(|job| job.phase == Phase::Submitted) else { return };
        if share == Share::default() && job.lease.is_none() {
            return;
        }
        if share == Share::default() {
            job.lease = None;
            return self.command_share(id, own);
        }
        let cap = share.cap.map(|cap| leased_rate(cap, job.lease.map_or(0, |lease| lease.share.bytes_per_s)));
        let limits = cap.into_iter().chain(Some(own.bytes_per_s).filter(|limit| *limit > 0));
        let share =
            JobShare { weight: share.weight.unwrap_or(own.weight), bytes_per_s: limits.min().unwrap_or(0) };
        if job.lease.is_none_or(|lease| lease.share != share || now.uptime >= lease.sent_at + RENEWAL) {
            job.lease = Some(Lease { share, sent_at: now.uptime });
            self.command_lease(LeaseShare { job: id, share, duration_ms: LEASE.as_millis() as u32 });
        }
    }
}

impl ActiveJob {
    fn fetching(&self) -> Option<Fetching> {
        let record = &self.record;
        let is_running = self.phase == Phase::Submitted
            && matches!(
                record.state,
                TransferState::Queued | TransferState::Connecting | TransferState::Running
            );
        (is_running && record.request.direction == Direction::Fetch).then(|| Fetching {
            id: record.id,
            request: Arc::clone(&record.request),
            is_open: record.state == TransferState::Running,
            is_promised: record.is_promised,
            limit_bytes_per_s: self.sent_share.bytes_per_s,
            bytes_total: self.wire_bytes().total,
            bytes_left: self.wire_bytes().left,
            bytes_received: record.counts.bytes_wire,
        })
    }
}

/// The size on the wire of `bytes` of payload, if it compresses like the payload so far.
pub(crate) fn wire_bytes(counts: &dwcp_api::Counts, bytes: u64) -> f64 {
    let ratio =
        if counts.bytes_moved > 0 { counts.bytes_wire as f64 / counts.bytes_moved as f64 } else { 1.0 };
    bytes as f64 * ratio.min(1.0)
}

/// The rate to lease for `cap`, if `previous` was leased last. A small change is not worth a command.
pub(crate) fn leased_rate(cap: f64, previous: u64) -> u64 {
    let cap = (cap as u64).max(CAP_MIN_BYTES_PER_S);
    if cap.abs_diff(previous) < cap / CAP_STEPS { previous } else { cap }
}

/// Every weight, cap and statement of the scheduler ends this long after its last renewal, so none outlives control.
pub(crate) const LEASE: Duration = Duration::from_secs(5);
pub(crate) const RENEWAL: Duration = Duration::from_millis(1500);
/// A change of a cap is ignored if it is smaller than the new cap divided by this number.
const CAP_STEPS: u64 = 20;
