//! What a receiver takes over, and its bounds.
use std::time::SystemTime;

use dwcp_abi::wire::TreeOptions;

use super::digest::Proof;

/// What a receiver takes over, and its bounds.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// A regular file that has the size and time of an entry already stays, with the entry's mode.
    pub skip_unchanged: bool,
    /// A regular file that has the content of an entry already stays, with the entry's time and mode.
    pub checksum: bool,
    /// Nothing is changed; what would be is counted and named.
    pub dry_run: bool,
    /// The peer may write here and not read: it does not hear what others have put there.
    pub write_only: bool,
    /// What the source does not have is deleted in the directories that it has sent, once everything else is there.
    pub delete: bool,
    /// If more entries than this would be deleted, none is.
    pub max_delete: Option<u64>,
    /// Replaced and deleted entries are kept; [`super::Receiver::backing_up`] sets this.
    pub backs_up: bool,
    /// What tells that a pack or an object is what was read.
    pub proof: Proof,
    /// What the sender may send differences to is looked for.
    pub baselines: bool,
    /// Of small files that are wanted, the sender hears what their former versions consist of, and may send
    /// differences; not of those that have changed since `placed_since`, and only where files are compared at all.
    pub patches: bool,
    /// A regular file that has the size and time of an entry stays, too, if it was put in place after this time, in
    /// seconds and nanoseconds since 1970: a former attempt of the job has put it there.
    pub placed_since: Option<(i64, i64)>,
    /// Partial files of other jobs that were last changed before this time are removed where they are met.
    pub abandoned_before: Option<SystemTime>,
    /// Set-user-ID and set-group-ID bits are taken over.
    pub special_bits: bool,
    /// The owner is taken over where that is permitted.
    pub owner: bool,
    /// The group is.
    pub group: bool,
    /// A destination that was there becomes what the folder is whose contents come.
    pub follows_folder: bool,
    /// Hard links are made.
    pub hard_links: bool,
    /// Extended attributes of users are taken over.
    pub xattrs: bool,
    /// Access control lists are.
    pub acls: bool,
    /// Devices are made.
    pub devices: bool,
    /// Named pipes and sockets are made.
    pub specials: bool,
    /// It is no tree: parts of one file come.
    pub stream: bool,
    /// Objects open at once; more are refused.
    pub objects_max: usize,
    /// Directories kept open.
    pub directories_max: usize,
    /// Bytes of memory for directories' final metadata. What is beyond waits in a file.
    pub finals_memory_max: u32,
    /// Names that can be told from those to delete; with more, nothing is deleted.
    pub names_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            skip_unchanged: false,
            checksum: false,
            dry_run: false,
            write_only: false,
            delete: false,
            max_delete: None,
            backs_up: false,
            proof: Proof::Blake3,
            baselines: false,
            patches: false,
            placed_since: None,
            abandoned_before: None,
            special_bits: false,
            owner: false,
            group: false,
            follows_folder: false,
            hard_links: false,
            xattrs: false,
            acls: false,
            devices: false,
            specials: false,
            stream: false,
            objects_max: 256,
            directories_max: 32,
            finals_memory_max: 64 << 20,
            names_max: 8 << 20,
        }
    }
}

impl Options {
    /// What a job asks for.
    #[must_use]
    pub fn of(tree: TreeOptions) -> Self {
        Self {
            // Whoever wants contents compared does not trust times.
            skip_unchanged: tree.has(TreeOptions::SKIP_UNCHANGED) && !tree.has(TreeOptions::CHECKSUM),
            checksum: tree.has(TreeOptions::CHECKSUM),
            proof: Proof::of(tree),
            dry_run: tree.has(TreeOptions::DRY_RUN),
            delete: tree.has(TreeOptions::DELETE),
            // With another owner they would let a program run as somebody whom nobody meant.
            special_bits: tree.has(TreeOptions::OWNER),
            owner: tree.has(TreeOptions::OWNER),
            group: tree.has(TreeOptions::GROUP),
            // Whoever wants both (`--archive`) wants the same tree, and not its parts in another one.
            follows_folder: tree.has(TreeOptions::OWNER.with(TreeOptions::GROUP, true)),
            hard_links: tree.has(TreeOptions::HARD_LINKS),
            xattrs: tree.has(TreeOptions::XATTRS),
            acls: tree.has(TreeOptions::ACLS),
            devices: tree.has(TreeOptions::DEVICES),
            specials: tree.has(TreeOptions::SPECIALS),
            stream: tree.has(TreeOptions::STREAM),
            ..Self::default()
        }
    }

    /// Without what a peer may only decide in a privileged export.
    #[must_use]
    pub fn unprivileged(self) -> Self {
        Self { special_bits: false, owner: false, group: false, devices: false, ..self }
    }

    /// Without what would tell a peer that may only write what is there: which files it need not send, what is in them,
    /// and what a rehearsal would delete.
    pub(super) fn unseeing(self) -> Self {
        let delete = self.delete && !self.dry_run;
        Self { skip_unchanged: false, checksum: false, patches: false, delete, ..self }
    }

    /// Whether the sender may send differences of small files. A job that compares nothing has no reason to ask what is
    /// in them.
    pub(super) fn takes_patches(&self) -> bool {
        self.patches && (self.skip_unchanged || self.checksum)
    }

    /// Whether [`Options::unprivileged`] takes anything away.
    #[must_use]
    pub fn needs_privilege(&self) -> bool {
        self.special_bits || self.owner || self.group || self.devices
    }
}
