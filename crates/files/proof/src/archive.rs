//! The proofs that a node keeps in its state directory. The dataplane adds them, control serves them, and only an operator
//! removes them.
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dwcp_sys::fs::{FREE_BYTES_MIN, has_room};

use crate::{FILE_NAMES, Proof};

/// The directory of a node's proofs. Each is named `TIME_to_PEER_TRANSFER` or `TIME_from_PEER_TRANSFER`.
#[derive(Debug, Clone)]
pub struct Archive(PathBuf);

impl Archive {
    /// The archive in this state directory.
    #[must_use]
    pub fn of(state: &Path) -> Self {
        Self(state.join("proofs"))
    }

    /// Keeps the proof of a transfer to this peer.
    ///
    /// # Errors
    /// The system's error.
    pub fn keep_sent(&self, peer: &[u8], transfer: u64, proof: &Proof) -> io::Result<()> {
        self.create()?;
        proof.write(&self.path("to", peer, transfer))
    }

    /// Keeps a proof that this node has given to a peer.
    ///
    /// # Errors
    /// The system's error, or too little free space: a peer must not be able to fill the state directory.
    pub fn keep_received(&self, peer: &[u8], transfer: u64, proof: &Proof) -> io::Result<()> {
        self.create()?;
        if !has_room(&nix::sys::statvfs::statvfs(&self.0)?, proof.files[0].len() as u64) {
            let text = format!("{} GiB must stay free there", FREE_BYTES_MIN >> 30);
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        proof.write(&self.path("from", peer, transfer))
    }

    /// Whether a name is that of the proof of this node's transfer with this ID.
    #[must_use]
    pub fn is_of_sent(name: &str, transfer: u64) -> bool {
        name.split('_').nth(1) == Some("to") && name.ends_with(&format!("_{transfer}"))
    }

    /// The names of all proofs, oldest first.
    ///
    /// # Errors
    /// The system's error.
    pub fn names(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.retain(|name| is_name(name));
        names.sort();
        Ok(names)
    }

    /// Reads one file of a proof. Both names may come from a client.
    ///
    /// # Errors
    /// The system's error.
    pub fn read(&self, name: &str, file: &str) -> io::Result<Vec<u8>> {
        if !is_name(name) || !FILE_NAMES.contains(&file) {
            return Err(io::ErrorKind::NotFound.into());
        }
        fs::read(self.0.join(name).join(file))
    }

    /// The directory is private, because the lists have the names of files.
    fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o750).create(&self.0)?;
        File::open(dwcp_sys::fs::parent(&self.0))?.sync_all()
    }

    /// The time has milliseconds, because each attempt of a transfer may yield a proof.
    fn path(&self, direction: &str, peer: &[u8], transfer: u64) -> PathBuf {
        let time = jiff::Timestamp::now().strftime("%Y-%m-%dT%H%M%S%.3fZ");
        let peer = String::from_utf8_lossy(peer).replace('/', "_");
        self.0.join(format!("{time}_{direction}_{peer}_{transfer}"))
    }
}

/// A hidden directory is a proof that is still being written.
fn is_name(name: &str) -> bool {
    !name.starts_with('.') && !name.contains('/')
}
