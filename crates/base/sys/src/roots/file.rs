//! The files that a node stores for a job in the `jobs` subdirectory of its state directory. One holds the pins (the
//! recorded identities of the job's roots) in the format of [`dwcp_abi::disk::PinRecord`]. The others are the journals of
//! `--backup`, of rule files and of a move, and the report of a peer's job.
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use dwcp_abi::codec::{CodecError, Encoded, Reader, SHORT_BYTES_MAX};
use dwcp_abi::disk::{PINS_MAGIC, PinRecord, PinnedLocation, PinnedMount, PinnedRoot};

use super::mounts::{Location, MountTable};
use super::pin::{DirectoryId, Pin};
use super::root::{JobRoot, Role};
use crate::state_files;

/// The files of one job.
#[derive(Debug, Clone)]
pub struct JobFiles {
    directory: PathBuf,
    stem: String,
}

/// When new pins become durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storing {
    /// Before the call returns.
    Synced,
    /// With [`JobFiles::sync`].
    Deferred,
}

/// The pins of a job.
#[derive(Debug)]
pub struct Pinned {
    /// One pin for each root, in order; `None` for a root that could not be examined yet.
    pub pins: Vec<Option<Pin>>,
    /// Whether the state directory holds all of them.
    pub stored: io::Result<()>,
}

impl JobFiles {
    /// The start of the names of [`Self::of_watched_sources`].
    pub const WATCHED_SOURCES: &str = "sources-";

    /// The files of a job that this node's control has accepted.
    #[must_use]
    pub fn local(state: &Path, job: u64) -> Self {
        Self::named(state, format!("{LOCAL}{job}"))
    }

    /// The pins of the sources of the watch with this key, which all of its jobs share.
    #[must_use]
    pub fn of_watched_sources(state: &Path, key: u64) -> Self {
        Self::named(state, format!("{}{key:016x}", Self::WATCHED_SOURCES))
    }

    /// The files whose names start with `stem`.
    #[must_use]
    pub fn named(state: &Path, stem: String) -> Self {
        Self { directory: state.join(DIRECTORY), stem }
    }

    /// The ids of the local jobs that have files.
    #[must_use]
    pub fn local_jobs(state: &Path) -> Vec<u64> {
        let id = |entry: fs::DirEntry| entry.path().file_stem()?.to_str()?.strip_prefix(LOCAL)?.parse().ok();
        fs::read_dir(state.join(DIRECTORY)).into_iter().flatten().flatten().filter_map(id).collect()
    }

    /// The directory that holds the files of all jobs.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The path of the backup journal.
    #[must_use]
    pub fn journal(&self) -> PathBuf {
        self.directory.join(format!("{}.backups", self.stem))
    }

    /// The path of the destination's rule files as the job first found them.
    #[must_use]
    pub fn rules(&self) -> PathBuf {
        self.directory.join(format!("{}.rules", self.stem))
    }

    /// The path of the journal of a move: what the sender has removed, or what the receiver has stored.
    #[must_use]
    pub fn moves(&self) -> PathBuf {
        self.directory.join(format!("{}.moves", self.stem))
    }

    /// The path of the report that the receiver of a peer's job writes.
    #[must_use]
    pub fn report(&self) -> PathBuf {
        self.directory.join(format!("{}.report", self.stem))
    }

    /// Returns the stored pins of these roots, and pins the roots that have no stored pin. If two threads or processes
    /// pin a job concurrently, both get the pins that were stored first.
    ///
    /// # Errors
    /// The system's error if stored pins exist and cannot be read, or `InvalidData` if they are damaged.
    pub fn pin(&self, roots: &[JobRoot], table: &MountTable, storing: Storing) -> io::Result<Pinned> {
        let known = self.load()?;
        let known_by_name = by_name(known.as_deref().unwrap_or_default());
        let mut is_changed = false;
        let mut pin = |root: &JobRoot| {
            let pin = known_by_name.get(&root.name[..]).copied();
            // If the destination was removed, discard its pin, because the job is about to create the destination
            // again.
            let pin = pin.filter(|pin| root.role == Role::Source || !pin.is_removed(root, table));
            pin.cloned().or_else(|| Pin::take(root, table).inspect(|_| is_changed = true))
        };
        let pins: Vec<Option<Pin>> = roots.iter().map(&mut pin).collect();
        if !is_changed {
            return Ok(Pinned { pins, stored: Ok(()) });
        }
        let stored = self.store(&pins, storing, known.is_some());
        if stored.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists)
            && let Some(first) = self.load()?
        {
            let first = by_name(&first);
            let pin = |root: &JobRoot| first.get(&root.name[..]).copied().cloned();
            return Ok(Pinned { pins: roots.iter().map(pin).collect(), stored: Ok(()) });
        }
        Ok(Pinned { pins, stored })
    }

    /// Makes deferred pins durable, if they still exist.
    ///
    /// # Errors
    /// The system's error.
    pub fn sync(&self) -> io::Result<()> {
        match File::open(self.pins()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            file => file?.sync_all().and_then(|()| File::open(&self.directory)?.sync_all()),
        }
    }

    /// Removes the pins.
    ///
    /// # Errors
    /// The system's error. A missing file is not an error.
    pub fn remove_pins(&self) -> io::Result<()> {
        remove(&self.pins())
    }

    /// Moves the pins to `target`, if there are any on disk. The move is not durable.
    ///
    /// # Errors
    /// The system's error.
    pub fn move_pins(&self, target: &Self) -> io::Result<()> {
        if state_files::is_in_memory(&self.directory) {
            return Ok(());
        }
        match fs::rename(self.pins(), target.pins()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            moved => moved,
        }
    }

    /// Removes all files of the job.
    ///
    /// # Errors
    /// As [`JobFiles::remove_pins`].
    pub fn remove(&self) -> io::Result<()> {
        let others = [self.journal(), self.report(), self.rules(), self.moves()];
        others.map(|path| remove(&path)).into_iter().fold(self.remove_pins(), Result::and)
    }

    fn pins(&self) -> PathBuf {
        self.directory.join(format!("{}.pins", self.stem))
    }

    /// Stores this pin durably, in place of all others.
    ///
    /// # Errors
    /// The system's error.
    pub fn replace_pin(&self, pin: &Pin) -> io::Result<()> {
        self.store(&[Some(pin.clone())], Storing::Synced, true)
    }

    /// Stores the result of [`encode_pins`] durably, in place of all other pins. Unchanged pins cost no write.
    ///
    /// # Errors
    /// The system's error, or `InvalidData` if the bytes are damaged.
    pub fn replace_encoded(&self, bytes: &[u8]) -> io::Result<()> {
        if state_files::read(&self.pins()).is_ok_and(|stored| stored == bytes) {
            return Ok(());
        }
        let pins = decode_pins(bytes).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        self.store(&Vec::from_iter(pins.into_iter().map(Some)), Storing::Synced, true)
    }

    /// The stored pins, if there are any.
    ///
    /// # Errors
    /// The system's error, or `InvalidData` if the pins are damaged.
    pub fn load(&self) -> io::Result<Option<Vec<Pin>>> {
        let path = self.pins();
        let bytes = match state_files::read(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            bytes => bytes?,
        };
        let damaged = |error| io::Error::new(ErrorKind::InvalidData, format!("{}: {error}", path.display()));
        decode_pins(&bytes).map(Some).map_err(damaged)
    }

    fn store(&self, pins: &[Option<Pin>], storing: Storing, replaces: bool) -> io::Result<()> {
        static TEMPORARIES: AtomicU64 = AtomicU64::new(0);
        let bytes = encode_pins(pins.iter().flatten()).map_err(io::Error::other)?;
        // A temporary node has no control that could pin the job concurrently.
        if state_files::is_in_memory(&self.directory) {
            return state_files::write(&self.pins(), &bytes);
        }
        fs::create_dir_all(&self.directory)?;
        let number = TEMPORARIES.fetch_add(1, Ordering::Relaxed);
        let temporary = self.directory.join(format!("{}.{}-{number}", self.stem, std::process::id()));
        let written = File::create(&temporary).and_then(|mut file| {
            file.write_all(&bytes)?;
            if storing == Storing::Synced {
                file.sync_all()?;
            }
            // Unlike rename(2), link(2) fails if the name exists.
            if replaces {
                fs::rename(&temporary, self.pins())
            } else {
                fs::hard_link(&temporary, self.pins())
            }
        });
        written.and(remove(&temporary))?;
        if storing == Storing::Synced { File::open(&self.directory)?.sync_all() } else { Ok(()) }
    }
}

fn by_name(pins: &[Pin]) -> HashMap<&[u8], &Pin> {
    pins.iter().map(|pin| (&pin.name[..], pin)).collect()
}

fn remove(path: &Path) -> io::Result<()> {
    state_files::remove(path)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Encodes pins as in a job's file.
///
/// # Errors
/// A path is too long.
pub fn encode_pins<'a>(pins: impl Iterator<Item = &'a Pin>) -> Result<Vec<u8>, CodecError> {
    let (mut bytes, mut buffer) = (PINS_MAGIC.to_vec(), vec![0; 2 * SHORT_BYTES_MAX]);
    for pin in pins {
        let DirectoryId { inode, birth_ns } = pin.directory;
        let (name, location, depth) = (&pin.name[..], borrowed(&pin.location), pin.depth as u32);
        let mounts = pin.mounts.iter().map(|(point, location)| {
            PinRecord::Mount(PinnedMount {
                point: point.as_os_str().as_bytes(),
                location: borrowed(location),
            })
        });
        let root = PinRecord::Root(PinnedRoot { name, location, depth, inode, birth_ns });
        for record in std::iter::once(root).chain(mounts) {
            let length = record.encode(&mut buffer)?;
            bytes.extend_from_slice(&buffer[..length]);
        }
    }
    Ok(bytes)
}

/// The inverse of [`encode_pins`].
///
/// # Errors
/// The bytes are damaged.
pub fn decode_pins(bytes: &[u8]) -> Result<Vec<Pin>, CodecError> {
    let mut reader = Reader::new(bytes.strip_prefix(PINS_MAGIC).ok_or(CodecError::Truncated)?);
    let mut pins: Vec<Pin> = Vec::new();
    while reader.remaining() > 0 {
        match PinRecord::read(&mut reader)? {
            PinRecord::Root(PinnedRoot { name, location, depth, inode, birth_ns }) => pins.push(Pin {
                name: name.to_vec(),
                location: owned(location),
                depth: depth as usize,
                directory: DirectoryId { inode, birth_ns },
                mounts: Vec::new(),
            }),
            PinRecord::Mount(PinnedMount { point, location }) => {
                let pin = pins.last_mut().ok_or(CodecError::Truncated)?;
                pin.mounts.push((OsStr::from_bytes(point).into(), owned(location)));
            }
        }
    }
    Ok(pins)
}

fn borrowed(location: &Location) -> PinnedLocation<'_> {
    let Location { fs_type, fs_id, source, path } = location;
    PinnedLocation { fs_type, fs_id: *fs_id, source, path: path.as_os_str().as_bytes() }
}

fn owned(PinnedLocation { fs_type, fs_id, source, path }: PinnedLocation<'_>) -> Location {
    Location {
        fs_type: fs_type.to_vec(),
        fs_id,
        source: source.to_vec(),
        path: OsStr::from_bytes(path).into(),
    }
}

const DIRECTORY: &str = "jobs";
const LOCAL: &str = "local-";

#[cfg(test)]
mod tests {
    use super::super::Mismatch;
    use super::*;

    /// Pins a path or loads its pin, and verifies it, as an attempt does.
    fn attempt(state: &Path, path: &Path, role: Role) -> Result<(), Mismatch> {
        let (roots, table) = ([JobRoot::local(path.as_os_str().as_bytes(), role)], MountTable::read()?);
        let pinned = JobFiles::local(state, 7).pin(&roots, &table, Storing::Synced)?;
        pinned.stored?;
        pinned.pins[0].as_ref().unwrap().verify(&roots[0], &table).map(drop)
    }

    #[test]
    fn another_directory_or_link_target_is_a_mismatch_until_the_original_is_back() {
        let space = tempfile::tempdir_in("/dev/shm").unwrap();
        let at = |name: &str| space.path().join(name);
        let point_to = |target: &str| {
            remove(&at("link")).unwrap();
            std::os::unix::fs::symlink(target, at("link")).unwrap();
        };
        let attempt = || attempt(space.path(), &at("link/"), Role::Source);
        ["one", "two"].into_iter().for_each(|name| fs::create_dir(at(name)).unwrap());
        point_to("one");
        attempt().unwrap();
        point_to("two");
        assert!(matches!(attempt(), Err(Mismatch::Location)));
        point_to("one");
        fs::rename(at("one"), at("aside")).unwrap();
        fs::create_dir(at("one")).unwrap();
        assert!(matches!(attempt(), Err(Mismatch::Directory)));
        fs::rename(at("aside"), at("one")).unwrap();
        attempt().unwrap();
        assert_eq!(JobFiles::local_jobs(space.path()), [7]);
        JobFiles::local(space.path(), 7).remove().unwrap();
        assert!(JobFiles::local_jobs(space.path()).is_empty());
    }

    #[test]
    fn a_file_may_be_replaced_and_a_destination_may_be_created_or_removed() {
        let space = tempfile::tempdir().unwrap();
        let (file, to) = (space.path().join("file"), space.path().join("to/below"));
        for content in ["old", "new"] {
            fs::write(space.path().join("saved"), content).unwrap();
            fs::rename(space.path().join("saved"), &file).unwrap();
            attempt(space.path(), &file, Role::Source).unwrap();
        }
        fs::create_dir_all(&to).unwrap();
        attempt(space.path(), &to, Role::Destination).unwrap();
        fs::rename(&to, space.path().join("aside")).unwrap();
        attempt(space.path(), &to, Role::Destination).unwrap();
        fs::create_dir(&to).unwrap();
        attempt(space.path(), &to, Role::Destination).unwrap();
    }

    #[test]
    fn pins_survive_encoding_and_damage_never_panics() {
        let root = JobRoot::local(b"/dev", Role::Source);
        let table = MountTable::read().unwrap();
        let mut pin = Pin::take(&root, &table).unwrap();
        pin.mounts = vec![("a b".into(), pin.location.clone())];
        let bytes = encode_pins([&pin].into_iter()).unwrap();
        assert_eq!(decode_pins(&bytes).unwrap(), [pin.clone()]);
        for at in 0..bytes.len() {
            assert_ne!(decode_pins(&bytes[..at]).ok(), Some(vec![pin.clone()]));
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x81;
            for read in decode_pins(&damaged).into_iter().flatten() {
                assert_ne!(read, pin);
                drop(read.verify(&root, &table));
            }
        }
    }
}
