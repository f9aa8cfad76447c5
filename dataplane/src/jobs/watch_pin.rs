//! Pins the destination of a peer's watch. Each batch is a new job, so a job's own pin would accept a bare mount point.
//!
//! A batch of paths needs exactly the pinned destination, because the mirror is complete only there. A full comparison
//! may also start a new mirror on the pinned file system, if that destroys nothing.
use std::fs;
use std::io::{self, ErrorKind};

use dwcp_abi::wire::{DESTINATION_CHANGED, WatchJob};
use dwcp_engine::PeerId;
use dwcp_outcome::CauseKind;
use dwcp_sys::roots::memory::{Checked, Memory};
use dwcp_sys::roots::{JobFiles, JobRoot, Mismatch, MountTable, Pin};

use super::job_files;
use super::pins::{Attempt, require_pins, unverifiable};
use crate::runtime_config::Refusal;
use crate::shared::SharedState;

/// The destination of one job of a watch.
#[derive(Debug)]
pub(super) struct WatchPin {
    files: JobFiles,
    memory: Memory,
    root: JobRoot,
    job: WatchJob,
    /// The peer may read the destination, so a refusal may reveal whether it exists or is empty.
    may_read: bool,
    /// The destination as [`Self::verify`] found it; `None` if it could not be examined.
    found: Option<Pin>,
}

impl WatchPin {
    pub(super) fn new(
        node: &SharedState,
        peer: PeerId,
        job: WatchJob,
        root: JobRoot,
        may_read: bool,
    ) -> Self {
        let mut hasher = blake3::Hasher::new();
        // The first two parts have a fixed size, so different parts never give the same input.
        hasher.update(&job.key.to_le_bytes());
        hasher.update(blake3::hash(&node.peer_name(peer).0).as_bytes());
        hasher.update(&root.name);
        let files = job_files::of_watch(node.streams.state(), &hasher.finalize().to_hex()[..32]);
        Self { files, memory: super::earlier_runs::memory(node), root, job, may_read, found: None }
    }

    /// Verifies the destination, and pins it if the job may adopt it. Returns the mount points below it that are
    /// missing: they matter only if an entry arrives for one of them.
    ///
    /// `compare` checks the earlier runs before anything is pinned. Its argument says whether an operator has just accepted
    /// this destination.
    pub(super) fn verify(
        &mut self,
        attempt: Attempt,
        compare: impl FnOnce(bool) -> Result<Checked, Refusal>,
    ) -> Result<(Vec<Vec<u8>>, Checked), Refusal> {
        let table = MountTable::read().map_err(unverifiable)?;
        // Only a full comparison takes a pin, so that is the job that the operator must confirm.
        if self.job.is_full && attempt.has_pinned_before() {
            require_pins(&self.files, std::slice::from_ref(&self.root), &table)?;
        }
        let pinned = self.load()?;
        // The new pin is taken first, so that the checks below also cover it.
        self.found = Pin::take(&self.root, &table);
        let mut is_confirmed = false;
        let compare =
            |is_confirmed| compare(is_confirmed).map_err(|refusal| refusal.prefixed(DESTINATION_CHANGED));
        match pinned.as_ref().map(|pinned| pinned.verify(&self.root, &table)) {
            Some(Err(Mismatch::Location)) => {
                self.require_confirmation("its file system was unmounted or replaced")?;
                is_confirmed = true;
            }
            Some(Err(Mismatch::Unreadable(error))) => return Err(self.changed(&error.to_string())),
            Some(Err(Mismatch::Directory)) if !self.may_read || !self.is_empty() => {
                self.require_confirmation("it was replaced by another directory")?;
                is_confirmed = true;
            }
            // The pin stays as it is, so that the next job also knows of these mounts.
            Some(Ok(missing)) if !missing.is_empty() && self.exists() => {
                let points =
                    missing.into_iter().map(|mount| mount.point.into_os_string().into_encoded_bytes());
                return Ok((points.collect(), compare(false)?));
            }
            Some(Err(Mismatch::Directory) | Ok(_)) | None => {}
        }
        let checked = compare(is_confirmed)?;
        match &self.found {
            // Storing an unchanged pin renews the file's time, which protects it from pruning.
            Some(found) if self.job.is_full => self.store(found),
            Some(_) if self.found != pinned || self.may_read && !self.exists() => {
                return Err(self.changed(NEEDS_COMPARISON));
            }
            // The receiver reports a destination that cannot be examined.
            Some(_) | None => {}
        }
        Ok((Vec::new(), checked))
    }

    fn require_confirmation(&self, change: &str) -> Result<(), Refusal> {
        let Some(found) = &self.found else { return Err(self.changed(&format!("{change}; restore it"))) };
        self.memory.require_confirmed_pin(found, change).map_err(|message| self.changed(&message))
    }

    /// Verifies that the destination has not changed while the receiver opened it.
    pub(super) fn confirm(&self) -> Result<(), Refusal> {
        let table = MountTable::read().map_err(unverifiable)?;
        if Pin::take(&self.root, &table) == self.found { Ok(()) } else { Err(self.changed(NEEDS_COMPARISON)) }
    }

    /// Pins the destination as soon as this job has created it.
    pub(super) fn pin_if_created(&mut self) {
        let Some(ancestor) = &self.found else { return };
        if !self.job.is_full || self.exists() {
            return;
        }
        let Ok(table) = MountTable::read() else { return };
        let created = Pin::take(&self.root, &table).filter(|pin| pin.is_of_directory(&self.root));
        // The file system may have been unmounted since the job began.
        if let Some(created) = created
            && ancestor.verify(&self.root, &table).is_ok()
        {
            self.store(&created);
            self.found = Some(created);
        }
    }

    fn load(&self) -> Result<Option<Pin>, Refusal> {
        match self.files.load() {
            Ok(pins) => Ok(pins.and_then(|pins| pins.into_iter().next())),
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                Err(self.changed("its stored identity is damaged; create the watch again"))
            }
            Err(error) => Err(unverifiable(error)),
        }
    }

    fn store(&self, pin: &Pin) {
        // The state directory may share a full disk with the destination, which this job may be about to free. Without
        // the pin, the next batch is refused, and a full comparison follows.
        if let Err(error) = self.files.replace_pin(pin) {
            tracing::warn!(%error, "the identity of a watch's destination cannot be stored");
        }
        // That thread also prunes old pins.
        job_files::sync_soon(self.files.clone());
    }

    fn exists(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.is_of_directory(&self.root))
    }

    fn is_empty(&self) -> bool {
        let entries: io::Result<_> = self.root.canonical().and_then(fs::read_dir);
        entries
            .map_or_else(|error| error.kind() == ErrorKind::NotFound, |mut entries| entries.next().is_none())
    }

    /// The job fails without a retry, because the watch decides what to send next.
    fn changed(&self, why: &str) -> Refusal {
        Refusal::new(CauseKind::DestinationChanged, why)
            .with_path(&self.root.name)
            .prefixed(DESTINATION_CHANGED)
    }
}

const NEEDS_COMPARISON: &str = "it was removed or replaced, or has a new mount; a full comparison follows";
