//! Dispatches messages from the node's other workers. A job's home worker makes its decisions; the other workers send
//! parts of its objects on their lanes and forward what they receive.
use super::Engine;
use super::lane_events::LaneReport;
use super::receive::chunks::Target;
use super::task::UnpackResult;
use crate::io::{AttemptId, WorkerMessage};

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
            WorkerMessage::Part { job, attempt, extent } => send.part_delegated(cx, job, attempt, extent),
            WorkerMessage::Pack { job, attempt, pack } => send.pack_delegated(cx, job, attempt, pack),
            WorkerMessage::NoWork { job, attempt } => send.no_work_left(job, attempt),
            WorkerMessage::PartRead { part, result } => send.part_read(cx, part, result),
            WorkerMessage::PartDone { part, wire } => send.part_done(cx, part, wire),
            WorkerMessage::PackDone { job, attempt, pack, wire } => {
                send.pack_counted(cx, AttemptId { job, attempt }, pack, wire)
            }
            WorkerMessage::Resent { job, attempt, wire } => send.count_resent(job, attempt, wire),
            WorkerMessage::PartReturned { part, source } => send.part_returned(cx, part, source),
            WorkerMessage::PackReturned { job, attempt, pack } => send.return_pack(cx, job, attempt, pack),
            WorkerMessage::JobEnded { job } => {
                send.drop_delegated(cx, job);
                receive.forget_job(cx, job);
            }
            WorkerMessage::Object { job, attempt, object, file, digest } => {
                receive.open_target(job, object, Target::new(attempt, file, digest));
                receive.resume_lanes(cx, job);
            }
            WorkerMessage::ObjectClosed { job, attempt, object } => {
                receive.close_target(cx, job, attempt, object);
                receive.resume_lanes(cx, job);
            }
            WorkerMessage::ObjectDrained { job, attempt, object } => {
                receive.object_drained(cx, job, attempt, object)
            }
            WorkerMessage::Written { part, wire, result } => match result {
                Ok(hash) => receive.chunk_written(cx, part, wire, hash),
                Err(cause) => receive.write_failed(cx, part, *cause),
            },
            WorkerMessage::DecodeFailed { part } => receive.chunk_undecodable(cx, part),
            WorkerMessage::Unpacked { job, head, wire, totals, opened, fatal } => {
                let fatal = fatal.map(|cause| *cause);
                receive.pack_unpacked(cx, job, head, wire, UnpackResult { totals, opened, fatal });
            }
        }
    }
}
