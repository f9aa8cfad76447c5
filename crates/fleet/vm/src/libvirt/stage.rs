//! The stage files, in which a new version arrives while the old one stays complete. A file has at most one stage, whose
//! name tells its [`Stage`].
use std::fs::{self, DirBuilder, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, chown};
use std::path::Path;

use super::export::{Export, Server, image_of};
use super::nbd::{REQUEST_BYTES_MAX, is_zero};
use super::state::GuestDirectory;
use super::{Host, state};
use crate::Problem;
use crate::decide::Stage;
use crate::record::{FileKind, GuestFile, Record};

/// A stage from an interrupted run stays, because it is closer to the source than the old version.
pub(super) fn prepare(host: &Host, record: &Record, file: &GuestFile, form: &Stage) -> Result<(), Problem> {
    let Names { whole, content, ranges } = Names::of(&host.directory, file);
    let (stage, outdated) = match form {
        Stage::File => (&whole, vec![&content, &ranges]),
        // The changes alone would be a poor basis for the whole disk.
        Stage::Content if exists(&ranges) => (&content, vec![&whole, &content, &ranges]),
        Stage::Content | Stage::Changes(_) => (&content, vec![&whole]),
    };
    outdated.into_iter().try_for_each(|path| state::remove(Path::new(path)))?;
    if let Stage::Changes(changes) = form {
        require_space(file, changes, stage)?;
        state::replace(&ranges, &serde_json::to_vec(changes).map_err(Problem::at("write", &ranges))?, 0o600)?;
    }
    if exists(stage) {
        return Ok(());
    }
    // A partial copy would make the transfer send the rest, so it gets another name.
    let partial = format!("{stage}{PARTIAL}");
    create_private(&partial)?;
    let old = record.layout.files.iter().find(|old| old.path == file.path).unwrap_or(file);
    match form {
        Stage::Changes(changes) => copy_ranges(host, old, changes, &partial)?,
        _ if !exists(&file.path) => {}
        Stage::File if file.kind == FileKind::Device => {
            convert(host, &["-f", "raw", "-O", "raw", &file.path, &partial])?
        }
        Stage::File => copy(host, &file.path, &partial)?,
        Stage::Content => {
            // A file that `--overwrite` replaces need not be an image. It is then no basis.
            if convert(host, &["-O", "raw", &format!("json:{}", image_of(old)), &partial]).is_err() {
                create_private(&partial)?;
            }
        }
    }
    // The transfer writes only the differences, so it relies on this copy being durable.
    state::flush(Path::new(&partial))?;
    rename(&partial, stage)
}

/// Whether the file's stage is a complete version without the old file.
pub(super) fn is_whole(directory: &GuestDirectory, file: &GuestFile) -> bool {
    let Names { whole, content, ranges } = Names::of(directory, file);
    exists(&whole) || exists(&content) && !exists(&ranges)
}

pub(super) fn install(host: &Host, record: &Record) -> Result<(), Problem> {
    for file in &record.layout.files {
        let Names { whole, content, ranges } = Names::of(&host.directory, file);
        if file.kind == FileKind::Image && exists(&whole) {
            give(host, &whole)?;
            rename(&whole, &file.path)?;
        } else if is_whole(&host.directory, file) {
            place(host, file)?;
        } else if exists(&content) && exists(&file.path) {
            apply_changes(host, file, &content, &ranges)?;
        }
        // Otherwise the file is installed already. If it has been deleted, its stamp says so.
        [whole, content].iter().try_for_each(|path| state::remove(Path::new(path)))?;
    }
    remove(host, record)
}

pub(super) fn install_copy(host: &Host, record: &Record) -> Result<(), Problem> {
    record.layout.files.iter().try_for_each(|file| place(host, file))
}

pub(super) fn remove(host: &Host, record: &Record) -> Result<(), Problem> {
    for file in &record.staging {
        let Names { whole, content, ranges } = Names::of(&host.directory, file);
        for path in [format!("{whole}{PARTIAL}"), format!("{content}{PARTIAL}"), whole, content, ranges] {
            state::remove(Path::new(&path))?;
        }
    }
    Ok(())
}

/// The paths of a file's stage.
pub(super) struct Names {
    /// For [`Stage::File`].
    pub(super) whole: String,
    /// A sparse raw image, for the other forms.
    pub(super) content: String,
    /// If this list exists, only its ranges of `content` count.
    ranges: String,
}

impl Names {
    pub(super) fn of(directory: &GuestDirectory, file: &GuestFile) -> Self {
        let [whole, content, ranges] =
            ["dwcp-stage", "dwcp-stage.raw", "dwcp-stage.json"].map(|suffix| directory.beside(file, suffix));
        Self { whole, content, ranges }
    }
}

/// Builds a file from its whole stage, which stays.
fn place(host: &Host, file: &GuestFile) -> Result<(), Problem> {
    let Names { whole, content, .. } = Names::of(&host.directory, file);
    if !file.is_disk() {
        return place_side_file(host, &whole, file);
    }
    let is_converted = !exists(&whole);
    if file.kind == FileKind::Device {
        let options =
            if is_converted { vec!["-O", "qcow2", &content] } else { vec!["-n", "-O", "raw", &whole] };
        convert(host, &[&["-t", "none", "-f", "raw"], &options[..], &[&file.path]].concat())?;
        return state::flush(Path::new(&file.path));
    }
    // The stage is the complete version by now, so the old one can make room.
    state::remove(Path::new(&file.path))?;
    let partial = format!("{whole}{PARTIAL}");
    create_private(&partial)?;
    if is_converted {
        convert(host, &["-f", "raw", "-O", "qcow2", &content, &partial])?;
    } else {
        copy(host, &whole, &partial)?;
    }
    give(host, &partial)?;
    state::flush(Path::new(&partial))?;
    rename(&partial, &file.path)
}

/// Replaces the UEFI variables or the TPM's state by a copy of `from`.
pub(super) fn place_side_file(host: &Host, from: &str, file: &GuestFile) -> Result<(), Problem> {
    let content = fs::read(from).map_err(Problem::at("read", from))?;
    if file.kind == FileKind::Variables {
        state::replace(&file.path, &content, 0o600)?;
        return give(host, &file.path);
    }
    // libvirt gives the directory and its files to the emulator's user when the guest starts.
    let directory = state::parent(Path::new(&file.path));
    state::create_searchable(state::parent(state::parent(directory)))?;
    state::create_searchable(state::parent(directory))?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .map_err(Problem::at("create", directory))?;
    state::flush(state::parent(directory))?;
    state::replace(&file.path, &content, 0o600)
}

/// Changes need space in the stage, and may need as much in the disk.
fn require_space(file: &GuestFile, changes: &[Range<u64>], stage: &str) -> Result<(), Problem> {
    let directory = state::parent(Path::new(&file.path));
    let changed: u64 = changes.iter().map(|range| range.end.saturating_sub(range.start)).sum();
    let needed = (2 * changed).saturating_sub(super::survey::sizes(stage).unwrap_or_default().allocated);
    super::fitness::of_free_space(directory, needed)?
        .map_or(Ok(()), |obstacle| Err(Problem::failure(obstacle)))
}

fn copy_ranges(host: &Host, old: &GuestFile, changes: &[Range<u64>], to: &str) -> Result<(), Problem> {
    let export = Export::open(&host.programs, Server::reading(&host.programs, old, None)?, None)?;
    let copy = || {
        let target = File::options().write(true).open(to)?;
        target.set_len(export.bytes())?;
        in_pieces(changes.iter().flat_map(|range| export.data_in(range.clone())), |piece, offset| {
            export.read_at(piece, offset)?;
            if is_zero(piece) { Ok(()) } else { target.write_all_at(piece, offset) }
        })
    };
    copy().map_err(Problem::at("copy a part of", &old.path))
}

/// Writing the same changes again does no harm, so an interrupted installation can be repeated.
fn apply_changes(host: &Host, file: &GuestFile, content: &str, ranges: &str) -> Result<(), Problem> {
    let server = Server::writing(&host.programs, file)?;
    let apply = || {
        let changes: Vec<Range<u64>> = serde_json::from_slice(&fs::read(ranges)?)?;
        let (source, mut client) = (File::open(content)?, server.connect()?);
        in_pieces(changes.into_iter(), |piece, offset| {
            source.read_exact_at(piece, offset)?;
            client.write(piece, offset)
        })?;
        client.flush()
    };
    apply().map_err(Problem::at("write the changes into", &file.path))
}

/// Calls `each` with a buffer and an offset for every piece of the ranges.
fn in_pieces(
    ranges: impl Iterator<Item = Range<u64>>,
    mut each: impl FnMut(&mut [u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut buffer = vec![0; REQUEST_BYTES_MAX];
    for range in ranges {
        for offset in range.clone().step_by(REQUEST_BYTES_MAX) {
            each(&mut buffer[..(range.end - offset).min(REQUEST_BYTES_MAX as u64) as usize], offset)?;
        }
    }
    Ok(())
}

/// Replaces a file with an empty one. A QEMU that is still exiting keeps the old one.
pub(super) fn create_private(path: &str) -> Result<(), Problem> {
    state::remove(Path::new(path))?;
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map(drop)
        .map_err(Problem::at("create", path))
}

/// libvirt does not change the owner itself if `dynamic_ownership` is off.
pub(super) fn give(host: &Host, path: &str) -> Result<(), Problem> {
    let (user, group) = host.programs.qemu_owner()?;
    chown(path, Some(user), Some(group)).map_err(Problem::at("change the owner of", path))
}

fn rename(from: &str, to: &str) -> Result<(), Problem> {
    fs::rename(from, to).map_err(Problem::at("replace", to))?;
    state::flush(state::parent(Path::new(to)))
}

fn copy(host: &Host, from: &str, to: &str) -> Result<(), Problem> {
    host.programs.run("cp", &["--reflink=auto", from, to]).map(drop)
}

fn convert(host: &Host, arguments: &[&str]) -> Result<(), Problem> {
    host.programs.run("qemu-img", &[&["convert"], arguments].concat()).map(drop)
}

fn exists(path: &str) -> bool {
    Path::new(path).exists()
}

const PARTIAL: &str = ".new";
