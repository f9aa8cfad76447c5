//! The receiver's options and limits.
use std::time::SystemTime;

use dwcp_abi::wire::TreeOptions;

use super::digest::DigestKind;

/// The receiver's options and limits.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Keep an existing regular file that has the entry's size and mtime, and update its mode.
    pub skip_unchanged: bool,
    /// Keep an existing regular file that has the entry's content, and update its mtime and mode.
    pub checksum: bool,
    /// With `skip_unchanged`: keep a file whose size matches, and update its mtime too.
    pub size_only: bool,
    /// As in rsync, a file whose content matches gets its mtime in place even if it has other names.
    pub sets_shared_times: bool,
    /// Files get the sender's mtime.
    pub sets_times: bool,
    /// A directory replaces a file or link that has its name.
    pub replaces_other_types: bool,
    /// Existing files are written in place.
    pub overwrites: bool,
    /// A job that writes in place may write to a block device.
    pub may_write_volumes: bool,
    /// Any entry is written to the block device that has its name, and no device is replaced.
    pub writes_devices: bool,
    /// Change nothing; only count and list the changes.
    pub dry_run: bool,
    /// The peer may write but not read, so it must learn nothing about existing files.
    pub write_only: bool,
    /// Delete entries that the source does not have from the directories that it sent, after everything else has
    /// arrived.
    pub delete: bool,
    /// Delete nothing in file systems that are mounted inside the directories that the user has named.
    pub one_file_system: bool,
    /// Replace non-empty directories even without `delete`.
    pub force: bool,
    /// Delete even if entries have failed.
    pub ignores_errors: bool,
    /// Give entries their final names only when all of them have arrived.
    pub delays_updates: bool,
    /// Give entries their final names in the order in which the sender has listed them.
    pub keeps_order: bool,
    /// The deletion also empties directories whose names belong to other types at the source.
    pub makes_room: bool,
    /// An object may wait for space; the caller then opens it with [`super::Receiver::stage_postponed`].
    pub postpones_objects: bool,
    /// The deletion removes this user's temporary files of ended jobs if they are older than this.
    pub superseded_before: Option<SystemTime>,
    /// If more entries than this would be deleted, none is.
    pub max_delete: Option<u64>,
    /// Replaced and deleted entries are kept; [`super::Receiver::backing_up`] sets this.
    pub backs_up: bool,
    /// The digest that verifies packs and objects.
    pub digest_kind: DigestKind,
    /// Look for baselines that the sender can use for deltas.
    pub baselines: bool,
    /// Send signatures of the old versions of requested small files, so that the sender can send deltas. This applies
    /// only if files are compared at all, and not to files that have changed since `placed_since`.
    pub patches: bool,
    /// Also keep a regular file with the entry's size and mtime if it was put in place after this time (seconds and
    /// nanoseconds since 1970), because an earlier attempt of the job wrote it.
    pub placed_since: Option<(i64, i64)>,
    /// Partial files of other jobs that were last changed before this time are removed when they are found.
    pub abandoned_before: Option<SystemTime>,
    /// Preserve set-user-ID and set-group-ID bits.
    pub special_bits: bool,
    /// `--chmod` may give files those bits.
    pub grants_special_bits: bool,
    /// The sender attaches no names of users and groups.
    pub numeric_ids: bool,
    /// Preserve the owner if that is permitted.
    pub owner: bool,
    /// Try to set owners and to create devices even without the capabilities, as `--super` asks.
    pub assumes_privilege: bool,
    /// Store privileged metadata in the attributes of `--fake-super`. This needs [`super::Receiver::with_sync`].
    pub fakes_privilege: bool,
    /// Preserve the group if that is permitted.
    pub group: bool,
    /// Give an existing destination the metadata of the directory whose contents are sent.
    pub preserves_root_metadata: bool,
    /// Preserve hard links.
    pub hard_links: bool,
    /// Preserve `user.*` extended attributes.
    pub xattrs: bool,
    /// Preserve ACLs.
    pub acls: bool,
    /// Create device nodes.
    pub devices: bool,
    /// Create named pipes and sockets.
    pub specials: bool,
    /// The job is a stream: parts of one file instead of a tree.
    pub stream: bool,
    /// The caller verifies content and tracks which ranges it has written, as an order's receiver does. Partial files
    /// then have no resume map and stay until the job is abandoned. An existing file is kept only for an offered entry
    /// with its size and mtime.
    pub caller_verifies: bool,
    /// The limit on open objects; further ones are refused.
    pub objects_max: usize,
    /// The number of directories that are kept open.
    pub directories_max: usize,
    /// Bytes of memory for directories' final metadata. The rest spills to a file.
    pub dir_metadata_memory_max: u32,
    /// The number of received names that are held in memory. The others spill to a file.
    pub names_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            skip_unchanged: false,
            checksum: false,
            size_only: false,
            sets_shared_times: false,
            sets_times: true,
            replaces_other_types: true,
            overwrites: false,
            may_write_volumes: true,
            writes_devices: false,
            dry_run: false,
            write_only: false,
            delete: false,
            one_file_system: false,
            force: false,
            ignores_errors: false,
            delays_updates: false,
            makes_room: false,
            keeps_order: false,
            postpones_objects: false,
            superseded_before: None,
            max_delete: None,
            backs_up: false,
            digest_kind: DigestKind::Blake3,
            baselines: false,
            patches: false,
            placed_since: None,
            abandoned_before: None,
            special_bits: false,
            grants_special_bits: true,
            numeric_ids: false,
            assumes_privilege: false,
            fakes_privilege: false,
            owner: false,
            group: false,
            preserves_root_metadata: false,
            hard_links: false,
            xattrs: false,
            acls: false,
            devices: false,
            specials: false,
            stream: false,
            caller_verifies: false,
            objects_max: 256,
            directories_max: 32,
            dir_metadata_memory_max: 16 << 20,
            names_max: 1 << 19,
        }
    }
}

impl Options {
    /// The options that a job requests.
    #[must_use]
    pub fn of(tree: TreeOptions) -> Self {
        Self {
            // `--checksum` means that timestamps are not trusted.
            skip_unchanged: tree.has(TreeOptions::SKIP_UNCHANGED) && !tree.has(TreeOptions::CHECKSUM),
            checksum: tree.has(TreeOptions::CHECKSUM),
            digest_kind: DigestKind::of(tree),
            dry_run: tree.has(TreeOptions::DRY_RUN),
            delete: tree.has(TreeOptions::DELETE),
            makes_room: tree.has(TreeOptions::MAKE_ROOM),
            keeps_order: tree.has(TreeOptions::IN_ORDER) && !tree.has(TreeOptions::DRY_RUN),
            one_file_system: tree.has(TreeOptions::ONE_FILE_SYSTEM),
            // Under a different owner, set-ID bits would run a program as an unintended user.
            special_bits: tree.has(TreeOptions::OWNER),
            owner: tree.has(TreeOptions::OWNER),
            group: tree.has(TreeOptions::GROUP),
            numeric_ids: tree.has(TreeOptions::NUMERIC_IDS),
            // Owner and group together (`--archive`) ask for an exact copy of the tree, including its top directory.
            preserves_root_metadata: tree.has(TreeOptions::OWNER.with(TreeOptions::GROUP, true)),
            hard_links: tree.has(TreeOptions::HARD_LINKS),
            xattrs: tree.has(TreeOptions::XATTRS),
            acls: tree.has(TreeOptions::ACLS),
            devices: tree.has(TreeOptions::DEVICES),
            writes_devices: tree.has(TreeOptions::WRITE_DEVICES),
            specials: tree.has(TreeOptions::SPECIALS),
            stream: tree.has(TreeOptions::STREAM),
            ..Self::default()
        }
    }

    /// Removes the options that a peer may use only in a privileged export.
    #[must_use]
    pub fn unprivileged(self) -> Self {
        if self.fakes_privilege {
            // These options then only write attributes of `user.*`, which any peer may set.
            return Self { may_write_volumes: false, ..self };
        }
        Self {
            special_bits: false,
            owner: false,
            group: false,
            devices: false,
            may_write_volumes: false,
            grants_special_bits: false,
            ..self
        }
    }

    /// Removes the options that would reveal the destination to a write-only peer: which files it need not send, their
    /// content, and what a dry run would delete.
    pub(crate) fn for_write_only(self) -> Self {
        let delete = self.delete && !self.dry_run;
        Self { skip_unchanged: false, checksum: false, patches: false, delete, ..self }
    }

    /// Whether the sender may send small files as deltas. A job that compares no files has no reason to receive their
    /// signatures.
    pub(crate) fn takes_patches(&self) -> bool {
        self.patches && (self.skip_unchanged || self.checksum)
    }

    /// Whether a complete entry may get its final name without a further step, such as a backup or a delay.
    pub(crate) fn renames_plainly(&self) -> bool {
        !self.backs_up && !self.delays_updates
    }

    /// Whether [`Options::unprivileged`] removes any option.
    #[must_use]
    pub fn needs_privilege(&self) -> bool {
        !self.fakes_privilege && (self.special_bits || self.owner || self.group || self.devices)
    }
}
