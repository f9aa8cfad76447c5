//! The receiver's policies.
use std::fmt::Debug;

use crate::storage::digest::DigestKind;
use crate::timestamps::is_same_write;

/// The policies of one receiver.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Policies {
    pub(crate) run: Run,
    /// The digest that verifies packs and objects.
    pub(crate) digest_kind: DigestKind,
    /// The peer may write but not read, so it must learn nothing about existing files.
    pub(crate) hides_destination: bool,
    /// Each entry is compared with the destination before it is written, and may be declined.
    pub(crate) inspects_entries: bool,
    pub(crate) quick_check: QuickCheck,
    pub(crate) update: UpdatePolicy,
    pub(crate) naming: NamingPolicy,
    pub(crate) metadata: MetadataPolicy,
    pub(crate) reuse: ReusePolicy,
    pub(crate) space: SpacePolicy,
    pub(crate) deletion: DeletionPolicy,
    pub(crate) report: ReportPolicy,
}

/// What the receiver does with the entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Run {
    #[default]
    Write,
    /// It changes nothing, and only counts and lists the changes.
    Simulate,
    /// It reports them without looking at the destination.
    List,
}

/// Decides whether an existing file already is the entry.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct QuickCheck {
    pub(crate) method: Comparison,
    /// The value of `--modify-window`; see [`QuickCheck::is_same_time`].
    pub(crate) window_s: Option<u64>,
    /// The start of the first attempt. A later file with the entry's size and mtime comes from this job.
    pub(crate) placed_since: Option<(i64, i64)>,
}

/// What must be equal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// No file is kept.
    #[default]
    Off,
    SizeAndTime,
    Size,
    Content,
    /// The caller verifies content and tracks the written ranges, so partial files have no resume map. It offers
    /// the files that stay.
    ByCaller,
}

/// Which entries are written, and how.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UpdatePolicy {
    /// Missing entries are created.
    pub(crate) creates: bool,
    pub(crate) on_existing: OnExisting,
    pub(crate) writing: Writing,
    /// An existing file is written only if it is shorter, and then in order.
    pub(crate) appends: bool,
    /// An append fails if the existing content is no prefix of the source.
    pub(crate) keeps_prefix: bool,
    /// A write in place does not compare the old content first.
    pub(crate) rewrites_equal_pages: bool,
    /// A write in place turns pages of zeros into holes.
    pub(crate) punches_holes: bool,
    pub(crate) on_change: super::OnChange,
    pub(crate) skips_unsafe_links: bool,
    /// A device is skipped with a notice, because it cannot be created.
    pub(crate) skips_devices: bool,
    /// The peer has the right to write into a block device.
    pub(crate) may_write_volumes: bool,
    /// Any entry is written to the block device that has its name, and no device is replaced.
    pub(crate) writes_all_volumes: bool,
    pub(crate) basis: BasisUse,
    /// The sender removes its files when the job has succeeded.
    pub(crate) is_only_copy: bool,
}

/// What happens to an existing entry that differs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnExisting {
    #[default]
    Replace,
    ReplaceUnlessNewer,
    Keep,
}

/// How an existing file gets its new content.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Writing {
    /// A complete file replaces it.
    #[default]
    NewFile,
    InPlace,
}

/// What happens to an entry that another directory of the receiver has unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum BasisUse {
    #[default]
    Link,
    Omit,
    Copy,
}

/// When a complete entry gets its final name.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NamingPolicy {
    /// The entry that has the name is backed up first.
    pub(crate) backs_up: bool,
    pub(crate) at_end: bool,
    /// Entries take turns in the order in which the sender has listed them.
    pub(crate) in_order: bool,
}

/// The types and the metadata that are preserved.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MetadataPolicy {
    pub(crate) owner: bool,
    pub(crate) group: bool,
    /// Under another owner, these bits would run a program as an unintended user.
    pub(crate) set_id_bits: bool,
    /// The set-ID bits that `--chmod` may add.
    pub(crate) granted_set_id_bits: u32,
    /// Any group is tried, whatever the capabilities.
    pub(crate) assumes_privilege: bool,
    /// The owner, the group, these bits and the type go into the attributes of `--fake-super`.
    pub(crate) is_faked: bool,
    /// With `is_faked`: symbolic links stay real ones, which have no attributes and so lose their owners.
    pub(crate) keeps_real_symlinks: bool,
    /// The sender attaches no names of users and groups.
    pub(crate) numeric_ids: bool,
    pub(crate) hard_links: bool,
    pub(crate) xattrs: bool,
    pub(crate) acls: bool,
    /// Extended attributes include `security.capability` and `trusted.*`.
    pub(crate) file_capabilities: bool,
    /// They include `trusted.*` and labels such as `security.selinux`.
    pub(crate) labels: bool,
    pub(crate) devices: bool,
    pub(crate) specials: bool,
    /// A file that keeps its mode still follows the source in being executable.
    pub(crate) executability: bool,
    /// An existing destination gets the metadata of the directory whose contents are sent.
    pub(crate) of_destination: bool,
    pub(crate) rules: MetadataRules,
}

/// The exceptions to preserving modes and times.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MetadataRules {
    pub(crate) omits_times: bool,
    pub(crate) omits_directory_times: bool,
    pub(crate) omits_link_times: bool,
    /// Existing entries keep their mode, and new ones get the source's mode less the umask.
    pub(crate) keeps_modes: bool,
    /// A file whose content stays may keep the set-ID bits that it has.
    pub(crate) keeps_set_id_bits: bool,
    /// A directory gets its set-ID bits, which grant no privilege.
    pub(crate) sets_all_directory_bits: bool,
}

/// The use of data that the receiver has.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReusePolicy {
    /// Large files get baselines for deltas.
    pub(crate) baselines: bool,
    /// The sender gets the signatures of old small files, and may send deltas.
    pub(crate) patches: bool,
    /// A file may be moved, or copied from another entry of the job.
    pub(crate) moves_and_copies: bool,
}

/// The reaction to a disk that fills up, and to a low limit on open files.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SpacePolicy {
    /// An object may wait for space until others are complete.
    pub(crate) postpones_objects: bool,
    /// An object may wait for descriptors. Only the sender of a transfer chooses how many it announces.
    pub(crate) waits_for_descriptors: bool,
    /// The job does not wait for space, so its partial files and those of earlier runs give way.
    pub(crate) gives_up_partial_files: bool,
    /// If this attempt runs out of space, the next one frees some.
    pub(crate) frees_when_full: bool,
    /// Set if this attempt writes no file.
    pub(crate) freeing: Option<Freeing>,
    /// Set if this attempt may delete only if the pass after it will then have enough space.
    pub(crate) next_pass: Option<CopyingPass>,
}

/// The policies that decide which files a copying pass writes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CopyingPass {
    pub(crate) update: UpdatePolicy,
    pub(crate) quick_check: QuickCheck,
}

/// How an attempt that writes no file frees space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freeing {
    /// It deletes the extraneous entries before anything is copied.
    DeleteBefore,
    /// It deletes them because the disk is full, and also empties the directories that files will replace.
    DeleteWhenFull,
    /// It reports the files that have arrived, so that the sender of a move can remove their sources.
    RemoveSources,
}

/// What is deleted.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DeletionPolicy {
    /// Entries that the source does not have, after everything else has arrived.
    pub(crate) extraneous: bool,
    /// The job is a move, so only its first pass deletes those entries. A later one would delete the moved files.
    pub(crate) only_before: bool,
    /// A non-empty directory whose name an entry needs.
    pub(crate) obstacles: bool,
    /// The contents of such a directory, even if the entry is declined.
    pub(crate) declined_obstacles: bool,
    /// Listed paths that the source does not have.
    pub(crate) missing_paths: bool,
    /// Mount points inside the named directories stay, and that is no failure.
    pub(crate) stays_on_file_systems: bool,
    pub(crate) ignores_errors: bool,
    /// The destination belongs to this job alone, so the directories that only lead to sources are cleaned too.
    pub(crate) is_everywhere: bool,
    /// If more entries than this would be deleted, none is.
    pub(crate) limit: Option<u64>,
    /// The limit is what a watch has left of its `--max-delete`.
    pub(crate) is_limit_shared: bool,
}

/// What the job's owner learns.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReportPolicy {
    pub(crate) summary: bool,
    /// An item for each change.
    pub(crate) changes: bool,
    /// An item or a remark for each entry that stays.
    pub(crate) unchanged: bool,
    /// The numbers of created, replaced and updated entries. Other jobs do not pay for the comparison.
    pub(crate) counts: bool,
    /// A listing has the digest of each entry.
    pub(crate) digests: bool,
    /// A note if the job writes files again that look unchanged.
    pub(crate) resent_files: bool,
}

impl Policies {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.run != Run::Write
    }

    /// Whether a dry run must not look at the destination.
    pub(crate) fn is_blind(&self) -> bool {
        self.is_dry_run() && self.hides_destination
    }

    /// The same policies for an entry that an earlier attempt has stored. No option declines it for existing, and its time
    /// does not matter, because the job may not preserve times.
    pub(crate) fn for_own_entry(mut self) -> Self {
        self.update.on_existing = OnExisting::Replace;
        self.update.appends = false;
        if !self.quick_check.reads_content() {
            self.quick_check.method = Comparison::Size;
        }
        self
    }

    /// The same policies for an entry that is written whatever has its name.
    pub(crate) fn without_comparison(self) -> Self {
        let quick_check = QuickCheck { method: Comparison::Off, placed_since: None, ..self.quick_check };
        Self { quick_check, reuse: ReusePolicy { patches: false, ..self.reuse }, ..self }
    }
}

impl QuickCheck {
    /// Whether the status of a file decides.
    pub(crate) fn uses_status(&self) -> bool {
        matches!(self.method, Comparison::SizeAndTime | Comparison::Size)
    }

    pub(crate) fn ignores_times(&self) -> bool {
        self.method == Comparison::Size
    }

    pub(crate) fn reads_content(&self) -> bool {
        self.method == Comparison::Content
    }

    pub(crate) fn is_by_caller(&self) -> bool {
        self.method == Comparison::ByCaller
    }

    /// Whether an existing file may make an entry unnecessary.
    pub(crate) fn may_keep_files(&self) -> bool {
        self.uses_status() || self.reads_content() || self.placed_since.is_some()
    }

    /// Whether two times, in seconds and nanoseconds, count as equal.
    pub(crate) fn is_same_time(&self, one: (i64, i64), other: (i64, i64)) -> bool {
        match self.window_s {
            None => one == other,
            // This is the default of `dwcp sync`. Whole seconds would hide a second write within the same second.
            Some(0) => is_same_write(one, other),
            Some(window_s) => one.0.abs_diff(other.0) <= window_s,
        }
    }
}

impl UpdatePolicy {
    pub(crate) fn keeps_existing(&self) -> bool {
        self.on_existing == OnExisting::Keep
    }

    pub(crate) fn overwrites(&self) -> bool {
        self.writing != Writing::NewFile
    }

    pub(crate) fn writes_files(&self) -> bool {
        self.creates || !self.keeps_existing()
    }

    /// Whether a file that differs may still be left alone.
    pub(crate) fn may_decline(&self) -> bool {
        !self.creates || self.on_existing != OnExisting::Replace || self.appends
    }
}

impl BasisUse {
    /// The option, for messages.
    pub(crate) const fn option(self) -> &'static str {
        match self {
            Self::Link => "--link-dest",
            Self::Omit => "--compare-dest",
            Self::Copy => "--copy-dest",
        }
    }
}

impl NamingPolicy {
    /// Whether an entry may get its final name at its turn without a further step.
    pub(crate) fn is_plain(self) -> bool {
        !self.backs_up && !self.at_end
    }
}
