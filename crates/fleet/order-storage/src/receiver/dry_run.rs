//! A receiver's side of a dry run: finds the entries that `--delete` would remove, with the code that removes them.
use std::path::Path;

use dwcp_abi::wire::{ErrorCode, PACK_DIGEST_BYTES, Pack, PackWriter, TreeOptions};
use dwcp_fstree::{BackupDir, Changes, Root, TreeError};
use dwcp_outcome::{CauseKind, Notes};

use super::opening::{DIGEST, Mode, Rules, open_receiver};
use crate::error::Error;
use crate::listing::take_run;

/// The parameters of [`dry_run`]. They mean the same as those of a [`super::SinkSpec`].
#[derive(Debug)]
pub struct DryRun<'a> {
    /// Where the tree would go.
    pub root: Root,
    /// The order's options.
    pub options: TreeOptions,
    /// The options with values and the filter rules.
    pub filters: &'a [u8],
    /// The author may read the destination. Otherwise no deletion is listed.
    pub may_read: bool,
    /// The author may set owners and create devices.
    pub privileged: bool,
    /// The backup directory, which `--delete` spares.
    pub backup_dir: Option<BackupDir>,
    /// The directory for records that exceed their memory limit.
    pub spill: &'a Path,
}

/// Compares the result of [`crate::list`] with a destination, and changes nothing. With an empty listing, it only
/// checks that the destination accepts the options.
///
/// # Errors
/// The listing is malformed, or the destination cannot be used.
pub fn dry_run(spec: DryRun<'_>, mut listing: &[u8]) -> Result<Changes, Error> {
    let DryRun { root, options, filters, may_read, privileged, backup_dir, spill } = spec;
    let rules = Rules {
        options,
        filters,
        source_path: None,
        may_read,
        privileged,
        backup_dir,
        default_backup_dir: None,
    };
    let mut receiver = open_receiver(root, rules, Mode::DryRun, spill)?;
    let mut notes = Notes::default();
    while !listing.is_empty() {
        let malformed = || Error::new(ErrorCode::Protocol, "the source's listing is malformed");
        let entries = take_run(&mut listing).ok_or_else(malformed)?;
        let mut bytes = vec![0; PACK_DIGEST_BYTES + entries.len()];
        let mut pack = PackWriter::new(&mut bytes);
        for entry in Pack::new(&entries) {
            let entry = entry.map_err(TreeError::Malformed)?;
            pack.append_with(entry.header, entry.name, entry.extra, entry.content)
                .map_err(TreeError::Malformed)?;
        }
        let length = pack.finish(|entries| DIGEST.of_pack(entries));
        let unpacked = receiver.unpack(&bytes[..length])?;
        // A failure prevents the deletion, so the user needs its cause.
        if let Some(failure) = unpacked.failures.iter().find(|failure| !failure.omitted) {
            notes.add(CauseKind::Note, &failure.text());
        }
    }
    let mut changes = receiver.finish()?.changes;
    notes.iter().cloned().for_each(|note| changes.notes.push(note));
    Ok(changes)
}
