//! Copies the receiver's report to the sender of a job while the report grows, so that the command can print each change
//! when it happens. Nothing depends on this copy: the complete report replaces it at the end of the job.
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dwcp_abi::wire::REPORT_BYTES_MAX;
use dwcp_engine::JobKey;
use dwcp_sys::roots::Attachments;
use dwcp_sys::state_files::{self, Access};

use super::job_files;
use super::mailbox::Mailbox;
use crate::shared::SharedState;

/// Starts the receiver's thread, which ends with the job. `deletes` selects the job's files, as in
/// [`job_files::of_peer`].
///
/// # Errors
/// The thread cannot be started.
pub fn send_early_report(node: &SharedState, job: JobKey, deletes: bool, mailbox: Mailbox) -> io::Result<()> {
    let path = job_files::of_peer(node.streams.state(), node.job_tag(job), deletes).report();
    // The file exists only after the job has been admitted, and until the complete report has been delivered.
    let read = move |buffer: &mut [u8], offset: u64| {
        state_files::open(&path, Access::Read).and_then(|file| file.read_at(buffer, offset)).unwrap_or(0)
    };
    spawn(job, move || mailbox.send_growing(read, crossbeam_channel::never()))
}

/// Starts the sender's thread, which ends with the job.
///
/// # Errors
/// The thread cannot be started.
pub fn receive_early_report(state: &Path, job: JobKey, mailbox: Mailbox) -> io::Result<()> {
    let attachments = Attachments::of(state);
    // The file is never truncated here, because the complete report may already be in it.
    let write = move |bytes: &[u8], offset: u64| {
        attachments.create()?;
        let file = state_files::open(&attachments.report(job.id), Access::Write)?;
        file.write_all_at(bytes, offset)
    };
    spawn(job, move || mailbox.receive_growing(write, REPORT_BYTES_MAX))
}

fn spawn(job: JobKey, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let unpinned = move || {
        dwcp_sys::topology::unpin_current_thread();
        run();
    };
    dwcp_sys::threads::optional(&format!("early-{}", job.id), |builder| builder.spawn(unpinned)).map(drop)
}
