//! The end of a receiver's job: the steps that must wait until everything else is in place.
use super::receiver::{Receiver, Totals, error, stop};
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::error::{EntryError, Failures, TreeError};
use crate::metadata::{Policy, may_finish};
use dwcp_abi::wire::{EntryHeader, ErrorCode};
use nix::sys::stat::fstat;

impl Receiver {
    /// Deletes if the job asks for it, gives directories their final metadata, and makes everything durable. Objects
    /// that were not committed are removed.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the flush fails, because the state on disk is then unknown. The same error is
    /// returned if there was no space for one entry but others have arrived, so that another attempt can keep the
    /// entries that arrived.
    pub fn finish(mut self) -> Result<Totals, TreeError> {
        let has_received = self.totals.bytes > 0 || self.options.placed_since.is_some();
        if let Some(lack) = self.no_space.take_if(|_| has_received) {
            self.stop_for_space();
            return Err(TreeError::Destination(lack));
        }
        self.errors += (self.objects.count() + self.sync.in_place.0.len()) as u64;
        self.objects.discard_all(&self.names);
        if self.objects.changed > 0 {
            let changed = self.objects.changed;
            self.note(&format!(
                "changed since an earlier attempt and sent again from the start: {changed} files"
            ));
        }
        let mut failures = Failures::default();
        self.publish()?.into_iter().for_each(|failure| failures.push(failure));
        self.rename_delayed(&mut failures);
        self.make_links(&mut failures);
        let counted = failures.count;
        self.count_last_changes();
        self.report_root();
        self.queue_root_metadata();
        let is_tried = self.check_deletion(&mut failures)?;
        self.rename_deferred(&mut failures);
        self.objects.remove_orphans();
        self.count_deferred();
        let before_deletion = failures.count;
        self.delete_extraneous(&mut failures);
        self.finish_directories(if is_tried { Pass::AfterTrial } else { Pass::Only }, &mut failures);
        if !is_tried {
            self.attributes.report_failures(&mut failures);
        }
        self.totals.failed += failures.count - counted;
        self.attributes.note_refusals(&mut self.totals.changes.notes);
        if self.dir_metadata_list.dropped > 0 {
            let dropped = self.dir_metadata_list.dropped;
            let text = format!(
                "{dropped} directories keep a provisional mode: their metadata exceeds the limit of 1 GiB, or the free \
                 space, in the receiver's state directory"
            );
            failures.push(EntryError::new(ErrorCode::Busy, b"tree", &text).of(b"", None));
            self.totals.failed += self.dir_metadata_list.dropped;
        }
        self.note_refused_metadata();
        self.flush()?;
        failures.lines.lines().for_each(|line| self.report_failure(line));
        self.close_report(self.errors + failures.count - before_deletion);
        let totals = std::mem::take(&mut self.totals);
        Ok(Totals { failed_at_end: failures.count, failures: failures.kept, ..totals })
    }

    /// Makes everything durable that has been written so far.
    pub(crate) fn flush(&mut self) -> Result<(), TreeError> {
        let flushed = self.directories.volumes.flush();
        flushed.map_err(|errno| {
            error(stop(EntryError::system(errno, "flush to disk", b"destination")), b"", None)
        })
    }

    /// Replaces non-empty directories with the deferred entries that need their names.
    fn rename_deferred(&mut self, failures: &mut Failures) {
        let (before, dropped) = (failures.count, self.dir_metadata_list.dropped);
        let mut replacing = self.replacing();
        let Some(root) = replacing.root else { return };
        replacing.errors += dropped;
        replacing.rename_deferred(root, failures);
        self.errors += failures.count - before;
    }

    /// Applies the metadata of all directories, deepest first.
    pub(crate) fn finish_directories(&mut self, pass: Pass, failures: &mut Failures) {
        let is_made = self.destination.is_created();
        let Self {
            destination: place,
            directories,
            options,
            policy,
            attributes,
            dir_metadata_list,
            totals,
            ..
        } = self;
        let Some(root) = place.opened() else { return };
        let start = dir_metadata_list.position();
        while let Some((header, path, extra)) = dir_metadata_list.last() {
            let finished = directories.open(root, path, MkdirPolicy::Refuse).and_then(|directory| {
                if options.dry_run {
                    return Ok(());
                }
                let shown = if path.is_empty() { b"destination" } else { path };
                // The destination may belong to another user. That is not a failure, because all entries have arrived.
                if path.is_empty() && !is_made && !may_finish(&directory.descriptor) {
                    totals.changes.notes.add(KEPT);
                    return Ok(());
                }
                if pass != Pass::AfterTrial {
                    attributes.apply(&directory.descriptor, extra, shown);
                }
                finish_directory(directories, &directory, &header, shown, *policy, pass)
            });
            // Skip failures in a dry run, which has not created the directory, and those that the trial pass has
            // reported.
            if let Err(entry_error) = finished
                && !options.dry_run
                && !(pass == Pass::AfterTrial && failures.kept.iter().any(|failure| failure.path == path))
            {
                failures.push(entry_error.of(path, None));
            }
            dir_metadata_list.pop();
        }
        dir_metadata_list.rewind(start);
    }
}

/// A pass over the directories of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// Applies all metadata.
    Only,
    /// Applies the metadata before a deletion, to find failures early. Directories stay accessible to their owner.
    Trial,
    /// Sets the final modes, and the times that the deletion has changed.
    AfterTrial,
}

const KEPT: &str = "the destination keeps its owner, mode and time: it already existed, and the receiver may not \
    change them";

fn finish_directory(
    directories: &mut Directories,
    directory: &Directory,
    header: &EntryHeader,
    path: &[u8],
    policy: Policy,
    pass: Pass,
) -> Result<(), EntryError> {
    let failed = |errno| EntryError::system(errno, "set the directory's mode and time", path);
    let now = fstat(&directory.descriptor).map_err(failed)?;
    directories.volumes.mark_directory(directory);
    if pass == Pass::Trial {
        let header = EntryHeader { mode: header.mode | 0o700, ..*header };
        // Without CAP_DAC_OVERRIDE, the deletion could not enter a directory that already belongs to another user.
        return policy
            .without_owner()
            .finish_directory(&directory.descriptor, &header, &now)
            .map(drop)
            .map_err(failed);
    }
    let unset = policy.finish_directory(&directory.descriptor, header, &now).map_err(failed)?;
    directories.volumes.refused.add(unset, path);
    Ok(())
}
