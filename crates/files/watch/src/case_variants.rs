//! Finds the entries of the sources whose paths a destination may treat as equal to a batch's paths.
//!
//! On a destination that [folds](fold) names, such case variants are one entry. A receiver can protect only the names of
//! its own transfer. If a variant were not listed, deleting `docs/a` would delete the mirror's `Docs/a`, and sending
//! `readme` would overwrite its `README` without an error.
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;

use dwcp_abi::ipc::BatchKind;
use dwcp_fstree::fold;

use crate::recheck::CLOCK_ERROR_S;
use crate::schedule::Batch;
use crate::sources::{Source, Sources, is_on_other_device, join};

/// Searches for variants. It remembers large directories, so that a write to a file below one does not cost a listing.
#[derive(Debug, Default)]
pub(crate) struct CaseVariantFinder {
    /// By device and inode number.
    listings: HashMap<(u64, u64), Listing>,
}

/// The summary of a directory, which is valid while the directory keeps its ctime.
#[derive(Debug)]
struct Listing {
    ctime: (i64, i64),
    /// The names that have a variant in the directory. Usually there are none.
    colliding: Vec<Vec<u8>>,
}

/// The components that a batch's paths have in one directory or in its variants.
#[derive(Default)]
struct Components<'a> {
    exact: HashSet<&'a [u8]>,
    folded: HashSet<Vec<u8>>,
    /// The folded components that end a path.
    last: HashSet<Vec<u8>>,
}

impl CaseVariantFinder {
    /// The variants that a batch does not list itself. `now_s` is the wall-clock time.
    pub(crate) fn find(&mut self, sources: &Sources, batch: &Batch, now_s: i64) -> Vec<Vec<u8>> {
        if batch.kind != BatchKind::Paths {
            return Vec::new();
        }
        let directories = components_by_directory(batch);
        let listed: HashSet<&[u8]> = batch.paths.iter().map(|(path, _)| &path[..]).collect();
        let mut variants = Vec::new();
        for source in &sources.roots {
            let only_device = sources.only_device(source);
            let mut pending = vec![source.name.clone()];
            while let Some(directory) = pending.pop() {
                let Some(components) = directories.get(&fold_path(&directory)) else { continue };
                for name in self.matching_names(source, &directory, components, now_s) {
                    let path = join(&directory, &name);
                    // The transfer sends a listed path with everything below it.
                    if listed.contains(&path[..]) {
                        continue;
                    }
                    let local = source.locate(&path);
                    if is_on_other_device(&local, only_device) {
                        continue;
                    }
                    let Ok(status) = local.symlink_metadata() else { continue };
                    if sources.filters.exclude(&path, || status.is_dir()) {
                        continue;
                    }
                    // A batch of paths would enter the mount points below a listed directory.
                    let may_list_directory = !sources.one_file_system;
                    let is_last = components.last.contains(&fold(&name));
                    if !status.is_dir() || is_last && may_list_directory {
                        variants.push(path);
                    } else {
                        // Listing the variant of an ancestor would compare all its files, so the search enters it.
                        pending.push(path);
                    }
                    if variants.len() == VARIANTS_MAX {
                        return variants;
                    }
                }
            }
        }
        variants
    }

    /// The names in a directory whose folded form is among the components.
    fn matching_names(
        &mut self,
        source: &Source,
        directory: &[u8],
        components: &Components<'_>,
        now_s: i64,
    ) -> BTreeSet<Vec<u8>> {
        let location = source.locate(directory);
        // The transfer reports a directory that cannot be read.
        let Ok(status) = location.metadata() else { return BTreeSet::new() };
        let is_match = |name: &Vec<u8>| components.folded.contains(&fold(name));
        let exists = |name: &&[u8]| source.locate(&join(directory, name)).symlink_metadata().is_ok();
        // The summary does not have the variants of a name that the directory lacks.
        if let Some(listing) = self.listings.get(&(status.dev(), status.ino()))
            && listing.ctime == (status.ctime(), status.ctime_nsec())
            && components.exact.iter().all(exists)
        {
            let exact = components.exact.iter().map(|name| name.to_vec());
            return listing.colliding.iter().filter(|name| is_match(name)).cloned().chain(exact).collect();
        }
        let Ok(entries) = fs::read_dir(&location) else { return BTreeSet::new() };
        let mut is_complete = true;
        let entries = entries.map_while(|entry| entry.inspect_err(|_| is_complete = false).ok());
        let names = entries.map(|entry| entry.file_name().into_vec());
        // A further change within the granularity of a recent ctime would not alter it.
        if status.ctime() >= now_s - CLOCK_ERROR_S {
            return names.filter(is_match).collect();
        }
        let names: Vec<_> = names.collect();
        if is_complete && names.len() >= LARGE_DIRECTORY_ENTRIES {
            self.remember(&status, &names);
        }
        names.into_iter().filter(is_match).collect()
    }

    fn remember(&mut self, status: &Metadata, names: &[Vec<u8>]) {
        let mut counts: HashMap<Vec<u8>, usize> = HashMap::new();
        for name in names {
            *counts.entry(fold(name)).or_default() += 1;
        }
        let colliding: Vec<_> = names.iter().filter(|name| counts[&fold(name)] > 1).cloned().collect();
        if colliding.len() > COLLIDING_NAMES_MAX {
            return;
        }
        if self.listings.len() == LISTINGS_MAX {
            self.listings.clear();
        }
        let ctime = (status.ctime(), status.ctime_nsec());
        self.listings.insert((status.dev(), status.ino()), Listing { ctime, colliding });
    }
}

/// Groups the components of a batch's paths by the [folded path](fold_path) of their directory.
fn components_by_directory(batch: &Batch) -> HashMap<Vec<u8>, Components<'_>> {
    let mut directories: HashMap<Vec<u8>, Components<'_>> = HashMap::new();
    for (path, _) in &batch.paths {
        let mut directory = Vec::new();
        let mut names = split(path).peekable();
        while let Some(name) = names.next() {
            let folded = fold(name);
            let components = directories.entry(directory.clone()).or_default();
            directory.extend(folded.iter().chain(SEPARATOR));
            if names.peek().is_none() {
                components.last.insert(folded.clone());
            }
            components.exact.insert(name);
            components.folded.insert(folded);
        }
    }
    directories
}

/// A form of a path that is equal for all its variants.
fn fold_path(path: &[u8]) -> Vec<u8> {
    split(path).flat_map(|name| [&fold(name)[..], SEPARATOR].concat()).collect()
}

fn split(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty())
}

/// Ends each component of a folded path. Normalisation can put a slash into a folded name.
const SEPARATOR: &[u8] = b"\0";
/// With paths of the maximum length, the variants take an eighth of a message.
const VARIANTS_MAX: usize = 2048;
/// A smaller directory is read again for each batch, which takes about one getdents(2).
pub(crate) const LARGE_DIRECTORY_ENTRIES: usize = 256;
/// These two limits bound the summaries to about 70 MB, which only names of the maximum length would reach.
const LISTINGS_MAX: usize = 1024;
const COLLIDING_NAMES_MAX: usize = 256;
