//! Sends commands to the dataplane on behalf of control.
use std::path::Path;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{Command, FetchJob, JobOptions, SendJob, Snapshot};
use dwcp_abi::shm::RECORD_BYTES_MAX;

use crate::pair::node::Node;

impl Node {
    pub(crate) fn submit(&mut self, worker: usize, command: &Command<'_>) {
        let mut record = vec![0; RECORD_BYTES_MAX];
        let length = command.encode(&mut record).unwrap();
        self.submit_raw(worker, &record[..length]);
    }

    fn home(&self, job: u64) -> usize {
        (job % u64::from(self.attached().workers)) as usize
    }

    pub(crate) fn send(&mut self, job: u64, sources: &[&Path], destination: &str) {
        self.send_again((job, 1), sources, destination);
    }

    /// Starts a specific attempt of a job.
    pub(crate) fn send_again(&mut self, job: (u64, u32), sources: &[&Path], destination: &str) {
        self.submit_send("peer", job.0, job.1, sources, destination);
    }

    /// Starts a job to a peer other than `peer`.
    pub(crate) fn send_to(&mut self, peer: &str, job: u64, sources: &[&Path], destination: &str) {
        self.submit_send(peer, job, 1, sources, destination);
    }

    fn submit_send(&mut self, peer: &str, job: u64, attempt: u32, sources: &[&Path], destination: &str) {
        let options = JobOptions { streams: 0, is_urgent: false, is_restricted: false, tree: self.tree };
        let filters = self.filters.clone();
        let sources = list(sources);
        let (peer, destination) = (peer.as_bytes(), destination.as_bytes());
        let send = SendJob { job, attempt, peer, destination, options, filters: &filters, sources: &sources };
        self.submit(self.home(job), &Command::Send(send));
    }

    pub(crate) fn fetch(&mut self, job: u64, sources: &[&str], destination: &Path) {
        let options = JobOptions { streams: 0, is_urgent: false, is_restricted: false, tree: self.tree };
        let filters = self.filters.clone();
        let sources: Vec<&Path> = sources.iter().map(Path::new).collect();
        let sources = list(&sources);
        let (peer, destination) = (&b"peer"[..], destination.as_os_str().as_encoded_bytes());
        let fetch =
            FetchJob { job, attempt: 1, peer, destination, options, filters: &filters, sources: &sources };
        self.submit(self.home(job), &Command::Fetch(fetch));
    }

    /// Requests a snapshot from every worker.
    pub(crate) fn snapshot(&mut self, token: u64) {
        for worker in 0..usize::from(self.attached().workers) {
            self.submit(worker, &Command::Snapshot(Snapshot { token }));
        }
    }
}

/// Encodes paths for a command.
pub(crate) fn list(paths: &[&Path]) -> Vec<u8> {
    let mut list = Vec::new();
    for path in paths {
        let bytes = path.as_os_str().as_encoded_bytes();
        list.extend((bytes.len() as u16).to_le_bytes());
        list.extend(bytes);
    }
    list
}
