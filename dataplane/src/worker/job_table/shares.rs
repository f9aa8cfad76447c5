//! The weights and rate limits of local jobs. A job has its own share, which a lease from control's allocator overrides
//! until the lease expires.
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{LeaseShare, ShareJob};
use dwcp_abi::wire::JobShare;
use dwcp_engine::Input;

use super::JobTable;
use crate::worker::context::Context;

#[derive(Debug, Default)]
pub(super) struct LocalShare {
    own: JobShare,
    leased_until: Option<Instant>,
}

impl JobTable {
    /// Sets a job's own share, and ends any lease.
    pub(in crate::worker) fn set_share(&mut self, cx: &mut Context, spec: &ShareJob) {
        if let Some(state) = self.apply_share(cx, spec.job, spec.share) {
            *state = LocalShare { own: spec.share, leased_until: None };
        }
    }

    pub(in crate::worker) fn lease_share(&mut self, cx: &mut Context, lease: &LeaseShare) {
        if let Some(state) = self.apply_share(cx, lease.job, lease.share) {
            state.leased_until = Some(cx.now + Duration::from_millis(lease.duration_ms.into()));
        }
    }

    /// Restores the own share of each job whose lease was not renewed.
    pub(super) fn expire_leases(&mut self, cx: &mut Context) {
        for (&job, local) in &mut self.local {
            if local.share.leased_until.take_if(|until| *until <= cx.now).is_some() {
                cx.input(Input::Share { job, share: local.share.own });
            }
        }
    }

    fn apply_share(&mut self, cx: &mut Context, id: u64, share: JobShare) -> Option<&mut LocalShare> {
        let Some(job) = self.local_key(id) else {
            tracing::debug!(job = id, "no such job to share lanes with");
            return None;
        };
        cx.input(Input::Share { job, share });
        self.local.get_mut(&job).map(|local| &mut local.share)
    }
}
