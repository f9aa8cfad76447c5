//! The sender's policies.
use std::fmt::Debug;

use crate::storage::digest::DigestKind;

/// The policies of one scan.
#[derive(Debug, Clone, Copy, Default)]
pub struct ScanPolicies {
    pub(crate) walk: WalkPolicy,
    pub(crate) records: RecordPolicy,
    /// How files are read and sent.
    pub content: ContentPolicy,
}

/// Which names are visited, and in which order.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WalkPolicy {
    pub(crate) depth: Depth,
    pub(crate) sorting: Sorting,
    pub(crate) listed_paths: ListedPaths,
    pub(crate) on_missing: OnMissing,
    pub(crate) stays_on_file_systems: bool,
    pub(crate) omits_mount_points: bool,
    pub(crate) prunes_empty_directories: bool,
    pub(crate) follows_all_links: bool,
    pub(crate) follows_directory_links: bool,
    /// Links that lead out of the tree are followed.
    pub(crate) follows_unsafe_links: bool,
    pub(crate) skips_links: bool,
    /// An entry that loses against another source, or whose type is not sent, is no failure.
    pub(crate) skips_silently: bool,
    /// A named path that is missing or dangling fails, even if a rule excludes it.
    pub(crate) checks_named_paths: bool,
    /// A directory that leads only to excluded listed paths is not sent.
    pub(crate) omits_unused_parents: bool,
    /// A listed path that starts with `./` also sends the metadata of the source directory.
    pub(crate) sends_named_root: bool,
    /// The job needs only the status of each entry, so it also shows what it may not read.
    pub(crate) only_shows: bool,
}

/// How much of a directory is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Depth {
    #[default]
    Recursive,
    /// The directory itself, and its entries if its contents are named.
    OneLevel,
    Nothing,
}

/// The order of the names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Sorting {
    /// That of the file system.
    #[default]
    None,
    /// That of rsync, within each batch of a directory's names.
    InBatches,
    /// That of rsync, also in large directories and among the sources.
    Complete,
}

/// What the paths in a job's lists are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ListedPaths {
    /// The user has named them, so each is treated like a source.
    #[default]
    Named,
    /// They have changed in the source, and each is treated as a walk of the whole source would treat it.
    Changed,
}

/// The result of a listed path that does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnMissing {
    #[default]
    Fail,
    Skip,
    Delete,
}

/// The types and the metadata that are sent.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecordPolicy {
    pub(crate) user_names: bool,
    pub(crate) group_names: bool,
    /// The IDs in ACLs get their names.
    pub(crate) acl_names: bool,
    pub(crate) hard_links: bool,
    pub(crate) xattrs: bool,
    /// Extended attributes include all of `security.*`.
    pub(crate) labels: bool,
    pub(crate) acls: bool,
    pub(crate) access_times: bool,
    pub(crate) devices: bool,
    pub(crate) specials: bool,
    /// Privileged metadata comes from the attributes of `--fake-super`.
    pub(crate) reads_fake_status: bool,
}

/// How files are read and sent.
#[derive(Debug, Clone, Copy, Default)]
pub struct ContentPolicy {
    /// The digest that verifies packs and objects.
    pub digest_kind: DigestKind,
    /// Every file is announced as an object, and no content is sent.
    pub(crate) only_announces: bool,
    /// Each entry has the digest of its content.
    pub(crate) attaches_digests: bool,
    /// If it is set, every digest is sparse, is read from the storage, and covers at most this many bytes.
    pub(crate) verified_bytes: Option<u64>,
    /// The receiver may skip a file because of its mtime.
    pub(crate) is_skipped_by_time: bool,
    /// The receiver may not need a small file, so it is asked first.
    pub(crate) offers: bool,
    /// A large file may be offered too, because its status decides whether the receiver needs it.
    pub(crate) offers_large_files: bool,
    /// The next run of the job will probably send the same entries, and a further attempt would change nothing else.
    pub(crate) keeps_file_list: bool,
    /// A small file may be offered as a copy of another one.
    pub(crate) offers_copies: bool,
    /// The receiver needs every file, so chunks may precede its reply.
    pub is_speculative: bool,
    /// A file may be sent as its differences from another one.
    pub uses_deltas: bool,
    /// The receiver writes into old content, which may have data at the offsets of holes.
    pub sends_holes_as_data: bool,
    /// A local copy may share the blocks of its source.
    pub may_share_blocks: bool,
    /// Pages of zeros become holes.
    pub(crate) makes_holes: bool,
    /// What happens to a file that changes while it is read.
    pub on_change: OnChange,
    /// Each file is removed once it has arrived.
    pub removes_sources: bool,
    /// The receiver returns a proof of delivery, which the sender compares with the files.
    pub(crate) expects_proof: bool,
    /// Set if the receiver is asked to write no file in this attempt.
    pub(crate) freeing: Option<super::Freeing>,
    /// The receiver deletes what the sources do not have.
    pub is_mirrored: bool,
    /// The receiver gives directories the times of their sources.
    pub(crate) keeps_directory_times: bool,
    /// A block device that is itself a source stands for its content.
    pub(crate) reads_named_volumes: bool,
    pub(crate) reads_all_volumes: bool,
    /// The receiver writes into the block devices that it has.
    pub(crate) writes_volumes: bool,
}

/// What happens to a file that changes while it is read, so that its copy may mix versions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnChange {
    /// It is read again, and fails if it changes during every read.
    #[default]
    Fail,
    /// As `Fail`, but the last read is still delivered if it replaces nothing.
    DeliverIfNew,
    /// It is delivered with a warning.
    Deliver,
}

impl WalkPolicy {
    pub(crate) fn is_recursive(self) -> bool {
        self.depth == Depth::Recursive
    }

    pub(crate) fn names_listed_paths(self) -> bool {
        self.listed_paths == ListedPaths::Named
    }
}
