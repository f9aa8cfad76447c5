//! `--link-dest`, `--compare-dest` and `--copy-dest`: finds an entry's *basis*, which is the entry of the same name in
//! another directory at the receiver. [`super::from_basis`] decides what is done with it.
use std::fmt::Debug;
use std::sync::{Arc, LazyLock};

use dwcp_abi::wire::{Entry, EntryKind, ItemChange, ItemKind};
use dwcp_outcome::{CauseKind, Notes};
use nix::fcntl::AtFlags;
use nix::unistd::{geteuid, linkat};

use super::itemize::{differences, is_file, item_kind, kind_of_stat};
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::files::remove;
use crate::destination::target::{Destination, IsOnlyEntry, Root};
use crate::error::TreeError;
use crate::metadata::mode;
use crate::own_files::Reserved;
use crate::paths::regular::{is_regular, is_same};
use crate::paths::temp_name::{NameBuffer, split};
use crate::receive::compare::quick_check::{Examined, find_examined, with_equal_time};
use crate::receive::context::Context;
use crate::receive::tree::Existing;
use crate::receive::write::staged::{JobSettings, NewEntry};
use crate::receive::write::unwritten::NewKind;
use crate::receive::write::writer::Writer;
use crate::volume_index::VolumeIndex;

/// The directories of the option.
#[derive(Debug, Default)]
pub(crate) struct LinkDest {
    pub(crate) trees: Vec<BasisTree>,
    /// The device of the latest basis that could be linked, and the file system of its link.
    linkable: Option<(u64, VolumeIndex)>,
}

/// One directory, with a cache of its open subdirectories.
#[derive(Debug)]
pub(crate) struct BasisTree {
    pub(crate) root: Arc<Directory>,
    pub(crate) directories: Directories,
    /// What it has under the name of the entry that is being processed.
    pub(crate) examined: Option<Examined>,
}

/// The entry of the same name and kind in one of the directories.
#[derive(Debug)]
pub(super) struct Basis {
    pub(super) entry: Existing,
    pub(super) has_content: bool,
    /// It has the same content and metadata, and is not a directory.
    pub(super) is_identical: bool,
}

impl LinkDest {
    /// A missing directory is not an error, because the first of a series of snapshots has no predecessor.
    pub(crate) fn open(roots: Vec<Root>, option: &str, notes: &mut Notes) -> Result<Self, TreeError> {
        let mut trees = Vec::new();
        for root in roots {
            let mut directories = Directories::new(DIRECTORIES_MAX);
            // No probe may write there.
            directories.volumes.is_dry_run = true;
            match Destination::find(root, &mut directories)?.opened() {
                Some(root) => trees.push(BasisTree { root: Arc::clone(root), directories, examined: None }),
                None => {
                    notes.add(CauseKind::MissingBasis, &format!("a directory of {option} does not exist"))
                }
            }
        }
        Ok(Self { trees, linkable: None })
    }

    /// The first regular file with this path, and the index of its directory.
    pub(super) fn first_file(&mut self, path: &[u8]) -> Option<(usize, Existing)> {
        (0..self.trees.len())
            .find_map(|tree| Some((tree, self.look_up(tree, path).filter(|found| is_regular(&found.stat))?)))
    }

    pub(super) fn look_up(&mut self, tree: usize, path: &[u8]) -> Option<Existing> {
        self.trees[tree].look_up(path, None)
    }
}

impl BasisTree {
    fn look_up(&mut self, path: &[u8], examined: Option<&Examined>) -> Option<Existing> {
        let path = if path.is_empty() { b"." } else { path };
        let parent = self.directories.open(&self.root, split(path).0, MkdirPolicy::Refuse).ok()?;
        let found = Existing::find(parent, path, examined).ok()?;
        let own_files = &self.directories.volumes.own_files;
        let is_own = own_files.contains(&found.stat)
            || own_files.reserves(&*found.parent, found.leaf()) == Some(Reserved::Own);
        (!is_own).then_some(found)
    }
}

/// The best match for an entry: the first identical one, else the first with its content, else the first.
pub(super) fn find_basis(cx: &mut Context, entry: &Entry<'_>) -> Option<Basis> {
    let is_node = matches!(entry.header.kind, EntryKind::Symlink | EntryKind::Special);
    let mut best: Option<Basis> = None;
    for tree in 0..cx.bases.trees.len() {
        let tree = &mut cx.bases.trees[tree];
        let examined = tree.examined.take();
        let found = tree.look_up(entry.name, examined.as_ref()).map(|found| cx.apparent(found));
        let Some(found) = found.filter(|found| kind_of_stat(&found.stat) == item_kind(entry)) else {
            continue;
        };
        let header = if is_file(entry) { with_equal_time(&cx.plan, &found, entry) } else { entry.header };
        let entry = &Entry { header, ..*entry };
        let differences = differences(cx, entry, &found);
        let has_content = match is_file(entry) {
            true => has_content(cx, entry, &found),
            false => differences & ItemChange::Content.bit() == 0,
        };
        let basis = Basis {
            entry: found,
            has_content,
            is_identical: (is_file(entry) || is_node) && has_content && differences == 0,
        };
        if basis.is_identical {
            return Some(basis);
        }
        if best.as_ref().is_none_or(|best| has_content && !best.has_content) {
            best = Some(basis);
        }
    }
    best
}

fn has_content(cx: &Context, entry: &Entry<'_>, found: &Existing) -> bool {
    let mut plan = cx.plan;
    plan.quick_check.placed_since = None;
    entry.header.kind != EntryKind::Patched
        && find_examined(&plan, Some(&found.as_examined()), &found.parent, found.leaf(), entry).is_some()
}

/// Makes the entry a link to its basis. Returns false if that fails, so that the file is transferred instead.
pub(super) fn link_to_basis(
    cx: &mut Context,
    writer: &mut Writer,
    entry: &Entry<'_>,
    sole: IsOnlyEntry,
    basis: &Basis,
    existing: Option<&Existing>,
) -> Result<bool, TreeError> {
    if writer.is_open(entry) {
        return Ok(false);
    }
    if let Some(old) =
        existing.filter(|old| cx.plan.is_dry_run() && kind_of_stat(&old.stat) == ItemKind::Directory)
    {
        // This lists what a real run deletes to make room for the link.
        return Ok(writer.placer.replacing(cx).dry_run(&old.parent, old.leaf(), &old.path).is_ok());
    }
    if cx.plan.is_dry_run() || existing.is_some_and(|existing| is_same(&existing.stat, &basis.entry.stat)) {
        return Ok(true);
    }
    let target = cx.tree.destination.target(&mut cx.tree.directories, entry.name, sole)?;
    let path = target.path.to_vec();
    let (parent, leaf) = split(&path);
    let Ok(parent) = cx.tree.directories.open(&target.root, parent, MkdirPolicy::Create(mode(0o700))) else {
        return Ok(false);
    };
    let stat = &basis.entry.stat;
    let devices = Some((stat.st_dev, parent.volume));
    // A link that is very likely to succeed is made in the background. Any other may need the sender's content.
    let is_likely = cx.bases.linkable == devices
        && is_regular(stat)
        && stat.st_nlink < LINKS_OF_ANY_FILE_SYSTEM
        && (stat.st_uid == *USER || *USER == 0);
    if is_likely && existing.is_none() && sole == IsOnlyEntry::No {
        let kind = NewKind::Link(Arc::clone(&basis.entry.parent), Box::new(*stat));
        let job = JobSettings {
            names: &mut cx.names,
            plan: &cx.plan,
            policy: cx.policy,
            attributes: &cx.attributes,
            volumes: &cx.tree.directories.volumes,
        };
        return Ok(writer.staged.push(NewEntry { directory: parent, leaf, entry, kind }, job).is_ok());
    }
    let (number, mut space) = (cx.names.take_number(), NameBuffer::new());
    let temporary = cx.names.inline(number, &mut space);
    remove(&parent, temporary);
    let is_linked = linkat(&*basis.entry.parent, basis.entry.leaf(), &*parent, temporary, AtFlags::empty())
        .is_ok()
        && writer.placer.replacing(cx).rename(&parent, temporary, leaf, entry.name).is_ok();
    if is_linked {
        cx.bases.linkable = devices;
    } else {
        remove(&parent, temporary);
    }
    cx.tree.directories.volumes.mark(&parent);
    Ok(is_linked)
}

/// With `fs.protected_hardlinks`, only root may link the files of other users.
static USER: LazyLock<u32> = LazyLock::new(|| geteuid().as_raw());
/// NTFS has the lowest limit on the names of a file.
const LINKS_OF_ANY_FILE_SYSTEM: nix::libc::nlink_t = 1000;
/// The number of subdirectories that stay open in each directory.
const DIRECTORIES_MAX: usize = 4;
