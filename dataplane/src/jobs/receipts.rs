//! Carries the records of a move's current attempt to its sender while they are written, so that each source is removed
//! soon after its copy is durable. If they get lost, the complete report at the end of the attempt has the same effect.
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc;
use std::thread::JoinHandle;

use crossbeam_channel::{Sender, unbounded};
use dwcp_abi::wire::REPORT_BYTES_MAX;
use dwcp_engine::JobKey;
use dwcp_fstree::{SentFiles, SourceRemover};

use super::mailbox::Mailbox;
use crate::shared::SharedState;

/// Starts the receiver's thread, which sends what is added to `report` from now on.
pub(super) fn send(job: JobKey, report: io::Result<File>, mailbox: Mailbox) -> Box<dyn SourceRemover> {
    // The thread takes each request at once, or has ended.
    let (requester, requests) = unbounded();
    let started = report.and_then(|report| {
        let start = report.metadata()?.len();
        let read = move |buffer: &mut [u8], offset: u64| report.read_at(buffer, start + offset).unwrap_or(0);
        spawn(job, move || mailbox.send_growing(read, requests))
    });
    if let Err(error) = started {
        tracing::debug!(%error, "{UNAVAILABLE}");
    }
    Box::new(Requester(requester))
}

/// Passes the requests of the job's thread to the thread that sends the receipts.
#[derive(Debug)]
struct Requester(Sender<mpsc::Sender<()>>);

impl SourceRemover for Requester {
    fn request_removal(&self) -> mpsc::Receiver<()> {
        let (answer, removed) = mpsc::channel();
        // If the thread has ended, the request is dropped, which closes its channel.
        drop(self.0.send(answer));
        removed
    }
}

/// Starts the sender's thread.
pub(super) fn receive(node: &SharedState, job: JobKey, sent: SentFiles, mailbox: Mailbox) {
    let hold = node.holds.take(job);
    let remove = move |bytes: &[u8], _| sent.remove_confirmed(bytes).map_err(io::Error::other);
    let run = move || {
        mailbox.receive_growing(remove, REPORT_BYTES_MAX);
        drop(hold);
    };
    match spawn(job, run) {
        Ok(thread) => node.removers.add(job, thread),
        Err(error) => tracing::debug!(%error, "{UNAVAILABLE}"),
    }
}

fn spawn(job: JobKey, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    dwcp_sys::threads::optional(&format!("receipts-{}", job.id), |builder| builder.spawn(run))
}

const UNAVAILABLE: &str = "the sources of a move are removed only at its end";
