//! Chunks that wait to be encoded or decoded as deltas. Both read baselines, so they run on an I/O thread: one chunk at
//! a time and in order, because a delta may repeat earlier chunks. The thread works on copies. An operation that takes
//! too long can therefore be abandoned, and only its file is affected.
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use dwcp_engine::{FileId, LaneId};

use super::LaneInfo;

/// The queue of one direction. A lane has at most one request in it.
pub(super) struct DeltaQueue<T> {
    waiting: VecDeque<Request<T>>,
    running: Option<Running<T>>,
    /// Files with an abandoned operation.
    stalled: Vec<FileId>,
}

/// A chunk, and the lane that waits for it.
#[derive(Clone, Copy)]
pub(super) struct Request<T> {
    pub(super) lane: LaneInfo,
    pub(super) file: FileId,
    pub(super) chunk: T,
}

struct Running<T> {
    file: FileId,
    /// None if its lane has closed.
    request: Option<Request<T>>,
    since: Instant,
}

impl<T: Copy> DeltaQueue<T> {
    pub(super) fn new() -> Self {
        Self { waiting: VecDeque::new(), running: None, stalled: Vec::new() }
    }

    pub(super) fn push(&mut self, request: Request<T>) {
        self.waiting.push_back(request);
    }

    /// Takes the next request that can run now. Call [`Self::started`] if it goes to a thread.
    pub(super) fn pop_startable(&mut self) -> Option<Request<T>> {
        if self.running.is_some() {
            return None;
        }
        let position = self.waiting.iter().position(|request| !self.is_stalled(request.file))?;
        self.waiting.remove(position)
    }

    /// Whether further lanes wait for the thread.
    pub(super) fn is_behind(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Takes a request that cannot run until a stall is over.
    pub(super) fn pop_stalled(&mut self) -> Option<Request<T>> {
        let position = self.waiting.iter().position(|request| self.is_stalled(request.file))?;
        self.waiting.remove(position)
    }

    pub(super) fn started(&mut self, request: Request<T>, now: Instant) {
        self.running = Some(Running { file: request.file, request: Some(request), since: now });
    }

    /// Records that the operation on a file has finished. Returns its request, unless the operation was abandoned or
    /// its lane has closed.
    pub(super) fn finished(&mut self, file: FileId) -> Option<Request<T>> {
        self.stalled.retain(|&other| other != file);
        self.running.take_if(|running| running.file == file)?.request
    }

    /// Abandons the running operation if it is overdue, and returns its file. Its request goes back into the queue.
    pub(super) fn abandon_overdue(&mut self, now: Instant) -> Option<FileId> {
        let overdue =
            self.running.take_if(|running| now.saturating_duration_since(running.since) > OVERDUE)?;
        self.stalled.push(overdue.file);
        if let Some(request) = overdue.request {
            self.waiting.push_front(request);
        }
        Some(overdue.file)
    }

    pub(super) fn remove_lane(&mut self, lane: LaneId) {
        self.waiting.retain(|request| request.lane.id != lane);
        if let Some(running) = &mut self.running {
            running.request.take_if(|request| request.lane.id == lane);
        }
    }

    /// Whether a thread holds the state of this file.
    pub(super) fn is_in_use(&self, file: FileId) -> bool {
        self.stalled.contains(&file) || self.running.as_ref().is_some_and(|running| running.file == file)
    }

    pub(super) fn stalled_files(&self) -> &[FileId] {
        &self.stalled
    }

    fn is_stalled(&self, file: FileId) -> bool {
        self.stalled.len() >= STALLED_MAX || self.stalled.contains(&file)
    }
}

const OVERDUE: Duration = Duration::from_secs(5);
/// Each abandoned operation still holds a thread and a codec. Once there are this many, all files count as stalled.
const STALLED_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overdue_operation_holds_up_only_its_own_file() {
        let (mut queue, start) = (DeltaQueue::new(), Instant::now());
        for (lane, file) in [(0, 1), (1, 1), (2, 2)] {
            let lane = LaneInfo {
                id: LaneId(lane),
                peer: dwcp_engine::PeerId(0),
                features: 0,
                holder: crate::dictionaries::Holder::new(crate::identity::Fingerprint([0; 32]), 0),
                is_loopback: false,
            };
            queue.push(Request { lane, file: FileId(file), chunk: () });
        }
        let first = queue.pop_startable().unwrap();
        queue.started(first, start);
        assert!(queue.pop_startable().is_none() && queue.abandon_overdue(start + OVERDUE).is_none());
        assert_eq!(queue.abandon_overdue(start + 2 * OVERDUE), Some(FileId(1)));
        let other = queue.pop_startable().unwrap();
        queue.started(other, start);
        assert_eq!(queue.pop_stalled().unwrap().lane.id, LaneId(0));
        assert!(queue.finished(FileId(1)).is_none(), "its result is discarded");
        queue.remove_lane(LaneId(2));
        assert!(queue.finished(FileId(2)).is_none(), "its lane has closed");
        assert_eq!(queue.pop_startable().unwrap().lane.id, LaneId(1));
    }
}
