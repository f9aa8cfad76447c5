//! The Unix sockets of one connection. Each has the same path at both hosts, as libvirt requires
//! (libvirt.org/migration.html, "Migration using only UNIX sockets"), and a tunnel joins the two.
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Host, state};
use crate::Problem;

/// The names of the sockets. They are new for each connection, so no late request of an earlier one can reach them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sockets {
    guest: String,
    number: u64,
}

/// The directory of the sockets, which is removed with this value.
pub struct Directory(PathBuf);

impl Sockets {
    /// New names.
    #[must_use]
    pub fn new(guest: &str) -> Self {
        Self { guest: guest.to_owned(), number: super::random() }
    }

    /// The paths of the destination's libvirt, of the RAM and of the disks.
    #[must_use]
    pub fn paths(&self) -> [String; 3] {
        let root = self.root().display().to_string();
        // libvirt's AppArmor profile lets a guest's QEMU open these names, and no others outside its own directory.
        let suffix = Some(format!(".tunnelmigrate.dest.{}", self.guest))
            .filter(|suffix| root.len() + suffix.len() + "/q/r".len() < PATH_BYTES_MAX);
        let suffix = suffix.unwrap_or_default();
        [format!("{root}/root/libvirt"), format!("{root}/q/r{suffix}"), format!("{root}/q/d{suffix}")]
    }

    /// Takes the place of the tunnel for the RAM at the source. Returns a listener that does not block, and the tunnel's new
    /// path.
    ///
    /// # Errors
    /// The system's error.
    pub fn intercept_memory(&self) -> Result<(UnixListener, PathBuf), Problem> {
        let [_, path, _] = self.paths();
        let tunnel = self.root().join("root/memory");
        let listen = || {
            // An earlier migration of this connection has moved the tunnel already.
            if tunnel.exists() { fs::remove_file(&path) } else { fs::rename(&path, &tunnel) }?;
            let listener = UnixListener::bind(&path)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
            listener.set_nonblocking(true).map(|()| listener)
        };
        Ok((listen().map_err(Problem::at("listen at", &path))?, tunnel))
    }

    /// A file in a private directory, which a dry run sends to measure the link.
    #[must_use]
    pub fn probe_file(&self) -> String {
        format!("{}/root/probe", self.root().display())
    }

    /// Creates the directories. Only root reaches libvirt's socket, and only QEMU's user the others.
    ///
    /// # Errors
    /// The system's error.
    pub fn create(&self, host: &Host) -> Result<Directory, Problem> {
        let root = self.root();
        state::create_searchable(state::parent(&root))?;
        // The guest's lock is held, so any directory with its name is left over from a killed command.
        let entries = fs::read_dir(state::parent(&root)).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| {
            fs::read(entry.path().join("guest")).is_ok_and(|name| name == host.guest.as_bytes())
        }) {
            drop(Directory(entry.path()));
        }
        let (user, group) = host.programs.qemu_owner()?;
        state::create_searchable(&root)?;
        let directory = Directory(root.clone());
        let create = || {
            fs::write(root.join("guest"), &host.guest)?;
            DirBuilder::new().mode(0o700).create(root.join("root"))?;
            DirBuilder::new().mode(0o700).create(root.join("q"))?;
            chown(root.join("q"), Some(user), Some(group))
        };
        create().map_err(Problem::at("create", &root))?;
        Ok(directory)
    }

    /// Creates the directories at the destination, and leads the first socket to its libvirt.
    pub(super) fn serve(&self, host: &Host) -> Result<Directory, Problem> {
        let directory = self.create(host)?;
        // `virsh` prefers the modular daemon too.
        let daemon = if Path::new(MODULAR_DAEMON).exists() { MODULAR_DAEMON } else { DAEMON };
        let [path, ..] = self.paths();
        symlink(daemon, &path).map_err(Problem::at("create", &path))?;
        Ok(directory)
    }

    pub(super) fn exist(&self) -> bool {
        self.root().exists()
    }

    fn root(&self) -> PathBuf {
        format!("/run/libvirt/dwcp/{:012x}", self.number >> 16).into()
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // The next command for this guest tries again.
        drop(fs::remove_dir_all(&self.0));
    }
}

const DAEMON: &str = "/run/libvirt/libvirt-sock";
const MODULAR_DAEMON: &str = "/run/libvirt/virtqemud-sock";
/// The size of `sun_path` (unix(7)).
const PATH_BYTES_MAX: usize = 108;
