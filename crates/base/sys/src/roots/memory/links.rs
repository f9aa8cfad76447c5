//! Checks the directories to which a job follows symbolic links, as with `--copy-links` and `--keep-dirlinks`. They may lie
//! outside its roots, and are known only once the job reaches the link.
use std::io;
use std::os::fd::BorrowedFd;

use super::check::not_mounted;
use super::mount_points::{self, MountPoints};
use super::records::Memory;
use crate::directory_path::directory_path;
use crate::roots::MountTable;

/// The check for one end of a job.
#[derive(Debug)]
pub struct LinkCheck {
    memory: Memory,
    is_dry_run: bool,
    /// Most jobs follow no link, so these are read for the first one.
    known: Option<(MountTable, MountPoints)>,
}

impl LinkCheck {
    /// A dry run records nothing.
    #[must_use]
    pub fn new(memory: Memory, is_dry_run: bool) -> Self {
        Self { memory, is_dry_run, known: None }
    }

    /// Remembers the mount that holds the target of a link.
    ///
    /// # Errors
    /// The message of the refusal, if the directory is at or below a bare mount point.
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
        for point in path.ancestors().filter(|_| !table.is_empty()) {
            if let Some(mount) = table.real_mount_at(point) {
                let facts = points.learn(table.lasting_mount(mount), None, table);
                if !facts.is_empty() && !self.is_dry_run {
                    let stored = self.memory.append_durably(mount_points::FILE, &facts);
                    stored
                        .unwrap_or_else(|error| tracing::warn!(%error, "a mount point cannot be remembered"));
                }
                break;
            }
            if let Some(expectation) = points.at(point) {
                let change = not_mounted("the file system to which it leads".to_owned(), point, expectation);
                return Ok(Some(self.memory.refusal(&[change])));
            }
        }
        Ok(None)
    }
}
