//! Handles control's commands: starts and stops jobs, and forwards queries to other threads.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::codec::CodecError;
use dwcp_abi::ipc::{BaselinesQuery, Command, Counts, FetchJob, Outcome, Ping, SendJob, strings};
use dwcp_abi::wire::{Safeguards, TreeOptions};
use dwcp_engine::{Input, JobKey, Owner, PeerId};

use super::{LocalJob, Worker};
use crate::baselines::PruneRequest;
use crate::connector::PeerName;
use crate::shared::Inbox;
use crate::tunnel::Message;

/// The parts of a send or fetch command that outlive it.
struct JobSpec<'a> {
    tree: TreeOptions,
    sources: &'a [u8],
    filters: &'a [u8],
    destination: &'a [u8],
}

impl LocalJob {
    fn new(spec: JobSpec<'_>) -> Result<Self, CodecError> {
        let (safeguards, filters) = Safeguards::split(spec.tree, spec.filters)?;
        Ok(Self {
            sources: strings(spec.sources).map(|path| path.map(<[u8]>::to_vec)).collect::<Result<_, _>>()?,
            filters: filters.to_vec(),
            destination: spec.destination.to_vec(),
            needs_safeguards: false,
            max_delete: safeguards.max_delete,
            backup_dir: safeguards.backup_dir.to_vec(),
            stopped: false,
        })
    }
}

impl Worker {
    pub(super) fn command(&mut self, command: &Command<'_>) {
        match command {
            Command::Send(send) => self.send_job(send),
            Command::Fetch(fetch) => self.fetch_job(fetch),
            Command::Cancel(cancel) => match self.stopped_key(cancel.job) {
                Some(job) => self.engine_input(Input::Cancel { job }),
                // A stream's thread survives between attempts.
                None => self.node.streamers.forget(cancel.job),
            },
            Command::Pause(pause) => match self.stopped_key(pause.job) {
                Some(job) => self.engine_input(Input::Pause { job }),
                None => tracing::debug!(job = pause.job, "no such job to pause"),
            },
            Command::Share(spec) => match self.local_key(spec.job) {
                Some(job) => self.engine_input(Input::Share { job, share: spec.share }),
                None => tracing::debug!(job = spec.job, "no such job to share lanes with"),
            },
            Command::Forget(forget) => self.control.forget(forget.job),
            Command::ForgetIncoming(forget) => self.control.forget_incoming(forget.serial),
            Command::Snapshot(snapshot) => self.control.snapshot(snapshot.token),
            Command::Ping(ping) => self.ping(ping),
            Command::Baselines(ask) => self.baselines(ask),
        }
    }

    /// Forwards the query to the baseline thread.
    fn baselines(&self, ask: &BaselinesQuery<'_>) {
        let (node, worker, token) = (Arc::clone(&self.node), self.index, ask.token);
        let unused = Duration::from_secs(ask.unused_s);
        let request = PruneRequest { keep_bytes: ask.keep_bytes, unused, path: ask.path.to_vec() };
        let respond = move |answer| node.post(worker, Inbox::Baselines { token, answer: Box::new(answer) });
        self.node.sender_cache.prune(request, Box::new(respond));
    }

    /// Pings use tunnel lanes, which do not queue behind bulk data.
    fn ping(&mut self, ping: &Ping<'_>) {
        let (peer, token) = (PeerName(ping.peer.into()), ping.token);
        let is_known = self.node.config().peer(&peer).is_some();
        match self.node.tunnels.get().filter(|_| is_known) {
            Some(tunnels) => tunnels.post(Message::Ping { peer, token }),
            None => {
                self.control.pong(token, 0, "the peer is not configured: see `peers:` in the configuration")
            }
        }
    }

    fn send_job(&mut self, send: &SendJob<'_>) {
        let local = LocalJob::new(JobSpec {
            tree: send.options.tree,
            sources: send.sources,
            filters: send.filters,
            destination: send.destination,
        });
        let needs_safeguards = send.options.tree.has(TreeOptions::SAFEGUARDS);
        let local = local.map(|local| LocalJob { needs_safeguards, ..local });
        let Some(job) = self.accept_job(send.job, send.attempt, send.peer, local) else { return };
        self.engine_input(Input::Priority { job, is_urgent: send.options.is_urgent });
        self.engine_input(Input::Send {
            job,
            attempt: send.attempt,
            destination: send.destination,
            filters: send.filters,
            streams: send.options.streams,
            options: self.tree_options(job.peer, send.options.tree),
        });
        if needs_safeguards && self.with_lane_pool(|keeper| keeper.lanes(&PeerName(send.peer.into())).0) > 0 {
            self.refuse_unsupported_jobs(job.peer);
        }
    }

    fn fetch_job(&mut self, fetch: &FetchJob<'_>) {
        let local = LocalJob::new(JobSpec {
            tree: fetch.options.tree,
            sources: fetch.sources,
            filters: fetch.filters,
            destination: fetch.destination,
        });
        // Safeguards concern the receiver alone, so a fetch has them with a peer of any version.
        let filters = local.as_ref().map(|local| local.filters.clone()).unwrap_or_default();
        let Some(job) = self.accept_job(fetch.job, fetch.attempt, fetch.peer, local) else { return };
        self.engine_input(Input::Priority { job, is_urgent: fetch.options.is_urgent });
        self.engine_input(Input::Fetch {
            job,
            attempt: fetch.attempt,
            sources: fetch.sources,
            filters: &filters,
            streams: fetch.options.streams,
            options: self.tree_options(job.peer, fetch.options.tree.without(TreeOptions::SAFEGUARDS)),
        });
    }

    /// Selects a job's digest. CRC-32C is enough on plaintext lanes, with two exceptions that need BLAKE3. A future
    /// delta baseline needs its content ID, and a path that is slow enough for deltas leaves time to compute it. A
    /// stream's parts are verified by rereading them if they may have been written twice.
    fn tree_options(&self, peer: PeerId, tree: TreeOptions) -> TreeOptions {
        let transport = &self.node.config().transport;
        let uses_deltas = || {
            self.path_estimates
                .get(&peer)
                .is_none_or(|link| link.delta_is_worthwhile(self.node.worker_count()))
        };
        let is_plaintext = !transport.encrypt && !tree.has(TreeOptions::STREAM);
        tree.with(TreeOptions::CRC32C, is_plaintext && !(transport.deltas && uses_deltas()))
    }

    /// Registers a job from control. Returns `None` if it is already running or cannot run.
    fn accept_job(
        &mut self,
        id: u64,
        attempt: u32,
        peer: &[u8],
        local: Result<LocalJob, CodecError>,
    ) -> Option<JobKey> {
        if self.local_key(id).is_some() {
            return None;
        }
        self.control.forget(id);
        let refuse = |worker: &mut Self, outcome: Outcome, text: &str| {
            worker.control.finished(id, attempt, outcome, 0, Counts::NOTHING, 0, (text, &[]));
            None
        };
        let Ok(local) = local else {
            return refuse(
                self,
                Outcome::Failed,
                "the job's list of sources or its safeguards cannot be read",
            );
        };
        let name = PeerName(peer.into());
        if self.node.config().peer(&name).is_none() {
            // Control knows the peer, so a newer configuration is about to arrive.
            return refuse(
                self,
                Outcome::Interrupted,
                "the peer is not configured: see `peers:` in the configuration",
            );
        }
        let job = JobKey { peer: self.node.peer_id(&name), owner: Owner::Local, id };
        self.local.insert(job, local);
        Some(job)
    }

    /// Marks a job as stopped by the operator and returns its key.
    fn stopped_key(&mut self, id: u64) -> Option<JobKey> {
        let job = self.local_key(id)?;
        if let Some(local) = self.local.get_mut(&job) {
            local.stopped = true;
        }
        Some(job)
    }

    fn local_key(&self, id: u64) -> Option<JobKey> {
        self.local.keys().find(|job| job.id == id).copied()
    }
}
