//! The weights and rate limits of jobs. A job has its own share, which a lease from control's scheduler overrides until
//! the lease expires. This module also relays the urgencies and grants that the schedulers of two nodes exchange.
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{Event, IncomingLease, IncomingUrgency, LeaseShare, LocalGrant, LocalUrgency, ShareJob};
use dwcp_abi::wire::{JobShare, RateGrant, Urgency};
use dwcp_engine::{Input, JobKey};

use super::JobTable;
use crate::worker::context::Context;

#[derive(Debug, Default)]
pub(super) struct LocalShare {
    own: JobShare,
    leased_until: Option<Instant>,
    relayed: RelayBudget,
}

/// The scheduling state of a job that a peer started.
#[derive(Debug, Default)]
pub(super) struct IncomingShare {
    leased_until: Option<Instant>,
    relayed: RelayBudget,
}

/// Bounds the rate at which a peer's frames for one job become events, so that they cannot fill the event ring.
#[derive(Debug, Default)]
struct RelayBudget {
    second_start: Option<Instant>,
    count: u32,
}

impl RelayBudget {
    fn take(&mut self, now: Instant) -> bool {
        if self.second_start.is_none_or(|start| now >= start + Duration::from_secs(1)) {
            *self = Self { second_start: Some(now), count: 0 };
        }
        self.count = self.count.saturating_add(1);
        self.count <= RELAYED_PER_S_MAX
    }
}

impl JobTable {
    /// Sets a job's own share, and ends any lease.
    pub(in crate::worker) fn set_share(&mut self, cx: &mut Context, spec: &ShareJob) {
        if let Some(state) = self.apply_share(cx, spec.job, spec.share) {
            state.own = spec.share;
            state.leased_until = None;
        }
    }

    pub(in crate::worker) fn lease_share(&mut self, cx: &mut Context, lease: &LeaseShare) {
        if let Some(state) = self.apply_share(cx, lease.job, lease.share) {
            state.leased_until = Some(cx.now + Duration::from_millis(lease.duration_ms.into()));
        }
    }

    /// Applies a lease to a fetch that a peer started, and passes it on to the peer as a grant.
    pub(in crate::worker) fn lease_incoming(&mut self, cx: &mut Context, lease: &IncomingLease) {
        let Some(incoming) = self.incoming.shares().find(|it| it.serial == lease.serial) else { return };
        let job = incoming.job;
        if incoming.is_fetch {
            incoming.share.leased_until = Some(cx.now + Duration::from_millis(lease.duration_ms.into()));
            cx.input(Input::Lease { job, share: lease.share });
        }
        // This node enforces the limit of a fetch itself.
        let bytes_per_s = if incoming.is_fetch { 0 } else { lease.share.bytes_per_s };
        cx.input(Input::SendGrant { job, grant: RateGrant { bytes_per_s, consent: lease.consent } });
    }

    pub(in crate::worker) fn state_urgency(&self, cx: &mut Context, statement: &LocalUrgency) {
        if let Some(job) = self.local_key(statement.job) {
            cx.input(Input::SendUrgency { job, urgency: statement.urgency });
        }
    }

    pub(in crate::worker) fn on_urgency(&mut self, cx: &mut Context, job: JobKey, urgency: Urgency) {
        if let Some(incoming) = self.incoming.shares().find(|it| it.job == job)
            && incoming.share.relayed.take(cx.now)
        {
            cx.control.send_or_drop(&Event::Urgency(IncomingUrgency { serial: incoming.serial, urgency }));
        }
    }

    pub(in crate::worker) fn on_grant(&mut self, cx: &mut Context, job: JobKey, grant: RateGrant) {
        if self.local.get_mut(&job).is_some_and(|local| local.share.relayed.take(cx.now)) {
            cx.control.send_or_drop(&Event::Grant(LocalGrant { job: job.id, grant }));
        }
    }

    /// Restores the own share of each job whose lease was not renewed.
    pub(super) fn expire_leases(&mut self, cx: &mut Context) {
        for (&job, local) in &mut self.local {
            if local.share.leased_until.take_if(|until| *until <= cx.now).is_some() {
                cx.input(Input::Share { job, share: local.share.own });
            }
        }
        for incoming in self.incoming.shares() {
            if incoming.share.leased_until.take_if(|until| *until <= cx.now).is_some() {
                cx.input(Input::Lease { job: incoming.job, share: JobShare { weight: 0, bytes_per_s: 0 } });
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

/// Control runs at most ten rounds a second, and each sends one frame per job.
const RELAYED_PER_S_MAX: u32 = 16;
