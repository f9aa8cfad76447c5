//! Compares the trees that a command has left with those of rsync. Each exception here is stated in docs/testing.md.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use blake3::Hash;

use super::scenario::{SOURCES, Scenario};
use crate::differential::case::Case;
use crate::differential::outcome::{describe, entries, is_partial};

pub(super) struct Oracle<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) before: Snapshot,
    /// The trees after rsync's run.
    pub(super) expected: Snapshot,
    pub(super) has_succeeded: bool,
}

/// The sources, the destination and the backups. Partial files do not count, because a later run may remove them.
pub(super) struct Snapshot(BTreeMap<PathBuf, Entry>);

struct Entry {
    /// The digest of a regular file that is not empty.
    version: Option<Hash>,
    has_one_name: bool,
    description: String,
}

impl Oracle<'_> {
    /// The violations of the rules that hold after any exit code.
    pub(super) fn losses(&self, found: &Snapshot) -> Vec<String> {
        let surviving: HashSet<_> = found.0.values().filter_map(|entry| entry.version).collect();
        let mut losses = Vec::new();
        for (path, entry) in &self.expected.0 {
            let Some(version) = entry.version else { continue };
            let old = self.before.version(path);
            let present = found.version(path);
            if !surviving.contains(&version) {
                losses.push(format!("lost: the version that rsync leaves in {path:?}"));
            } else if self.before.description(path) == entry.description && present != old {
                // The first rule misses an emptied mirror, because its source still has every version.
                losses.push(format!("removed or changed: {path:?}, which rsync leaves as it is"));
            } else if ![None, old, Some(version)].contains(&present) && !self.scenario.writes_in_place() {
                losses.push(format!("neither old nor new: {path:?}"));
            }
        }
        let deleted = self.extraneous().filter(|path| !found.0.contains_key(*path)).count();
        if self.scenario.max_delete.is_some_and(|limit| deleted > limit) {
            losses.push(format!("beyond --max-delete: {deleted} entries are deleted"));
        }
        losses
    }

    /// The violations of the rule that holds after exit code 0.
    pub(super) fn differences(&self, found: &Snapshot) -> Vec<String> {
        if !self.has_succeeded {
            return Vec::new();
        }
        // Both the old and the new rule files protect entries, whereas rsync reads only one version. A kept entry also
        // affects the backups, the hard links and the times of directories.
        if self.scenario.has_rule_files() && self.extraneous().any(|path| found.0.contains_key(path)) {
            let paths = self.expected.0.keys().filter(|path| !is_backup(path));
            let differing = paths.filter(|path| found.version(path) != self.expected.version(path));
            return differing.map(|path| format!("differs: the content of {path:?}")).collect();
        }
        self.expected.differences(found)
    }

    /// Whether an interrupted run and a rerun together must give the result of one run. With these options, the first
    /// run changes the sources, the rules, or the files to skip or back up, so that does not hold for rsync either.
    pub(super) fn is_repeatable(&self) -> bool {
        let scenario = self.scenario;
        let case = &scenario.case;
        let skips_half_written =
            scenario.writes_in_place() && (case.has("--ignore-existing") || case.has("-u"));
        !(skips_half_written || scenario.is_move() || scenario.has_rule_files() || case.has("-b"))
    }

    /// Lets a resumed move remove the sources that its first run should have removed. With `--ignore-existing`, a new run
    /// of rsync keeps those whose copies have arrived. Their versions must still survive.
    pub(super) fn allow_removals_of(&mut self, first: &Oracle<'_>) {
        let is_source = |path: &Path| SOURCES.iter().any(|source| path.starts_with(source));
        self.before.0.retain(|path, _| !is_source(path) || first.expected.0.contains_key(path));
    }

    pub(super) fn allows_failure(&self, output: &Output) -> bool {
        let errors = String::from_utf8_lossy(&output.stderr);
        !self.has_succeeded
            || self.scenario.max_delete.is_some() && errors.contains("--max-delete")
            || errors.contains("a directory is in the way")
    }

    /// The sources and the copies of the files that rsync transfers, except for those with hard links.
    pub(super) fn transferred(&self) -> Vec<(PathBuf, PathBuf)> {
        let with_source = |copy: &PathBuf| {
            let name = copy.strip_prefix(self.scenario.place).ok()?;
            let version = self.expected.version(copy)?;
            let source = SOURCES
                .iter()
                .map(|source| Path::new(source).join(name))
                .find(|source| self.before.version(source) == Some(version))?;
            // An appended line would change the meaning of a rule file.
            let is_hidden = name.file_name()?.as_encoded_bytes().starts_with(b".");
            let is_suitable = self.before.version(copy) != Some(version)
                && self.before.0[&source].has_one_name
                && !is_hidden;
            is_suitable.then(|| (source, copy.clone()))
        };
        self.expected.0.keys().filter_map(with_source).collect()
    }

    /// The entries that rsync deletes from the destination.
    fn extraneous(&self) -> impl Iterator<Item = &PathBuf> {
        self.before.0.keys().filter(|path| path.starts_with("dst") && !self.expected.0.contains_key(*path))
    }
}

impl Snapshot {
    pub(super) fn take(case: &Case, root: &Path) -> Self {
        let mut first_names = HashMap::new();
        let mut snapshot = BTreeMap::new();
        for (path, status) in entries(root, Path::new("")) {
            if is_partial(&path) || path.starts_with("saved") && status.is_dir() {
                continue;
            }
            let absolute = root.join(&path);
            let version =
                (status.is_file() && status.len() > 0).then(|| blake3::hash(&fs::read(&absolute).unwrap()));
            let description = if is_backup(&path) {
                // The metadata of rsync's backups depends on whether it has renamed or copied them.
                format!("backup {version:?}")
            } else if status.is_dir() && !path.starts_with("dst") {
                // A move that makes room preserves the times of the source's directories for its later attempts.
                format!("directory with the mode {:o}", status.mode())
            } else {
                let first = first_names.entry((status.dev(), status.ino())).or_insert_with(|| path.clone());
                format!("{} inode of {first:?}", describe(case, &absolute, &status))
            };
            snapshot.insert(path, Entry { version, has_one_name: status.nlink() == 1, description });
        }
        Self(snapshot)
    }

    pub(super) fn differences(&self, found: &Self) -> Vec<String> {
        let paths: BTreeSet<_> = self.0.keys().chain(found.0.keys()).collect();
        let differing = paths.into_iter().filter(|path| self.description(path) != found.description(path));
        differing
            .map(|path| {
                format!(
                    "differs: {path:?} is {}, and not {}",
                    found.description(path),
                    self.description(path)
                )
            })
            .collect()
    }

    fn description(&self, path: &Path) -> &str {
        self.0.get(path).map_or("absent", |entry| &entry.description)
    }

    fn version(&self, path: &Path) -> Option<Hash> {
        self.0.get(path)?.version
    }
}

fn is_backup(path: &Path) -> bool {
    path.starts_with("saved") || path.as_os_str().as_encoded_bytes().ends_with(b"~")
}
