//! Pins keep a policy in force while no dataplane runs. Each node and layout version has a directory on a bpffs:
//!
//! ```text
//! /sys/fs/bpf/dwcp/NODE/v1/maps/DWCP_POLICY …   maps, by name
//!                         /links/egress-7 …      attachments: program and interface index, or `socket`
//! ```
//!
//! A policy with nothing to persist has no pins. A new dataplane adopts the maps unchanged and replaces the programs
//! behind the links. Pins of another layout are removed once the new programs work.
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use aya::programs::links::{FdLink, PinnedLink};
use dwcp_abi::bpf::LAYOUT_VERSION;
use nix::sys::statfs::{FsType, statfs};

/// The pin directory of one node.
#[derive(Debug, Clone)]
pub(super) struct Pins {
    node: PathBuf,
}

impl Pins {
    /// Uses pins under `root`, which must be on a bpffs.
    ///
    /// # Errors
    /// A one-line reason why pinning is unavailable.
    pub(super) fn new(root: &Path, node: &str) -> Result<Self, String> {
        let existing = root.ancestors().find(|ancestor| ancestor.exists());
        let kind = existing.and_then(|existing| statfs(existing).ok()).map(|found| found.filesystem_type());
        if kind != Some(BPF_FS_MAGIC) {
            let text = "is not on a bpf file system, so pacing stops when the dataplane exits; run `mount -t bpf bpf /sys/fs/bpf`";
            return Err(format!("{} {text}", root.display()));
        }
        Ok(Self { node: root.join(node) })
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.node.join(format!("v{LAYOUT_VERSION}"))
    }

    /// Path of a map's pin.
    pub(super) fn map(&self, name: &str) -> PathBuf {
        self.directory().join("maps").join(name)
    }

    /// Path of a link's pin.
    pub(super) fn link(&self, name: &str) -> PathBuf {
        self.directory().join("links").join(name)
    }

    /// Whether pins of this layout version exist.
    pub(super) fn exist(&self) -> bool {
        self.directory().join("maps").is_dir()
    }

    /// Creates the directories.
    ///
    /// # Errors
    /// Fails without permission.
    pub(super) fn create(&self) -> io::Result<()> {
        fs::create_dir_all(self.directory().join("maps"))?;
        fs::create_dir_all(self.directory().join("links"))
    }

    /// Names of the links that are pinned.
    pub(super) fn links(&self) -> Vec<String> {
        let Ok(entries) = fs::read_dir(self.directory().join("links")) else { return Vec::new() };
        entries.take(LINKS_MAX).flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Removes a link's pin. The program is detached unless a process still holds the link.
    pub(super) fn remove_link(&self, name: &str) {
        remove_pin(&self.link(name));
    }

    /// Removes the pins of other layout versions.
    pub(super) fn remove_other_layouts(&self) {
        let Ok(entries) = fs::read_dir(&self.node) else { return };
        for entry in entries.flatten().filter(|entry| entry.path() != self.directory()) {
            tracing::info!(folder = %entry.path().display(), "removing the pins of another version");
            remove_tree(&entry.path());
        }
    }

    /// Removes all pins of this node. Returns whether there were any.
    pub(super) fn remove(&self) -> bool {
        let existed = self.node.exists();
        remove_tree(&self.node);
        existed
    }
}

/// An attachment that this process holds.
#[derive(Debug)]
pub(super) enum BpfLink {
    /// Detached when this process exits.
    Open(FdLink),
    /// Stays until its pin is removed.
    Pinned(PinnedLink),
}

impl BpfLink {
    /// Pins the link, replacing any pin at `path`. On failure the link is dropped and `None` is returned.
    pub(super) fn pinned(self, path: &Path) -> Option<Self> {
        let Self::Open(link) = self else { return Some(self) };
        remove_pin(path);
        match link.pin(path) {
            Ok(link) => Some(Self::Pinned(link)),
            Err(error) => {
                tracing::warn!(pin = %path.display(), %error, "cannot pin the attachment");
                None
            }
        }
    }

    /// Unpins the link. It stays attached while this process holds it.
    pub(super) fn unpinned(self) -> Option<Self> {
        match self {
            Self::Open(_) => Some(self),
            Self::Pinned(link) => match link.unpin() {
                Ok(link) => Some(Self::Open(link)),
                Err(error) => {
                    tracing::debug!(%error, "pin was already gone");
                    None
                }
            },
        }
    }
}

/// Removes a pin directory recursively. A bpffs holds only files and directories.
fn remove_tree(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(folder = %path.display(), %error, "cannot remove pins");
    }
}

fn remove_pin(path: &Path) {
    if let Err(error) = dwcp_sys::fs::remove_if_present(path) {
        tracing::warn!(pin = %path.display(), %error, "cannot remove a pin");
    }
}

/// include/uapi/linux/magic.h.
const BPF_FS_MAGIC: FsType = FsType(0xcafe_4a11);
const LINKS_MAX: usize = 4096;
