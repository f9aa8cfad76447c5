//! The name of the file that each of this node's own jobs is working on, for progress displays. The job's thread
//! publishes it, and the job's worker passes it to control without ever waiting for the lock.
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_abi::wire::{EntryKind, Pack, PackBody, open_pack};
use dwcp_engine::{JobKey, Owner};

/// The names by job ID, each with the attempt that published it.
#[derive(Debug, Default, Clone)]
pub struct CurrentFiles(Arc<Mutex<HashMap<u64, Published>>>);

#[derive(Debug, Default)]
struct Published {
    attempt: u32,
    name: Vec<u8>,
}

impl CurrentFiles {
    /// The tracker for a job's thread. A job that a peer started gets none.
    pub(crate) fn track(&self, job: JobKey, attempt: u32) -> Option<FileTracker> {
        let (files, objects, small_file) = (self.clone(), BTreeMap::new(), Vec::new());
        (job.owner == Owner::Local).then_some(FileTracker {
            files,
            job: job.id,
            attempt,
            objects,
            small_file,
        })
    }

    /// Calls `report` with the name, unless there is none or a job's thread holds the lock.
    pub(crate) fn read(&self, job: u64, attempt: u32, report: impl FnOnce(&[u8])) {
        if let Ok(names) = self.0.try_lock()
            && let Some(published) = names.get(&job).filter(|published| published.attempt == attempt)
        {
            report(&published.name);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Published>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Follows the packs of one attempt. Many files are in flight at once; the current one is the oldest unfinished large
/// file, otherwise the latest small file.
#[derive(Debug)]
pub(crate) struct FileTracker {
    files: CurrentFiles,
    job: u64,
    attempt: u32,
    /// The names of large files by object number.
    objects: BTreeMap<u64, Vec<u8>>,
    small_file: Vec<u8>,
}

impl FileTracker {
    /// Notes the files of a pack. The receiver reports a malformed pack, so it is ignored here.
    pub(crate) fn on_pack(&mut self, pack: &[u8]) {
        let Ok(PackBody { entries, .. }) = open_pack(pack).and_then(|(_, body)| PackBody::split(body)) else {
            return;
        };
        self.on_entries(entries);
    }

    /// As [`FileTracker::on_pack`], for consecutive entries.
    pub(crate) fn on_entries(&mut self, entries: &[u8]) {
        for entry in Pack::new(entries).map_while(Result::ok) {
            if entry.header.kind == EntryKind::Object {
                self.objects.insert(entry.header.object, entry.name.to_vec());
            } else if matches!(
                entry.header.kind,
                EntryKind::InlineFile | EntryKind::Patched | EntryKind::Offered
            ) {
                entry.name.clone_into(&mut self.small_file);
            }
        }
    }

    /// Forgets the objects that have ended, and publishes the current name.
    pub(crate) fn publish(&mut self, is_unfinished: impl Fn(u64) -> bool) {
        self.objects.retain(|object, _| is_unfinished(*object));
        let mut names = self.files.lock();
        let published = names.entry(self.job).or_default();
        if published.attempt <= self.attempt {
            published.attempt = self.attempt;
            published.name.clone_from(self.objects.values().next().unwrap_or(&self.small_file));
        }
    }
}

impl Drop for FileTracker {
    fn drop(&mut self) {
        let mut names = self.files.lock();
        // The thread of the next attempt may have started already.
        if names.get(&self.job).is_some_and(|published| published.attempt == self.attempt) {
            names.remove(&self.job);
        }
    }
}

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::{EntryHeader, PackWriter};
    use dwcp_engine::PeerId;

    use super::*;

    #[test]
    fn the_oldest_unfinished_large_file_is_current_and_then_the_last_small_one() {
        let mut pack = vec![0; 1024];
        let mut writer = PackWriter::new(&mut pack);
        for (name, object) in [("a", 0), ("big", 1), ("bigger", 2), ("z", 0)] {
            let kind = if object == 0 { EntryKind::InlineFile } else { EntryKind::Object };
            let header = EntryHeader { object, size: object << 20, ..EntryHeader::bare(kind) };
            writer.append(header, name.as_bytes(), &[]).unwrap();
        }
        let length = writer.finish(|_| Default::default());
        let (files, job) = (CurrentFiles::default(), JobKey { peer: PeerId(1), owner: Owner::Local, id: 7 });
        let read = |attempt| {
            let mut name = None;
            files.read(7, attempt, |bytes| name = String::from_utf8(bytes.to_vec()).ok());
            name
        };
        let mut tracker = files.track(job, 1).unwrap();
        tracker.on_pack(&pack[..length]);
        for (first_unfinished, name) in [(1, "big"), (2, "bigger"), (3, "z")] {
            tracker.publish(|object| object >= first_unfinished);
            assert_eq!((read(1).as_deref(), read(2)), (Some(name), None));
        }
        drop(tracker);
        assert_eq!(read(1), None);
        assert!(files.track(JobKey { owner: Owner::Remote, ..job }, 1).is_none());
    }
}
