//! Metadata files of stored versions, one per version and named by its content ID. Each file holds a note, which is an
//! encoded [`VersionMetadata`]. The file's mtime is the version's last use. If the version is stored as a delta, the
//! delta follows the note in the same file. Used only by [`super::store`].
use std::fs::{self, File};
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dwcp_abi::disk::{VERSION_METADATA_BYTES_MAX, VersionMetadata};
use dwcp_abi::wire::ContentId;

/// The directory of metadata files.
#[derive(Debug)]
pub(crate) struct Notes(PathBuf);

/// The metadata of one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Note {
    /// Size of the version in bytes.
    pub(crate) length: u64,
    /// The source path, or empty if unknown.
    pub(crate) object: Arc<[u8]>,
    /// The baseline of the delta that follows the note, or `None` if the version is stored in full.
    pub(crate) parent: Option<ContentId>,
    /// Time since the Unix epoch.
    pub(crate) kept_at: Duration,
}

impl Notes {
    pub(crate) fn open(directory: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        Ok(Self(directory))
    }

    /// Returns every note with its file size and its version's last use. Deletes invalid files.
    pub(crate) fn all(&self) -> io::Result<Vec<(ContentId, Note, u64, Duration)>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.0)?.filter_map(Result::ok) {
            let content = content_of(&entry.file_name());
            let note = content.and_then(|content| self.read(content).ok());
            match (content, note, entry.metadata()) {
                (Some(content), Some((note, _)), Ok(metadata)) => {
                    let used_at = metadata.modified().map_or(note.kept_at, since_epoch);
                    all.push((content, note, metadata.len(), used_at));
                }
                _ => drop(fs::remove_file(entry.path())),
            }
        }
        Ok(all)
    }

    /// Returns a note and a reader positioned after it.
    pub(crate) fn read(&self, content: ContentId) -> io::Result<(Note, BufReader<File>)> {
        let mut file = File::open(self.path(content))?;
        let mut bytes = Vec::new();
        (&mut file).take(VERSION_METADATA_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        let (note, length) = VersionMetadata::decode_framed(&bytes).map_err(io::Error::other)?;
        file.seek(SeekFrom::Start(length as u64))?;
        let note = Note {
            length: note.length,
            object: note.path.into(),
            parent: (note.parent != [0; 16]).then_some(ContentId(note.parent)),
            kept_at: Duration::from_millis(note.stored_at_ms),
        };
        Ok((note, BufReader::new(file)))
    }

    /// Writes a note to a temporary file. The caller may append a delta before it calls [`Self::finish`].
    pub(crate) fn begin(&self, note: &Note) -> io::Result<File> {
        let sealed = VersionMetadata {
            length: note.length,
            stored_at_ms: note.kept_at.as_millis() as u64,
            parent: note.parent.map_or([0; 16], |parent| parent.0),
            path: &note.object,
        };
        // The directory may have been removed since startup.
        fs::create_dir_all(&self.0)?;
        let mut bytes = vec![0; VERSION_METADATA_BYTES_MAX];
        let length = sealed.encode_framed(&mut bytes).map_err(io::Error::other)?;
        let options = File::options().write(true).create(true).truncate(true).mode(0o600).to_owned();
        let mut file = options.open(self.new_path())?;
        file.write_all(&bytes[..length])?;
        Ok(file)
    }

    /// Renames the temporary file over the version's previous note.
    pub(crate) fn finish(&self, file: &File, content: ContentId, used_at: Duration) -> io::Result<()> {
        file.set_modified(SystemTime::UNIX_EPOCH + used_at)?;
        fs::rename(self.new_path(), self.path(content))
    }

    /// Records a use of the version.
    pub(crate) fn touch(&self, content: ContentId, now: SystemTime) -> io::Result<()> {
        File::open(self.path(content))?.set_modified(now)
    }

    pub(crate) fn remove(&self, content: ContentId) {
        // The version may never have had a note.
        drop(fs::remove_file(self.path(content)));
    }

    /// Removes an abandoned temporary file.
    pub(crate) fn forget_new(&self) {
        drop(fs::remove_file(self.new_path()));
    }

    /// One temporary name suffices, because notes are written under the store's write lock.
    fn new_path(&self) -> PathBuf {
        self.0.join("new")
    }

    pub(crate) fn path(&self, content: ContentId) -> PathBuf {
        self.0.join(name(content))
    }
}

/// The file name for a content ID.
pub(crate) fn name(content: ContentId) -> String {
    format!("{:032x}", u128::from_be_bytes(content.0))
}

/// Parses a file name as a content ID.
pub(crate) fn content_of(name: &std::ffi::OsStr) -> Option<ContentId> {
    let name = name.to_str().filter(|name| name.len() == 32)?;
    u128::from_str_radix(name, 16).ok().map(|number| ContentId(number.to_be_bytes()))
}

/// Time since the Unix epoch, truncated to the milliseconds that notes store.
pub(crate) fn since_epoch(time: SystemTime) -> Duration {
    let elapsed = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Duration::from_millis(elapsed.as_millis() as u64)
}
