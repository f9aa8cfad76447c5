//! Remembers the final frames of finished jobs. A final frame can be lost with its lane, so it is retransmitted if the
//! peer still refers to the job.
use alloc::vec::Vec;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Code, FrameKind, JobAbort};

use super::Engine;
use crate::io::JobKey;

impl Engine {
    /// Sends a job's final frame and stores it, because its lane may fail or be slower than the peer's next query. On a
    /// long path it is sent on two lanes, since the peer is waiting only for this frame.
    pub(super) fn send_final<'a>(
        &mut self,
        (job, attempt): (JobKey, u32),
        kind: FrameKind,
        payload: &impl Encoded<'a>,
    ) {
        self.frame_bytes((job, attempt), kind, payload, |engine, bytes| {
            engine.send_encoded(job.peer, bytes);
            if engine
                .peers
                .get(&job.peer)
                .is_some_and(|peer| peer.target_lanes.is_some() && peer.lanes.len() > 1)
            {
                engine.send_encoded(job.peer, bytes);
            }
            engine.remember(job, attempt, bytes.to_vec());
        });
    }

    /// Records that an attempt has ended and must not restart. `frame` is empty if there is nothing to retransmit.
    pub(super) fn remember(&mut self, job: JobKey, attempt: u32, frame: Vec<u8>) {
        self.past.retain(|(past, _, _)| *past != job);
        if self.past.len() == PAST_MAX {
            self.past.pop_front();
        }
        self.past.push_back((job, attempt, frame));
    }

    /// The remembered finished attempt of a job.
    pub(super) fn finished_attempt(&self, job: JobKey) -> Option<u32> {
        self.past.iter().find(|(past, _, _)| *past == job).map(|&(_, attempt, _)| attempt)
    }

    /// Replies to a frame for an unknown job with the job's final frame, or else with an abort.
    pub(super) fn answer_unknown(&mut self, job: JobKey, attempt: u32) {
        self.resend_count = self.resend_count.wrapping_add(1);
        let past = self.past.iter().find(|(past, _, _)| *past == job);
        let past = past.filter(|(_, past, frame)| *past == attempt && !frame.is_empty());
        if let Some((_, _, frame)) = past {
            let frame = frame.clone();
            self.send_encoded(job.peer, &frame);
            return;
        }
        let text = b"the other node no longer knows this job";
        self.send_frame((job, attempt), FrameKind::JobAbort, &JobAbort { code: Code::Timeout, text });
    }
}

/// Number of finished jobs to remember.
const PAST_MAX: usize = 256;
