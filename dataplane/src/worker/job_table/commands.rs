//! Starts and stops jobs at control's command.
use dwcp_abi::codec::CodecError;
use dwcp_abi::ipc::{Counts, FetchJob, JobFinished, JobOptions, Outcome, SendJob, strings};
use dwcp_abi::wire::{Safeguards, SyncFlag, SyncOptions, TreeOptions, WatchJob};
use dwcp_engine::{Input, JobKey, Owner, PeerId};
use dwcp_outcome::{Cause, CauseKind, list};
use dwcp_sys::identity::Fingerprint;

use super::JobTable;
use super::shares::LocalShare;
use crate::connector::PeerName;
use crate::runtime_config::RuntimeConfig;
use crate::worker::codec::CodecPolicy;
use crate::worker::context::Context;
use crate::worker::ipc::TEXT_MAX;

/// The parts of a job's command that the engine does not need.
pub(super) struct LocalJob {
    pub(super) sources: Vec<Vec<u8>>,
    pub(super) filters: Vec<u8>,
    pub(super) destination: Vec<u8>,
    /// The job must not touch the node's own files.
    pub(super) is_restricted: bool,
    /// The optional features that the peer must have.
    pub(super) needed_features: u64,
    /// The safeguards of a fetch, which the peer does not get.
    pub(super) max_delete: u64,
    pub(super) backup_dir: Vec<u8>,
    /// The operator stopped the job, so its end is not a failure.
    pub(super) is_stopped: bool,
    /// Its files are compared with the content that they overwrite, however fast the path is.
    compares_in_place: bool,
    pub(super) share: LocalShare,
    /// The identity that the peer had when the attempt started.
    peer_identity: Option<Fingerprint>,
}

/// The fields that send and fetch commands share.
struct JobSpec<'a> {
    id: u64,
    attempt: u32,
    peer: &'a [u8],
    tree: TreeOptions,
    sources: &'a [u8],
    is_restricted: bool,
    filters: &'a [u8],
    destination: &'a [u8],
}

impl LocalJob {
    fn new(spec: &JobSpec<'_>) -> Result<Self, CodecError> {
        let (safeguards, filters) = Safeguards::split(spec.tree, spec.filters)?;
        let (sync, _) = SyncOptions::split(spec.tree, WatchJob::split(spec.tree, filters)?.1)?;
        Ok(Self {
            sources: strings(spec.sources).map(|path| path.map(<[u8]>::to_vec)).collect::<Result<_, _>>()?,
            filters: filters.to_vec(),
            destination: spec.destination.to_vec(),
            is_restricted: spec.is_restricted,
            needed_features: super::features::needed(&sync),
            max_delete: safeguards.max_delete,
            backup_dir: safeguards.backup_dir.to_vec(),
            is_stopped: false,
            compares_in_place: sync.flags.has(SyncFlag::Inplace) && !sync.flags.has(SyncFlag::WholeFile),
            share: LocalShare::default(),
            peer_identity: None,
        })
    }
}

impl JobTable {
    pub(in crate::worker) fn send(&mut self, cx: &mut Context, policy: &CodecPolicy, send: &SendJob<'_>) {
        let SendJob { job: id, attempt, peer, sources, filters, destination, options, .. } = *send;
        let JobOptions { tree, is_restricted, .. } = options;
        let spec = JobSpec { id, attempt, peer, tree, sources, is_restricted, filters, destination };
        let Some(job) = self.accept(cx, &spec) else { return };
        cx.input(Input::Priority { job, is_urgent: options.is_urgent });
        let tree = with_digest(cx, policy, job.peer, tree, &self.local[&job]);
        cx.input(Input::Send { job, attempt, destination, filters, streams: options.streams, options: tree });
        self.check_features(cx, job);
    }

    pub(in crate::worker) fn fetch(&mut self, cx: &mut Context, policy: &CodecPolicy, fetch: &FetchJob<'_>) {
        let FetchJob { job: id, attempt, peer, sources, filters, destination, options, .. } = *fetch;
        // Only the receiver enforces safeguards, so the peer of a fetch does not get them.
        let JobOptions { tree, is_restricted, .. } = options;
        let spec = JobSpec { id, attempt, peer, tree, sources, is_restricted, filters, destination };
        let Some(job) = self.accept(cx, &spec) else { return };
        cx.input(Input::Priority { job, is_urgent: options.is_urgent });
        let tree =
            with_digest(cx, policy, job.peer, tree.without(TreeOptions::SAFEGUARDS), &self.local[&job]);
        let filters = &self.local[&job].filters;
        cx.input(Input::Fetch { job, attempt, sources, filters, streams: options.streams, options: tree });
        if let Err(refusal) = self.attachments.send_lists(cx, job, tree, filters) {
            cx.input(Input::ReceiverOpened { job, result: Err(refusal) });
        }
        self.check_features(cx, job);
    }

    fn check_features(&self, cx: &mut Context, job: JobKey) {
        if self.local.get(&job).is_some_and(|local| local.needed_features != 0) && cx.job_lanes(job.peer) > 0
        {
            self.refuse_for_lacking_features(cx, job.peer);
        }
    }

    pub(in crate::worker) fn cancel(&mut self, cx: &mut Context, id: u64) {
        match self.mark_stopped(id) {
            Some(job) => cx.input(Input::Cancel { job }),
            // A stream's thread survives between attempts.
            None => cx.node.resumable_streams.forget(id),
        }
    }

    pub(in crate::worker) fn pause(&mut self, cx: &mut Context, id: u64) {
        match self.mark_stopped(id) {
            Some(job) => cx.input(Input::Pause { job }),
            None => tracing::debug!(job = id, "no such job to pause"),
        }
    }

    /// Stops the attempts whose peer's name now has another identity. Control does so too, but its command may arrive
    /// after the first lane to the new machine.
    pub(super) fn stop_for_replaced_peers(&mut self, cx: &mut Context, config: &RuntimeConfig) {
        for (&job, local) in &mut self.local {
            let peer = config.peer(&cx.node.peer_name(job.peer));
            if !local.is_stopped && peer.is_some_and(|peer| Some(peer.fingerprint) != local.peer_identity) {
                local.is_stopped = true;
                cx.input(Input::Pause { job });
            }
        }
    }

    /// Registers a job. Returns `None` if it is already running, or if it cannot run, which is reported to control.
    fn accept(&mut self, cx: &mut Context, spec: &JobSpec<'_>) -> Option<JobKey> {
        if self.local_key(spec.id).is_some() {
            return None;
        }
        cx.control.forget(spec.id);
        let Ok(local) = LocalJob::new(spec) else {
            refuse(
                cx,
                spec,
                Outcome::Failed,
                Cause::new(CauseKind::Protocol, "the job's list of sources or its safeguards cannot be read"),
            );
            return None;
        };
        let name = PeerName(spec.peer.into());
        if cx.node.config().peer(&name).is_none() {
            // Control knows the peer, so a newer configuration is about to arrive.
            refuse(
                cx,
                spec,
                Outcome::Interrupted,
                Cause::new(
                    CauseKind::Postponed,
                    "the peer is not configured: see `peers:` in the configuration",
                ),
            );
            return None;
        }
        let job = JobKey { peer: cx.node.peer_id(&name), owner: Owner::Local, id: spec.id };
        self.local.insert(job, LocalJob { peer_identity: cx.node.identity(job.peer), ..local });
        Some(job)
    }

    /// Marks a job as stopped by the operator and returns its key.
    fn mark_stopped(&mut self, id: u64) -> Option<JobKey> {
        let (job, local) = self.local.iter_mut().find(|(job, _)| job.id == id)?;
        local.is_stopped = true;
        Some(*job)
    }
}

fn refuse(cx: &mut Context, spec: &JobSpec<'_>, outcome: Outcome, cause: Cause) {
    cx.control.finished(JobFinished {
        job: spec.id,
        attempt: spec.attempt,
        outcome,
        lanes: 0,
        counts: Counts::NOTHING,
        elapsed_ns: 0,
        text: &list::encode(&[cause], TEXT_MAX),
        changes: &[],
        is_accepted: false,
    });
}

/// Selects a job's digest. CRC-32C is enough on plaintext lanes, with three exceptions that need BLAKE3. The first is a
/// job that may use deltas: its files need content IDs to serve as baselines later, and a path that is slow enough for
/// deltas leaves time to compute them. The second is a stream, whose parts are verified by rereading them if they may
/// have been written twice. The third is a job that writes in place, whose comparison uses the nodes of the digest.
fn with_digest(
    cx: &Context,
    policy: &CodecPolicy,
    peer: PeerId,
    tree: TreeOptions,
    local: &LocalJob,
) -> TreeOptions {
    let transport = &cx.node.config().transport;
    let uses_deltas = transport.deltas && policy.delta_may_be_worthwhile(peer, cx.node.worker_count());
    tree.with(
        TreeOptions::CRC32C,
        !transport.encrypt && !tree.has(TreeOptions::STREAM) && !uses_deltas && !local.compares_in_place,
    )
}
