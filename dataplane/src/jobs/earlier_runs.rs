//! Compares each end of a job with its earlier runs ([`dwcp_sys::roots::memory`]). The pins come first: a job that has
//! started waits for its file system, whereas a new job fails.
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use dwcp_abi::wire::{SyncFlag, TreeOptions};
use dwcp_engine::{JobKey, Owner};
use dwcp_fstree::{RunCache, Scanner, SyncSpec};
use dwcp_outcome::CauseKind;
use dwcp_sys::roots::JobRoot;
use dwcp_sys::roots::memory::{Checked, LinkCheck, Memory, Reach, Refused, Run};

use super::pins::unverifiable;
use crate::runtime_config::Refusal;
use crate::shared::SharedState;

/// One end of an attempt.
#[derive(Clone, Copy)]
pub(super) struct End<'a> {
    pub(super) node: &'a SharedState,
    pub(super) job: JobKey,
    pub(super) tree: TreeOptions,
    pub(super) sync: &'a SyncSpec,
    /// The job is a batch of a watch.
    pub(super) is_watch: bool,
}

impl End<'_> {
    /// Checks the sources, and lets the scanner protect the copies of bare mount points. `destination` is empty if the
    /// peer fetches, and `is_confirmed` is set if an operator has just accepted the sources of this watch.
    pub(super) fn check_sources(
        self,
        roots: &[JobRoot],
        destination: &[u8],
        is_confirmed: bool,
        scanner: &mut Scanner,
    ) -> Result<(), Refusal> {
        // A listing has no copy that could be harmed.
        if self.sync.has(SyncFlag::List) {
            return Ok(());
        }
        let reach = |index: usize, point: &Path| {
            let path = roots[index].sent_path(point);
            if !scanner.enters(index, &path) {
                Reach::Outside
            } else if scanner.lists(index, &path) {
                // A listed path is a source in its own right, which --one-file-system reads too.
                Reach::Named
            } else if self.tree.has(TreeOptions::ONE_FILE_SYSTEM) || !scanner.recurses() {
                Reach::Boundary
            } else {
                Reach::Inside
            }
        };
        let config = self.node.config();
        let of_command = config.temporary.as_ref().map_or(&[][..], |temporary| &temporary.counterpart);
        let counterpart = [&self.node.peer_name(self.job.peer).0[..], of_command, destination].join(&0);
        // Snapshots of a wrong disk would expire those of the right one.
        let deletes = self.sync.makes_snapshot();
        let run = Run { roots, counterpart: &counterpart, is_confirmed, deletes, ..Run::default() };
        let checked = self.check(run, reach, CauseKind::SourceChanged)?;
        let bare = checked
            .absent
            .into_iter()
            .map(|mount| (roots[mount.root].sent_path(&mount.point), mount.refusal));
        scanner.protect_bare(bare.collect());
        scanner.check_links(self.link_check().for_mirror(checked.mirror));
        Ok(())
    }

    /// The cache of what this end has sent from these sources. `destination` is empty if the peer fetches.
    pub(super) fn cache_of_sender(
        self,
        roots: &[JobRoot],
        destination: &[u8],
        rules: &[u8],
    ) -> Option<RunCache> {
        let config = self.node.config();
        let of_command = config.temporary.as_ref().map_or(&[][..], |temporary| &temporary.counterpart);
        // A snapshot has another destination every night, but the same entries.
        let destination =
            if self.sync.link_dest.is_empty() { [of_command, destination] } else { [&[][..]; 2] };
        let sources = roots.iter().map(|root| &root.name[..]);
        let parts = destination.into_iter().chain([rules]).chain(sources);
        Some(parts.fold(self.cache(roots, b"sent")?, |cache, part| cache.with(part)))
    }

    /// The cache from which the file lists of this job's peer get their names.
    pub(super) fn cache_of_receiver(self, root: &JobRoot) -> Option<RunCache> {
        self.cache(std::slice::from_ref(root), b"received")
    }

    fn cache(self, roots: &[JobRoot], purpose: &[u8]) -> Option<RunCache> {
        // The packs of a local copy never leave the process.
        if self.node.config().local_sources().is_some() {
            return None;
        }
        let directory = memory(self.node).cache_directory(roots)?;
        Some(RunCache::new(directory, &[purpose, &self.node.peer_name(self.job.peer).0]))
    }

    pub(super) fn link_check(self) -> LinkCheck {
        LinkCheck::new(memory(self.node), self.tree.has(TreeOptions::DRY_RUN))
    }

    /// Checks the destination. `is_confirmed` is set if an operator has just accepted it for this watch.
    pub(super) fn check_destination(self, root: &JobRoot, is_confirmed: bool) -> Result<Checked, Refusal> {
        if self.sync.has(SyncFlag::List) {
            return Ok(Checked::default());
        }
        let run = Run { roots: std::slice::from_ref(root), is_confirmed, ..Run::default() };
        self.check(run, |_, _| Reach::Inside, CauseKind::DestinationChanged)
    }

    /// Checks that the backups do not land below a bare mount point. `name` is the value of `--backup-dir`.
    pub(super) fn check_backup_dir(
        self,
        name: &[u8],
        canonical: PathBuf,
        destination: &JobRoot,
    ) -> Result<(), Refusal> {
        let path = canonical.as_os_str().as_bytes();
        let root = JobRoot { name: name.to_vec(), ..JobRoot::local(path, destination.role) };
        let is_dry_run = self.tree.has(TreeOptions::DRY_RUN);
        let run = Run { roots: &[root], is_dry_run, ..Run::default() };
        memory(self.node).check(&run, |_, _| Reach::Outside).map(drop).map_err(refusal)
    }

    /// A watch gets a refusal of the kind `for_watch`, with which it waits and tries again.
    fn check(
        self,
        run: Run<'_>,
        reach: impl Fn(usize, &Path) -> Reach,
        for_watch: CauseKind,
    ) -> Result<Checked, Refusal> {
        let Self { node, job, tree, .. } = self;
        let name = node.peer_name(job.peer);
        let is_service = node.config().temporary.is_none();
        // A temporary node has a new identity in every run, and ssh has checked its host.
        let fingerprint =
            if is_service && job.owner == Owner::Local { node.identity(job.peer) } else { None };
        let peer = fingerprint.map(|fingerprint| (String::from_utf8_lossy(&name.0), fingerprint.to_string()));
        let run = Run {
            owner: (is_service && job.owner == Owner::Remote).then_some(&name.0[..]),
            peer: peer.as_ref().map(|(name, fingerprint)| (&name[..], &fingerprint[..])),
            deletes: run.deletes || tree.has(TreeOptions::DELETE) || self.sync.has(SyncFlag::DeleteMissing),
            moves: self.sync.has(SyncFlag::RemoveSourceFiles),
            is_dry_run: tree.has(TreeOptions::DRY_RUN),
            handles_absent_mounts: true,
            ..run
        };
        memory(node).check(&run, reach).map_err(|refused| match refused {
            Refused::Changed(text) | Refused::UnknownDisk(text) if self.is_watch => {
                Refusal::new(for_watch, text)
            }
            refused => refusal(refused),
        })
    }
}

/// A temporary node has no state of its own, so it uses that of its account.
pub(super) fn memory(node: &SharedState) -> Memory {
    match &node.config().temporary {
        None => Memory::of_node(node.streams.state()),
        Some(temporary) if temporary.confinement.is_some() => Memory::of_user().confirmed_here(),
        Some(_) => Memory::of_user(),
    }
}

/// The job fails without a retry.
pub(crate) fn refusal(refused: Refused) -> Refusal {
    match refused {
        Refused::Changed(text) => Refusal::new(CauseKind::Unconfirmed, text),
        Refused::UnknownDisk(text) => Refusal::new(CauseKind::UnknownDisk, text),
        Refused::Unreadable(error) => unverifiable(error),
    }
}
