//! The steps that rsync's options add to a job's threads: obtaining the lists before the job starts, and passing the
//! receiver's report to the sender at its end.
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::{ErrorCode, JobDone, REPORT_BYTES_MAX, SyncFlag, SyncOptions, WatchJob};
use dwcp_engine::{JobKey, Owner};
use dwcp_fstree::{SentFiles, SyncSpec};
use dwcp_sys::roots::{Attachments, JobFiles};
use dwcp_sys::state_files::{self, Access};

use super::attached_lists::{AttachedLists, Content};
use super::mailbox::Mailbox;
use super::pins::SourcePins;
use super::proofs::ExpectedProof;
use crate::runtime_config::Refusal;
use crate::shared::SharedState;

/// A job's options and its channels for attachments.
#[derive(Debug, Default)]
pub struct SyncJob {
    /// The options; the default if the job has none.
    pub spec: SyncSpec,

    /// Set if the job is a batch of a watch.
    pub watch: Option<WatchJob>,
    /// Set if the job has attached lists or a long list.
    pub attached: Option<AttachedLists>,
    /// Set if this thread sends or receives the lists.
    pub lists: Option<Mailbox>,
    /// Set if the report travels to the sender.
    pub report: Option<Mailbox>,
    /// Set for a move.
    pub receipts: Option<Mailbox>,
}

impl SyncJob {
    /// Validates the options of a job that has them.
    ///
    /// # Errors
    /// The refusal of the job.
    pub fn parse(options: &SyncOptions<'_>) -> Result<Self, Refusal> {
        let spec = SyncSpec::parse(options).map_err(|text| Refusal::new(ErrorCode::Protocol, text))?;
        let attached = AttachedLists::of(options)?;
        Ok(Self { spec, watch: None, attached, lists: None, report: None, receipts: None })
    }

    /// Whether the sender needs the report: to remove its files, or because it owns the job.
    #[must_use]
    pub fn sender_needs_report(&self, sender_owns_job: bool) -> bool {
        self.spec.has(SyncFlag::RemoveSourceFiles) || sender_owns_job && self.spec.has_report()
    }

    /// Completes the options with the attached lists. The job's owner reads them from its state directory and sends
    /// them; its peer receives them.
    pub fn exchange_lists(&mut self, state: &Path, job: JobKey) -> Result<(), Refusal> {
        let Some(attached) = self.attached else { return Ok(()) };
        let content = match (job.owner, self.lists.take()) {
            (Owner::Local, mailbox) => attached.read_and_send(state, mailbox)?,
            (Owner::Remote, Some(mailbox)) => attached.receive(state, &mailbox)?,
            (Owner::Remote, None) => Content::default(),
        };
        attached.add_to(&mut self.spec, content)
    }

    /// Only sends the attached lists of a local job.
    pub fn send_lists(self, state: &Path) -> Result<(), Refusal> {
        self.attached.map_or(Ok(()), |attached| attached.read_and_send(state, self.lists).map(drop))
    }
}

/// The receiver's report.
#[derive(Debug)]
pub(super) struct ReportFile {
    path: PathBuf,
    /// Control serves it to the job's owner.
    is_kept: bool,
    mailbox: Option<Mailbox>,
    /// If it is short, it may travel in `JobDone`, which saves a round trip.
    may_join_result: bool,
}

impl ReportFile {
    /// Opens the report for appending. `files` are the job's files at this node.
    pub(super) fn open(
        state: &Path,
        job: JobKey,
        files: &JobFiles,
        mailbox: Option<Mailbox>,
    ) -> Result<(Self, File), Refusal> {
        let is_kept = job.owner == Owner::Local;
        let (path, created) = match is_kept {
            true => (Attachments::of(state).report(job.id), Attachments::of(state).create()),
            false => (files.report(), state_files::create_directory(files.directory())),
        };
        let file = created.and_then(|()| state_files::open(&path, Access::Append));
        let file = file.map_err(|error| {
            Refusal::new(
                ErrorCode::Io,
                format!("cannot create the report in the receiver's state directory: {error}"),
            )
            .with_errno(error.raw_os_error())
        })?;
        Ok((Self { path, is_kept, mailbox, may_join_result: false }, file))
    }

    /// Opens the report for reading.
    pub(super) fn reader(&self) -> io::Result<File> {
        state_files::open(&self.path, Access::Read)
    }

    /// Lets a short report travel with the job's result. The sender must be a temporary node that supports this, and
    /// must have nothing to answer, as it has after removing its sources.
    pub(super) const fn allow_joining_result(&mut self) {
        self.may_join_result = true;
    }

    /// Sends the report as it is after a pass, and keeps it for the next one.
    ///
    /// # Errors
    /// The sender's answer, such as the reason why it has removed no source.
    pub(super) fn deliver_so_far(mut self) -> Result<(), String> {
        self.is_kept = true;
        self.may_join_result = false;
        self.deliver(&[]).map(drop)
    }

    /// Sends the complete report to the sender if it needs it. If the report is to travel in `JobDone` beside
    /// `changes`, it is returned instead.
    ///
    /// # Errors
    /// The message for the job's owner, such as the reason why source files remain.
    pub(super) fn deliver(self, changes: &[u8]) -> Result<Vec<u8>, String> {
        let delivered = self.mailbox.as_ref().map_or(Ok(Vec::new()), |mailbox| {
            let unreadable = |error| format!("cannot read the report: {error}");
            let opened = self.reader().and_then(|file| Ok((file.metadata()?.len(), file)));
            let (total, file) = opened.map_err(unreadable)?;
            if self.may_join_result && total > 0 && JobDone::has_room(changes, total) {
                return state_files::read_from(&file, 0, total).map_err(unreadable);
            }
            mailbox
                .send(total, |buffer, at| file.read_exact_at(buffer, at), REPORT_PATIENCE)
                .map(|()| Vec::new())
        });
        if !self.is_kept {
            // Old files of peers' jobs are pruned.
            drop(state_files::remove(&self.path));
        }
        delivered
    }
}

/// Starts the sender's thread that receives the report, stores it for a local job, checks its proof, and removes the sent
/// files.
pub(super) fn await_report(
    state: &Path,
    job: JobKey,
    mailbox: Mailbox,
    sent: Option<(SentFiles, Arc<SourcePins>)>,
    proof: Option<ExpectedProof>,
) -> io::Result<()> {
    let attachments = Attachments::of(state);
    let thread = std::thread::Builder::new().name(format!("report-{}", job.id)).spawn(move || {
        let mut report = Vec::new();
        let received = mailbox.receive(&mut report, REPORT_BYTES_MAX);
        mailbox.conclude(report.len() as u64, || {
            received.map_err(|why| format!("the receiver's report is lost: {why}"))?;
            if job.owner == Owner::Local {
                let stored = attachments
                    .create()
                    .and_then(|()| state_files::write(&attachments.report(job.id), &report));
                stored.map_err(|error| {
                    format!("cannot store the report in the sender's state directory: {error}")
                })?;
            }
            proof.map_or(Ok(()), |proof| proof.accept(&report))?;
            sent.map_or(Ok(()), |(sent, pins)| sent.remove(&report, || pins.verify_all_mounts()))
        });
    });
    thread.map(drop).inspect_err(|_| dwcp_sys::threads::note_failure())
}

/// Stores a report that has arrived in `JobDone`. A worker may call this, because only a temporary node accepts such a
/// report, and its state files are in memory.
pub fn store_short_report(node: &SharedState, job: JobKey, report: &[u8]) {
    if job.owner == Owner::Local
        && node.config().temporary.is_some()
        && let Err(error) = state_files::write(&Attachments::of(node.streams.state()).report(job.id), report)
    {
        // The command then fails to read the report, and says so.
        tracing::warn!(%error, "cannot store the report of a job");
    }
}

/// A fetch that has received everything does not end if its peer is lost, so the wait needs a limit.
const REPORT_PATIENCE: Duration = Duration::from_secs(120);
