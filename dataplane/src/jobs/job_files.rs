//! Background maintenance of per-job state files ([`JobFiles`]): deferred syncs, and a limit on the files of peers'
//! jobs.
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};
use dwcp_sys::roots::JobFiles;

/// The files of a peer's job. Jobs that delete are pruned separately, so that a flood of others cannot evict their
/// pins.
pub(super) fn of_peer(state: &Path, tag: [u8; 8], deletes: bool) -> JobFiles {
    let class = if deletes { DELETING } else { COPYING };
    JobFiles::named(state, format!("{class}{:016x}", u64::from_be_bytes(tag)))
}

/// The pins of a peer's job that has ended here.
pub(super) fn of_ended(state: &Path, tag: [u8; 8]) -> JobFiles {
    JobFiles::named(state, format!("{ENDED}{:016x}", u64::from_be_bytes(tag)))
}

/// The files of a peer's watch, which has this tag.
pub(super) fn of_watch(state: &Path, tag: &str) -> JobFiles {
    JobFiles::named(state, format!("{WATCHING}{tag}"))
}

/// Syncs the job's pins after [`SYNC_DELAY`]. Most small jobs are over by then and cost no flush.
pub(super) fn sync_soon(files: JobFiles) {
    static QUEUE: LazyLock<Sender<(Instant, JobFiles)>> = LazyLock::new(|| {
        let (sender, receiver) = bounded(QUEUE_MAX);
        if let Err(error) = thread::Builder::new().name("job-files".to_owned()).spawn(move || run(&receiver))
        {
            tracing::warn!(%error, "no thread to sync the pins of jobs");
        }
        sender
    });
    if dwcp_sys::state_files::is_in_memory(files.directory()) {
        return;
    }
    // If the queue is full, the kernel's own writeback makes the pins durable.
    drop(QUEUE.try_send((Instant::now() + SYNC_DELAY, files)));
}

fn run(queue: &Receiver<(Instant, JobFiles)>) {
    for (count, (due, files)) in queue.iter().enumerate() {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if let Err(error) = files.sync() {
            tracing::warn!(%error, "the pins of a job cannot be synced");
        }
        if count % PRUNE_EVERY == 0 {
            [DELETING, COPYING, WATCHING, JobFiles::WATCHED_SOURCES]
                .into_iter()
                .for_each(|class| prune(files.directory(), class, FILES_MAX));
            prune(files.directory(), ENDED, ENDED_FILES_MAX);
        }
    }
}

/// Keeps the newest `files_max` files of a class, and removes journals that were not used for
/// [`JOURNAL_AGE_MAX`].
fn prune(directory: &Path, class: &str, files_max: usize) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut files: Vec<(Duration, PathBuf)> = entries
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(class.as_bytes()))
        .filter_map(|entry| {
            Some((entry.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default(), entry.path()))
        })
        .collect();
    files.sort();
    for (rank, (age, path)) in files.iter().enumerate() {
        let is_old_journal = *age > JOURNAL_AGE_MAX
            && path.extension().is_some_and(|end| end == "backups" || end == "rules" || end == "moves");
        if (rank >= files_max || is_old_journal)
            && let Err(error) = fs::remove_file(path)
        {
            tracing::debug!(%error, "a file of an old job cannot be removed");
        }
    }
}

const DELETING: &str = "mirror-";
const COPYING: &str = "copy-";
const ENDED: &str = "ended-";
const WATCHING: &str = "watch-";
const SYNC_DELAY: Duration = Duration::from_millis(500);
const QUEUE_MAX: usize = 4096;
/// Attempts between two prunings.
const PRUNE_EVERY: usize = 64;
const FILES_MAX: usize = 4096;
const ENDED_FILES_MAX: usize = 256;
const JOURNAL_AGE_MAX: Duration = Duration::from_secs(30 * 86_400);

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn pruning_keeps_the_newest_files_and_other_classes() {
        let space = tempfile::tempdir().unwrap();
        let files = [
            ("copy-1.pins", 1, true),
            ("copy-2.backups", 31, false),
            ("copy-3.pins", 40, true),
            ("copy-4.pins", 50, false),
            ("mirror-5.pins", 60, true),
            ("local-6.pins", 70, true),
        ];
        for (name, days, _) in files {
            let modified = SystemTime::now() - Duration::from_secs(days * 86_400);
            fs::File::create(space.path().join(name)).unwrap().set_modified(modified).unwrap();
        }
        prune(space.path(), COPYING, 3);
        for (name, _, stays) in files {
            assert_eq!(space.path().join(name).exists(), stays, "{name}");
        }
    }
}
