//! Keeps the builds of third-party crates, and the downloaded kernels and tools, for the next clean checkout.
//!
//! An entry is one tar archive of files from the target directory. It has nothing of the workspace's own crates, because
//! cargo judges those by their files' times, which say nothing about another checkout. Cargo checks each restored build
//! against its version, features, profile and compiler, so an outdated entry costs only time.
use std::{
    collections::BTreeSet,
    env, fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use crate::shell;

/// The entry for this checkout's dependencies.
pub(super) struct Cache {
    archive: PathBuf,
    target: PathBuf,
    /// The paths in the target directory that the entry already has.
    restored: BTreeSet<PathBuf>,
}

impl Cache {
    /// Restores the entry if it exists. Returns `None` if the cache is turned off, or if the checkout has been built
    /// before: such a checkout needs no cache, and would fill it with its outdated builds.
    pub(super) fn open() -> Option<Self> {
        let target = shell::target();
        if target.join("debug").exists() {
            return None;
        }
        Some(Self::restore(directory()?.join(format!("{:016x}.tar", key())), target))
    }

    fn restore(archive: PathBuf, target: PathBuf) -> Self {
        let mut cache = Self { archive, target, restored: BTreeSet::new() };
        let name = cache.archive.display().to_string();
        if !cache.archive.exists() {
            println!("cache: {name} does not exist yet, so everything is built");
        } else if let Err(error) = cache.unpack() {
            println!("cache: cannot restore {name}, so everything is built: {error:#}");
        } else {
            println!("cache: restored {name}");
            cache.restored = third_party_paths(&cache.target);
        }
        cache
    }

    /// Unpacks into a temporary directory first, so that a truncated archive leaves no partial build.
    fn unpack(&self) -> Result<()> {
        let unpacked = tempfile::tempdir_in(&self.target)?;
        let mut tar = shell::command("tar");
        tar.arg("--extract").arg("--file").arg(&self.archive).arg("--directory").arg(unpacked.path());
        shell::run_quietly(&mut tar)?;
        // `setup` may have downloaded its files already.
        for name in names(unpacked.path()).filter(|name| !self.target.join(name).exists()) {
            fs::rename(unpacked.path().join(&name), self.target.join(&name))?;
        }
        Ok(())
    }

    /// Replaces the entry if this run has added to it. A failure is only printed, because the tests need no cache.
    pub(super) fn save(&self) {
        let paths = third_party_paths(&self.target);
        if paths == self.restored {
            return;
        }
        match self.pack(&paths) {
            Ok(()) => println!("cache: saved {}", self.archive.display()),
            Err(error) => println!("cache: cannot save {}: {error:#}", self.archive.display()),
        }
    }

    fn pack(&self, paths: &BTreeSet<PathBuf>) -> Result<()> {
        let directory = self.archive.parent().context("the entry has no directory")?;
        fs::create_dir_all(directory)?;
        let list = tempfile::NamedTempFile::new()?;
        fs::write(&list, String::from_iter(paths.iter().map(|path| format!("{}\n", path.display()))))?;
        let packed = tempfile::NamedTempFile::new_in(directory)?;
        let mut tar = shell::command("tar");
        // Cargo compares times to the nanosecond, and only this format keeps them.
        tar.args(["--create", "--format=posix", "--file"]).arg(packed.path());
        shell::run_quietly(tar.arg("--directory").arg(&self.target).arg("--files-from").arg(list.path()))?;
        packed.as_file().sync_all()?;
        packed.persist(&self.archive)?;
        remove_old_entries(directory)
    }
}

/// The entries have a directory of their own, because old ones are deleted from it.
fn directory() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let parent = match variable("DWCP_BUILD_CACHE") {
        Some(chosen) if chosen == Path::new("off") => return None,
        Some(chosen) => shell::root().join(chosen),
        None => variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")))?,
    };
    Some(parent.join("dwcp-builds"))
}

/// A hash of the compiler and of the locked third-party crates. Only those have checksums in a lock file.
fn key() -> u64 {
    let mut hasher = DefaultHasher::new();
    shell::try_output(shell::command("rustc").arg("-vV")).hash(&mut hasher);
    for lock_file in ["Cargo.lock", "fuzz/Cargo.lock", "train/Cargo.lock"] {
        let text = fs::read_to_string(shell::root().join(lock_file)).unwrap_or_default();
        text.lines().filter(|line| line.starts_with("checksum")).for_each(|line| line.hash(&mut hasher));
    }
    hasher.finish()
}

/// What an entry should contain, relative to the target directory.
fn third_party_paths(target: &Path) -> BTreeSet<PathBuf> {
    let downloads = DOWNLOADS.into_iter().filter(|path| target.join(path).exists());
    let mut paths: BTreeSet<PathBuf> = downloads.map(PathBuf::from).collect();
    paths.extend(PROFILES.into_iter().flat_map(|profile| third_party_builds(target, profile)));
    paths
}

/// The builds of third-party crates in one of cargo's output directories, relative to the target directory.
pub(super) fn third_party_builds(target: &Path, profile: &str) -> BTreeSet<PathBuf> {
    // Cargo names a fingerprint `PACKAGE-HASH`, and the build's other files `TARGET-HASH`.
    let hashes: BTreeSet<String> = names(&target.join(profile).join(".fingerprint"))
        .filter(|name| !name.starts_with("dwcp-") && !name.starts_with("xtask-"))
        .map(|name| hash_of(&name).to_owned())
        .collect();
    let mut paths = BTreeSet::new();
    for directory in [".fingerprint", "build", "deps"].map(|name| Path::new(profile).join(name)) {
        let kept = names(&target.join(&directory)).filter(|name| hashes.contains(hash_of(name)));
        paths.extend(kept.map(|name| directory.join(name)));
    }
    paths
}

fn hash_of(file_name: &str) -> &str {
    let stem = file_name.split('.').next().unwrap_or_default();
    stem.rsplit('-').next().unwrap_or_default()
}

/// The names in a directory, or none if it does not exist.
fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

fn remove_old_entries(directory: &Path) -> Result<()> {
    let mut entries = Vec::new();
    for path in names(directory).map(|name| directory.join(name)) {
        entries.push((path.metadata()?.modified()?, path));
    }
    entries.sort();
    entries.iter().rev().skip(ENTRIES_MAX).try_for_each(|(_, path)| Ok(fs::remove_file(path)?))
}

/// Cargo's output directories in a run of `test --full`.
const PROFILES: [&str; 4] = ["debug", "fuzz/debug", "bpf/bpf", "bpf/bpfel-unknown-none/bpf"];
/// What `setup` unpacks, unless it depends on the checkout's path or on the host's packages.
const DOWNLOADS: [&str; 5] =
    ["vm/kernel", "vm/newer-kernel", "tools/prometheus", "tools/promtool", "tools/sslscan"];
const ENTRIES_MAX: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    const THIRD_PARTY: [&str; 3] =
        ["debug/.fingerprint/md-5-0a/lib", "debug/deps/libmd5-0a.rlib", "vm/kernel/boot/vmlinuz"];
    const OWN: [&str; 3] = ["debug/.fingerprint/dwcp-tests-0b/test", "debug/deps/system-0b", "debug/dwcp"];

    /// Builds in the target directory `first`, and saves the entry.
    fn save(space: &Path, entry: &str) -> PathBuf {
        let cache = Cache::restore(space.join("cache").join(entry), space.join("first"));
        for path in THIRD_PARTY.iter().chain(&OWN).map(|path| cache.target.join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, [7; 100_000]).unwrap();
        }
        cache.save();
        cache.archive
    }

    #[test]
    fn another_checkout_gets_only_third_party_builds_with_their_times() {
        let space = tempfile::tempdir().unwrap();
        let second = tempfile::tempdir().unwrap();
        Cache::restore(save(space.path(), "a.tar"), second.path().into());
        let modified = |path: PathBuf| path.metadata().unwrap().modified().unwrap();
        for path in THIRD_PARTY {
            assert_eq!(modified(second.path().join(path)), modified(space.path().join("first").join(path)));
        }
        assert!(!OWN.iter().any(|path| second.path().join(path).exists()));
    }

    #[test]
    fn a_truncated_entry_restores_nothing() {
        let space = tempfile::tempdir().unwrap();
        let archive = save(space.path(), "a.tar");
        fs::File::options().write(true).open(&archive).unwrap().set_len(150_000).unwrap();
        let second = tempfile::tempdir().unwrap();
        Cache::restore(archive, second.path().into());
        assert_eq!(names(second.path()).count(), 0);
    }

    #[test]
    fn the_oldest_entry_is_removed() {
        let space = tempfile::tempdir().unwrap();
        let entries = ["a.tar", "b.tar", "c.tar", "d.tar"].map(|entry| save(space.path(), entry));
        assert_eq!(entries.map(|entry| entry.exists()), [false, true, true, true]);
    }
}
