//! Runs libvirt's block jobs to their end.
//!
//! `virsh`'s own `--wait` relies on events, and waits forever if it misses one. This module polls instead.
use std::thread::sleep;
use std::time::Duration;

use super::definition::{self, Mirror};
use super::virsh::Programs;
use crate::Problem;
use crate::record::GuestFile;

/// One disk of a running guest.
pub(super) struct Disk<'a> {
    pub(super) programs: &'a Programs,
    pub(super) uuid: &'a str,
    pub(super) target: &'a str,
}

impl Disk<'_> {
    /// Ends the job that a killed command has left, if there is one.
    pub(super) fn abort(&self) {
        // This fails if no job runs. If it fails for another reason, so does the start of the next job.
        drop(self.virsh("blockjob", &["--abort"]));
    }

    /// Starts `blockcommit` or `blockcopy`, and waits until the job's destination has all data.
    pub(super) fn mirror(&self, subcommand: &str, options: &[&str]) -> Result<(), Problem> {
        self.virsh(subcommand, options)?;
        loop {
            match definition::mirror(&self.xml()?, self.target)? {
                Some(Mirror::Ready) => return Ok(()),
                Some(Mirror::Copying) => sleep(POLL_INTERVAL),
                None => return Err(self.failure(subcommand)),
            }
        }
    }

    /// Switches the guest to the destination of its job.
    pub(super) fn pivot(&self) -> Result<(), Problem> {
        self.virsh("blockjob", &["--pivot"]).map(drop)
    }

    /// The disk with the backing files that libvirt names, if the guest has it and it has a path.
    pub(super) fn present(&self) -> Result<Option<GuestFile>, Problem> {
        let mut disks = definition::chains(&self.xml()?)?.into_iter().map(|(file, _)| file);
        Ok(disks.find(|file| file.target == self.target))
    }

    /// Copies the data of the backing file into the overlay, which then stands alone.
    pub(super) fn pull(&self) -> Result<(), Problem> {
        self.virsh("blockpull", &[])?;
        while self.virsh("blockjob", &["--raw"])?.contains("type=") {
            sleep(POLL_INTERVAL);
        }
        match self.present()? {
            Some(file) if file.backing.is_empty() => Ok(()),
            _ => Err(self.failure("blockpull")),
        }
    }

    fn xml(&self) -> Result<String, Problem> {
        self.programs.virsh(&["dumpxml", self.uuid])
    }

    fn virsh(&self, subcommand: &str, options: &[&str]) -> Result<String, Problem> {
        self.programs.virsh(&[&[subcommand, self.uuid, self.target], options].concat())
    }

    /// libvirt does not tell a client why a job has failed.
    fn failure(&self, subcommand: &str) -> Problem {
        Problem::failure(format!(
            "{subcommand} of the disk {} has failed; the file system may be full, and libvirt's log has the cause",
            self.target
        ))
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);
