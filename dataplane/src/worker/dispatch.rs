//! Passes each output of the engine to the part of the worker that executes it.
use dwcp_abi::ipc::JobProgress;
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::{CHUNK_BYTES, FrameKind};
use dwcp_engine::paths::{Requester, Usage};
use dwcp_engine::{Output, Owner};

use super::buffer_layout;
use super::codec::Codec;
use super::context::Context;
use super::file_io::{ChunkRequest, FileIo};
use super::frame::{FrameMeta, OutgoingChunk, OutgoingPack};
use super::job_table::{AttemptEnd, AttemptId, JobTable, ReceivedPack, command_receiver};
use super::lane_io::LaneIo;
use crate::jobs::{ReceiveCommand, ScanCommand, store_short_report};
use crate::shared::Inbox;

/// The parts of a worker. Each keeps its state private.
pub(super) struct Parts {
    pub(super) lanes: LaneIo,
    pub(super) files: FileIo,
    pub(super) codec: Codec,
    pub(super) jobs: JobTable,
}

impl Parts {
    /// Dispatches a batch of outputs. It stops after compressing a chunk or two, so that they are sent before more are
    /// compressed. Returns true if outputs may remain.
    pub(super) fn dispatch_outputs(&mut self, cx: &mut Context) -> bool {
        let compressed_max = cx.stats.value(Counter::CompressBytesIn) + u64::from(CHUNK_BYTES);
        for _ in 0..OUTPUT_BATCH {
            let Some(output) = cx.engine.poll_output() else { return false };
            self.jobs.track_incoming(cx, &output);
            self.dispatch(cx, output);
            if cx.stats.value(Counter::CompressBytesIn) >= compressed_max {
                break;
            }
        }
        true
    }

    fn dispatch(&mut self, cx: &mut Context, output: Output) {
        let Self { lanes, files, codec, jobs } = self;
        match output {
            Output::WantLanes { peer, lanes: count } => {
                cx.node.paths.with(|table, now| {
                    table.want(now, peer, Usage::Jobs, Requester::Engine(cx.worker), count)
                });
            }
            Output::SendOutbox { lane } => lanes.send_outbox(cx, codec, lane),
            Output::SendChunk { lane, job, flags, sequence, buffer, file, head } => {
                let meta = FrameMeta { kind: FrameKind::Chunk, job, flags, sequence };
                lanes.send_chunk(cx, codec, lane, file, OutgoingChunk { meta, head, buffer });
            }
            Output::SendPack { lane, job, flags, sequence, pack, head } => {
                let meta = FrameMeta { kind: FrameKind::Pack, job, flags, sequence };
                lanes.send_pack(cx, codec, lane, OutgoingPack { meta, head, id: pack });
            }
            Output::Receive { lane, buffer } => lanes.receive_into(cx, codec, lane, buffer),
            Output::CloseLane { lane, code, text } => lanes.close_for_engine(cx, codec, lane, code, text),

            Output::Read { task, file, offset, length, source, buffer, digest } => {
                files.read(cx, ChunkRequest { task, file, offset, length, source, buffer, digest });
            }
            Output::Write { task, file, offset, length, source, buffer, digest } => {
                files.write(cx, ChunkRequest { task, file, offset, length, source, buffer, digest });
            }

            Output::OpenScanner { job, attempt, spec, options } => {
                jobs.open_scanner(cx, AttemptId { job, attempt }, spec, options);
            }
            Output::Fill { job } => jobs.fill_pack(cx, codec.policy(), job),
            Output::FillDirMetadata { job } => jobs.command_scanner(job, ScanCommand::FillDirMetadata),
            Output::DropPack { pack } => cx.node.packs.remove(pack),
            Output::Prepare { job, object, file, baseline } => {
                jobs.command_scanner(job, ScanCommand::Prepare { object, file, baseline });
            }
            Output::OnSignature { job, object, part } => {
                jobs.command_scanner(job, ScanCommand::OnSignature { object, part });
            }
            Output::OnOfferReply { job, offer_id, missing } => {
                jobs.command_scanner(job, ScanCommand::OnOfferReply { offer_id, missing });
            }
            Output::SendPlain { file } => Codec::disable_deltas(cx, file),
            Output::HashSegments { job, range } => {
                jobs.command_scanner(job, ScanCommand::HashSegments(range))
            }
            Output::CopyPages { file, pages } => Codec::copy_pages(cx, file, &pages),
            Output::CheckSource { job, object, digest, is_sparse, .. } => {
                jobs.command_scanner(job, ScanCommand::Check { object, digest, is_sparse });
            }
            Output::Reread { job, object } => jobs.command_scanner(job, ScanCommand::Reread { object }),
            Output::CloseFile { job, object, file, keep } => {
                files.close(cx, file);
                cx.stats.add(Counter::ObjectsSent, 1);
                jobs.command_scanner(job, ScanCommand::Forget { object, keep });
            }
            Output::CloseScanner { job, is_done } => {
                if is_done {
                    jobs.command_scanner(job, ScanCommand::Done);
                }
                jobs.close_scanner(cx, job);
            }

            Output::OpenReceiver { job, attempt, spec, options, baselines } => {
                jobs.open_receiver(cx, AttemptId { job, attempt }, spec, options, baselines);
            }
            Output::Unpack { task, job, attempt, number, early, buffer, length } => {
                let (id, data) = (AttemptId { job, attempt }, buffer_layout::data(buffer, length));
                jobs.unpack(cx, ReceivedPack { task, id, number, is_early: early, data });
            }
            Output::Commit { job, object, digest, verify } => {
                command_receiver(cx, job, ReceiveCommand::Commit { object, digest, verify });
            }
            Output::OpenOriginal { job, object, original } => {
                command_receiver(cx, job, ReceiveCommand::OpenOriginal { object, original });
            }
            Output::Sign { job, object, seed } => {
                command_receiver(cx, job, ReceiveCommand::Sign { object, seed })
            }
            Output::CompareSegments { job, range, tags } => {
                command_receiver(cx, job, ReceiveCommand::CompareSegments { range, tags });
            }
            Output::Discard { job, object, cause } => {
                command_receiver(cx, job, ReceiveCommand::Discard { object, cause });
            }
            Output::Supersede { job, object } => {
                command_receiver(cx, job, ReceiveCommand::Supersede { object })
            }
            Output::Finish { job } => command_receiver(cx, job, ReceiveCommand::Finish),
            Output::CloseReceiver { job, partial_files } => jobs.close_receiver(cx, job, partial_files),

            Output::OnAttachment { job, payload } => jobs.on_attachment(cx, job, payload),
            Output::OnReport { job, report } => store_short_report(&cx.node, job, &report),
            Output::OnUrgency { job, urgency } => jobs.on_urgency(cx, job, urgency),
            Output::OnGrant { job, grant } => jobs.on_grant(cx, job, grant),

            // `track_incoming` has reported these.
            Output::Progress { job, .. } | Output::Ended { job, .. } if job.owner == Owner::Remote => {}
            Output::Progress { job, attempt, state, scanned, lanes, counts } => {
                cx.node
                    .current_files
                    .read(job.id, attempt, |name| cx.control.current_file(job.id, attempt, name));
                cx.control.progress(JobProgress { job: job.id, attempt, state, scanned, lanes, counts });
            }
            Output::Ended {
                job,
                attempt,
                outcome,
                lanes,
                counts,
                elapsed_ns,
                causes,
                changes,
                is_accepted,
            } => {
                let end = AttemptEnd { outcome, lanes, counts, elapsed_ns, causes, changes, is_accepted };
                jobs.finish(cx, AttemptId { job, attempt }, end);
            }
            Output::ToWorker { worker, message } => {
                cx.node.post(worker, Inbox::EngineMessage { worker: cx.worker, message })
            }
        }
    }
}

/// Limit on outputs per batch, before I/O is submitted.
const OUTPUT_BATCH: usize = 4096;
