//! Lets a stream from a client process survive a failed attempt. Data that was read but not delivered cannot be read
//! again, so the stream's thread stays alive and receives its next attempt through this registry.
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, SendError, Sender, unbounded};

use super::ScanCommand;

/// The parameters of one attempt.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) worker: u16,
    pub(crate) serial: u64,
    pub(crate) commands: Receiver<ScanCommand>,
}

/// Channels to the stream threads, by local job ID.
#[derive(Debug, Default)]
pub struct ResumableStreams {
    threads: Mutex<HashMap<u64, Sender<Attempt>>>,
}

impl ResumableStreams {
    /// Registers a job's thread and returns the channel for its later attempts.
    pub(crate) fn begin(&self, job: u64) -> Receiver<Attempt> {
        let (attempts, receiver) = unbounded();
        self.threads.lock().unwrap_or_else(PoisonError::into_inner).insert(job, attempts);
        receiver
    }

    /// Passes an attempt to the job's thread, or returns it if there is no thread.
    pub(crate) fn resume(&self, job: u64, attempt: Attempt) -> Result<(), Attempt> {
        let threads = self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        match threads.get(&job) {
            Some(thread) => thread.send(attempt).map_err(|SendError(attempt)| attempt),
            None => Err(attempt),
        }
    }

    /// Waits for the next attempt. Returns `None` if the job has ended.
    pub(crate) fn next(&self, job: u64, attempts: &Receiver<Attempt>) -> Option<Attempt> {
        match attempts.recv_timeout(LASTING_MAX) {
            Ok(attempt) => Some(attempt),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => {
                self.forget(job);
                // An attempt may have arrived just before the removal.
                attempts.try_recv().ok()
            }
        }
    }

    /// Unregisters a finished job. Its thread exits after the current attempt and disconnects the client.
    pub fn forget(&self, job: u64) {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner).remove(&job);
    }
}

/// A fallback timeout. Control reports when a job ends, and never lets one wait for its peer for more than a day.
const LASTING_MAX: Duration = Duration::from_secs(25 * 3600);

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(serial: u64) -> Attempt {
        Attempt { worker: 0, serial, commands: unbounded().1 }
    }

    #[test]
    fn thread_receives_attempts_until_its_job_ends() {
        let resumable_streams = ResumableStreams::default();
        assert_eq!(resumable_streams.resume(1, attempt(7)).unwrap_err().serial, 7, "it has no thread yet");
        let attempts = resumable_streams.begin(1);
        resumable_streams.resume(1, attempt(8)).unwrap();
        assert_eq!(resumable_streams.next(1, &attempts).unwrap().serial, 8);
        resumable_streams.forget(1);
        assert!(resumable_streams.next(1, &attempts).is_none());
        drop(resumable_streams.begin(2));
        assert!(resumable_streams.resume(2, attempt(9)).is_err(), "its thread has ended");
    }
}
