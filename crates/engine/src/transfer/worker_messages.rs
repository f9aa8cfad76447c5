//! Dispatches messages from the node's other workers. A job's home worker makes its decisions; the other workers send
//! parts of its objects on their lanes and forward what they receive.
use super::Engine;
use super::lane_events::LaneReport;
use super::receive::chunks::Target;
use super::task::{Extent, FullPack, PackTotals, UnpackResult};
use crate::io::{AttemptId, Digest, FileRange, WorkerMessage};

impl Engine {
    pub(super) fn handle_worker_message(&mut self, worker: u16, message: WorkerMessage) {
        let Self { cx, send, receive, .. } = self;
        match message {
            WorkerMessage::Frame { job, header, payload } => self.job_frame(job, header, &payload),
            WorkerMessage::Send { peer, frame } => {
                cx.send_here(peer, &frame);
            }
            WorkerMessage::Lanes { peer, instance, lanes, lost, has_left } => {
                self.lanes_elsewhere(worker, LaneReport { peer, instance, lanes, lost, has_left });
            }
            WorkerMessage::PeerFeatures { peer, features } => {
                cx.peers.get_or_insert(peer).features = features;
            }
            WorkerMessage::Deltas { peer, worthwhile } => cx.peers.get_or_insert(peer).deltas = worthwhile,
            WorkerMessage::Work { job, attempt, streams } => send.work_announced(cx, job, attempt, streams),
            WorkerMessage::Share { job, share } => send.apply_home_share(cx, job, share),
            WorkerMessage::RequestWork { job, attempt } => send.delegate(cx, worker, job, attempt),
            WorkerMessage::Part {
                job,
                attempt,
                whole,
                speculative,
                sparse,
                object,
                file,
                size,
                start,
                end,
                source,
            } => {
                let extent = Extent { whole, speculative, sparse, object, file, size, start, end, source };
                send.part_delegated(cx, job, attempt, extent);
            }
            WorkerMessage::Pack { job, attempt, pack, number, entries, bytes, weight } => {
                send.pack_delegated(cx, job, attempt, FullPack { pack, number, entries, bytes, weight });
            }
            WorkerMessage::NoWork { job, attempt } => send.no_work_left(job, attempt),
            WorkerMessage::PartRead { job, attempt, object, offset, length, result } => {
                send.part_read(cx, job, attempt, object, FileRange { offset, length }, result);
            }
            WorkerMessage::PartDone { job, attempt, object, length, wire } => {
                send.part_done(cx, job, attempt, object, length, wire);
            }
            WorkerMessage::PackDone { job, attempt, entries, bytes, wire } => {
                send.pack_counted(cx, AttemptId { job, attempt }, entries, bytes, wire);
            }
            WorkerMessage::Resent { job, attempt, wire } => send.count_resent(job, attempt, wire),
            WorkerMessage::PartReturned { job, attempt, object, offset, length, source } => {
                send.part_returned(cx, job, attempt, object, FileRange { offset, length }, source);
            }
            WorkerMessage::PackReturned { job, attempt, pack, number, entries, bytes, weight } => {
                send.return_pack(cx, job, attempt, FullPack { pack, number, entries, bytes, weight });
            }
            WorkerMessage::JobEnded { job } => {
                send.drop_delegated(cx, job);
                receive.forget_job(cx, job);
            }
            WorkerMessage::Object { job, attempt, object, file, size, sparse } => {
                receive.open_target(
                    job,
                    object,
                    Target::new(attempt, file, Digest { object_size: size, is_sparse: sparse }),
                );
                receive.resume_lanes(cx, job);
            }
            WorkerMessage::ObjectClosed { job, attempt, object } => {
                receive.close_target(cx, job, attempt, object);
                receive.resume_lanes(cx, job);
            }
            WorkerMessage::ObjectDrained { job, attempt, object } => {
                receive.object_drained(cx, job, attempt, object)
            }
            WorkerMessage::Written { job, attempt, object, offset, length, wire, result } => match result {
                Ok(hash) => receive.chunk_written(
                    cx,
                    AttemptId { job, attempt },
                    object,
                    FileRange { offset, length },
                    wire,
                    hash,
                ),
                Err((code, text)) => receive.write_failed(cx, job, attempt, object, code, &text),
            },
            WorkerMessage::DecodeFailed { job, attempt, object, offset, length } => {
                receive.chunk_undecodable(cx, job, attempt, object, FileRange { offset, length });
            }
            WorkerMessage::Unpacked { job, head, wire, entries, bytes, opened, failures, fatal } => {
                let fatal = fatal.as_ref().map(|(code, text)| (*code, text.as_str()));
                let totals = PackTotals { entries, bytes, failures };
                receive.pack_unpacked(cx, job, head, wire, UnpackResult { totals, opened, fatal });
            }
        }
    }
}
