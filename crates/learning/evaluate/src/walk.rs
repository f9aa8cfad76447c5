//! Visits the files of a data directory in a fixed order, including the members of `.tar.gz` archives.
//!
//! Archives are recognised by content and read as streams; nothing is extracted to disk.
use std::{
    fs::File,
    io::{self, BufReader, Read, Seek},
    path::Path,
};

use flate2::read::MultiGzDecoder;
use walkdir::WalkDir;

use crate::{report::Skipped, request::EvalError};

/// The most files, archive members included, that one walk visits.
pub const FILES_MAX: usize = 200_000;
/// The most bytes that one archive may expand to.
pub const ARCHIVE_BYTES_MAX: u64 = 8 << 30;

/// A file or an archive member.
pub struct DataFile<'a> {
    /// The path relative to the data directory. A member's name follows the path of its archive.
    pub name: &'a str,
    /// The archive's path without its extension, or else the top-level folder, or else `.`.
    pub set: &'a str,
    /// The size in bytes.
    pub size: u64,
    /// The content. The visitor may stop reading at any point.
    pub content: &'a mut dyn Read,
}

/// Calls `visit` for every file below `root`, which may also be a single file. If `visit` returns a reason, the file is
/// listed as skipped. Unreadable files and special files are skipped too.
///
/// # Errors
/// If `root` cannot be read, or has more than [`FILES_MAX`] files.
pub fn walk(
    root: &Path,
    visit: impl FnMut(DataFile<'_>) -> Result<(), String>,
) -> Result<Vec<Skipped>, EvalError> {
    let unreadable = |source| EvalError::Read { path: root.to_owned(), source };
    let is_directory = root.metadata().map_err(unreadable)?.is_dir();
    if is_directory {
        root.read_dir().map_err(unreadable)?;
    }
    let base = if is_directory { root } else { root.parent().unwrap_or(root) };
    let relative = |path: &Path| path.strip_prefix(base).unwrap_or(path).to_string_lossy().into_owned();
    let mut walker = Walker { visit, skipped: Vec::new(), files: 0 };
    for entry in WalkDir::new(root).follow_links(true).sort_by_file_name() {
        match entry {
            Ok(entry) if entry.file_type().is_dir() => continue,
            Ok(entry) if entry.file_type().is_file() => {
                let name = relative(entry.path());
                if let Err(error) = walker.visit_file(entry.path(), &name) {
                    walker.skip(name, format!("cannot be read: {error}"));
                }
            }
            Ok(entry) => walker.skip(relative(entry.path()), "not a regular file".to_owned()),
            Err(error) => {
                let reason = error.io_error().map_or("a loop of links".to_owned(), ToString::to_string);
                walker.skip(error.path().map(relative).unwrap_or_default(), reason);
            }
        }
        walker.files += 1;
        if walker.files > FILES_MAX {
            return Err(EvalError::TooMuchData("200,000 files"));
        }
    }
    Ok(walker.skipped)
}

struct Walker<Visit> {
    visit: Visit,
    skipped: Vec<Skipped>,
    files: usize,
}

impl<Visit: FnMut(DataFile<'_>) -> Result<(), String>> Walker<Visit> {
    fn visit_file(&mut self, path: &Path, name: &str) -> io::Result<()> {
        let mut file = File::open(path)?;
        let is_archive = is_tar_gz(&file);
        file.rewind()?;
        if is_archive {
            return self.visit_archive(file, name);
        }
        let set = name.split_once('/').map_or(".", |(folder, _)| folder);
        let size = file.metadata()?.len();
        if let Err(reason) = (self.visit)(DataFile { name, set, size, content: &mut BufReader::new(file) }) {
            self.skip(name.to_owned(), reason);
        }
        Ok(())
    }

    fn visit_archive(&mut self, file: File, archive_name: &str) -> io::Result<()> {
        let set = archive_name.trim_end_matches(".tar.gz").trim_end_matches(".tgz");
        let mut archive = tar::Archive::new(MultiGzDecoder::new(file).take(ARCHIVE_BYTES_MAX));
        for member in archive.entries()? {
            let mut member = member?;
            let size = member.size();
            if member.raw_file_position().saturating_add(size) > ARCHIVE_BYTES_MAX {
                return Err(io::Error::other("the archive expands to more than 8 GiB"));
            }
            self.files += 1;
            if self.files > FILES_MAX {
                break;
            }
            if !member.header().entry_type().is_file() {
                continue;
            }
            let name =
                format!("{archive_name}/{}", member.path()?.to_string_lossy().trim_start_matches("./"));
            if let Err(reason) = (self.visit)(DataFile { name: &name, set, size, content: &mut member }) {
                self.skip(name, reason);
            }
        }
        Ok(())
    }

    fn skip(&mut self, name: String, reason: String) {
        self.skipped.push(Skipped { name, reason });
    }
}

fn is_tar_gz(file: &File) -> bool {
    let mut header = [0; 512];
    MultiGzDecoder::new(file).read_exact(&mut header).is_ok() && header[257..].starts_with(b"ustar")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    fn archive(member: &str, content: &[u8]) -> Vec<u8> {
        let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, member, content).unwrap();
        builder.into_inner().unwrap().finish().unwrap()
    }

    fn listing(root: &Path) -> (Vec<String>, Vec<String>) {
        let mut seen = Vec::new();
        let skipped = walk(root, |file| {
            let text = io::read_to_string(file.content).map_err(|error| error.to_string())?;
            seen.push(format!("{} in {}: {text}", file.name, file.set));
            Ok(())
        });
        (seen, skipped.unwrap().into_iter().map(|file| file.name).collect())
    }

    #[test]
    fn files_and_members_are_visited_in_order_and_bad_ones_are_listed() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir_all(root.join("b/deep")).unwrap();
        fs::write(root.join("a"), "1").unwrap();
        fs::write(root.join("b/deep/c"), "2").unwrap();
        fs::write(root.join("b/d.tar.gz"), archive("./e", b"3")).unwrap();
        fs::write(root.join("binary"), [0xff]).unwrap();
        std::os::unix::fs::symlink(root, root.join("loop")).unwrap();
        let (seen, skipped) = listing(root);
        assert_eq!(seen, ["a in .: 1", "b/d.tar.gz/e in b/d: 3", "b/deep/c in b: 2"]);
        assert_eq!(skipped, ["binary", "loop"]);
        assert_eq!(listing(&root.join("b/d.tar.gz")).0, ["d.tar.gz/e in d: 3"]);
    }

    #[test]
    fn a_truncated_archive_is_skipped_and_a_missing_root_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cut.tgz"), &archive("e", &[b'x'; 4000])[..2000]).unwrap();
        assert!(listing(root.path()).1.contains(&"cut.tgz/e".to_owned()));
        assert!(matches!(walk(&root.path().join("absent"), |_| Ok(())), Err(EvalError::Read { .. })));
    }
}
