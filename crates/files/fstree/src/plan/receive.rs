//! The receiver's plan.
use std::fmt::Debug;
use std::sync::Arc;

use dwcp_abi::wire::{ErrorCode, ListRecord, ModeChange, SyncFlag as Flag, TreeOptions};
use dwcp_outcome::{Cause, Notes};

use super::fetch_scope::{FetchScope, FetchSources};
use super::request::{Request, invalid};
use super::rights::{Capabilities, Rights};
use super::{receive_policies, scan};
use crate::error::EntryError;
use crate::filters::{Filters, Side};
use crate::long_list::LongList;
use crate::paths::selection::Selection;
use crate::policies::{Freeing, Policies};

/// Everything that a [`crate::Receiver`] needs to know about its job.
#[derive(Debug)]
pub struct Plan {
    pub(crate) policies: Policies,
    /// What the job has asked for and does not get.
    pub(crate) notes: Notes,
    /// The names that the peer may send.
    pub(crate) scope: FetchScope,
    /// The names that are not deleted.
    pub(crate) filters: Filters,
    pub(crate) search: Option<SearchPlan>,
    pub(crate) paths: PathPlan,
    /// `None` if the deletion enters all file systems.
    pub(crate) boundary: Option<Boundary>,
    pub(crate) backups: BackupPlan,
    pub(crate) owners: OwnerChoices,
    pub(crate) chmod: Vec<ModeChange>,
    pub(crate) long_list: Option<Arc<LongList>>,
}

/// The kind of job, which its caller states.
#[derive(Debug, Clone)]
pub enum Job {
    /// One sender's packs arrive over lanes.
    Transfer(Transfer),
    /// The caller makes the packs from an order's manifest.
    Order {
        /// The path at the source, if the author has named one.
        source_path: Option<Vec<u8>>,
        /// The order is only previewed.
        is_dry_run: bool,
    },
}

/// The circumstances of one attempt of a transfer.
#[derive(Debug, Clone, Default)]
pub struct Transfer {
    /// Its number, from 1.
    pub attempt: u32,
    /// The sources, if this node has requested them. They limit what the sender may send.
    pub fetched: Option<FetchSources>,
    /// The path is slow enough for deltas, and the configuration allows them.
    pub uses_deltas: bool,
    /// No delta of a small file has failed in an earlier attempt.
    pub takes_patches: bool,
    /// The node ends with the command.
    pub is_temporary: bool,
    /// The job is a batch of a watch.
    pub is_watch: bool,
}

/// The limits of the search for moved and similar files.
#[derive(Debug)]
pub(crate) struct SearchPlan {
    /// A file outside this scope is used only if the peer knows its size and its mtime to the nanosecond.
    pub(crate) readable: FetchScope,
    /// The search ignores what any of these excludes.
    pub(crate) filters: [Filters; 2],
}

/// How the destination and the directories in it are reached.
#[derive(Debug)]
pub(crate) struct PathPlan {
    /// Only the last component of the destination may be created.
    pub(crate) needs_parent: bool,
    /// The job has only some entries of the tree, so it must not create the destination a second time.
    pub(crate) is_irreplaceable: bool,
    pub(crate) follows_directory_links: bool,
    /// The directories on the way to these paths keep what the destination has.
    pub(crate) kept_parents: Option<Selection>,
    /// The job lists its paths.
    pub(crate) has_list: bool,
    /// The destination only leads to listed paths, so its other entries must not be deleted.
    pub(crate) is_root_implied: bool,
}

/// The directories on whose file systems the deletion stays.
#[derive(Debug)]
pub(crate) enum Boundary {
    /// The destination.
    Root,
    /// The sources and these listed paths.
    Named(Selection),
}

/// How backups are named.
#[derive(Debug)]
pub(crate) struct BackupPlan {
    pub(crate) suffix: Vec<u8>,
    pub(crate) is_beside_originals: bool,
    /// The backups of earlier jobs beside their originals are not deleted.
    pub(crate) keeps_old: bool,
    /// The job is a batch of a watch, which also delivers files that are still being written.
    pub(crate) meets_bursts: bool,
}

/// The values of `--chown`, `--usermap` and `--groupmap`. The receiver looks up their names.
#[derive(Debug, Default)]
pub(crate) struct OwnerChoices {
    pub(crate) user: Vec<u8>,
    pub(crate) group: Vec<u8>,
    pub(crate) user_map: Option<Vec<u8>>,
    pub(crate) group_map: Option<Vec<u8>>,
}

impl Plan {
    /// Decides what a receiver does.
    ///
    /// # Errors
    /// The options are invalid, contradict each other, or exceed the rights.
    pub fn resolve(
        request: &Request,
        job: &Job,
        rights: Rights,
        capabilities: Capabilities,
    ) -> Result<Self, Cause> {
        let sync = &request.sync;
        let mut filters = request.filters(Side::Receiver)?;
        if matches!(job, Job::Transfer(Transfer { fetched: Some(_), .. })) {
            filters = filters.for_fetch(sync);
        }
        rights.check(request, &filters)?;
        check_consistency(request, job)?;
        let mut policies = receive_policies::requested(request, job);
        let mut notes = Notes::default();
        rights.restrict(&mut policies, &mut notes);
        capabilities.restrict(&mut policies, &mut notes);
        Ok(Self {
            policies,
            notes,
            scope: scope(request, job)?,
            filters,
            search: search(request, job, &policies)?,
            paths: paths(request, job, rights)?,
            boundary: boundary(request),
            backups: BackupPlan {
                suffix: if sync.has(Flag::Backup) { sync.suffix.clone() } else { Vec::new() },
                is_beside_originals: sync.has(Flag::Backup) && request.backup_dir.is_empty(),
                keeps_old: !sync.has(Flag::DeleteExcluded),
                meets_bursts: matches!(job, Job::Transfer(Transfer { is_watch: true, .. })),
            },
            owners: owners(request),
            chmod: sync.chmod.clone(),
            long_list: sync.long_list.clone(),
        })
    }

    /// Whether this attempt can write any file.
    #[must_use]
    pub fn writes_files(&self) -> bool {
        self.policies.update.writes_files() && self.freeing().is_none()
    }

    /// How this attempt frees space, if it does nothing else.
    #[must_use]
    pub fn freeing(&self) -> Option<Freeing> {
        self.policies.space.freeing
    }

    /// Whether the result must not depend on what the destination has.
    #[must_use]
    pub fn is_blind(&self) -> bool {
        self.policies.is_blind()
    }

    /// The option that [`crate::SyncSpec::link_dest`] stands for.
    #[must_use]
    pub fn basis_option(&self) -> &'static str {
        self.policies.update.basis.option()
    }
}

fn check_consistency(request: &Request, job: &Job) -> Result<(), Cause> {
    let Request { tree, sync, .. } = request;
    let refuse = |subject: &[u8], text| Err(EntryError::new(ErrorCode::Protocol, subject, text).cause);
    if matches!(job, Job::Order { .. }) && (tree.has(TreeOptions::DRY_RUN) || tree.has(TreeOptions::STREAM)) {
        return Err(Cause::new(
            ErrorCode::Forbidden,
            "an order cannot be a dry run or a stream; use `dwcp send`",
        ));
    }
    if sync.has(Flag::List) && !tree.has(TreeOptions::DRY_RUN)
        || sync.has(Flag::Inplace) && sync.has(Flag::DelayUpdates)
    {
        return refuse(b"destination", "the job's options contradict each other");
    }
    // A peer must not make this node store the large report of such a job.
    if sync.has(Flag::ListDigests) && !matches!(job, Job::Transfer(Transfer { fetched: Some(_), .. })) {
        return refuse(b"destination", "only a fetch can list digests");
    }
    if sync.has(Flag::Proof) {
        let is_send = matches!(job, Job::Transfer(Transfer { fetched: None, is_watch: false, .. }));
        if !is_send
            || tree.has(TreeOptions::DRY_RUN)
            || sync.has(Flag::RemoveSourceFiles)
            || sync.makes_snapshot()
        {
            return refuse(
                b"--proof",
                "it applies only to a send without --dry-run, --remove-source-files and --retain",
            );
        }
    }
    if sync.has(Flag::Backup) && sync.suffix.is_empty() && request.backup_dir.is_empty() {
        return refuse(b"--backup", "it needs a --suffix or a --backup-dir");
    }
    Ok(())
}

/// The sender applies the rules and the lists, but is not trusted to if it did not choose them.
fn scope(request: &Request, job: &Job) -> Result<FetchScope, Cause> {
    let selects = !request.rules.is_empty() || !request.sync.lists.is_empty();
    match job {
        Job::Transfer(Transfer { fetched: Some(sources), .. }) => FetchScope::new(sources, request),
        Job::Order { source_path: Some(path), .. } if selects => {
            FetchScope::new(&FetchSources::Exported(vec![path.clone()]), request)
        }
        Job::Transfer(_) | Job::Order { .. } => Ok(FetchScope::default()),
    }
}

fn search(request: &Request, job: &Job, policies: &Policies) -> Result<Option<SearchPlan>, Cause> {
    let readable = match job {
        Job::Transfer(_) if !policies.reuse.baselines => return Ok(None),
        Job::Transfer(_) => scope(request, job)?,
        // The source sees which pieces are requested, so it may test only the files that its own entries could replace.
        Job::Order { source_path: Some(path), .. } => FetchScope::of(std::slice::from_ref(path)),
        Job::Order { source_path: None, .. } => FetchScope::default(),
    };
    Ok(Some(SearchPlan {
        readable,
        filters: [request.filters(Side::Sender)?, request.filters(Side::Receiver)?],
    }))
}

fn paths(request: &Request, job: &Job, rights: Rights) -> Result<PathPlan, Cause> {
    let sync = &request.sync;
    let has_list = sync.records().any(|record| {
        matches!(record, ListRecord::Selection(_) | ListRecord::Path(_) | ListRecord::LongList(_))
    });
    let kept_parents = sync.has(Flag::NoImpliedDirs).then(|| Selection::of_job(sync));
    Ok(PathPlan {
        // The error would tell a write-only peer which directories exist.
        needs_parent: sync.has(Flag::NoMkpath) && rights.may_read(),
        is_irreplaceable: matches!(job, Job::Transfer(Transfer { is_watch: true, .. })),
        follows_directory_links: sync.has(Flag::KeepDirlinks),
        kept_parents: kept_parents.transpose().map_err(invalid)?,
        has_list,
        is_root_implied: has_list && !sync.lists_root(),
    })
}

fn boundary(request: &Request) -> Option<Boundary> {
    let walk = scan::walk(request);
    if !walk.stays_on_file_systems || !request.sync.has(Flag::Rsync) || !request.tree.has(TreeOptions::DELETE)
    {
        return None;
    }
    // The sender refuses lists that are invalid.
    let listed =
        || Boundary::Named(Selection::of_job(&request.sync).unwrap_or_else(|_| Selection::of_names(&[])));
    Some(if walk.names_listed_paths() { listed() } else { Boundary::Root })
}

fn owners(request: &Request) -> OwnerChoices {
    let sync = &request.sync;
    let mut choices =
        OwnerChoices { user: sync.user.clone(), group: sync.group.clone(), ..OwnerChoices::default() };
    for record in sync.records() {
        if let ListRecord::UserMap(text) = record {
            choices.user_map = Some(text.to_vec());
        } else if let ListRecord::GroupMap(text) = record {
            choices.group_map = Some(text.to_vec());
        }
    }
    choices
}
