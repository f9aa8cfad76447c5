//! Reads everything that an entry's record in a pack needs. This runs on the threads of a window, so it uses nothing
//! that depends on earlier entries.
mod file;
mod inline;
mod volume;

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_abi::wire::{EntryExtension, EntryKind, ErrorCode, Node, NodeKind, SkipReason, TEXT_BYTES_MAX};
use dwcp_outcome::CauseKind;
use dwcp_sys::arena::Arena;
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstat, fstatat, major, minor};

use super::directory::Directory;
use super::entry::{
    Body, Entry, Examined, Name, Origin, Records, Subject, changed_error, check_path, read_error,
};
use super::similar::SimilarityIndex;
use super::source_file;
use crate::error::EntryError;
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::owners::{OwnerNames, acl_accounts};
use crate::metadata::xattr::AttributeReader;
use crate::metadata::{fake_super, kind_of};
use crate::own_files::OwnFiles;
use crate::paths::temp_name::split;
use crate::plan::ScanPlan;
use crate::policies::{RecordPolicy, ScanPolicies};

/// The settings of a job. Each batch has a copy, so a change applies only to later batches.
#[derive(Debug, Clone)]
pub(super) struct Examiner {
    pub(super) plan: ScanPolicies,
    /// The sizes of the files that are sent.
    pub(super) sizes: RangeInclusive<u64>,
    pub(super) inline_bytes_max: u64,
    /// A dry run need not find out whether small files are readable.
    pub(super) defers_opening: bool,
    /// No source is in an export, whose device nodes must not give a peer access to a disk.
    pub(super) may_read_volumes: bool,
    /// See [`super::scanner::Scanner::for_transfer`].
    pub(super) is_for_transfer: bool,
    /// Small files are offered as copies of those that the job has sent.
    pub(super) finds_duplicates: bool,
    /// Large files are offered too.
    pub(super) offers_large: bool,
    /// The files sent to this receiver before, for finding similar ones.
    pub(super) sent: Option<Arc<dyn SimilarityIndex>>,
    pub(super) attributes: AttributeReader,
    pub(super) own_files: OwnFiles,
    owners: Arc<Mutex<OwnerNames>>,
    #[cfg(test)]
    pub(super) settle: Option<Settle>,
}

/// Called between the stat and the read of a file.
#[cfg(test)]
#[derive(Clone)]
pub(super) struct Settle(pub(super) Arc<dyn Fn() + Send + Sync>);

#[cfg(test)]
impl std::fmt::Debug for Settle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Settle")
    }
}

impl Examiner {
    pub(super) fn new(plan: &ScanPlan, attributes: AttributeReader, inline_bytes_max: u64) -> Self {
        Self {
            plan: plan.policies,
            sizes: plan.sizes.clone(),
            inline_bytes_max,
            defers_opening: false,
            may_read_volumes: false,
            is_for_transfer: false,
            finds_duplicates: false,
            offers_large: false,
            sent: None,
            attributes,
            own_files: OwnFiles::default(),
            owners: Arc::default(),
            #[cfg(test)]
            settle: None,
        }
    }

    /// Stores the result in the entry, unless the entry has one. A small file is read into `arena`.
    pub(super) fn examine(&self, entry: &mut Entry, arena: &mut Arena) {
        if entry.is_examined() {
            return;
        }
        if let Subject::Name(name) = &mut entry.subject {
            name.examined = Some(self.examine_name(&entry.path, name, arena));
        } else if let Subject::Directory(entered) = &mut entry.subject {
            entered.records = Some(self.records(&entered.directory, &entry.path, &entered.stat));
        }
    }

    fn examine_name(&self, path: &[u8], name: &Name, arena: &mut Arena) -> Result<Examined, EntryError> {
        check_path(path)?;
        let parent = name.holder.open().map_err(|errno| EntryError::system(errno, "read it", path))?;
        let leaf = name.followed.as_deref().unwrap_or_else(|| split(path).1);
        let examined = Examination { examiner: self, name, path, parent, leaf }.run(arena)?;
        // The walk knows only the names of own files. This is the status of the file that would be sent.
        if self.own_files.contains(&examined.stat) {
            return Ok(without_records(examined.stat, Body::OwnFile));
        }
        Ok(examined)
    }

    /// Whether a name need not be opened if it is a small file: its content is not sent yet, and no option adds to its
    /// entry.
    pub(super) fn needs_only_status(&self, name: &Name) -> bool {
        let is_deferred = if self.plan.content.only_announces {
            self.defers_opening
        } else {
            self.is_for_transfer && name.offered_bytes_min <= self.inline_bytes_max
        };
        let ScanPolicies { records, content, .. } = self.plan;
        let needs_file = records.access_times
            || records.reads_fake_status
            || content.makes_holes
            || content.removes_sources;
        is_deferred
            && matches!(name.origin, Origin::Walk)
            && !self.attributes.any()
            && !self.plan.content.attaches_digests
            && !needs_file
    }

    /// Whether a file is offered instead of sent.
    pub(super) fn offers(&self, name: &Name, stat: &FileStat) -> bool {
        let size = stat.st_size.unsigned_abs();
        // A further offer would need a digest, as would one of a file with hard links.
        let takes_large = self.offers_large && name.offer().is_none() && !self.is_linked(stat);
        self.is_for_transfer
            && size >= name.offered_bytes_min
            && (size <= self.inline_bytes_max || takes_large)
    }

    /// Whether the job preserves the further names of this file.
    pub(super) fn is_linked(&self, stat: &FileStat) -> bool {
        stat.st_nlink > 1 && self.plan.records.hard_links
    }

    /// The owner names and extended attributes of an open file or directory.
    fn records(&self, file: impl AsFd, path: &[u8], stat: &FileStat) -> Records {
        self.complete_records(ExtraList::default(), path, stat, |list| {
            self.attributes.read(file, path, stat.st_mode, list)
        })
    }

    /// Appends the owner names, the attributes, and the names of the accounts in the ACLs among those.
    fn complete_records(
        &self,
        mut list: ExtraList,
        path: &[u8],
        stat: &FileStat,
        read_attributes: impl FnOnce(&mut ExtraList) -> Result<(), EntryError>,
    ) -> Records {
        self.push_owners(stat, &mut list);
        let length = list.len();
        let mut error = read_attributes(&mut list).err();
        let maps_acls = self.plan.records.acl_names;
        if maps_acls
            && acl_accounts(list.as_bytes()).next().is_some()
            && !self.owners().push_for_acls(&mut list)
        {
            // Without its names, an ACL could grant access to other accounts.
            list.truncate(length);
            error = Some(AttributeReader::too_large(path));
        }
        Records { list, error: error.map(Box::new) }
    }

    pub(super) fn owners(&self) -> MutexGuard<'_, OwnerNames> {
        self.owners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push_owners(&self, stat: &FileStat, list: &mut ExtraList) {
        // Root's name is never sent, so its files need no lock.
        if stat.st_uid != 0 || stat.st_gid != 0 {
            self.owners().push(stat, self.plan.records, list);
        }
    }

    fn settle(&self) {
        #[cfg(test)]
        if let Some(Settle(settle)) = &self.settle {
            settle();
        }
    }
}

/// The examination of one name.
struct Examination<'a> {
    examiner: &'a Examiner,
    name: &'a Name,
    path: &'a [u8],
    parent: &'a Directory,
    leaf: &'a [u8],
}

impl Examination<'_> {
    fn run(&self, arena: &mut Arena) -> Result<Examined, EntryError> {
        match self.name.kind {
            Some(Type::Symlink | Type::BlockDevice) if self.is_volume() => self.volume(),
            Some(Type::File | Type::Directory) if self.examiner.plan.walk.only_shows => {
                Ok(without_records(self.stat()?, Body::Shown))
            }
            Some(Type::Symlink) => self.link(self.stat()?),
            Some(Type::File | Type::Directory) => self.by_status().map_or_else(|| self.by_opening(arena), Ok),
            Some(Type::Fifo | Type::CharacterDevice | Type::BlockDevice | Type::Socket) | None => {
                self.special(self.stat()?)
            }
        }
    }

    fn by_opening(&self, arena: &mut Arena) -> Result<Examined, EntryError> {
        let file = match source_file::open(self.parent, self.leaf) {
            Ok(file) => file,
            // Another type has taken the name since it was listed.
            Err(Errno::ELOOP) => return self.link(self.stat_again()?),
            Err(Errno::ENXIO) => return Err(self.unsent_type()),
            Err(errno) => return Err(self.error(errno)),
        };
        let real = fstat(&file).map_err(|errno| self.error(errno))?;
        match kind_of(&real) {
            Some(Type::File) => {}
            Some(Type::Directory) => return Err(self.changed()),
            _ => return Err(self.unsent_type()),
        }
        let stat = original_status(self.examiner.plan.records, &file, real, self.path)?;
        match kind_of(&stat) {
            Some(Type::File) => self.file(file, stat, arena),
            Some(Type::Symlink) => self.link(stat),
            _ => self.special(stat),
        }
    }

    fn link(&self, stat: FileStat) -> Result<Examined, EntryError> {
        if self.examiner.plan.walk.skips_links {
            return Ok(without_records(stat, Body::Skipped(SkipReason::NotRegular)));
        }
        let target = fake_super::link_target(self.parent, self.leaf).map_err(|errno| self.error(errno))?;
        if target.len() > TEXT_BYTES_MAX {
            let text = format!("the symbolic link's target exceeds the limit of {TEXT_BYTES_MAX} bytes");
            return Err(EntryError::new(ErrorCode::Io, self.path, &text));
        }
        Ok(self.node(stat, ExtraList::default(), Body::Node(EntryKind::Symlink, target.into_vec())))
    }

    /// Examines a pipe, socket or device node without opening it.
    fn special(&self, stat: FileStat) -> Result<Examined, EntryError> {
        let kind = match kind_of(&stat) {
            Some(Type::Fifo) => NodeKind::Fifo,
            Some(Type::Socket) => NodeKind::Socket,
            Some(Type::CharacterDevice) => NodeKind::Character,
            Some(Type::BlockDevice) => NodeKind::Block,
            Some(Type::Directory | Type::File | Type::Symlink) | None => return Err(self.unsent_type()),
        };
        let (wanted, major, minor) = match kind {
            NodeKind::Fifo | NodeKind::Socket => (self.examiner.plan.records.specials, 0, 0),
            NodeKind::Character | NodeKind::Block => {
                // Linux device numbers have 12 and 20 bits (makedev(3)).
                (self.examiner.plan.records.devices, major(stat.st_rdev) as u32, minor(stat.st_rdev) as u32)
            }
        };
        if !wanted && self.examiner.plan.walk.skips_silently {
            return Ok(without_records(stat, Body::Skipped(SkipReason::NotRegular)));
        }
        if !wanted {
            return Err(self.unsent_type());
        }
        let mut list = ExtraList::default();
        list.push(&EntryExtension::Node(Node { kind, major, minor }));
        Ok(self.node(stat, list, Body::Node(EntryKind::Special, Vec::new())))
    }

    fn node(&self, stat: FileStat, list: ExtraList, body: Body) -> Examined {
        let records = self.examiner.complete_records(list, self.path, &stat, |list| {
            self.examiner.attributes.read_node(self.parent, self.leaf, self.path, stat.st_mode, list)
        });
        Examined { stat, records, body }
    }

    fn stat(&self) -> Result<FileStat, EntryError> {
        self.name.stat.as_deref().map_or_else(|| self.stat_again(), |stat| Ok(*stat))
    }

    fn stat_again(&self) -> Result<FileStat, EntryError> {
        fstatat(self.parent, self.leaf, AtFlags::AT_SYMLINK_NOFOLLOW).map_err(|errno| self.error(errno))
    }

    fn error(&self, errno: Errno) -> EntryError {
        read_error(errno, self.path, self.name.source())
    }

    fn changed(&self) -> EntryError {
        changed_error(self.path)
    }

    fn unsent_type(&self) -> EntryError {
        let text = "not a regular file, directory or symbolic link; it is left out unless --specials or --devices \
            is given";
        EntryError::new(CauseKind::SpecialFile, self.path, text)
    }
}

/// The status that a file or directory stands for with `--fake-super`, and otherwise its real one.
pub(super) fn original_status(
    records: RecordPolicy,
    file: impl AsFd,
    real: FileStat,
    path: &[u8],
) -> Result<FileStat, EntryError> {
    if !records.reads_fake_status {
        return Ok(real);
    }
    fake_super::status_of(file, real).map_err(|errno| match errno {
        Errno::EBADMSG => EntryError::new(
            ErrorCode::Io,
            path,
            "its attribute user.rsync.%stat is invalid; correct or remove it with setfattr",
        ),
        errno => read_error(errno, path, None),
    })
}

fn without_records(stat: FileStat, body: Body) -> Examined {
    Examined { stat, records: Records::default(), body }
}
