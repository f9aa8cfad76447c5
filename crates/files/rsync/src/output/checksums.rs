//! `%C` in a format: the MD5 sum of a file, as in version 31 of rsync's protocol. The nodes do not use MD5, so the command
//! reads this host's copy after the transfer.
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use dwcp_api::{ItemAction, ItemKind, PathText, ReportItem, Transfer};
use md5::{Digest as _, Md5};

use super::items::Flow;

/// As in rsync, a file has a sum only if it was transferred, or with `--checksum`.
pub(super) fn of(item: &ReportItem, transfer: &Transfer, flow: Flow) -> Option<String> {
    let is_dry_run = transfer.options.dry_run;
    let was_read = transfer.options.checksum || item.action == ItemAction::Transferred && !is_dry_run;
    // The report may come from the peer, which must not choose a file outside the transfer.
    let is_below = item.path.as_path().components().all(|part| matches!(part, Component::Normal(_)));
    if item.kind != ItemKind::File || item.action == ItemAction::Deleted || !was_read || !is_below {
        return None;
    }
    let destination = transfer.destination.as_path();
    let path = match flow {
        Flow::Pull if is_dry_run => return None,
        _ if is_dry_run || flow == Flow::Push => {
            transfer.sources.iter().find_map(|source| in_source(source, item))?
        }
        _ if destination.is_dir() => destination.join(item.path.as_path()),
        _ => destination.to_owned(),
    };
    md5(&path, item.size).ok()
}

/// The file of an item, if this source has it and it has not changed since.
fn in_source(source: &PathText, item: &ReportItem) -> Option<PathBuf> {
    let sends_contents = source.as_bytes().ends_with(b"/") || source.as_bytes().ends_with(b"/.");
    let base = if sends_contents { source.as_path() } else { source.as_path().parent()? };
    let path = base.join(item.path.as_path());
    let found = path.metadata().ok()?;
    (path.starts_with(source.as_path()) && found.len() == item.size && found.mtime() == item.mtime)
        .then_some(path)
}

fn md5(path: &Path, size: u64) -> io::Result<String> {
    // A named pipe may have taken the file's place.
    let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
    let mut reader = BufReader::with_capacity(1 << 17, io::Read::take(file, size));
    let mut sum = Md5::new();
    while !reader.fill_buf()?.is_empty() {
        sum.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    Ok(hex::encode(sum.finalize()))
}
