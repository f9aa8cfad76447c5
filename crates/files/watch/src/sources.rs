//! The sources of a watch, with their filters and pins. The client passes these pins to the transfer of each batch.
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use dwcp_abi::ipc::{WatchStart, split_source, strings};
use dwcp_fstree::{Escaped, Filters, Side, SyncSpec, status_beside_mounts};
use dwcp_sys::roots::memory::Memory;
use dwcp_sys::roots::{JobRoot, Mismatch, MountTable, Pin, Role, decode_pins, encode_pins};

use crate::rule_files::RuleFiles;
use crate::schedule::Entry;

/// The directories that a watch mirrors.
#[derive(Debug)]
pub(crate) struct Sources {
    pub(crate) roots: Vec<Source>,
    pub(crate) filters: Filters,
    pub(crate) one_file_system: bool,
    pub(crate) awaits_writers: bool,
    deletes: bool,
    rule_files: RuleFiles,
    memory: Memory,
    /// One for each source; empty before the first check of a new watch.
    pins: Vec<Pin>,
}

/// One source.
#[derive(Debug)]
pub(crate) struct Source {
    root: JobRoot,
    /// The directory that corresponds to the destination.
    base: PathBuf,
    /// The source's path relative to the destination; empty if its contents are sent.
    pub(crate) name: Vec<u8>,
}

impl Sources {
    /// # Errors
    /// A message for the user.
    pub(crate) fn new(start: &WatchStart<'_>, memory: Memory) -> Result<Self, String> {
        let source = |path: &[u8]| {
            let (base, name) = split_source(path);
            let root = JobRoot::local(path, Role::Source);
            Source { root, base: OsStr::from_bytes(base).into(), name: name.to_vec() }
        };
        let roots: Result<Vec<_>, _> = strings(start.sources.0).map(|path| path.map(source)).collect();
        let roots = roots.map_err(|error| format!("the list of sources is damaged: {error}"))?;
        let mut spec = SyncSpec::default();
        spec.lists = start.rules.0.to_vec();
        let pins = match start.pins.0 {
            [] => Some(Vec::new()),
            bytes => decode_pins(bytes).ok().filter(|pins| pins.len() == roots.len()),
        };
        Ok(Self {
            roots,
            filters: Filters::for_side(Side::Sender, &spec, &[])?,
            one_file_system: start.one_file_system,
            awaits_writers: start.awaits_writers,
            deletes: start.deletes,
            rule_files: RuleFiles::parse(start.rule_files.0)
                .map_err(|error| format!("the list of rule files is damaged: {error}"))?,
            memory,
            pins: pins.ok_or("the stored identity of the sources is damaged; create the watch again")?,
        })
    }

    /// Verifies the content of the rule files.
    ///
    /// # Errors
    /// The reason why nothing may be sent.
    pub(crate) fn check_rules(&self) -> Result<(), String> {
        self.rule_files.check(self.pins.is_empty())
    }

    /// Verifies that each source is the directory that was pinned. Returns the new pins if there were none yet, if the
    /// mounts inside a source have changed harmlessly, or if an operator has confirmed another change.
    ///
    /// # Errors
    /// The reason why nothing may be sent.
    pub(crate) fn check(&mut self) -> Result<Option<Vec<u8>>, String> {
        let table = MountTable::read().map_err(|error| format!("cannot read the mount table: {error}"))?;
        let check = |(index, source)| self.check_one(source, self.pins.get(index), &table);
        let pins = self.roots.iter().enumerate().map(check).collect::<Result<Vec<_>, _>>()?;
        if pins == self.pins {
            return Ok(None);
        }
        let encoded = encode_pins(pins.iter()).map_err(|error| format!("cannot pin the sources: {error}"))?;
        self.pins = pins;
        Ok(Some(encoded))
    }

    fn check_one(&self, source: &Source, pin: Option<&Pin>, table: &MountTable) -> Result<Pin, String> {
        let name = Escaped(&source.root.name);
        // The new pin is taken first, so that the checks below also cover it.
        let current = Pin::take(&source.root, table);
        let change = match pin.map(|pin| pin.verify(&source.root, table)) {
            Some(Err(Mismatch::Location)) => Some(
                "its file system was unmounted or replaced, or a symbolic link in its path has changed"
                    .to_owned(),
            ),
            Some(Err(Mismatch::Directory)) => Some("it was replaced by another directory".to_owned()),
            Some(Err(Mismatch::Unreadable(error))) => return Err(format!("{name}: {error}")),
            Some(Ok(missing)) if self.deletes && !missing.is_empty() => {
                let point = Escaped(missing[0].point.as_os_str().as_bytes());
                Some(format!("the file system that was mounted at {point} inside it is gone"))
            }
            Some(Ok(_)) | None => None,
        };
        match source.path().symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Err(format!("{name} is not a directory; watch its directory, with --include")),
            // There is nothing that an operator could confirm.
            Err(error) if pin.is_some() => {
                let change = change.unwrap_or_else(|| error.to_string());
                return Err(format!("{name}: {change}; restore it, or remove the watch"));
            }
            Err(error) => return Err(format!("{name}: {error}")),
        }
        let mut current = current.ok_or_else(|| format!("{name}: its file system cannot be identified"))?;
        current.retain_mounts(|point| {
            !self.one_file_system
                && !self.filters.exclude_directory(&join(&source.name, point.as_os_str().as_bytes()))
        });
        if let Some(change) = change {
            self.memory
                .require_confirmed_pin(&current, &change)
                .map_err(|message| format!("{name}: {message}"))?;
        }
        Ok(current)
    }

    /// The only device that the transfers read for a source; `None` if they enter mount points.
    pub(crate) fn only_device(&self, source: &Source) -> Option<u64> {
        let status = self.one_file_system.then(|| source.locate(&source.name).symlink_metadata().ok());
        status.flatten().map(|status| status.dev())
    }

    /// What the first source that has a path has there.
    pub(crate) fn examine(&self, path: &[u8]) -> Entry {
        let has_path = |source: &&Source| {
            source.name.is_empty() || matches!(path.strip_prefix(&source.name[..]), Some([] | [b'/', ..]))
        };
        match self
            .roots
            .iter()
            .filter(has_path)
            .find_map(|source| source.locate(path).symlink_metadata().ok())
        {
            Some(status) if status.is_file() => Entry::File { size: status.len() },
            Some(_) | None => Entry::Other,
        }
    }

    /// Opens the sources of a watch that deletes. umount(2) fails while they are open, so it cannot succeed between the
    /// last check and the moment at which an order takes its own pins.
    pub(crate) fn hold(&self) -> Vec<File> {
        if !self.deletes {
            return Vec::new();
        }
        self.roots.iter().filter_map(|source| File::open(source.path().join(".")).ok()).collect()
    }
}

impl Source {
    fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.root.path))
    }

    /// The device and inode number of the directory that has the source's path now.
    pub(crate) fn identity(&self) -> Option<(u64, u64)> {
        self.path().symlink_metadata().ok().map(|status| (status.dev(), status.ino()))
    }

    /// The local path of a path that is relative to the destination.
    pub(crate) fn locate(&self, path: &[u8]) -> PathBuf {
        self.base.join(OsStr::from_bytes(path))
    }
}

/// Whether an entry is outside the only device that the transfers read. The server of a mount is not asked, because it may
/// be dead.
pub(crate) fn is_on_other_device(local: &Path, only_device: Option<u64>) -> bool {
    let (Some(device), Some(parent), Some(leaf)) = (only_device, local.parent(), local.file_name()) else {
        return false;
    };
    let parent = File::options().read(true).custom_flags(nix::libc::O_PATH).open(parent);
    let status = parent.ok().and_then(|parent| status_beside_mounts(parent, leaf.as_bytes(), true).ok());
    // A trailing slash shows that the path is a source, whose last name may be a symbolic link.
    !local.as_os_str().as_bytes().ends_with(b"/") && status.is_some_and(|status| status.st_dev != device)
}

/// Appends a name to a relative path, which may be empty.
pub(crate) fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() { name.to_vec() } else { [directory, b"/", name].concat() }
}
