//! What would become of an entry, found out without touching anything.
use super::directories::{Directories, Making};
use super::existing::is_there;
use super::failure::Problem;
use super::links::is_same;
use super::metadata::Policy;
use super::name::split;
use super::place::Target;
use super::replacing::Replacing;
use super::sent::SentAs;
use super::special;
use dwcp_abi::wire::{Change, Code, Entry, EntryKind};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, readlinkat};
use nix::sys::stat::{FileStat, SFlag, fstatat};
use std::os::unix::ffi::OsStrExt;

/// The change that an entry would be; none where all is so already. The target is none where the destination is not there.
pub(super) fn rehearse(
    replacing: &mut Replacing<'_>,
    target: Option<&Target<'_>>,
    entry: &Entry<'_>,
    policy: Policy,
) -> Result<Option<Change>, Problem> {
    let Some(target) = target else { return Ok(Some(Change::Created)) };
    if target.path.is_empty() {
        return Ok(None);
    }
    let (parent, leaf) = split(target.path);
    // In a directory that its owner may not enter. The job gives itself the right to, and sends the files again.
    let unseen = (entry.header.kind != EntryKind::Directory).then_some(Change::Replaced);
    let parent = match replacing.directories.open(&target.root, parent, Making::Refuse) {
        Err(problem) if problem.code == Code::NotFound => return Ok(Some(Change::Created)),
        Err(problem) if problem.code == Code::Forbidden => return Ok(unseen),
        other => other?,
    };
    let stat = match fstatat(&*parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW) {
        Err(Errno::ENOENT) => return Ok(Some(Change::Created)),
        Err(Errno::EACCES) => return Ok(unseen),
        other => other.map_err(|errno| Problem::system(errno, "look at what is there", entry.name))?,
    };
    let is_directory = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits();
    if is_directory != (entry.header.kind == EntryKind::Directory) {
        if is_directory {
            replacing.rehearse(&parent, leaf, target.path)?;
        }
        return Ok(Some(Change::Replaced));
    }
    let is_same = match entry.header.kind {
        EntryKind::Directory | EntryKind::DirectoryFinal | EntryKind::Failed | EntryKind::StreamEnd => true,
        EntryKind::Symlink => {
            readlinkat(&*parent, leaf).is_ok_and(|target| target.as_bytes() == entry.content)
        }
        EntryKind::Special => special::node(entry.extra).is_some_and(|node| special::is_there(&stat, node)),
        EntryKind::HardLink => {
            !replacing.sent.may_have(entry.content, SentAs::Replacement)
                && is_linked(replacing.directories, target, &stat, entry.content)
        }
        EntryKind::InlineFile | EntryKind::Patched | EntryKind::Object | EntryKind::Offered => {
            is_there(replacing.options, &parent, leaf, entry).is_some()
        }
    };
    // What a directory becomes its closing entry tells, and of a further name the first one's does.
    let tells_all = !matches!(entry.header.kind, EntryKind::Directory | EntryKind::HardLink);
    Ok(match is_same {
        false => Some(Change::Replaced),
        true => (tells_all && policy.would_change(&parent.as_stored(&entry.header, &stat), &stat))
            .then_some(Change::Metadata),
    })
}

/// Whether what stands under a name is the file that it is to be another name of.
fn is_linked(directories: &mut Directories, target: &Target<'_>, stat: &FileStat, to: &[u8]) -> bool {
    let (parent, leaf) = split(to);
    let parent = directories.open(&target.root, parent, Making::Refuse);
    parent.is_ok_and(|parent| {
        fstatat(&*parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok_and(|found| is_same(&found, stat))
    })
}
