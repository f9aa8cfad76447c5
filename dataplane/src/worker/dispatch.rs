//! Dispatches the engine's outputs, and passes the replies of job threads back to it.
use dwcp_abi::ipc::{Access, Outcome, strings};
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::{CHUNK_BYTES, Code, Safeguards, TreeOptions};
use dwcp_engine::{
    FetchSpec, Input, JobKey, Output, Owner, PackId, PartialFilePolicy, PeerId, SendSpec, TaskId,
};
use dwcp_sys::proactor::Span;

use super::buffer_layout;
use super::features::NO_SAFEGUARDS;
use super::{PACKS_MAX, Worker};
use crate::connector::{DialRequest, PeerName, Purpose};
use crate::jobs::{
    ArrivedPack, Destination, ReceiveCommand, ReceiveTree, ScanCommand, SourcePaths, Taken, TreeReply,
    nothing_unpacked, start_joiner, start_receiver, start_scanner, start_streamer,
};
use crate::shared::Inbox;
use crate::tree::{FetchScope, Filters, Options};

impl Worker {
    /// Dispatches up to `outputs_max` outputs. It stops after compressing a chunk or two, so that they are sent before
    /// more are compressed. Returns true if outputs may remain.
    pub(super) fn dispatch_outputs(&mut self, outputs_max: usize) -> bool {
        let compressed_max = self.stats.value(Counter::CompressBytesIn) + u64::from(CHUNK_BYTES);
        for _ in 0..outputs_max {
            let Some(output) = self.engine.poll_output() else { return false };
            self.dispatch_output(output);
            if self.stats.value(Counter::CompressBytesIn) >= compressed_max {
                break;
            }
        }
        true
    }

    fn dispatch_output(&mut self, output: Output) {
        self.track_incoming(&output);
        match output {
            Output::WantLanes { peer, lanes } => self.want_lanes(peer, lanes),
            Output::SendOutbox { lane } => self.send_outbox(lane),
            Output::SendChunk { lane, job, flags, sequence, buffer, file, head } => {
                self.stats.add(Counter::PlainBytesSent, head.length);
                self.send_chunk(lane, (job, flags, sequence), (buffer, file), head);
            }
            Output::SendPack { lane, job, flags, sequence, pack, head } => {
                self.send_pack(lane, (job, flags, sequence), pack, head);
            }
            Output::Receive { lane, buffer } => self.receive_into(lane, buffer),
            Output::CloseLane { lane, code, text } => {
                if code == Code::Protocol {
                    self.stats.add(Counter::ProtocolErrors, 1);
                }
                self.lose_lane(lane, code, text);
            }
            Output::Read { task, file, offset, length, source, buffer, digest } => {
                self.read_chunk(task, (file, offset, length), source, buffer, digest);
            }
            Output::Write { task, file, offset, length, source, buffer, digest } => {
                self.stats.add(Counter::PlainBytesReceived, u64::from(length));
                self.write_chunk(task, (file, offset, length), source, buffer, digest);
            }
            Output::OpenScanner { job, attempt, asked, options } => {
                self.open_scanner((job, attempt), asked, options);
            }
            Output::Fill { job } => {
                let compare = self.compares_files(job.peer);
                self.command_scanner(job, |room| ScanCommand::Fill { room, compare });
            }
            Output::FillDirMetadata { job } => self.command_scanner(job, ScanCommand::Finals),
            Output::DropPack { pack } => self.drop_pack(pack),
            Output::Prepare { job, object, file, baseline } => {
                if let Some(tree) = self.send_trees.get(&job) {
                    tree.order(ScanCommand::Prepare { object, file, baseline });
                }
            }
            Output::OnSignature { job, object, part } => {
                if let Some(tree) = self.send_trees.get(&job) {
                    tree.order(ScanCommand::OnSignature { object, part });
                }
            }
            Output::OnOfferReply { job, question, missing } => {
                if let Some(tree) = self.send_trees.get(&job) {
                    tree.order(ScanCommand::OnOfferReply { question, missing });
                }
            }
            Output::SendPlain { file } => self.stop_deltas(file),
            Output::CheckSource { job, object, digest, .. } => {
                self.command_scanner(job, |_| ScanCommand::Check { object, digest });
            }
            Output::CloseFile { job, object, file, keep } => {
                self.close_file(file);
                self.stats.add(Counter::ObjectsSent, 1);
                if let Some(tree) = self.send_trees.get(&job) {
                    tree.order(ScanCommand::Forget { object, keep });
                }
            }
            Output::CloseScanner { job } => {
                drop(self.send_trees.remove(&job));
                self.grants.remove(&job);
                self.node.stalls.remove_job(job);
                if job.owner == Owner::Remote {
                    // The job's owner has received the failures in the packs.
                    self.failures.remove(&job);
                }
            }
            Output::OpenReceiver { job, attempt, offered, options: tree, baselines } => {
                let baselines = baselines && self.node.config().transport.deltas;
                let options = Options { baselines, ..Options::of(tree) };
                self.open_receiver((job, attempt), offered, tree, options);
            }
            Output::Unpack { task, job, attempt, early, buffer, length } => {
                self.unpack(task, (job, attempt, early), buffer_layout::data(buffer, length));
            }
            Output::Commit { job, object, digest, verify } => {
                self.command_receiver(job, ReceiveCommand::Commit { object, digest, verify });
            }
            Output::Sign { job, object, seed } => {
                self.command_receiver(job, ReceiveCommand::Sign { object, seed })
            }
            Output::Discard { job, object, text, left_out } => {
                self.command_receiver(job, ReceiveCommand::Discard { object, text, left_out });
            }
            Output::Finish { job } => self.command_receiver(job, ReceiveCommand::Finish),
            Output::CloseReceiver { job, leftovers } => self.close_receiver(job, leftovers),
            Output::Progress { job, .. } | Output::Ended { job, .. } if job.owner == Owner::Remote => {}
            Output::Progress { job, attempt, state, scanned, lanes, counts } => {
                self.control.progress(job.id, attempt, state, scanned, lanes, counts);
            }
            Output::Ended { job, attempt, outcome, lanes, counts, elapsed_ns, text, changes } => {
                // If all lanes belong to other workers, the peer's own, vaguer refusal comes first.
                let is_unsupported = outcome == Outcome::Failed && self.is_unsupported(job);
                let text = if is_unsupported { NO_SAFEGUARDS.to_owned() } else { text };
                let paused = self.local.remove(&job).is_some_and(|local| local.stopped);
                let text = self.with_failures(job, text);
                self.count_end(outcome, paused);
                if !matches!(outcome, Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace) {
                    self.node.streamers.forget(job.id);
                }
                self.control.finished(job.id, attempt, outcome, lanes, counts, elapsed_ns, (&text, &changes));
            }
            Output::ToWorker { worker, tell } => {
                self.node.post(worker, Inbox::Tell { worker: self.index, tell })
            }
        }
    }

    /// Jobs that were stopped, postponed or are waiting for free space count as neither done nor failed.
    fn count_end(&mut self, outcome: Outcome, paused: bool) {
        let counter = match outcome {
            Outcome::Done => Counter::JobsDone,
            Outcome::Cancelled | Outcome::Postponed | Outcome::NoSpace => return,
            Outcome::Interrupted if paused => return,
            Outcome::Partial | Outcome::Failed | Outcome::Interrupted => Counter::JobsFailed,
        };
        self.stats.add(counter, 1);
        self.stats.add(Counter::Requests, 1);
    }

    fn want_lanes(&mut self, peer: PeerId, lanes: u16) {
        let name = self.node.peer_name(peer);
        let now = self.now;
        // A peer without an address opens the lanes itself. That is an error only while it has none.
        let has_no_address = self.node.config().peer(&name).is_some_and(|peer| peer.address.is_empty());
        if lanes > 0 && has_no_address && self.with_lane_pool(|keeper| keeper.lanes(&name).0) > 0 {
            return;
        }
        let lanes = self.with_lane_pool(|keeper| keeper.want(&name, self.index, lanes, now));
        self.dial(&name, lanes);
    }

    /// Requests the lanes that the lane pool has allowed.
    pub(super) fn dial(&self, peer: &PeerName, lanes: u16) {
        if lanes == 0 {
            return;
        }
        let order = DialRequest { peer: peer.clone(), lanes, token: 0, purpose: Purpose::Jobs };
        if self.connector.dial(order).is_err() {
            for _ in 0..lanes {
                self.with_lane_pool(|keeper| keeper.failed(peer, self.now));
            }
        }
    }

    fn open_scanner(&mut self, (job, attempt): (JobKey, u32), asked: Option<FetchSpec>, tree: TreeOptions) {
        if let Some(asked) = &asked {
            let paths = strings(&asked.sources).filter_map(Result::ok).map(<[u8]>::to_vec);
            self.record_grant(job, Access::Read, paths.collect());
        }
        self.note_location(job, Access::Read, tree.has(TreeOptions::STREAM));
        let wanted = match (asked, self.local.get(&job)) {
            (Some(asked), _) => Ok((SourcePaths::Exported(asked.sources), asked.filters)),
            (None, Some(local)) => Ok((SourcePaths::Local(local.sources.clone()), local.filters.clone())),
            (None, None) => Err((Code::NotFound, "the job's sources are gone".to_owned())),
        };
        let started = wanted.and_then(|(sources, filters)| {
            let started = if tree.has(TreeOptions::STREAM) {
                start_streamer(&self.node, self.index, job, sources)
            } else {
                let filters = Filters::parse(&filters).map_err(|text| (Code::Protocol, text))?;
                start_scanner(&self.node, self.index, job, (sources, filters, tree), attempt)
            };
            started.map_err(|error| (Code::Busy, format!("cannot start a thread for the job: {error}")))
        });
        match started {
            Ok(tree) => drop(self.send_trees.insert(job, tree)),
            Err((code, text)) => self.engine_input(Input::ScannerOpened { job, result: Err((code, &text)) }),
        }
    }

    fn command_scanner(&mut self, job: JobKey, order: impl FnOnce(Vec<u8>) -> ScanCommand) {
        let room = self.pack_buffers.pop().unwrap_or_default();
        if let Some(tree) = self.send_trees.get(&job) {
            tree.order(order(room));
        }
    }

    /// Whether the job's thread compares large files before announcing them, and computes deltas of small ones. The
    /// path must be slow enough for a single core to keep up. For a peer without an estimate, this relies on what it
    /// was sent before.
    fn compares_files(&self, peer: PeerId) -> bool {
        self.node.config().transport.deltas
            && self.path_estimates.get(&peer).is_none_or(|link| link.delta_is_worthwhile(1))
    }

    fn drop_pack(&mut self, pack: PackId) {
        // Reuse the buffer, because faulting in new memory costs more than filling the pack.
        if let Some(room) = self.node.packs.remove(pack)
            && self.pack_buffers.len() < PACKS_MAX as usize
        {
            self.pack_buffers.push(room);
        }
    }

    fn open_receiver(
        &mut self,
        (job, attempt): (JobKey, u32),
        offered: Option<SendSpec>,
        tree: TreeOptions,
        options: Options,
    ) {
        if let Some(offered) = &offered {
            self.record_grant(job, Access::Write, vec![offered.destination.clone()]);
        }
        self.note_location(job, Access::Write, options.stream);
        let wanted = match (&offered, self.local.get(&job)) {
            (Some(offered), _) => Safeguards::split(tree, &offered.filters)
                .map(|(safeguards, filters)| {
                    (
                        Destination::Exported(offered.destination.clone()),
                        FetchScope::default(),
                        safeguards,
                        filters,
                    )
                })
                .map_err(|error| (Code::Protocol, format!("the job's safeguards cannot be read: {error}"))),
            (None, Some(local)) => {
                let destination = Destination::Local(local.destination.clone());
                let safeguards = Safeguards { max_delete: local.max_delete, backup_dir: &local.backup_dir };
                Ok((destination, FetchScope::of(&local.sources), safeguards, &local.filters[..]))
            }
            (None, None) => Err((Code::NotFound, "the job's destination is gone".to_owned())),
        };
        let started = wanted.and_then(|(destination, asked, safeguards, filters)| {
            if options.stream && safeguards != Safeguards::NONE {
                return Err((Code::Protocol, "safeguards do not apply to a stream".to_owned()));
            }
            if options.stream {
                let destination = (destination, options.baselines);
                return start_joiner(&self.node, self.index, (job, attempt), destination)
                    .map_err(|error| (Code::Busy, format!("cannot start a thread for the job: {error}")));
            }
            let filters = Filters::parse(filters).map_err(|text| (Code::Protocol, text))?;
            let options = Options { max_delete: safeguards.limit(), ..options };
            let backup_dir = safeguards.backup_dir.to_vec();
            let tree = ReceiveTree { job, attempt, destination, asked, filters, backup_dir, options };
            start_receiver(&self.node, self.index, tree)
                .map_err(|error| (Code::Busy, format!("cannot start a thread for the job: {error}")))
        });
        if let Err((code, text)) = started {
            self.engine_input(Input::ReceiverOpened { job, result: Err((code, &text)) });
        }
    }

    fn unpack(&mut self, task: TaskId, (job, attempt, early): (JobKey, u32, bool), span: Span) {
        let pack = ArrivedPack { bytes: self.proactor.share(span), checksum: self.checksums.cached(span) };
        let (order, now) = (ReceiveCommand::Unpack { worker: self.index, task, attempt, pack }, self.now);
        match self.node.receive_trees.unpack(job, order, early.then_some(now)) {
            Taken::Yes => {}
            // The job has ended, and its final message gives the outcome.
            Taken::NoJob => self.handle_tree_reply(nothing_unpacked(task)),
            Taken::NoRoom => self.handle_tree_reply(TreeReply::Unclaimed { task }),
        }
    }

    /// Closes a receiving job, including one that was refused, and completes the packs that wait for its tree.
    fn close_receiver(&mut self, job: JobKey, leftovers: PartialFilePolicy) {
        self.grants.remove(&job);
        self.node.stalls.remove_job(job);
        for (worker, task) in self.node.receive_trees.remove(job, leftovers) {
            self.node.post(worker, Inbox::Tree { serial: 0, reply: nothing_unpacked(task) });
        }
    }

    /// Releases early packs whose job did not start in time.
    pub(super) fn expire_early_packs(&mut self) {
        for (worker, task) in self.node.receive_trees.take_late(self.now) {
            self.node.post(worker, Inbox::Tree { serial: 0, reply: TreeReply::Unclaimed { task } });
        }
    }

    fn command_receiver(&mut self, job: JobKey, order: ReceiveCommand) {
        if let Some(orders) = self.node.receive_trees.get(job) {
            // If the thread has exited, it has already reported why.
            drop(orders.send(order));
        }
    }

    fn with_failures(&mut self, job: JobKey, text: String) -> String {
        let Some(mut lines) = self.failures.remove(&job) else { return text };
        lines.retain(|line| !text.contains(line.as_str()));
        if !text.is_empty() {
            lines.insert(0, text);
        }
        lines.join("\n")
    }

    /// Handles a reply from a job's thread. Replies from a closed tree are dropped.
    pub(super) fn tree_reply(&mut self, serial: u64, reply: TreeReply) {
        if let TreeReply::Finished { job, changes, .. } = &reply {
            self.control.incoming_tree_finished(*job, changes, self.now);
        }
        let current = match &reply {
            TreeReply::ScannerOpened { job, .. }
            | TreeReply::Filled { job, .. }
            | TreeReply::Offers { job, .. }
            | TreeReply::FinalsFilled { job, .. }
            | TreeReply::Prepared { job, .. }
            | TreeReply::Unknown { job, .. }
            | TreeReply::Checked { job, .. } => self.send_trees.get(job).map(|tree| tree.serial),
            TreeReply::ReceiverOpened { job, .. }
            | TreeReply::Placed { job, .. }
            | TreeReply::Wanted { job, .. }
            | TreeReply::Committed { job, .. }
            | TreeReply::Signed { job, .. }
            | TreeReply::Finished { job, .. } => self.node.receive_trees.serial(*job),
            // A task must complete, whatever has happened to its job.
            TreeReply::Unpacked { .. } | TreeReply::Unclaimed { .. } => Some(serial),
        };
        if current == Some(serial) {
            return self.handle_tree_reply(reply);
        }
        if let TreeReply::Filled { objects, .. } = reply {
            for object in objects {
                self.close_file(object.file);
            }
        }
    }

    fn handle_tree_reply(&mut self, reply: TreeReply) {
        match reply {
            TreeReply::ScannerOpened { job, result } => {
                let result = result.as_ref().map(|_| ()).map_err(|(code, text)| (*code, text.as_str()));
                self.engine_input(Input::ScannerOpened { job, result });
            }
            TreeReply::Filled { job, pack, entries, bytes, objects, failures, end } => {
                let count = failures.len() as u64;
                let lines = self.failures.entry(job).or_default();
                lines.extend(failures.into_iter().filter(|line| !line.is_empty()));
                lines.truncate(FAILURE_LINES_MAX);
                let pack = self.store_pack(pack);
                self.engine_input(Input::Filled { job, pack, entries, bytes, objects, failures: count, end });
            }
            TreeReply::Offers { job, offers } => self.engine_input(Input::Offers { job, offers }),
            TreeReply::Wanted { job, question, missing, held } => {
                self.engine_input(Input::Wanted { job, question, missing, held });
            }
            TreeReply::FinalsFilled { job, pack, entries, end } => {
                let pack = self.store_pack(pack);
                self.engine_input(Input::DirMetadataFilled { job, pack, entries, end });
            }
            TreeReply::Prepared { job, object, whole } => {
                self.engine_input(Input::Prepared { job, object, whole });
            }
            TreeReply::Unknown { job, object, seed } => {
                self.engine_input(Input::RequestSignature { job, object, seed });
            }
            TreeReply::Signed { job, object, signature } => {
                self.engine_input(Input::Signed { job, object, signature });
            }
            TreeReply::Checked { job, object, check } => {
                self.engine_input(Input::SourceChecked { job, object, check });
            }
            TreeReply::ReceiverOpened { job, result } => {
                if result.is_err() {
                    self.close_receiver(job, PartialFilePolicy::Keep);
                }
                let result = result.as_ref().map(|_| ()).map_err(|(code, text)| (*code, text.as_str()));
                self.engine_input(Input::ReceiverOpened { job, result });
            }
            TreeReply::Unpacked { task, entries, bytes, opened, failures, fatal } => {
                let fatal = fatal.as_ref().map(|(code, text)| (*code, text.as_str()));
                self.stats.add(Counter::PlainBytesReceived, bytes);
                self.engine_input(Input::Unpacked { task, entries, bytes, opened, failures, fatal });
            }
            TreeReply::Unclaimed { task } => self.engine_input(Input::Unclaimed { task }),
            TreeReply::Placed { job, placed } => self.engine_input(Input::Placed { job, placed }),
            TreeReply::Committed { job, object, result } => {
                self.stats.add(Counter::ObjectsReceived, u64::from(result.is_ok()));
                let result = result.as_ref().map(|_| ()).map_err(|(code, text)| (*code, text.as_str()));
                self.engine_input(Input::Committed { job, object, result });
            }
            TreeReply::Finished { job, result, failures, text, changes } => {
                self.close_receiver(job, PartialFilePolicy::Keep);
                let result = result.as_ref().map(|_| ()).map_err(|(code, text)| (*code, text.as_str()));
                self.engine_input(Input::Finished { job, result, failures, text: &text, changes: &changes });
            }
        }
    }

    fn store_pack(&self, pack: Vec<u8>) -> PackId {
        self.node.packs.insert(pack)
    }
}

/// Limit on the failure messages kept per job.
const FAILURE_LINES_MAX: usize = 20;
