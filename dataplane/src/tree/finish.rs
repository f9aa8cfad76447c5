//! The end of a receiver's job: the steps that must wait until everything else is in place.
use super::directories::{Directories, Directory, Making};
use super::failure::{Failures, Problem, TreeError};
use super::leftovers::Leftovers;
use super::metadata::{Policy, may_finish};
use super::receiver::{Receiver, Totals, error, stop};
use super::replacing::Replacing;
use super::sweep::{Sweep, Sweeping};
use dwcp_abi::wire::{Code, EntryHeader, FLAG_MOUNTED};
use nix::sys::stat::fstat;

impl Receiver {
    /// Gives directories their final metadata and makes everything durable. Objects that were not committed are
    /// removed.
    ///
    /// # Errors
    /// [`TreeError::Destination`] where the flush fails: nothing can be said about what is on disk. And where there was
    /// no room for an entry, and others have arrived: another attempt need not bring them again.
    pub fn finish(mut self) -> Result<Totals, TreeError> {
        let has_brought = self.totals.bytes > 0 || self.options.placed_since.is_some();
        if let Some(lack) = self.lack.take_if(|_| has_brought) {
            return Err(TreeError::Destination(lack));
        }
        self.errors += self.objects.count() as u64;
        self.objects.discard_all(&self.names);
        if self.objects.changed > 0 {
            let changed = self.objects.changed;
            self.note(&format!(
                "changed since a former attempt, and sent from their beginning: {changed} files"
            ));
        }
        let mut failures = Failures::default();
        self.publish()?.into_iter().for_each(|failure| failures.push(failure));
        self.make_links(&mut failures);
        self.place_waiting(&mut failures);
        self.objects.remove_leftovers();
        self.count_last_changes();
        self.close_destination();
        let sweeping = self.sweeping(&mut failures);
        self.finish_directories(sweeping, &mut failures);
        let before = failures.count;
        self.attributes.tell(&mut failures);
        self.attributes.note_refusals(&mut self.totals.changes.notes);
        self.totals.failed += failures.count - before;
        if self.finals.dropped > 0 {
            let dropped = self.finals.dropped;
            let text = format!(
                "too many directories for the receiver's state directory: {dropped} keep a provisional mode"
            );
            failures.push(Problem::new(Code::Busy, b"tree", &text).of(b"", None));
            self.totals.failed += self.finals.dropped;
        }
        self.note_refused_metadata();
        let flushed = self.directories.volumes.flush();
        flushed.map_err(|errno| {
            error(stop(Problem::system(errno, "flush to disk", b"destination")), b"", None)
        })?;
        let totals = std::mem::take(&mut self.totals);
        Ok(Totals { failed_at_end: failures.count, failures: failures.kept, ..totals })
    }

    /// Full directories give way, now that everything else is there.
    fn place_waiting(&mut self, failures: &mut Failures) {
        let Self { place, directories, sent, filters, names, options, waiting, .. } = self;
        let Some(to) = place.opened() else { return };
        let before = failures.count;
        let (root, errors) = (Some(to), self.errors + self.finals.dropped);
        let changes = &mut self.totals.changes;
        Replacing { root, directories, sent, filters, names, options, errors, changes, waiting }
            .place_waiting(to, failures);
        let failed = failures.count - before;
        self.totals.failed += failed;
        self.errors += failed;
    }

    /// Whether what the source does not have may go. With anything amiss it stays, as in rsync: what could not be read
    /// or stored would look like what was removed.
    fn sweeping(&mut self, failures: &mut Failures) -> Option<Sweeping> {
        if !self.options.delete {
            return None;
        }
        if self.errors > 0 || self.finals.dropped > 0 {
            // Whatever failed is counted: this is no further entry.
            self.note("nothing is deleted, because not all could be transferred: see the failures");
            return None;
        }
        if !self.sent.close() {
            failures.push(Problem::new(Code::Io, b"destination", TOO_MANY_NAMES).of(b"", None));
            self.totals.failed += 1;
            return None;
        }
        Some(if self.options.dry_run { Sweeping::Rehearse } else { Sweeping::Delete })
    }

    fn finish_directories(&mut self, sweeping: Option<Sweeping>, failures: &mut Failures) {
        let is_made = self.place.is_made();
        let is_among_them = is_made || self.follows_folder();
        let Self { place, directories, options, policy, attributes, finals, sent, .. } = self;
        let (filters, names, totals) = (&self.filters, &self.names, &mut self.totals);
        let Some(root) = place.opened() else { return };
        let leftovers = &Leftovers::new(options.abandoned_before);
        // Where nothing is deleted, what a former attempt has left goes all the same.
        let only_empty = sweeping.is_none();
        let has_former = options.placed_since.is_some() && !options.dry_run;
        let sweeping = sweeping.or(has_former.then_some(Sweeping::Delete));
        let before = failures.count;
        while let Some((header, path, extra)) = finals.last() {
            let finished = directories.open(root, path, Making::Refuse).and_then(|directory| {
                if let Some(sweeping) = sweeping.filter(|_| header.flags & FLAG_MOUNTED == 0) {
                    let changes = &mut totals.changes;
                    Sweep { sent, filters, names, leftovers, sweeping, only_empty, changes, failures }
                        .directory(&directory, path);
                }
                if options.dry_run {
                    return Ok(());
                }
                let shown = if path.is_empty() { b"destination" } else { path };
                // It may be somebody else's, and everything has arrived in it all the same.
                if path.is_empty() && !is_made && !may_finish(&directory.descriptor) {
                    totals.changes.notes.add(KEPT);
                    return Ok(());
                }
                attributes.apply(&directory.descriptor, extra, shown);
                finish_directory(directories, &directory, &header, shown, *policy)
            });
            // What is not there, or is no directory yet, would have been made.
            if let Err(problem) =
                finished.or_else(|problem| if options.dry_run { Ok(()) } else { Err(problem) })
            {
                failures.push(problem.of(path, None));
            }
            finals.pop();
        }
        // A destination that is finished like them was swept with them.
        if let Some(sweeping) = sweeping.filter(|_| only_empty || sent.root && !is_among_them) {
            let changes = &mut totals.changes;
            Sweep { sent, filters, names, leftovers, sweeping, only_empty, changes, failures }
                .directory(root, b"");
            if sweeping == Sweeping::Delete {
                directories.volumes.mark(root);
            }
        }
        totals.failed += failures.count - before;
    }
}

const TOO_MANY_NAMES: &str =
    "nothing is deleted: the job has too many names to tell others from them; send its parts one by one";
const KEPT: &str = "the destination keeps its owner, mode and time: it was there before, and dwcp-dataplane may not \
    change them";

fn finish_directory(
    directories: &mut Directories,
    directory: &Directory,
    header: &EntryHeader,
    path: &[u8],
    policy: Policy,
) -> Result<(), Problem> {
    let failed = |errno| Problem::system(errno, "set the directory's mode and time", path);
    let now = fstat(&directory.descriptor).map_err(failed)?;
    directories.volumes.mark(directory);
    let unset = policy.finish_directory(&directory.descriptor, header, &now).map_err(failed)?;
    directories.volumes.refused.add(unset, path);
    Ok(())
}
