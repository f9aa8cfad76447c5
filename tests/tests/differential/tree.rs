//! Generates directory trees and changed copies of them, and writes them to disk.
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use dwcp_transfersim::Rng;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, makedev, mknod, utimensat};
use nix::sys::time::TimeSpec;

use crate::differential::accounts::Acl;

/// All generated times lie within a day of this one.
pub(crate) const EPOCH: i64 = 1_600_000_000;

const NAMES: &[&[u8]] = &[
    b"a",
    b"b",
    b"c",
    b"d",
    b"x.log",
    b"y.log",
    b"z.tmp",
    b".hidden",
    b"two words",
    "é".as_bytes(),
    b"\xff\n",
    b"-n",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    File {
        seed: u64,
        size: usize,
    },
    /// A file of filter rules.
    Text(String),
    /// Another name of a file, or a file if that one is gone.
    HardLink(PathBuf),
    Symlink(PathBuf),
    Fifo,
    Device(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(crate) seconds: i64,
    owner: (u32, u32),
    attribute: Option<u8>,
    acl: Option<Acl>,
}

/// What a tree may contain besides files, directories, symbolic links and pipes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Features {
    /// The owner of every entry. Without one, owners vary and devices occur.
    pub(crate) owner: Option<(u32, u32)>,
    pub(crate) hard_links: bool,
    pub(crate) acls: bool,
}

/// Entries by their relative paths. The empty path is the root.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tree(pub(crate) BTreeMap<PathBuf, Entry>);

impl Tree {
    pub(crate) fn generate(rng: &mut Rng, features: Features) -> Self {
        let mut tree = Self::empty(rng, features);
        (0..rng.between(3, 30)).for_each(|_| tree.add(rng, features));
        tree
    }

    pub(crate) fn empty(rng: &mut Rng, features: Features) -> Self {
        Self(BTreeMap::from([(PathBuf::new(), Entry::generate(rng, Kind::Directory, features))]))
    }

    pub(crate) fn add_file(&mut self, path: &Path, kind: Kind) {
        let root = &self.0[Path::new("")];
        let entry = Entry { kind, mode: 0o644, attribute: None, ..*root };
        self.0.insert(path.to_owned(), entry);
    }

    /// Replaces a rule file with one that protects more or less. Returns whether there is such a file.
    pub(crate) fn change_rules(&mut self, rng: &mut Rng) -> bool {
        let Some(path) = self.any(rng, |kind| matches!(kind, Kind::Text(_))) else { return false };
        let prefix = if path.as_os_str().as_bytes().ends_with(b"ignore") { "" } else { "- " };
        self.add_file(&path, Kind::Text(format!("{prefix}{}", rng.pick(&["*", "?", "none"]))));
        true
    }

    /// A copy with some entries added, removed, replaced and modified.
    pub(crate) fn changed(&self, rng: &mut Rng, features: Features) -> Self {
        let mut tree = self.clone();
        for _ in 0..rng.between(0, 12) {
            let path = tree.any(rng, |_| true).unwrap_or_default();
            let fresh = Entry::generate(rng, tree.0[&path].kind.clone(), features);
            let entry = tree.0.get_mut(&path).unwrap();
            match (rng.below(13), &mut entry.kind) {
                // Both programs would read a replacement as rules.
                (_, Kind::Text(_)) => {}
                (0, _) => entry.mode = fresh.mode,
                (1, _) => entry.seconds += rng.pick(&[-100, -1, 1, 100]),
                (2, _) => *entry = Entry { mode: entry.mode, seconds: entry.seconds, ..fresh },
                (3, Kind::File { seed, .. }) => *seed += 1,
                (4, Kind::File { size, .. }) => (*size, entry.seconds) = (*size + 7, fresh.seconds),
                (5, Kind::File { seed, .. }) => (*seed, entry.seconds) = (*seed + 1, fresh.seconds),
                (3..=5, Kind::Symlink(target)) => target.push("other"),
                (6 | 7, _) if !path.as_os_str().is_empty() => {
                    tree.0.retain(|other, _| !other.starts_with(&path));
                    if rng.chance(400) {
                        let kind = tree.kind(rng, &path, features);
                        tree.0.insert(path, Entry::generate(rng, kind, features));
                    }
                }
                (10..=12, _) => tree.move_or_copy(rng, &path),
                _ => tree.add(rng, features),
            }
        }
        tree
    }

    /// Gives a file or a directory another name, which may be that of another file.
    fn move_or_copy(&mut self, rng: &mut Rng, from: &Path) {
        let parent = self.any(rng, |kind| *kind == Kind::Directory).unwrap_or_default();
        let to = parent.join(OsStr::from_bytes(rng.pick(NAMES)));
        // A symbolic link that is moved by itself could form a loop.
        let is_movable = matches!(self.0[from].kind, Kind::Directory | Kind::File { .. });
        if !is_movable
            || to.starts_with(from)
            || self.0.get(&to).is_some_and(|old| !matches!(old.kind, Kind::File { .. }))
        {
            return;
        }
        let renamed = |(path, entry): (&PathBuf, &Entry)| {
            Some((to.iter().chain(path.strip_prefix(from).ok()?).collect(), entry.clone()))
        };
        let copies: Vec<(PathBuf, Entry)> = self.0.iter().filter_map(renamed).collect();
        if rng.chance(700) {
            self.0.retain(|path, _| !path.starts_with(from));
        }
        self.0.extend(copies);
    }

    /// Removes the entries that are directories in only one of the two trees.
    pub(crate) fn remove_type_conflicts(&mut self, source: &Self) {
        for (path, original) in &source.0 {
            if self
                .0
                .get(path)
                .is_some_and(|entry| (entry.kind == Kind::Directory) != (original.kind == Kind::Directory))
            {
                self.0.retain(|other, _| !other.starts_with(path));
            }
        }
    }

    /// Gives files of the source's size the source's content. rsync would copy the other content from a basis, whereas
    /// DWCP takes a tiny file from the source.
    pub(crate) fn undo_unseen_changes(&mut self, source: &Self) {
        for (path, entry) in &mut self.0 {
            let Some(original) = source.0.get(path) else { continue };

            if let (Kind::File { size, .. }, Kind::File { size: original_size, .. }) =
                (&entry.kind, &original.kind)
                && size == original_size
            {
                entry.kind = original.kind.clone();
            }
        }
    }

    /// Turns hard links into copies if the update of their file's metadata would leave out one of its names, because rsync
    /// then changes that name too. The flags say whether an option may skip names, or may alter all metadata.
    pub(crate) fn split_partly_updated_links(&mut self, source: &Self, may_skip: bool, may_alter: bool) {
        for (path, entry) in self.0.clone() {
            let Kind::HardLink(first) = &entry.kind else { continue };
            let Some(file) = self.0.get(first).filter(|file| file.kind.can_be_linked()).cloned() else {
                continue;
            };
            let kind_at = |path| source.0.get(path).map(|original| &original.kind);
            let is_still_linked = kind_at(&path) == Some(&entry.kind) && kind_at(first) == Some(&file.kind);
            // If the source has separate files, it is unknown which of them keeps the inode.
            let is_separate = kind_at(&path).is_some() && !is_still_linked;
            let is_updated =
                may_alter || is_separate || source.0.get(first).is_some_and(|original| *original != file);
            if is_updated && (may_skip || !is_still_linked) {
                self.0.insert(path, file);
            }
        }
    }

    /// The path of a random entry that passes the test.
    pub(crate) fn any(&self, rng: &mut Rng, test: impl Fn(&Kind) -> bool) -> Option<PathBuf> {
        let paths: Vec<_> =
            self.0.iter().filter(|(_, entry)| test(&entry.kind)).map(|(path, _)| path).collect();
        (!paths.is_empty()).then(|| rng.pick(&paths).clone())
    }

    fn add(&mut self, rng: &mut Rng, features: Features) {
        let parent = self.any(rng, |kind| *kind == Kind::Directory).unwrap_or_default();
        let path = parent.join(OsStr::from_bytes(rng.pick(NAMES)));
        let kind = self.kind(rng, &path, features);
        self.0.entry(path).or_insert_with(|| Entry::generate(rng, kind, features));
    }

    fn kind(&self, rng: &mut Rng, path: &Path, features: Features) -> Kind {
        let file = self.any(rng, Kind::can_be_linked);
        match (rng.below(20), file) {
            (0..=4, _) => Kind::Directory,
            (5..=7, _) => {
                // A sibling as the target keeps --copy-links from following a link to its own ancestor.
                let is_sibling = |other: &&PathBuf| other.parent() == path.parent() && *other != path;
                let siblings: Vec<_> =
                    self.0.keys().filter(is_sibling).filter_map(|path| path.file_name()).collect();
                Kind::Symlink(if siblings.is_empty() || rng.chance(300) {
                    rng.pick(&["nowhere", "../nowhere", "/etc/passwd"]).into()
                } else {
                    rng.pick(&siblings).into()
                })
            }
            (8, _) => Kind::Fifo,
            (9, _) if features.owner.is_none() => Kind::Device(rng.pick(&[3, 5])),
            (10 | 11, Some(file)) if features.hard_links => Kind::HardLink(file),
            _ => Kind::File {
                seed: rng.below(1 << 32),
                size: rng.pick(&[0, 1, 100, 100, 1500, 5000, 20_000, 300_000]),
            },
        }
    }

    pub(crate) fn write(&self, root: &Path) {
        let target = |entry: &Entry| match &entry.kind {
            Kind::HardLink(to) if self.0.get(to)?.kind.can_be_linked() => Some(root.join(to)),
            _ => None,
        };
        let own = || self.0.iter().filter(|(_, entry)| target(entry).is_none());
        own().for_each(|(path, entry)| entry.create(&root.join(path)));
        for (path, entry) in &self.0 {
            target(entry).into_iter().for_each(|target| fs::hard_link(target, root.join(path)).unwrap());
        }
        own().rev().for_each(|(path, entry)| entry.finish(&root.join(path)));
    }
}

impl Kind {
    fn can_be_linked(&self) -> bool {
        matches!(self, Self::File { .. } | Self::Fifo | Self::Device(_))
    }
}

impl Entry {
    fn generate(rng: &mut Rng, kind: Kind, features: Features) -> Self {
        let modes: &[u32] = if kind == Kind::Directory {
            &[0o755, 0o755, 0o700, 0o775, 0o1777]
        } else {
            &[0o644, 0o644, 0o600, 0o755, 0o666, 0o444]
        };
        Self {
            kind,
            mode: rng.pick(modes),
            seconds: EPOCH + 10 * rng.below(5000) as i64,
            owner: features.owner.unwrap_or_else(|| (rng.pick(&[0, 0, 1, 4321]), rng.pick(&[0, 0, 2, 4322]))),
            attribute: rng.chance(200).then(|| rng.pick(b"pq")),
            acl: (features.acls && rng.chance(400)).then(|| Acl::generate(rng)),
        }
    }

    fn create(&self, path: &Path) {
        match &self.kind {
            Kind::Directory => fs::create_dir_all(path).unwrap(),
            Kind::File { seed, size } => {
                let mut content = vec![0; *size];
                // Every fourth file ends in zeros, which --sparse turns into a hole.
                Rng::new(*seed).fill(&mut content[..if seed % 4 == 0 { size / 3 } else { *size }]);
                fs::write(path, content).unwrap();
            }
            Kind::Text(text) => fs::write(path, text).unwrap(),
            Kind::HardLink(_) => fs::write(path, "no longer linked").unwrap(),
            Kind::Symlink(target) => symlink(target, path).unwrap(),
            Kind::Fifo => mknod(path, SFlag::S_IFIFO, Mode::S_IRWXU, 0).unwrap(),
            Kind::Device(minor) => mknod(path, SFlag::S_IFCHR, Mode::S_IRWXU, makedev(1, *minor)).unwrap(),
        }
        if let (Some(value), Kind::Directory | Kind::File { .. }) = (self.attribute, &self.kind) {
            let set = dwcp_sys::xattr::set(File::open(path).unwrap(), c"user.test", &[value]);
            // tmpfs has these attributes since Linux 6.6.
            assert!(matches!(set, Ok(()) | Err(nix::errno::Errno::EOPNOTSUPP)), "{set:?}");
        }
    }

    fn finish(&self, path: &Path) {
        lchown(path, Some(self.owner.0), Some(self.owner.1)).unwrap();
        if let (Some(acl), Kind::Directory | Kind::File { .. }) = (self.acl, &self.kind) {
            acl.write(path);
        }
        if !matches!(self.kind, Kind::Symlink(_)) {
            fs::set_permissions(path, fs::Permissions::from_mode(self.mode)).unwrap();
        }
        let time = TimeSpec::new(self.seconds, 0);
        utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink).unwrap();
    }
}
