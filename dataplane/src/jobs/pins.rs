//! Stops an attempt if its sources or destination are no longer the ones that its job pinned, that is, whose identity
//! it recorded ([`dwcp_sys::roots`]). An unmounted source looks like an empty directory, and `--delete` would mirror
//! that; an unmounted destination fills the wrong disk.
//!
//! Each node pins its own side of the job. Control removes the pin files of local jobs. The pin files of a peer's job
//! may be needed after the job has ended here, because the peer retries it if the last message is lost;
//! [`super::job_files`] prunes them later.
//!
//! A node cannot distinguish lost pins from a job that has never reached it. The job's owner therefore states in each
//! attempt which nodes have pinned before, and such a node takes no new pins.
use std::collections::HashSet;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use dwcp_abi::wire::{ErrorCode, ROOT_CHANGED, TreeOptions, WatchJob};
use dwcp_engine::{JobKey, Owner};
use dwcp_outcome::CauseKind;
use dwcp_sys::roots::memory::Memory;
use dwcp_sys::roots::{JobFiles, JobRoot, MissingMount, MountTable, Pin, Pinned, Role, Storing};

use super::job_files;
use super::mount_changes::MountChanges;
use super::watched_sources::WatchedSources;
use crate::runtime_config::Refusal;
use crate::shared::SharedState;
use dwcp_fstree::{Base, Escaped, ExportDirectory, Root, Scanner, Source, refusal};

/// One attempt of a job at this node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    pub(super) job: JobKey,
    pub(super) number: u32,
    pub(super) tree: TreeOptions,
}

/// The sources of a job with their pins.
#[derive(Debug)]
pub(super) struct SourcePins {
    /// Each with its index among the job's sources.
    sources: Vec<(usize, JobRoot, Pin)>,
    /// Set if the job is a batch of a watch.
    watched: Option<WatchedSources>,
    tree: TreeOptions,
    /// The job cannot wait until an operator has restored a mount.
    is_temporary: bool,
    /// Set if two sources can have the same path.
    mount_changes: Option<MountChanges>,
}

impl Attempt {
    pub(super) fn files(self, node: &SharedState) -> JobFiles {
        let state = node.streams.state();
        match self.job.owner {
            Owner::Local => JobFiles::local(state, self.job.id),
            Owner::Remote => job_files::of_peer(state, node.job_tag(self.job), self.deletes()),
        }
    }

    /// Pins and verifies the destination. Returns the mount points below it that are missing: they matter only if an
    /// entry arrives for one of them.
    pub(super) fn verify_destination(
        self,
        node: &SharedState,
        root: &JobRoot,
    ) -> Result<Vec<Vec<u8>>, Refusal> {
        let (Pinned { pins, stored }, table) = self.pin(node, std::slice::from_ref(root))?;
        if let Err(error) = stored {
            // The state directory may share a full disk with the destination, which this job may be about to free.
            tracing::warn!(%error, "the identity of a destination cannot be stored");
        }
        let Some(pin) = pins.into_iter().flatten().next() else { return Ok(Vec::new()) };
        let missing = pin.verify(root, &table).map_err(|mismatch| changed(root, &mismatch.to_string()))?;
        Ok(missing.into_iter().map(|mount| mount.point.into_os_string().into_encoded_bytes()).collect())
    }

    fn pin(self, node: &SharedState, roots: &[JobRoot]) -> Result<(Pinned, MountTable), Refusal> {
        let files = self.files(node);
        if self.job.owner == Owner::Remote {
            let ended = job_files::of_ended(node.streams.state(), node.job_tag(self.job));
            let prepared = if self.number <= 1 {
                // A peer that has lost its state reuses job ids.
                files.remove().and(ended.remove_pins())
            } else {
                // The previous attempt may have ended here, and its result may not have reached the peer.
                ended.move_pins(&files)
            };
            prepared.unwrap_or_else(|error| tracing::debug!(%error, "files of an old job remain"));
        }
        let table = MountTable::read().map_err(unverifiable)?;
        if self.has_pinned_before() {
            require_pins(&files, roots, &table)?;
        }
        let pinned = pin(files, roots, &table, self.deletes()).map_err(unverifiable)?;
        Ok((pinned, table))
    }

    fn deletes(self) -> bool {
        self.tree.has(TreeOptions::DELETE)
    }

    pub(super) fn has_pinned_before(self) -> bool {
        self.tree.has(match self.job.owner {
            Owner::Local => TreeOptions::OWNER_PINNED,
            Owner::Remote => TreeOptions::PEER_PINNED,
        })
    }
}

/// Fails if the job's pins are missing or damaged.
pub(super) fn require_pins(files: &JobFiles, roots: &[JobRoot], table: &MountTable) -> Result<(), Refusal> {
    match files.load() {
        Ok(Some(_)) => return Ok(()),
        Ok(None) => {}
        // The damaged file would also stop the attempt that the operator confirms.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            files.remove_pins().map_err(unverifiable)?
        }
        Err(error) => return Err(unverifiable(error)),
    }
    // A root that cannot be examined never gets a pin, and the job reports why it cannot use that root.
    let Some(root) = roots.iter().find(|root| Pin::take(root, table).is_some()) else { return Ok(()) };
    let reason = "its node has lost the record of which directory the transfer began with";
    Err(Refusal::new(CauseKind::PinsLost, reason).with_path(&root.name))
}

impl SourcePins {
    /// Pins the sources that have no pin yet.
    pub(super) fn take(
        node: &SharedState,
        mut attempt: Attempt,
        sources: &[Source],
        watch: Option<WatchJob>,
    ) -> Result<Self, Refusal> {
        let tree = attempt.tree;
        // A peer must not be able to name the pins of this node's watches.
        let watch = if attempt.job.owner == Owner::Local { watch } else { None };
        let load = |watch: WatchJob| WatchedSources::load(node.streams.state(), watch.key, attempt.deletes());
        let watched = watch.map(load).transpose()?.flatten();
        if let Some(watched) = &watched {
            watched.verify(&MountTable::read().map_err(unverifiable)?)?;
            // The watch's pins have identified the sources. The job's own only add the mounts that the watch ignores.
            attempt.tree = tree.without(TreeOptions::OWNER_PINNED);
        }
        let roots: Vec<JobRoot> =
            sources.iter().enumerate().map(|(index, source)| source_root(index, source)).collect();
        let (Pinned { pins, stored }, _) = attempt.pin(node, &roots)?;
        match stored {
            Err(error) if attempt.deletes() && !tree.has(TreeOptions::DRY_RUN) => {
                let text = format!(
                    "--delete needs to store the identity of its sources in the sender's state directory: {error}"
                );
                return Err(Refusal::new(ErrorCode::Io, text));
            }
            Err(error) => tracing::warn!(%error, "the identity of a source cannot be stored"),
            Ok(()) => {}
        }
        let names: HashSet<_> = sources.iter().map(Source::arrives_as).collect();
        let may_overlap = sources.len() > 1 && (names.len() < sources.len() || names.contains(&b""[..]));
        let mount_changes = may_overlap.then(MountChanges::observe).flatten();
        let sources = roots
            .into_iter()
            .zip(pins)
            .enumerate()
            .filter_map(|(index, (root, pin))| Some((index, root, pin?)))
            .collect();
        Ok(Self { sources, watched, tree, is_temporary: node.config().temporary.is_some(), mount_changes })
    }

    /// Fails if a source, or a mount inside it that the job needs, is not what was pinned. On a temporary node, the
    /// scanner protects the copy of such a mount instead, and the rest of the job continues, unless the sources overlap.
    pub(super) fn verify(&self, scanner: &mut Scanner) -> Result<(), Refusal> {
        let table = MountTable::read().map_err(unverifiable)?;
        self.watched.iter().try_for_each(|watched| watched.verify(&table))?;
        let mut unmounted = Vec::new();
        for (index, root, pin) in &self.sources {
            let missing =
                pin.verify(root, &table).map_err(|mismatch| changed(root, &mismatch.to_string()))?;
            for mount in missing {
                let path = root.sent_path(&mount.point);
                // A listed path is a source in its own right, which --one-file-system reads too.
                let is_source = scanner.lists(*index, &path);
                // Below a listed mount, a nested one is the first that --one-file-system skips. Protecting a copy does no harm.
                let is_needed =
                    (is_source || self.is_temporary || self.needs(&mount)) && scanner.enters(*index, &path);
                if !is_needed {
                    continue;
                }
                let may_hide_files =
                    self.mount_changes.is_some() && !self.tree.has(TreeOptions::ONE_FILE_SYSTEM);
                if is_source || may_hide_files || !self.is_temporary {
                    let point = Escaped(mount.point.as_os_str().as_bytes());
                    return Err(changed(
                        root,
                        &format!("the file system that was mounted at {point} inside it is gone"),
                    ));
                }
                unmounted.push(path);
            }
        }
        scanner.protect_unmounted(unmounted);
        Ok(())
    }

    /// Whether an operator has just accepted the sources of the job's watch.
    pub(super) fn is_confirmed(&self, memory: &Memory) -> bool {
        self.watched.as_ref().is_some_and(|watched| watched.is_confirmed(memory))
    }

    /// Checks a pack before it is sent. If a source was unmounted, the pack may have files that this source would have
    /// hidden, and those would replace its own at the destination.
    pub(super) fn verify_pack(&self, scanner: &mut Scanner) -> Result<(), Refusal> {
        if self.mount_changes.as_ref().is_some_and(MountChanges::take) {
            self.verify(scanner)
        } else {
            Ok(())
        }
    }

    /// Fails if a source or any mount inside it is not what was pinned.
    pub(super) fn verify_all_mounts(&self) -> Result<(), String> {
        let table = MountTable::read().map_err(|error| unverifiable(error).to_string())?;
        let is_intact = |(_, root, pin): &(usize, JobRoot, Pin)| {
            pin.verify(root, &table).is_ok_and(|missing| missing.is_empty())
        };
        if self.sources.iter().all(is_intact) {
            return Ok(());
        }
        Err("a file system of the sources was unmounted or replaced; restore it, and run the command again"
            .to_owned())
    }

    fn needs(&self, mount: &MissingMount) -> bool {
        // With --one-file-system a mount is not read, but it protects its counterpart at the receiver from --delete.
        let protects = self.tree.has(TreeOptions::DELETE) && !mount.is_nested && !mount.is_removed;
        protects || !self.tree.has(TreeOptions::ONE_FILE_SYSTEM)
    }
}

/// Sets aside the pins of a peer's job that has ended at its receiver, unless the job deletes. They then cost no flush,
/// and do not evict the pins of unfinished jobs.
pub(super) fn release_destination(node: &SharedState, job: JobKey) {
    let state = node.streams.state();
    let tag = node.job_tag(job);
    if job.owner == Owner::Remote
        && let Err(error) = job_files::of_peer(state, tag, false).move_pins(&job_files::of_ended(state, tag))
    {
        tracing::debug!(%error, "the pins of a finished job cannot be set aside");
    }
}

/// Loads or takes the pins of a job. A job that deletes waits until they are durable. For any other job a background
/// thread syncs them, so that a short transfer waits for no additional disk flush.
pub(crate) fn pin(
    files: JobFiles,
    roots: &[JobRoot],
    table: &MountTable,
    deletes: bool,
) -> io::Result<Pinned> {
    let storing = if deletes { Storing::Synced } else { Storing::Deferred };
    let pinned = match files.pin(roots, table, storing) {
        // The power failed before the deferred sync.
        Err(error) if !deletes && error.kind() == io::ErrorKind::InvalidData => {
            files.remove_pins().and_then(|()| files.pin(roots, table, storing))
        }
        pinned => pinned,
    };
    job_files::sync_soon(files);
    pinned
}

/// Describes a destination as a [`JobRoot`] with this `name`.
pub(crate) fn destination_root(name: &[u8], root: &Root) -> Result<JobRoot, Refusal> {
    match root {
        Root::Local { destination } | Root::Restricted { destination, .. } => {
            Ok(JobRoot::local(destination, Role::Destination))
        }
        Root::Export { directory, destination } => {
            let export = directory.try_clone().map_err(|errno| refusal(errno, "open it", name))?;
            let (name, path) = (name.to_vec(), destination.clone());
            Ok(JobRoot { name, export: Some(Arc::new(export)), path, role: Role::Destination })
        }
    }
}

/// Describes the source with this index as a [`JobRoot`].
pub(crate) fn source_root(index: usize, source: &Source) -> JobRoot {
    let path = source.path.clone();
    match &source.base {
        // A provider's path gets a pin only as far as it exists.
        Base::Local | Base::Restricted(_) | Base::Provided(_) => JobRoot::local(&path, Role::Source),
        Base::Export(export) | Base::PrivilegedExport(export) => {
            // Two exports may have the same path below them.
            let name = [format!("source {} (", index + 1).as_bytes(), source.shown(), b")"].concat();
            JobRoot { name, export: Some(Arc::<ExportDirectory>::clone(export)), path, role: Role::Source }
        }
    }
}

/// The refusal for a root that has changed. With [`ErrorCode::Draining`], the job's owner retries without counting a
/// failure of the peer, and the receiver keeps its partial files.
fn changed(root: &JobRoot, why: &str) -> Refusal {
    let reason = format!("{why}; restore it, or cancel the transfer and start a new one");
    Refusal::new(CauseKind::FileSystemChanged, reason).with_path(&root.name).prefixed(ROOT_CHANGED)
}

pub(super) fn unverifiable(error: io::Error) -> Refusal {
    Refusal::new(
        ErrorCode::Again,
        format!("the identity of the transfer's directories cannot be verified: {error}"),
    )
    .with_errno(error.raw_os_error())
}
