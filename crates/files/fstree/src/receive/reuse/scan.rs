//! Scans the destination outwards from a wanted file. The budget grows with the number and the size of the wanted files, so
//! a small job scans little of a large tree.
use std::collections::BTreeSet;
use std::time::{Duration, Instant, UNIX_EPOCH};

use nix::dir::{Dir, Type};
use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

use super::bounds::{Bounds, SearchedDirectory};
use super::index::{FileIndex, Key, Version};
use crate::destination::dir_cache::Directory;
use crate::metadata::kind_of;
use crate::paths::beneath::{self, Links};
use crate::paths::temp_name::{is_temporary, split};
use crate::window::Operation;

/// The progress of a scan. Directory paths end with a slash, except that of the destination itself, which is empty.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) index: FileIndex,
    /// Directories that have not been scanned yet, each with its depth.
    pub(super) waiting: BTreeSet<(usize, Vec<u8>)>,
    /// The memory that has been added to `waiting`.
    waiting_bytes: usize,
    /// The number of names that may still be scanned. A large directory makes it negative, and later files repay that.
    pub(super) names_left: i64,
    /// It limits the cost on slow storage.
    time_left: Duration,
    /// The missing bytes that have not paid for [`Scan::widen`] yet.
    stake: u64,
    /// The newest ctime of a scanned file that precedes `started`. The destination was last updated at about that time.
    last_update: (i64, i64),
    started: (i64, i64),
}

impl Scan {
    pub(super) fn new() -> Self {
        // Timestamps lag behind the clock by up to one tick.
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_millis(10));
        Self {
            index: FileIndex::default(),
            waiting: BTreeSet::from([(0, Vec::new())]),
            waiting_bytes: 0,
            names_left: FIRST_NAMES,
            time_left: FIRST_TIME,
            stake: 0,
            last_update: (0, 0),
            started: (now.as_secs().cast_signed(), now.subsec_nanos().into()),
        }
    }

    /// Scans more directories for a wanted file of `size` bytes.
    pub(super) fn advance(&mut self, root: &Directory, bounds: &mut Bounds, wanted: &[u8], size: u64) {
        if self.waiting.is_empty() {
            return;
        }
        self.names_left =
            self.names_left.saturating_add(NAMES_PER_FILE + (size / BYTES_PER_NAME).cast_signed());
        let allowed = self.time_left + Duration::from_nanos(size / BYTES_PER_NANOSECOND);
        let until = Instant::now() + allowed.min(TIME_PER_FILE_MAX);
        let missing_in = &wanted[..wanted.len() - split(wanted).1.len()];
        while self.names_left > 0
            && !self.index.is_full()
            && Instant::now() < until
            && let Some((depth, path)) = self.next(missing_in)
        {
            self.names_left -= NAMES_PER_DIRECTORY;
            if let Some(directory) = bounds.open_directory(root, path.strip_suffix(b"/").unwrap_or_default())
            {
                self.scan_directory(&Visit {
                    root,
                    bounds,
                    directory: &directory,
                    depth,
                    path: &path,
                    until,
                });
            }
        }
        self.time_left = until.saturating_duration_since(Instant::now());
    }

    pub(super) const fn raise_stake(&mut self, bytes: u64) {
        self.stake = self.stake.saturating_add(bytes);
    }

    /// Scans further for a file that is missing although it is older than the last update, because it has probably moved.
    /// That may take about as long as sending the missing files at 500 Mbit/s.
    pub(super) fn widen(&mut self, root: &Directory, bounds: &mut Bounds, wanted: &[u8], version: Version) {
        let until = Instant::now() + TIME_PER_FILE_MAX;
        while version.modified <= self.last_update
            && self.stake > 0
            && !self.waiting.is_empty()
            && !self.index.is_full()
            && Instant::now() < until
            && self.index.get(Key::Version(version)).next().is_none()
        {
            let step = self.stake.min(WIDENING_STEP_BYTES);
            self.stake -= step;
            self.advance(root, bounds, wanted, step * WIDENING_FACTOR);
        }
    }

    /// The next directory to scan: an ancestor of the missing file, or else the directory that shares the longest
    /// prefix with it.
    fn next(&mut self, missing_in: &[u8]) -> Option<(usize, Vec<u8>)> {
        let deepest = self.waiting.last()?.0;
        let slashes = (1..=missing_in.len()).filter(|&end| missing_in[end - 1] == b'/');
        let ancestors: Vec<(usize, Vec<u8>)> =
            [0].into_iter().chain(slashes).map(|end| missing_in[..end].to_vec()).enumerate().collect();
        let ancestor = ancestors.iter().find(|directory| self.waiting.contains(*directory)).cloned();
        let nearby =
            || ancestors.iter().rev().find_map(|(depth, path)| self.first_inside(*depth, path, deepest));
        let next = ancestor.or_else(nearby)?;
        self.waiting.take(&next)
    }

    /// An unscanned descendant of this directory at any depth, because a renamed directory may contain only
    /// subdirectories.
    fn first_inside(&self, depth: usize, path: &[u8], deepest: usize) -> Option<(usize, Vec<u8>)> {
        (depth + 1..=deepest).find_map(|depth| {
            let next = self.waiting.range((depth, path.to_vec())..).next()?;
            (next.0 == depth && next.1.starts_with(path)).then(|| next.clone())
        })
    }

    /// A very large directory is scanned only in part, because the first match reveals where the other files are.
    fn scan_directory(&mut self, visit: &Visit<'_>) {
        let listing =
            beneath::open_directory(&visit.directory.descriptor, b".", Links::Refuse).and_then(Dir::from_fd);
        let Ok(mut listing) = listing else { return };
        let mut entries = listing.iter().map_while(Result::ok).filter(|entry| {
            let leaf = entry.file_name().to_bytes();
            !matches!(leaf, b"." | b"..") && !is_temporary(leaf)
        });
        while self.names_left > -FIRST_NAMES && Instant::now() < visit.until {
            let batch = entries
                .by_ref()
                .take(BATCH_NAMES)
                .map(|entry| ([visit.path, entry.file_name().to_bytes()].concat(), entry.file_type()));
            let batch: Vec<_> = batch.collect();
            if batch.is_empty() {
                return;
            }
            self.names_left -= batch.len() as i64;
            self.examine(visit, batch);
        }
    }

    /// Indexes the files among these paths, and queues the directories.
    fn examine(&mut self, visit: &Visit<'_>, paths: Vec<(Vec<u8>, Option<Type>)>) {
        let parent = &visit.directory.descriptor;
        let examined = visit.root.window.map(Operation::Examine, paths, |(path, kind)| {
            let needs_status = matches!(kind, None | Some(Type::File));
            let stat = needs_status
                .then(|| fstatat(parent, split(&path).1, AtFlags::AT_SYMLINK_NOFOLLOW).ok())
                .flatten();
            (path, stat.as_ref().map_or(kind, kind_of), stat)
        });
        for (path, kind, stat) in examined {
            match (kind, stat) {
                _ if visit.bounds.excludes(visit.directory, &path, kind == Some(Type::Directory)) => {}
                (Some(Type::Directory), _) if self.waiting_bytes < WAITING_BYTES_MAX => {
                    self.waiting_bytes += DIRECTORY_BYTES + path.len();
                    self.waiting.insert((visit.depth + 1, [&path[..], b"/"].concat()));
                }
                (Some(Type::File), Some(stat)) if stat.st_size > 0 => {
                    self.index.insert(&path, Version::of(&stat));
                    let changed = (stat.st_ctime, stat.st_ctime_nsec);
                    if changed < self.started {
                        self.last_update = self.last_update.max(changed);
                    }
                }
                _ => {}
            }
        }
    }
}

/// The scan of one directory.
struct Visit<'a> {
    root: &'a Directory,
    bounds: &'a Bounds,
    directory: &'a SearchedDirectory,
    depth: usize,
    path: &'a [u8],
    until: Instant,
}

/// The budget for the first wanted file. In a cached tree, these names take about 15 ms.
const FIRST_NAMES: i64 = 8192;
const FIRST_TIME: Duration = Duration::from_millis(500);
const NAMES_PER_FILE: i64 = 64;
/// With these two, a large file pays about 2 % of its transfer time at 1 Gbit/s.
const BYTES_PER_NAME: u64 = 12 << 10;
const BYTES_PER_NANOSECOND: u64 = 6;
const WIDENING_FACTOR: u64 = 100;
const WIDENING_STEP_BYTES: u64 = 4 << 20;
/// The sender waits for the reply meanwhile.
const TIME_PER_FILE_MAX: Duration = Duration::from_secs(2);
/// The cost of opening a directory, in names.
const NAMES_PER_DIRECTORY: i64 = 8;
const BATCH_NAMES: usize = 256;
const WAITING_BYTES_MAX: usize = 16 << 20;
/// The memory per waiting directory, besides its path.
const DIRECTORY_BYTES: usize = 64;
