//! The files of a [`Memory`]. Each is a log of facts that only grows, so concurrent runs need no lock, and a run that
//! copies the home directory meets no temporary file.
//!
//! A fact is a line of fields with the escapes of fstab(5). It starts with a newline and ends with ` ;`, so a write that a
//! crash has cut is ignored, and does not damage the next one.
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nix::unistd::{User, geteuid};

use crate::roots::mounts::unescape;

/// What one account or one node knows about its earlier runs.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// `None` if the account has no home of its own.
    pub(super) directory: Option<PathBuf>,
    /// A change can be confirmed only at this host, so a refusal names the host.
    pub(super) is_confirmed_here: bool,
}

/// The fields of one line.
pub(super) type Fact = Vec<Vec<u8>>;

impl Memory {
    /// The memory of a node with this state directory.
    #[must_use]
    pub fn of_node(state: &Path) -> Self {
        Self { directory: Some(state.join("runs")), is_confirmed_here: true }
    }

    /// The memory of this process's user, in the state directory of the XDG Base Directory Specification.
    #[must_use]
    pub fn of_user() -> Self {
        // Hosts may share a home directory, or copy it from each other, but they do not share their mounts.
        let machine = digest(&[b"dwcp runs", &fs::read("/etc/machine-id").unwrap_or_default()]);
        let directory = state_home().map(|state| state.join("dwcp/runs").join(&machine[..8]));
        Self { directory, is_confirmed_here: false }
    }

    /// Makes refusals ask for a confirmation at this host, because the client may not give one.
    #[must_use]
    pub fn confirmed_here(self) -> Self {
        Self { is_confirmed_here: true, ..self }
    }

    /// The directory for the caches of a job with these roots. There is none if the job would copy or delete its own cache.
    #[must_use]
    pub fn cache_directory(&self, roots: &[crate::roots::JobRoot]) -> Option<PathBuf> {
        let contains_it =
            |root: &crate::roots::JobRoot| root.canonical().is_ok_and(|tree| self.is_inside(&tree));
        if roots.iter().any(contains_it) {
            return None;
        }
        Some(self.directory.as_ref()?.join("cache"))
    }

    /// The facts in a file. A file that this account cannot have written counts as empty.
    pub(super) fn read(&self, name: &str) -> io::Result<Vec<Fact>> {
        let Some(directory) = &self.directory else { return Ok(Vec::new()) };
        let path = directory.join(name);
        match fs::read(&path) {
            Ok(bytes) => Ok(decode(&bytes)),
            Err(error) if is_absent(&error) => Ok(Vec::new()),
            Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        }
    }

    /// Adds facts to a file with one write. They are not durable yet.
    pub(super) fn append(&self, name: &str, facts: &[Fact]) -> io::Result<File> {
        let directory = self.directory.as_ref().ok_or_else(|| io::Error::other("the account has no home"))?;
        let path = directory.join(name);
        if !path.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(directory))?;
            prune(&path);
        }
        let mut file = File::options().append(true).create(true).mode(0o600).open(&path)?;
        file.write_all(&encode(facts))?;
        Ok(file)
    }

    /// As [`Self::append`], and waits for the disk.
    pub(super) fn append_durably(&self, name: &str, facts: &[Fact]) -> io::Result<()> {
        self.append(name, facts)?.sync_all()?;
        let path = self.directory.iter().flat_map(|directory| directory.join(name).parent().map(File::open));
        path.into_iter().try_for_each(|parent| parent?.sync_all())
    }

    /// Removes a file if it exists.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        match self.directory.as_ref().map(|directory| fs::remove_file(directory.join(name))) {
            Some(Err(error)) if !is_absent(&error) => Err(error),
            Some(Ok(()) | Err(_)) | None => Ok(()),
        }
    }

    /// The time since a file was last written or [renewed](Self::renew).
    pub(super) fn age(&self, name: &str) -> Option<Duration> {
        let modified = fs::metadata(self.directory.as_ref()?.join(name)).ok()?.modified().ok()?;
        // After the clock has been set back, the file counts as old.
        Some(modified.elapsed().unwrap_or(Duration::MAX))
    }

    /// Marks a file as being in use, so that it is among the last to be pruned.
    pub(super) fn renew(&self, name: &str) -> io::Result<()> {
        if self.age(name).is_some_and(|age| age > RENEWAL_AGE) {
            self.append(name, &[])?.set_modified(SystemTime::now())?;
        }
        Ok(())
    }

    /// Whether the files lie below a canonical path.
    pub(super) fn is_inside(&self, tree: &Path) -> bool {
        let root = |directory: &PathBuf| {
            crate::roots::JobRoot::local(directory.as_os_str().as_bytes(), crate::roots::Role::Destination)
        };
        let canonical = self.directory.as_ref().and_then(|directory| root(directory).canonical().ok());
        canonical.is_some_and(|directory| directory.starts_with(tree))
    }
}

/// `$XDG_STATE_HOME`, or its default. sudo may leave another account's variables, and that account must not be able to
/// direct this one's writes.
fn state_home() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let is_own = |found: fs::Metadata| found.uid() == geteuid().as_raw();
    if let Some(state) = variable("XDG_STATE_HOME")
        && state.ancestors().find_map(|path| fs::metadata(path).ok()).is_some_and(is_own)
    {
        return Some(state);
    }
    let home = match variable("HOME").map(|home| (fs::metadata(&home).map(is_own), home)) {
        Some((Ok(true), home)) => home,
        // A home that does not exist is not created.
        Some((Err(_), _)) => return None,
        Some((Ok(false), _)) | None => {
            let home = User::from_uid(geteuid()).ok()??.dir;
            fs::metadata(&home).is_ok_and(is_own).then_some(home)?
        }
    };
    Some(home.join(".local/state"))
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied)
}

/// Removes the oldest files beside a new one, if there are too many. Each peer has a directory of its own, so it cannot
/// evict the records of others.
fn prune(new: &Path) {
    let entries = Vec::from_iter(new.parent().into_iter().flat_map(fs::read_dir).flatten().flatten());
    if entries.len() < FILES_MAX + FILES_MAX / 8 {
        return;
    }
    let dated = |entry: &fs::DirEntry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()));
    let mut files = Vec::from_iter(entries.iter().filter_map(dated));
    files.sort();
    for (_, path) in files.iter().rev().skip(FILES_MAX) {
        // The next new file tries again.
        drop(fs::remove_file(path));
    }
}

fn encode(facts: &[Fact]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for fact in facts {
        bytes.push(b'\n');
        for field in fact {
            for &byte in field {
                if byte.is_ascii_graphic() && byte != b'\\' && byte != b';' {
                    bytes.push(byte);
                } else {
                    bytes.extend(format!("\\{byte:03o}").bytes());
                }
            }
            bytes.push(b' ');
        }
        bytes.push(b';');
    }
    bytes
}

fn decode(bytes: &[u8]) -> Vec<Fact> {
    let lines = bytes.split(|byte| *byte == b'\n').filter_map(|line| line.strip_suffix(b" ;"));
    lines.map(|line| line.split(|byte| *byte == b' ').map(unescape).collect()).collect()
}

pub(super) fn fact<const N: usize>(fields: [&[u8]; N]) -> Fact {
    fields.map(<[u8]>::to_vec).into()
}

/// The fields of a fact, for a slice pattern.
pub(super) fn fields(fact: &Fact) -> Vec<&[u8]> {
    fact.iter().map(Vec::as_slice).collect()
}

pub(super) fn as_path(field: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(field))
}

pub(super) fn as_field(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// A file name for these parts.
pub(super) fn digest(parts: &[&[u8]]) -> String {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_le_bytes());
        context.update(part);
    }
    hex::encode(&context.finish().as_ref()[..16])
}

const FILES_MAX: usize = 4096;
const RENEWAL_AGE: Duration = Duration::from_secs(7 * 86_400);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_survive_and_a_cut_write_loses_only_its_own_fact() {
        let every_byte = Vec::from_iter(0..=u8::MAX);
        let (first, next) = (fact([b"disk", &every_byte, b"", b" ;"]), fact([b"next"]));
        let bytes = encode(std::slice::from_ref(&first));
        assert_eq!(decode(&bytes), [first]);
        for cut in 0..bytes.len() {
            let damaged = [&bytes[..cut], &encode(std::slice::from_ref(&next))].concat();
            assert_eq!(decode(&damaged), std::slice::from_ref(&next));
        }
    }
}
