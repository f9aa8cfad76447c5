//! The state of a worker's jobs that the engine does not keep: their paths, threads, permissions and failure messages.
//!
//! `commands` starts and stops jobs for control, `sender` and `receiver` drive their threads, and `replies` passes the
//! threads' results to the engine. Jobs that peers start are also covered by `grants` and `incoming`.
mod attachments;
mod closing;
mod commands;
mod features;
mod grants;
mod incoming;
mod receiver;
mod replies;
mod sender;
mod shares;

use std::collections::HashMap;

use dwcp_abi::ipc::{Access, Counts, JobFinished, Outcome};
use dwcp_abi::shm::{WorkerCounter as Counter, WorkerStats};
use dwcp_abi::wire::ErrorCode;
use dwcp_engine::{Input, JobKey, Output, PeerId};
use dwcp_outcome::{Cause, list};

pub(super) use receiver::{ReceivedPack, command_receiver};

use super::context::Context;
use super::ipc::ControlChannel;
use super::ipc::TEXT_MAX;
use crate::jobs::{Refusal, SendTree};
use crate::runtime_config::RuntimeConfig;
use attachments::AttachmentRoutes;
use closing::Closing;
use commands::LocalJob;
use grants::Grants;
use incoming::IncomingJobs;

/// The jobs whose home is this worker.
#[derive(Default)]
pub(super) struct JobTable {
    /// Jobs that control started.
    local: HashMap<JobKey, LocalJob>,
    /// The threads of sending jobs. Those of receiving jobs are shared, because packs arrive at any worker.
    scanners: HashMap<JobKey, SendTree>,
    attachments: AttachmentRoutes,
    closing: HashMap<JobKey, Closing>,
    grants: Grants,
    incoming: IncomingJobs,
    /// Failure messages, for each job's final report.
    failures: HashMap<JobKey, Vec<Cause>>,
}

/// Identifies one attempt of a job.
#[derive(Debug, Clone, Copy)]
pub(super) struct AttemptId {
    pub(super) job: JobKey,
    pub(super) attempt: u32,
}

/// The result of an attempt; see [`Output::Ended`].
pub(super) struct AttemptEnd {
    pub(super) outcome: Outcome,
    pub(super) lanes: u16,
    pub(super) counts: Counts,
    pub(super) elapsed_ns: u64,
    pub(super) causes: Vec<Cause>,
    pub(super) changes: Vec<u8>,
    pub(super) is_accepted: bool,
}

impl JobTable {
    /// The key of the local job that control knows by this ID.
    pub(super) fn local_key(&self, id: u64) -> Option<JobKey> {
        self.local.keys().find(|job| job.id == id).copied()
    }

    /// Whether a peer has started a job here.
    pub(super) fn serves_peer(&self, peer: PeerId) -> bool {
        self.grants.has_peer(peer)
    }

    /// Removes a local job and reports its result to control.
    fn report_end(&mut self, cx: &mut Context, id: AttemptId, end: AttemptEnd) {
        let AttemptId { job, attempt } = id;
        let AttemptEnd { outcome, lanes, counts, elapsed_ns, causes, changes, is_accepted } = end;
        // If all lanes belong to other workers, the peer's own refusal arrives first. It is less specific, so replace
        // its message.
        let causes = match self.feature_refusal(cx, job) {
            Some(refusal) if outcome == Outcome::Failed => vec![refusal],
            _ => causes,
        };
        let causes = self.with_failures(job, causes);
        self.attachments.close(job);
        let was_stopped = self.local.remove(&job).is_some_and(|local| local.is_stopped);
        if !(was_stopped && outcome == Outcome::Interrupted) {
            count_outcome(&mut cx.stats, outcome);
        }
        if !matches!(outcome, Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace) {
            cx.node.resumable_streams.forget(job.id);
        }

        cx.control.finished(JobFinished {
            job: job.id,
            attempt,
            outcome,
            lanes,
            counts,
            elapsed_ns,
            text: &list::encode(&causes, TEXT_MAX),
            changes: &changes,
            is_accepted,
        });
    }

    /// Fails the jobs that need a newer version at their peer. A lane to the peer must be up: the feature bits
    /// of a closed lane may date from before an upgrade.
    pub(super) fn refuse_for_lacking_features(&self, cx: &mut Context, peer: PeerId) {
        for &job in self.local.keys().filter(|job| job.peer == peer) {
            if let Some(refusal) = self.feature_refusal(cx, job) {
                // Only the side that has the job reacts.
                cx.input(Input::ScannerOpened { job, result: Err(refusal.clone()) });
                cx.input(Input::ReceiverOpened { job, result: Err(refusal) });
            }
        }
    }

    /// Passes a message of an attachment to its job's thread.
    pub(super) fn on_attachment(&self, cx: &mut Context, job: JobKey, payload: Vec<u8>) {
        self.attachments.deliver(cx, job, payload);
    }

    /// Stops the jobs that a new configuration no longer allows.
    pub(super) fn apply_config(&mut self, cx: &mut Context, config: &RuntimeConfig) {
        self.grants.review(cx, config);
        self.stop_for_replaced_peers(cx, config);
    }

    pub(super) fn housekeeping(&mut self, cx: &mut Context) {
        self.expire_leases(cx);
        self.expire_closing(cx);
        receiver::expire_early_packs(cx);
    }

    /// Reports an output to control if it concerns a job that a peer started.
    pub(super) fn track_incoming(&mut self, cx: &mut Context, output: &Output) {
        self.incoming.track(cx, output);
    }

    /// Sends the results of peers' jobs that control has not received yet.
    pub(super) fn send_incoming_ends(&mut self, control: &mut ControlChannel) {
        self.incoming.send_ends(&mut |event| control.try_send(event));
    }

    /// Drops the result of a peer's job, because control has stored it.
    pub(super) fn forget_incoming(&mut self, control: &mut ControlChannel, serial: u64) {
        self.incoming.forget(serial);
        self.send_incoming_ends(control);
    }

    /// Marks all results of peers' jobs as unsent, because control may have missed them.
    pub(super) fn resend_incoming(&mut self) {
        self.incoming.resend();
    }

    /// The refusal of a job, if its peer's latest handshake lacked a feature that the job needs.
    fn feature_refusal(&self, cx: &Context, job: JobKey) -> Option<Refusal> {
        features::refusal(self.local.get(&job)?.needed_features, |feature| cx.node.lacks(job.peer, feature))
    }

    /// Appends those failures of the job's scanner that the receiver has not relayed.
    fn with_failures(&mut self, job: JobKey, mut causes: Vec<Cause>) -> Vec<Cause> {
        let messages: Vec<String> = causes.iter().map(Cause::to_string).collect();
        for own in self.failures.remove(&job).unwrap_or_default() {
            let relayed = Cause { is_relayed: true, ..own.clone() };
            if !messages.contains(&relayed.to_string()) {
                causes.push(own);
            }
        }
        causes
    }

    /// Records the storage that a job begins to read or write, so that a stall can be reported by export or by local
    /// path. A peer's job needs its grant first.
    fn record_location(&self, cx: &Context, job: JobKey, access: Access, is_stream: bool) {
        let location = match self.local.get(&job) {
            Some(_) if is_stream => "the state directory".to_owned(),
            Some(local) if access == Access::Write => {
                String::from_utf8_lossy(&local.destination).into_owned()
            }
            Some(local) => {
                summary(local.sources.iter().map(|path| String::from_utf8_lossy(path).into_owned()))
            }
            None => {
                let (config, Some(grant)) = (cx.node.config(), self.grants.get(job)) else { return };
                let exports = config.exports.iter().filter(|export| grant.uses(&export.path));
                summary(exports.map(|export| format!("export {}", String::from_utf8_lossy(&export.name))))
            }
        };
        cx.node.stalls.add_job(job, &location);
    }
}

/// Jobs that were cancelled, postponed or are waiting for free space count as neither done nor failed.
fn count_outcome(stats: &mut WorkerStats, outcome: Outcome) {
    let counter = match outcome {
        Outcome::Done => Counter::JobsDone,
        Outcome::Cancelled | Outcome::Postponed | Outcome::NoSpace => return,
        Outcome::Partial | Outcome::Failed | Outcome::Interrupted => Counter::JobsFailed,
    };
    stats.add(counter, 1);
    stats.add(Counter::Requests, 1);
}

/// The first of the names, and how many others there are.
fn summary(mut names: impl Iterator<Item = String>) -> String {
    let first = names.next().unwrap_or_default();
    match names.count() {
        0 => first,
        others => format!("{first} (or one of {others} more)"),
    }
}

fn no_thread(error: std::io::Error) -> Refusal {
    dwcp_sys::threads::note_failure();
    Refusal::new(
        ErrorCode::Busy,
        format!(
            "cannot start a thread for the job: {error}; raise the limit of tasks (`ulimit -u`, `TasksMax=`)"
        ),
    )
}
