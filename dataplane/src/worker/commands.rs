//! What control orders of a worker: jobs, and questions that others answer.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::codec::CodecError;
use dwcp_abi::link::{AskBaselines, Command, Counts, FetchJob, Outcome, Ping, SendJob, strings};
use dwcp_abi::wire::{Safeguards, TreeOptions};
use dwcp_engine::{Input, JobKey, Owner, PeerId};

use super::{LocalJob, Worker};
use crate::baselines::Wish;
use crate::door::PeerName;
use crate::node::Inbox;
use crate::tunnel::Message;

/// The parts of a send or fetch command that outlive it.
struct Order<'a> {
    tree: TreeOptions,
    sources: &'a [u8],
    filters: &'a [u8],
    destination: &'a [u8],
}

impl LocalJob {
    fn new(order: Order<'_>) -> Result<Self, CodecError> {
        let (safeguards, filters) = Safeguards::split(order.tree, order.filters)?;
        Ok(Self {
            sources: strings(order.sources).map(|path| path.map(<[u8]>::to_vec)).collect::<Result<_, _>>()?,
            filters: filters.to_vec(),
            destination: order.destination.to_vec(),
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
                // A stream is kept between two attempts.
                None => self.node.streamers.forget(cancel.job),
            },
            Command::Pause(pause) => match self.stopped_key(pause.job) {
                Some(job) => self.engine_input(Input::Pause { job }),
                None => tracing::debug!(job = pause.job, "no such job to pause"),
            },
            Command::Share(order) => match self.local_key(order.job) {
                Some(job) => self.engine_input(Input::Share { job, share: order.share }),
                None => tracing::debug!(job = order.job, "no such job to share lanes with"),
            },
            Command::Forget(forget) => self.report.forget(forget.job),
            Command::ForgetIncoming(forget) => self.report.forget_incoming(forget.serial),
            Command::Snapshot(snapshot) => self.report.snapshot(snapshot.token),
            Command::Ping(ping) => self.ping(ping),
            Command::Baselines(ask) => self.baselines(ask),
        }
    }

    /// Their thread answers.
    fn baselines(&self, ask: &AskBaselines<'_>) {
        let (node, worker, token) = (Arc::clone(&self.node), self.index, ask.token);
        let unused = Duration::from_secs(ask.unused_s);
        let wish = Wish { keep_bytes: ask.keep_bytes, unused, path: ask.path.to_vec() };
        let say = move |answer| node.post(worker, Inbox::Baselines { token, answer: Box::new(answer) });
        self.node.kept.ask(wish, Box::new(say));
    }

    /// Tunnels' lanes measure it: they are there for small things.
    fn ping(&mut self, ping: &Ping<'_>) {
        let (peer, token) = (PeerName(ping.peer.into()), ping.token);
        let is_known = self.node.plan().peer(&peer).is_some();
        match self.node.tunnels.get().filter(|_| is_known) {
            Some(tunnels) => tunnels.post(Message::Ping { peer, token }),
            None => {
                self.report.pong(token, 0, "the peer is not in the plan: see `peers:` in the configuration")
            }
        }
    }

    fn send_job(&mut self, send: &SendJob<'_>) {
        let local = LocalJob::new(Order {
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
        if needs_safeguards && self.keeper(|keeper| keeper.lanes(&PeerName(send.peer.into())).0) > 0 {
            self.refuse_unsupported_jobs(job.peer);
        }
    }

    fn fetch_job(&mut self, fetch: &FetchJob<'_>) {
        let local = LocalJob::new(Order {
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

    /// How a job treats its tree. Checksums do where lanes are in clear; but content that differences will be sent to
    /// needs its name, which is BLAKE3, and a path where those pay leaves time for it. A stream's parts are read again
    /// where they may have been written twice: by BLAKE3.
    fn tree_options(&self, peer: PeerId, tree: TreeOptions) -> TreeOptions {
        let transport = &self.node.plan().transport;
        let differences_pay =
            || self.links.get(&peer).is_none_or(|link| link.differences_pay(self.node.worker_count()));
        let is_clear = !transport.encrypt && !tree.has(TreeOptions::STREAM);
        tree.with(TreeOptions::CRC32C, is_clear && !(transport.deltas && differences_pay()))
    }

    /// Notes a job of control's; none when it runs already or can never run.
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
        self.report.forget(id);
        let refuse = |worker: &mut Self, outcome: Outcome, text: &str| {
            worker.report.finished(id, attempt, outcome, 0, Counts::NOTHING, 0, (text, &[]));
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
        if self.node.plan().peer(&name).is_none() {
            // Control knows the peer: its plan is on its way.
            return refuse(
                self,
                Outcome::Interrupted,
                "the peer is not in the plan: see `peers:` in the configuration",
            );
        }
        let job = JobKey { peer: self.node.peer_id(&name), owner: Owner::Local, id };
        self.local.insert(job, local);
        Some(job)
    }

    /// The key of a job that the operator stops.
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
