//! Dispatches messages from the node's other workers. A job's home worker makes its decisions; the other workers send
//! parts of its objects on their lanes and forward what they receive.
use super::Engine;
use super::send_queue::{Extent, FullPack};
use super::write_targets::Target;
use crate::io::WorkerMessage;

impl Engine {
    pub(super) fn handle_worker_message(&mut self, worker: u16, tell: WorkerMessage) {
        match tell {
            WorkerMessage::Frame { job, header, payload } => self.job_frame(job, header, &payload),
            WorkerMessage::Send { peer, frame } => {
                self.send_here(peer, &frame);
            }
            WorkerMessage::Lanes { peer, instance, lanes, lost, has_left } => {
                self.lanes_elsewhere(worker, (peer, instance), lanes, (lost, has_left));
            }
            WorkerMessage::Greeted { peer, accepts_urgent } => {
                self.peers.entry(peer).or_default().accepts_urgent = accepts_urgent;
            }
            WorkerMessage::Work { job, attempt, streams } => self.work_announced(job, attempt, streams),
            WorkerMessage::Share { job, share } => self.apply_home_share(job, share),
            WorkerMessage::Want { job, attempt } => self.give(worker, job, attempt),
            WorkerMessage::Part { job, attempt, whole, ahead, object, file, size, start, end, source } => {
                let extent = Extent { whole, ahead, object, file, size, start, end, source };
                self.part_given(job, attempt, extent);
            }
            WorkerMessage::Pack { job, attempt, pack, number, entries, bytes, weight } => {
                self.pack_given(job, attempt, FullPack { pack, number, entries, bytes, weight });
            }
            WorkerMessage::NoWork { job, attempt } => self.nothing_given(job, attempt),
            WorkerMessage::PartRead { job, attempt, object, part, result } => {
                self.part_read(job, attempt, object, part, result);
            }
            WorkerMessage::PartDone { job, attempt, object, length, wire } => {
                self.part_done(job, attempt, object, length, wire);
            }
            WorkerMessage::PackDone { job, attempt, entries, bytes, wire } => {
                self.pack_counted(job, attempt, (entries, bytes), wire);
            }
            WorkerMessage::Resent { job, attempt, wire } => self.count_resent(job, attempt, wire),
            WorkerMessage::PartBack { job, attempt, object, offset, length, source } => {
                self.part_back(job, attempt, (object, offset, length), source);
            }
            WorkerMessage::PackBack { job, attempt, pack, number, entries, bytes, weight } => {
                self.return_pack(job, attempt, FullPack { pack, number, entries, bytes, weight });
            }
            WorkerMessage::JobGone { job } => self.job_gone(job),
            WorkerMessage::Object { job, attempt, object, file, size } => {
                self.targets.insert((job, object), Target { attempt, file, size, writes: 0, closed: false });
                self.resume_lanes(job);
            }
            WorkerMessage::ObjectGone { job, attempt, object } => {
                self.close_target(job, attempt, object);
                self.resume_lanes(job);
            }
            WorkerMessage::ObjectQuiet { job, attempt, object } => self.object_quiet(job, attempt, object),
            WorkerMessage::Wrote { job, attempt, object, offset, length, wire, result } => match result {
                Ok(hash) => self.wrote(job, attempt, object, (offset, length), wire, hash),
                Err((code, text)) => self.write_failed(job, attempt, object, code, &text),
            },
            WorkerMessage::DecodeFailed { job, attempt, object, offset, length } => {
                self.chunk_undecodable(job, attempt, object, (offset, length));
            }
            WorkerMessage::Unpacked { job, head, wire, entries, bytes, opened, failures, fatal } => {
                let fatal = fatal.as_ref().map(|(code, text)| (*code, text.as_str()));
                self.pack_unpacked(job, head, wire, (entries, bytes, failures), opened, fatal);
            }
        }
    }
}
