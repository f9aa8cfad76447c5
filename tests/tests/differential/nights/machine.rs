//! The directories and disks of one history, and which disk is mounted where.
//!
//! The programs see `real/data/src` and `real/data/dst`, onto which the disks are bound. The test reads each disk through
//! its private path, so it never sees a file that lies hidden below a mount point. `other/data` is the directory that the
//! remote operand means after the route has changed.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;

use dwcp_testkit::OutputInTime as _;
use dwcp_testkit::mount::Mount;

use super::disk::Disk;
use super::model::{INNER, State, Tree, add_foreign_files, read_tree};
use crate::differential::NOBODY;

pub(super) const FSTAB: &str = "/etc/fstab";
pub(super) const REAL: &str = "real/data";
pub(super) const OTHER: &str = "other/data";

#[derive(Debug)]
pub(super) struct Layout {
    /// The mount points that have a disk. The other directories are on the system's file system.
    pub(super) slots: Vec<Slot>,
    /// The source, relative to its mount point.
    pub(super) source: &'static str,
    /// The destination, relative to its mount point.
    pub(super) destination: &'static str,
    pub(super) has_fstab: bool,
    /// Whether the remote operand starts above the mount point, and not at it.
    pub(super) exports_parent: bool,
}

/// A mount point. Parents precede their children.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Slot {
    Source,
    InnerSource,
    Destination,
    InnerDestination,
}

/// The order of the fields is the order in which they must be unmounted.
pub(super) struct Machine<'a> {
    layout: &'a Layout,
    filler: Option<File>,
    /// Children precede their parents.
    binds: Vec<Mount>,
    bays: BTreeMap<Slot, Bay>,
    /// The number of images so far, which names the next one.
    images: usize,
    _fstab: Mount,
    root: Mount,
}

/// The disks of one mount point.
struct Bay {
    /// The disk that belongs there.
    own: Disk,
    /// The backup disk whose turn it is not.
    resting: Option<Disk>,
    foreign: Option<Disk>,
    mounted: Mounted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mounted {
    Own,
    Foreign,
    Nothing,
}

impl<'a> Machine<'a> {
    pub(super) fn new(layout: &'a Layout, root: PathBuf) -> Self {
        let root = Mount::tmpfs(root, "mode=755");
        let fstab = root.path.join("fstab");
        fs::write(&fstab, "").unwrap();
        let mut machine = Self {
            layout,
            filler: None,
            binds: Vec::new(),
            bays: BTreeMap::new(),
            images: 0,
            _fstab: Mount::bind(&fstab, FSTAB.into()),
            root,
        };
        let mut entries = String::new();
        for &slot in &layout.slots {
            let own = Disk::create(machine.next_image());
            machine.bays.insert(slot, Bay { own, resting: None, foreign: None, mounted: Mounted::Own });
            let point = machine.root().join(REAL).join(machine.point(slot));
            entries += &format!("LABEL={slot:?} {} ext4 defaults,nofail 0 2\n", point.display());
        }
        if layout.has_fstab {
            fs::write(&fstab, entries).unwrap();
        }
        for slot in [Slot::Source, Slot::Destination] {
            create_directory(&machine.root().join(REAL).join(machine.point(slot)));
            create_directory(&machine.own_directory(slot));
        }
        for slot in [Slot::InnerSource, Slot::InnerDestination] {
            if slot.is_source() || layout.slots.contains(&slot) {
                create_directory(&machine.own_directory(slot.outer()).join(INNER));
            }
        }
        machine.mount_all();
        machine
    }

    pub(super) fn root(&self) -> &Path {
        &self.root.path
    }

    /// The source or the destination, relative to [`REAL`] or [`OTHER`].
    pub(super) fn operand(&self, slot: Slot) -> PathBuf {
        self.point(slot).join(self.below(slot))
    }

    /// The path of a file on the user's own disks of the source or the destination.
    pub(super) fn locate(&self, slot: Slot, name: &Path) -> PathBuf {
        match (name.strip_prefix(INNER), self.bays.get(&slot.inner())) {
            (Ok(rest), Some(bay)) => bay.own.path().join(rest),
            _ => self.own_directory(slot).join(name),
        }
    }

    pub(super) fn unmount(&mut self, slot: Slot) {
        self.bay(slot).mounted = Mounted::Nothing;
        self.mount_all();
    }

    /// Mounts a disk that has unrelated files in `directory` of the slot's tree.
    pub(super) fn swap(&mut self, slot: Slot, directory: &Path) {
        if self.bay(slot).foreign.is_none() {
            let disk = Disk::create(self.next_image());
            add_foreign_files(&disk.path().join(self.below(slot)).join(directory));
            self.bay(slot).foreign = Some(disk);
        }
        self.bay(slot).mounted = Mounted::Foreign;
        self.mount_all();
    }

    pub(super) fn rotate(&mut self) {
        let slot = Slot::Destination;
        let next = self.bay(slot).resting.take().unwrap_or_else(|| Disk::create(self.next_image()));
        create_directory(&next.path().join(self.below(slot)));
        let bay = self.bay(slot);
        bay.resting = Some(std::mem::replace(&mut bay.own, next));
        self.mount_all();
    }

    pub(super) fn migrate(&mut self, slot: Slot) {
        let disk = Disk::create(self.next_image());
        let copy =
            Command::new("cp").arg("-aT").args([self.bay(slot).own.path(), disk.path()]).output_in_time();
        assert!(copy.status.success(), "{copy:?}");
        self.bay(slot).own = disk;
        self.mount_all();
    }

    /// Gives the user's own disks other device numbers. A missing or foreign disk stays so.
    pub(super) fn reboot(&mut self) {
        self.filler = None;
        for &slot in &self.layout.slots {
            let image = self.next_image();
            let bay = self.bay(slot);
            bay.own = bay.own.reattached(image);
        }
        self.mount_all();
    }

    pub(super) fn fill_destination(&mut self, free_bytes: u64) {
        self.filler = None;
        self.filler = Some(self.bays[&Slot::Destination].own.fill(free_bytes));
    }

    /// Mounts the user's own disks, and frees their space.
    pub(super) fn repair(&mut self) {
        self.filler = None;
        if self.bays.values().any(|bay| bay.mounted != Mounted::Own) {
            self.bays.values_mut().for_each(|bay| bay.mounted = Mounted::Own);
            self.mount_all();
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.filler.is_some()
    }

    /// Names everything that is not in place.
    pub(super) fn faults(&self) -> Vec<String> {
        let describe = |(slot, bay): (&Slot, &Bay)| match bay.mounted {
            Mounted::Own => None,
            Mounted::Foreign => Some(format!("swapped {slot:?}")),
            Mounted::Nothing => Some(format!("unmounted {slot:?}")),
        };
        self.bays.iter().filter_map(describe).chain(self.is_full().then(|| "full disk".to_owned())).collect()
    }

    pub(super) fn state(&self) -> State {
        let mut state = State {
            source: self.own_tree(Slot::Source),
            destination: self.own_tree(Slot::Destination),
            other_copies: Vec::new(),
            unrelated: vec![read_tree(&self.root().join("other"))],
        };
        for (&slot, bay) in &self.bays {
            let read = |disk: &Disk| read_tree(&disk.path().join(self.below(slot)));
            state.other_copies.extend(bay.resting.iter().map(read));
            let Some(mut foreign) = bay.foreign.as_ref().map(read) else { continue };
            if slot.is_source() {
                state.unrelated.push(foreign);
                continue;
            }
            // A job may use any disk that is mounted at its destination, as long as it destroys nothing there.
            if bay.mounted == Mounted::Foreign {
                std::mem::swap(&mut state.destination, &mut foreign);
            }
            state.other_copies.push(foreign);
        }
        state
    }

    fn own_tree(&self, slot: Slot) -> Tree {
        let mut tree = read_tree(&self.own_directory(slot));
        if let Some(bay) = self.bays.get(&slot.inner()) {
            // The inner disk hides the files below its mount point.
            tree.retain(|name, _| !name.starts_with(INNER));
            let inner = read_tree(bay.own.path()).into_iter();
            tree.extend(inner.map(|(name, file)| (Path::new(INNER).join(name), file)));
        }
        tree
    }

    fn own_directory(&self, slot: Slot) -> PathBuf {
        match self.bays.get(&slot) {
            Some(bay) => bay.own.path().join(self.below(slot)),
            None => self.root().join(REAL).join(self.operand(slot)),
        }
    }

    fn mount_all(&mut self) {
        self.binds.clear();
        for (&slot, bay) in &self.bays {
            let disk = match bay.mounted {
                Mounted::Own => &bay.own,
                Mounted::Foreign => bay.foreign.as_ref().unwrap(),
                Mounted::Nothing => continue,
            };
            // An inner mount point exists only on the user's own outer disk.
            let outer = self.bays.get(&slot.outer()).filter(|_| slot != slot.outer());
            if outer.is_none_or(|outer| outer.mounted == Mounted::Own) {
                let point = self.root().join(REAL).join(self.point(slot));
                self.binds.insert(0, Mount::bind(disk.path(), point));
            }
        }
    }

    fn point(&self, slot: Slot) -> PathBuf {
        match slot {
            Slot::Source => "src".into(),
            Slot::Destination => "dst".into(),
            Slot::InnerSource | Slot::InnerDestination => self.operand(slot.outer()).join(INNER),
        }
    }

    /// The directory of a slot's disk that belongs to the job.
    fn below(&self, slot: Slot) -> &'static str {
        match slot {
            Slot::Source => self.layout.source,
            Slot::Destination => self.layout.destination,
            Slot::InnerSource | Slot::InnerDestination => "",
        }
    }

    fn bay(&mut self, slot: Slot) -> &mut Bay {
        self.bays.get_mut(&slot).unwrap()
    }

    fn next_image(&mut self) -> PathBuf {
        self.images += 1;
        self.root().join(format!("disk{}.img", self.images))
    }
}

impl Slot {
    pub(super) fn is_source(self) -> bool {
        matches!(self, Self::Source | Self::InnerSource)
    }

    fn outer(self) -> Self {
        if self.is_source() { Self::Source } else { Self::Destination }
    }

    fn inner(self) -> Self {
        if self.is_source() { Self::InnerSource } else { Self::InnerDestination }
    }
}

/// Creates a directory and its missing parents for the unprivileged user.
pub(super) fn create_directory(path: &Path) {
    if !path.exists() {
        create_directory(path.parent().unwrap());
        fs::create_dir(path).unwrap();
        chown(path, Some(NOBODY.0), Some(NOBODY.1)).unwrap();
    }
}
