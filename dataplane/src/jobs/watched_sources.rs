//! Verifies the sources of a watch's job or order against the pins of the watch. A source may be unmounted or replaced
//! after the watcher's last check, and a pin that the job took itself would accept that.
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dwcp_fstree::Escaped;
use dwcp_outcome::CauseKind;
use dwcp_sys::roots::memory::Memory;
use dwcp_sys::roots::{JobFiles, JobRoot, Mismatch, MountTable, Pin, Role};

use super::pins::unverifiable;
use crate::runtime_config::Refusal;

/// The pins of all sources of a watch. A batch of paths may name fewer sources, or their parents.
#[derive(Debug)]
pub(crate) struct WatchedSources {
    pins: Vec<Pin>,
    deletes: bool,
}

impl WatchedSources {
    /// Returns `None` if the node has no pins for this key, because the request has supplied none.
    pub(crate) fn load(state: &Path, key: u64, deletes: bool) -> Result<Option<Self>, Refusal> {
        let pins = JobFiles::of_watched_sources(state, key).load().map_err(unverifiable)?;
        Ok(pins.map(|pins| Self { pins, deletes }))
    }

    /// Fails the job without a retry, because the watch decides what to send when the source is back.
    pub(super) fn verify(&self, table: &MountTable) -> Result<(), Refusal> {
        let Some((pin, change)) = self.first_change(table) else { return Ok(()) };
        let reason = format!("{change}; the watch is suspended");
        Err(Refusal::new(CauseKind::SourceChanged, reason).with_path(pin.name()))
    }

    /// Whether an operator has just accepted one of the sources, which the watch has then pinned again.
    pub(crate) fn is_confirmed(&self, memory: &Memory) -> bool {
        self.pins.iter().any(|pin| memory.is_pin_confirmed(pin))
    }

    /// The first source that does not match its pin, and how it differs.
    pub(crate) fn first_change(&self, table: &MountTable) -> Option<(&Pin, String)> {
        self.pins.iter().find_map(|pin| Some((pin, self.change(pin, table)?)))
    }

    fn change(&self, pin: &Pin, table: &MountTable) -> Option<String> {
        let root = JobRoot::local(pin.name(), Role::Source);
        match pin.verify(&root, table) {
            Err(Mismatch::Location) => Some("its file system was unmounted or replaced".to_owned()),
            Err(Mismatch::Directory) => Some("it was replaced by another directory".to_owned()),
            Err(Mismatch::Unreadable(error)) => Some(error.to_string()),
            // A batch that starts at the source's parent would delete the copies of its listed paths.
            Ok(_) if pin.is_removed(&root, table) => Some("it was removed, or is not accessible".to_owned()),
            // Without deletions, a bare mount point does no harm.
            Ok(_) if !self.deletes => None,
            Ok(missing) => missing.first().map(|mount| {
                let point = Escaped(mount.point.as_os_str().as_bytes());
                format!("the file system that was mounted at {point} inside it is gone")
            }),
        }
    }
}
