//! Checks the directories to which a job follows symbolic links, as with `--copy-links` and `--keep-dirlinks`. They may lie
//! outside its roots, and are known only once the job reaches the link.
use std::collections::HashMap;
use std::io;
use std::os::fd::BorrowedFd;

use super::check::not_mounted;
use super::confirmation::Change;
use super::job::{JobRecord, disk_fact};
use super::mount_points::{self, MountPoints};
use super::records::Memory;
use crate::directory_path::directory_path;
use crate::roots::MountTable;
use crate::roots::disk::Disk;
use crate::roots::mounts::Mount;

/// The check for one end of a job.
#[derive(Debug)]
pub struct LinkCheck {
    memory: Memory,
    is_dry_run: bool,
    /// Most jobs follow no link, so these are read for the first one.
    known: Option<(MountTable, MountPoints)>,
    mirror: Option<Mirror>,
}

/// The sources of a job that deletes, which must stay on their disks.
#[derive(Debug)]
struct Mirror {
    file: String,
    /// The refusal, if any, for each mount ID that a link has led to.
    verdicts: HashMap<u64, Option<String>>,
}

impl Mirror {
    fn refusal(&mut self, memory: &Memory, mount: &Mount, is_dry_run: bool) -> io::Result<Option<String>> {
        if let Some(verdict) = self.verdicts.get(&mount.id) {
            return Ok(verdict.clone());
        }
        let (record, disk) = (JobRecord::new(&memory.read(&self.file)?), Disk::of(mount));
        let fact = disk_fact(&mount.point, &disk);
        let verdict = match record.disks_at(&mount.point).last() {
            // A link within a source needs no second confirmation after that of the source's new disk.
            _ if record.follows(&disk) => None,
            Some(before) => {
                let summary = "it leads to another disk than in the earlier runs".to_owned();
                let detail =
                    format!("{} holds {disk} instead of {before}", super::check::shown(&mount.point));
                Some(memory.refusal(&[Change { summary, detail, acceptance: (self.file.clone(), fact) }]))
            }
            None => {
                if !is_dry_run && let Err(error) = memory.append(&self.file, &[fact]) {
                    tracing::warn!(%error, "a disk cannot be remembered");
                }
                None
            }
        };
        self.verdicts.insert(mount.id, verdict.clone());
        Ok(verdict)
    }
}

impl LinkCheck {
    /// A dry run records nothing.
    #[must_use]
    pub fn new(memory: Memory, is_dry_run: bool) -> Self {
        Self { memory, is_dry_run, known: None, mirror: None }
    }

    /// Also compares the disks behind the links, if [`Checked::mirror`](super::Checked::mirror) names a record.
    #[must_use]
    pub fn for_mirror(self, file: Option<String>) -> Self {
        Self { mirror: file.map(|file| Mirror { file, verdicts: HashMap::new() }), ..self }
    }

    /// Remembers the mount that holds the target of a link.
    ///
    /// # Errors
    /// The message of the refusal, if the directory is at or below a bare mount point, or on a mirror's swapped disk.
    pub fn check(&mut self, directory: BorrowedFd<'_>) -> Result<(), String> {
        self.refusal(directory)
            .unwrap_or_else(|error| Some(super::Refused::from(error).to_string()))
            .map_or(Ok(()), Err)
    }

    fn refusal(&mut self, directory: BorrowedFd<'_>) -> io::Result<Option<String>> {
        let path = directory_path(directory, None)?;
        // Following the link may have started an automounter, so a point that looks bare is checked again.
        let is_bare = |(table, points): &(MountTable, MountPoints)| {
            path.ancestors()
                .take_while(|point| table.real_mount_at(point).is_none())
                .any(|point| points.at(point).is_some())
        };
        let (table, points) = match self.known.take().filter(|known| !is_bare(known)) {
            Some(known) => self.known.insert(known),
            None => {
                let table = MountTable::read()?;
                let points = MountPoints::read(&self.memory, &table)?;
                self.known.insert((table, points))
            }
        };
        // Without `/proc`, every mount point would look bare.
        if table.is_empty() {
            return Ok(None);
        }
        for point in path.ancestors() {
            if let Some(mount) = table.real_mount_at(point) {
                let facts = points.learn(table.lasting_mount(mount), None, table);
                if !facts.is_empty() && !self.is_dry_run {
                    let stored = self.memory.append_durably(mount_points::FILE, &facts);
                    stored
                        .unwrap_or_else(|error| tracing::warn!(%error, "a mount point cannot be remembered"));
                }
                return match &mut self.mirror {
                    Some(mirror) => mirror.refusal(&self.memory, mount, self.is_dry_run),
                    None => Ok(None),
                };
            }
            if let Some(expectation) = points.at(point) {
                let change = not_mounted("the file system to which it leads".to_owned(), point, expectation);
                return Ok(Some(self.memory.refusal(&[change])));
            }
        }
        Ok(None)
    }
}
