//! Looks for the files of a finished order at its destination, by the names in its manifest.
use std::fs::{self, File};
use std::path::Path;

use dwcp_abi::ipc::swarm::Presence;
use dwcp_abi::wire::{EntryKind, SyncFlag};
use dwcp_fstree::{Request, Root, TreeReader};
use dwcp_sys::fs::{Durability, PRIVATE, replace};
use nix::errno::Errno;

use crate::error::Error;
use crate::holder::ManifestId;
use crate::manifest::Manifest;

/// Counts the files that the destination has lost. `directory` belongs to the receiver's part.
///
/// `settled_by` is the ID of the latest order that has decided which of the files exist, or 0. The files that are absent
/// at the first call with a higher ID are no longer expected.
///
/// # Errors
/// [`Error::Unavailable`] if the part has no complete manifest. Otherwise the destination or `directory` cannot be used.
pub fn presence(
    directory: &Path,
    destination: &Root,
    request: &Request,
    settled_by: u64,
) -> Result<Presence, Error> {
    let file = File::open(directory.join("manifest")).map_err(|_| Error::Unavailable)?;
    let head = Manifest::read_head(&file).ok_or(Error::Unavailable)?;
    let manifest = Manifest::load(file, ManifestId::Root(head.root));
    if !manifest.tail().is_complete {
        return Err(Error::Unavailable);
    }
    let mut reader =
        destination.reader([0; 8]).map_err(|errno| Error::system(errno, "open it", b"the destination"))?;
    if request.sync.has(SyncFlag::KeepDirlinks) {
        reader = reader.keeping_dirlinks();
    }
    let first = manifest.segment(1)?;
    let is_vacant = first.entries().next().is_some_and(|top| reader.is_vacant(top.name, top.header.flags));
    let (files, absent) = find_absent(&manifest, &mut reader)?;

    // The record has the ID, and then the numbers of the files that were absent, in ascending order.
    let path = directory.join("absent");
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        result => result.map_err(Error::state)?,
    };
    let record: Vec<u64> = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
    let (recorded_id, mut unexpected) = record.split_first().map_or((0, &[][..]), |(id, rest)| (*id, rest));
    // A vacant destination may be an unmounted disk, which says nothing about what the other order has left.
    if settled_by > recorded_id && !is_vacant {
        let record: Vec<u8> = [settled_by].iter().chain(&absent).flat_map(|it| it.to_le_bytes()).collect();
        replace(&path, &record, PRIVATE, Durability::Synced).map_err(Error::state)?;
        unexpected = &absent;
    }
    let lost = absent.iter().filter(|number| unexpected.binary_search(number).is_err()).count();
    Ok(Presence { files: files.saturating_sub(unexpected.len() as u64), lost: lost as u64, is_vacant })
}

/// Numbers the regular files and symbolic links of the manifest. Returns their count, and the numbers of those that do not exist.
fn find_absent(manifest: &Manifest, reader: &mut TreeReader) -> Result<(u64, Vec<u64>), Error> {
    let mut files = 0;
    let mut absent = Vec::new();
    let mut previous_name = Vec::new();
    for number in 1..manifest.tail().segments {
        let segment = manifest.segment(number)?;
        for entry in segment.entries() {
            let is_file =
                matches!(entry.header.kind, EntryKind::Object | EntryKind::HardLink | EntryKind::Symlink);
            // A large file is listed again in each segment that has pieces of it.
            if !is_file || entry.name == previous_name {
                continue;
            }
            entry.name.clone_into(&mut previous_name);
            // A file that cannot be examined, for example for lack of a permission, is not known to be lost.
            if let Err(Errno::ENOENT | Errno::ENOTDIR) = reader.status(entry.name, entry.header.flags) {
                absent.push(files);
            }
            files += 1;
        }
    }
    Ok((files, absent))
}
