//! The queue of actions for the driver, including messages to the other workers.
use alloc::collections::VecDeque;

use super::config::Config;
use crate::io::{JobKey, LaneId, Output, WorkerMessage};

/// The actions that the driver has yet to execute, oldest first.
#[derive(Debug)]
pub(super) struct Outputs {
    queue: VecDeque<Output>,
    worker: u16,
    workers: u16,
}

impl Outputs {
    pub(super) fn new(config: &Config) -> Self {
        Self { queue: VecDeque::new(), worker: config.worker, workers: config.workers }
    }

    pub(super) fn push(&mut self, output: Output) {
        self.queue.push_back(output);
    }

    pub(super) fn pop(&mut self) -> Option<Output> {
        self.queue.pop_front()
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.queue.len() < OUTPUTS_MAX
    }

    /// Discards the actions for a lane that is closed.
    pub(super) fn discard_for(&mut self, lane: LaneId) {
        self.queue.retain(|output| output.lane() != Some(lane));
    }

    pub(super) fn send_to(&mut self, worker: u16, message: WorkerMessage) {
        self.push(Output::ToWorker { worker, message });
    }

    /// Sends a message to a job's home worker.
    pub(super) fn send_home(&mut self, job: JobKey, message: WorkerMessage) {
        self.send_to(job.home(self.workers), message);
    }

    /// Like [`Self::broadcast`], but ahead of all queued actions.
    pub(super) fn broadcast_first(&mut self, message: &WorkerMessage) {
        for worker in (0..self.workers).filter(|&worker| worker != self.worker) {
            self.queue.push_front(Output::ToWorker { worker, message: message.clone() });
        }
    }

    /// Sends a message to all other workers.
    pub(super) fn broadcast(&mut self, message: &WorkerMessage) {
        let this = self.worker;
        for worker in (0..self.workers).filter(|&worker| worker != this) {
            self.send_to(worker, message.clone());
        }
    }
}

/// Maximum queued outputs before input is paused: a few iterations of the driver's loop, and a few megabytes.
const OUTPUTS_MAX: usize = 16_384;
