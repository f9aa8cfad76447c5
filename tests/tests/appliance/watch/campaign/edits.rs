//! Random changes to the campaign's source. During a round, the source may have unreadable entries and names that differ
//! only in case. Both are gone when the round ends, so that every mirror can converge.
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use dwcp_testkit::data::random_bytes;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

/// A fixed algorithm, so that a seed keeps its meaning if a dependency changes.
pub(super) struct Random(SplitMix64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        (self.0.next_u64() % bound as u64) as usize
    }

    pub(super) fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len().max(1)))
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        random_bytes(length, self.0.next_u64())
    }
}

pub(super) struct Editor {
    root: PathBuf,
    /// A directory outside the source, on the same file system.
    outside: PathBuf,
    random: Random,
    /// The entries that this round has made unreadable. The descriptors follow them through renames.
    locked: Vec<File>,
    /// A process that has a file mapped, and stores into it again when its input ends.
    mapper: Option<Child>,
    journal: Vec<String>,
}

/// The readable entries below the root, in a fixed order.
#[derive(Default)]
struct Listing {
    files: Vec<PathBuf>,
    directories: Vec<PathBuf>,
}

impl Editor {
    pub(super) fn new(root: &Path, outside: &Path, random: Random) -> Self {
        fs::create_dir(outside).unwrap();
        fs::set_permissions(root, fs::Permissions::from_mode(0o700)).unwrap();
        let mut editor = Self {
            root: root.into(),
            outside: outside.into(),
            random,
            locked: Vec::new(),
            mapper: None,
            journal: Vec::new(),
        };
        for name in ["a", "b"] {
            editor.build_release(&root.join(name)).unwrap();
        }
        editor
    }

    pub(super) fn note(&mut self, action: &str) {
        self.journal.push(action.to_owned());
    }

    pub(super) fn journal(&self) -> String {
        self.journal.join("; ").replace(&format!("{}/", self.root.display()), "")
    }

    pub(super) fn take_journal(&mut self) -> String {
        let journal = self.journal();
        self.journal.clear();
        journal
    }

    pub(super) fn begin_round(&mut self) {
        if let Some(mut mapper) = self.mapper.take() {
            self.note("store into the mapping and close it");
            drop(mapper.stdin.take());
            assert!(mapper.wait().unwrap().success());
        }
        self.write_stamps();
    }

    /// Writes a file in every directory, which reveals any directory that a watch no longer observes.
    pub(super) fn write_stamps(&mut self) {
        for directory in self.list().directories.iter().chain([&self.root.clone()]) {
            ignore_refusal(fs::write(directory.join("stamp"), self.random.bytes(8)));
        }
    }

    pub(super) fn end_round(&mut self) {
        for entry in self.locked.drain(..) {
            let mode = if entry.metadata().unwrap().is_dir() { 0o755 } else { 0o644 };
            entry.set_permissions(fs::Permissions::from_mode(mode)).unwrap();
        }
        while let Some(twin) = self.find_twin() {
            self.note(&format!("remove the twin {}", twin.display()));
            remove(&twin).unwrap();
        }
        if self.random.below(4) == 0 && !is_omitted("map") {
            self.map_file();
        }
    }

    /// Makes one random change.
    pub(super) fn edit(&mut self) {
        let Listing { files, directories } = self.list();
        let entries = [&files[..], &directories[..]].concat();
        let new_path = self.new_path(&directories);
        let file = self.random.pick(&files).cloned();
        let directory = self.random.pick(&directories).cloned();
        let entry = self.random.pick(&entries).cloned();
        let (Some(file), Some(directory), Some(entry)) = (file, directory, entry) else {
            return self.apply("add a tree", &new_path, Self::move_release_in);
        };
        if entries.len() > ENTRIES_MAX {
            return self.apply("remove", &directory, |_, path| remove(path));
        }
        match self.random.below(19) {
            0 => self.apply("write", &new_path, Self::write),
            1 => self.apply("append to", &file, Self::append),
            2 | 3 => self.apply("overwrite with equal size and time", &file, Self::overwrite_unnoticeably),
            4 => self.apply("replace with equal size and time", &file, Self::replace_unnoticeably),
            5 => self.apply("remove", &entry, |_, path| remove(path)),
            6 | 7 => {
                let action = format!("rename {} to", entry.display());
                self.apply(&action, &new_path, |_, path| fs::rename(&entry, path));
            }
            8 => self.apply("change the case of", &entry, |_, path| fs::rename(path, in_other_case(path))),
            9 => self.apply("add a twin of", &file, |editor, path| editor.write(&in_other_case(path))),
            10 => {
                let action = format!("exchange {} and", directory.display());
                self.apply(&action, &entry, |_, path| exchange(&directory, path));
            }
            11 => self.apply("exchange a new tree with", &directory, Self::exchange_release),
            12 => self.apply("add a tree", &new_path, Self::move_release_in),
            13 => self.apply("add an unreadable tree", &new_path, Self::move_locked_release_in),
            14 => self.apply("lock", &entry, Self::lock),
            15 | 16 => {
                let action = format!("copy {} to", file.display());
                self.apply(&action, &new_path, |editor, path| editor.copy(&file, path));
            }
            17 => {
                let action = format!("rotate {} to", file.display());
                self.apply(&action, &new_path, |editor, path| {
                    fs::rename(&file, path).and_then(|()| editor.write(&file))
                });
            }
            _ => self.apply("chmod", &entry, Self::change_mode),
        }
    }

    fn apply(&mut self, action: &str, path: &Path, change: impl FnOnce(&mut Self, &Path) -> io::Result<()>) {
        if is_omitted(action) {
            return;
        }
        let result = change(self, path);
        let refusal = if result.is_err() { " (refused)" } else { "" };
        self.note(&format!("{action} {}{refusal}", path.display()));
        ignore_refusal(result);
    }

    fn write(&mut self, path: &Path) -> io::Result<()> {
        // The last size is too large for a pack.
        let size = *self.random.pick(&[0, 10, 10, 5000, 5000, 5000, 600_000]).unwrap();
        fs::write(path, self.random.bytes(size))
    }

    /// Copies a file with its mtime, so that the copy looks like a move.
    fn copy(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let staged = self.staging_path();
        fs::write(&staged, fs::read(from)?)?;
        File::open(&staged)?.set_modified(from.metadata()?.modified()?)?;
        fs::rename(staged, to)
    }

    fn append(&mut self, path: &Path) -> io::Result<()> {
        File::options().append(true).open(path)?.write_all(&self.random.bytes(100))
    }

    fn overwrite_unnoticeably(&mut self, path: &Path) -> io::Result<()> {
        let file = File::options().write(true).open(path)?;
        let before = file.metadata()?;
        file.write_all_at(&self.random.bytes(before.len().min(8) as usize), 0)?;
        file.set_modified(before.modified()?)
    }

    fn replace_unnoticeably(&mut self, path: &Path) -> io::Result<()> {
        let before = path.metadata()?;
        let staged = self.staging_path();
        fs::write(&staged, self.random.bytes(before.len() as usize))?;
        File::open(&staged)?.set_modified(before.modified()?)?;
        fs::rename(staged, path)
    }

    fn change_mode(&mut self, path: &Path) -> io::Result<()> {
        let modes = if path.is_dir() { [0o700, 0o750, 0o755] } else { [0o600, 0o640, 0o755] };
        fs::set_permissions(path, fs::Permissions::from_mode(*self.random.pick(&modes).unwrap()))
    }

    fn lock(&mut self, path: &Path) -> io::Result<()> {
        let entry = File::open(path)?;
        let modes = if path.is_dir() { [0, 0o644, 0o311] } else { [0, 0o200, 0o044] };
        entry.set_permissions(fs::Permissions::from_mode(*self.random.pick(&modes).unwrap()))?;
        self.locked.push(entry);
        Ok(())
    }

    /// Creates a tree as a reproducible build does: its names, sizes and times are always the same.
    fn build_release(&mut self, top: &Path) -> io::Result<()> {
        fs::create_dir_all(top.join("c"))?;
        for (name, size) in [("d", 5000), ("c/e", 140_000)] {
            let mut file = File::create(top.join(name))?;
            file.write_all(&self.random.bytes(size))?;
            file.set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000))?;
        }
        Ok(())
    }

    fn move_release_in(&mut self, path: &Path) -> io::Result<()> {
        let staged = self.staging_path();
        self.build_release(&staged)?;
        fs::rename(staged, path)
    }

    fn move_locked_release_in(&mut self, path: &Path) -> io::Result<()> {
        let staged = self.staging_path();
        self.build_release(&staged)?;
        // Moving a directory needs the permission to write to it.
        self.locked.push(File::open(&staged)?);
        fs::set_permissions(&staged, fs::Permissions::from_mode(0o644))?;
        fs::rename(staged, path)
    }

    fn exchange_release(&mut self, path: &Path) -> io::Result<()> {
        let staged = self.staging_path();
        self.build_release(&staged)?;
        exchange(&staged, path)
    }

    /// Maps a file and stores into it. The mirrors get that content in this round. The second store hits a dirty page,
    /// so it updates no timestamp.
    fn map_file(&mut self) {
        let mut files = self.list().files;
        files.retain(|file| file.metadata().unwrap().len() >= 10 && !file.ends_with("stamp"));
        let Some(file) = self.random.pick(&files) else { return };
        self.note(&format!("map {}", file.display()));
        let mut command = Command::new("python3");
        command.args(["-S", "-c", MAPPER]).arg(file).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mapper = self.mapper.insert(command.spawn().unwrap());
        let mut line = String::new();
        BufReader::new(mapper.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "mapped\n");
    }

    fn staging_path(&mut self) -> PathBuf {
        self.outside.join(self.random.below(usize::MAX).to_string())
    }

    /// A path that may or may not exist.
    fn new_path(&mut self, directories: &[PathBuf]) -> PathBuf {
        let index = self.random.below(directories.len() + 1);
        let name = self.random.pick(&["a", "b", "c", "d", "e", "f", "g", "h"]).unwrap();
        directories.get(index).unwrap_or(&self.root).join(name)
    }

    /// Either of two entries whose names differ only in case.
    fn find_twin(&mut self) -> Option<PathBuf> {
        let Listing { files, directories } = self.list();
        let mut twins = [files, directories].concat();
        twins.retain(|path| in_other_case(path).exists());
        self.random.pick(&twins).cloned()
    }

    fn list(&self) -> Listing {
        let mut listing = Listing::default();
        let mut pending = vec![self.root.clone()];
        while let Some(directory) = pending.pop() {
            // A locked directory cannot be read.
            let mut paths: Vec<_> =
                fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
            paths.sort();
            for path in paths {
                if path.is_dir() {
                    pending.push(path.clone());
                    listing.directories.push(path);
                } else if path.is_file() {
                    listing.files.push(path);
                }
            }
        }
        listing
    }
}

/// Whether `DWCP_CAMPAIGN_OMIT` names the start of this action.
fn is_omitted(action: &str) -> bool {
    let omitted = std::env::var("DWCP_CAMPAIGN_OMIT").unwrap_or_default();
    omitted.split(',').any(|start| !start.is_empty() && action.starts_with(start))
}

/// A random change may hit a locked entry, an entry of the wrong type, or its own ancestor.
fn ignore_refusal(result: io::Result<()>) {
    use io::ErrorKind::{
        AlreadyExists, DirectoryNotEmpty, InvalidInput, IsADirectory, NotADirectory, PermissionDenied,
    };
    if let Err(error) = result {
        let refusals =
            [AlreadyExists, DirectoryNotEmpty, InvalidInput, IsADirectory, NotADirectory, PermissionDenied];
        assert!(refusals.contains(&error.kind()), "{error}");
    }
}

/// Removes the entries in a fixed order, so that a refusal always leaves the same ones.
fn remove(path: &Path) -> io::Result<()> {
    if !path.is_dir() {
        return fs::remove_file(path);
    }
    let mut children = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    children.sort();
    children.iter().try_for_each(|child| remove(child))?;
    fs::remove_dir(path)
}

fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    Ok(renameat2(AT_FDCWD, one, AT_FDCWD, other, RenameFlags::RENAME_EXCHANGE)?)
}

fn in_other_case(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap().to_str().unwrap();
    path.with_file_name(if name == name.to_lowercase() { name.to_uppercase() } else { name.to_lowercase() })
}

const ENTRIES_MAX: usize = 40;
/// The write(2) causes an event, which a store does not.
const MAPPER: &str = "
import mmap, os, sys
with open(sys.argv[1], 'r+b') as file, mmap.mmap(file.fileno(), 0) as mapping:
    mapping[0] ^= 1
    os.pwrite(file.fileno(), b'x', 9)
    print('mapped', flush=True)
    sys.stdin.read()
    mapping[1] ^= 1
";
