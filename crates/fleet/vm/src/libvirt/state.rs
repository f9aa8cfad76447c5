//! A guest's directory under `/var/lib/dwcp-vm`: its record, its lock, and the names of its working files.
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::Problem;
use crate::record::{FORMAT, FileKind, GuestFile, Record};

/// The directory of one guest, which need not exist.
pub(super) struct GuestDirectory(PathBuf);

impl GuestDirectory {
    pub(super) fn of(guest: &str) -> Result<Self, Problem> {
        if guest.is_empty()
            || guest.len() > NAME_BYTES_MAX
            || guest.contains(|c: char| c == '/' || c.is_control())
        {
            return Err(Problem::refusal(
                format!("{guest:?} is not the name of a guest"),
                format!("a name has 1 to {NAME_BYTES_MAX} bytes, and no slash or control character"),
            ));
        }
        Ok(Self(Path::new(ROOT).join(format!("{guest}{SUFFIX}"))))
    }

    /// The names of the guests that have a directory.
    pub(super) fn names() -> Vec<String> {
        let names = fs::read_dir(ROOT)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok());
        names.filter_map(|name| Some(name.strip_suffix(SUFFIX)?.to_owned())).collect()
    }

    fn create(&self) -> Result<(), Problem> {
        create_searchable(Path::new(ROOT))?;
        create_searchable(&self.0)
    }

    /// Takes the guest's lock. `on_wait` is called if another process holds it.
    pub(super) fn lock(&self, patience: Duration, on_wait: impl FnOnce()) -> Result<File, Problem> {
        self.create()?;
        let path = self.0.join("lock");
        let opened =
            File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = opened.map_err(Problem::at("create", &path))?;
        let started = Instant::now();
        let mut on_wait = Some(on_wait);
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) if started.elapsed() < patience => {}
                Err(TryLockError::WouldBlock) => {
                    return Err(Problem::refusal(
                        "another `dwcp vm` is working on this guest",
                        "wait for it, or raise --timeout",
                    ));
                }
                Err(TryLockError::Error(error)) => return Err(Problem::at("lock", &path)(error)),
            }
            on_wait.take().into_iter().for_each(|on_wait| on_wait());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub(super) fn read(&self) -> Result<Option<Record>, Problem> {
        let path = self.record();
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(Problem::at("read", &path))?,
        };
        let record = serde_json::from_slice(&bytes).ok().filter(|record: &Record| record.format <= FORMAT);
        record.map(Some).ok_or_else(|| {
            Problem::refusal(
                format!("{} is damaged, or from a newer release", path.display()),
                "upgrade DWCP; or check with `virsh` that only one host runs the guest, and remove the file",
            )
        })
    }

    pub(super) fn write(&self, record: &Record) -> Result<(), Problem> {
        let (path, record) = (self.record(), Record { format: FORMAT, ..record.clone() });
        replace(&path, &serde_json::to_vec(&record).map_err(Problem::at("write", &path))?, 0o600)
    }

    pub(super) fn forget(&self) -> Result<(), Problem> {
        remove(&self.record())
    }

    fn record(&self) -> PathBuf {
        self.0.join("record.json")
    }

    /// The definition that a move has removed.
    pub(super) fn departed(&self) -> PathBuf {
        self.0.join("departed.xml")
    }

    pub(super) fn proof_of_merge(&self, target: &str) -> PathBuf {
        self.0.join(format!("{target}.{MERGED}"))
    }

    pub(super) fn proofs_of_merges(&self) -> impl Iterator<Item = PathBuf> {
        let paths = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == MERGED))
    }

    /// The directory of a drill's overlays.
    pub(super) fn drill(&self) -> String {
        format!("{}/drill", self.0.display())
    }

    /// The file that takes a disk's writes during a move.
    pub(super) fn overlay(&self, file: &GuestFile) -> String {
        self.beside(file, OVERLAY_SUFFIX)
    }

    /// The file that takes a disk's old blocks during a backup.
    pub(super) fn scratch(&self, file: &GuestFile) -> String {
        self.beside(file, "dwcp-scratch.qcow2")
    }

    /// The frozen copy of the UEFI variables, or of the TPM's state.
    pub(super) fn copy(&self, file: &GuestFile) -> String {
        self.beside(file, "dwcp-frozen")
    }

    pub(super) fn beside(&self, file: &GuestFile, suffix: &str) -> String {
        match file.kind {
            FileKind::Image | FileKind::Variables => format!("{}.{suffix}", file.path),
            // libvirt deletes a TPM's whole directory with its domain.
            FileKind::Device | FileKind::Tpm => format!("{}/{}.{suffix}", self.0.display(), file.target),
        }
    }
}

/// A private directory that a reboot empties.
pub(super) fn runtime_directory() -> Result<&'static str, Problem> {
    DirBuilder::new().recursive(true).mode(0o700).create(RUNTIME).map_err(Problem::at("create", RUNTIME))?;
    Ok(RUNTIME)
}

/// Replaces a small file durably and atomically.
pub(super) fn replace(path: impl AsRef<Path>, content: &[u8], mode: u32) -> Result<(), Problem> {
    let path = path.as_ref();
    let new = path.with_added_extension("new");
    let write = || {
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&new)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    write().map_err(Problem::at("write", path))?;
    flush(parent(path))
}

pub(super) fn is_device(path: &str) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device())
}

pub(super) fn require_root() -> Result<(), Problem> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(Problem::refusal(
        "`dwcp vm` needs root, because it reads and writes the disks of guests",
        "use sudo at the source; for the destination, log in as root or pass --dwcp-path 'sudo dwcp'",
    ))
}

/// Creates a directory that QEMU's user can pass through, whatever the umask.
pub(super) fn create_searchable(path: &Path) -> Result<(), Problem> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        created => created.map_err(Problem::at("create", path))?,
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o711)).map_err(Problem::at("create", path))?;
    flush(parent(path))
}

/// Removes a file durably, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), Problem> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(Problem::at("remove", path)).and_then(|()| flush(parent(path))),
    }
}

/// Flushes a file or a directory.
pub(super) fn flush(path: &Path) -> Result<(), Problem> {
    File::open(path).and_then(|file| file.sync_all()).map_err(Problem::at("flush", path))
}

/// libvirt renames and unlinks its definitions without flushing their directories (`virFileRewrite`,
/// `virDomainDeleteConfig`). After a power failure, an old definition could otherwise return and start.
pub(super) fn flush_definitions() -> Result<(), Problem> {
    let directories = ["/etc/libvirt/qemu/autostart", "/etc/libvirt/qemu"].map(Path::new);
    directories.into_iter().filter(|directory| directory.exists()).try_for_each(flush)
}

pub(super) fn free_bytes(directory: &Path) -> Result<u64, Problem> {
    let found = nix::sys::statvfs::statvfs(directory).map_err(Problem::at("read", directory))?;
    Ok(found.blocks_available() * found.fragment_size())
}

pub(super) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// The extension is one that AppArmor lets libvirt's helper read.
pub(super) const OVERLAY_SUFFIX: &str = "dwcp-overlay.qcow2";
/// libvirt's own state.
pub(super) const LIBVIRT: &str = "/var/lib/libvirt";
const RUNTIME: &str = "/run/dwcp-vm";
const MERGED: &str = "merged";
const ROOT: &str = "/var/lib/dwcp-vm";
const SUFFIX: &str = ".guest";
const NAME_BYTES_MAX: usize = 240;
