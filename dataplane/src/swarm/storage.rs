//! A part's storage ([`dwcp_order_storage`]) and the threads that use it. Each method queues a job, whose [`Completion`]
//! arrives in the swarm thread's inbox. Reads have their own threads, so that serving never waits for a write.
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use dwcp_abi::ipc::strings;
use dwcp_abi::ipc::swarm::{self as ipc, Role};
use dwcp_abi::wire::TreeOptions;
use dwcp_abi::wire::swarm::Item;
use dwcp_fstree::Operation;
use dwcp_order_storage::{
    CopyHolder, Damage, Deltas, Demand, Destination, Encoding, Error, Fault, Holder, ManifestId, Origin,
    OriginSpec, Sink, SinkSpec, Status, StoredCopy, Summary, Tree,
};
use dwcp_swarm::Member;
use dwcp_sys::roots::JobRoot;
use dwcp_sys::roots::memory::{Memory, Reach, Run};

use super::arrivals::{Arrival, Arrivals};
use super::context::Context;
use super::destination::backup_dir;
use super::inbox::{Message, Swarms};
use super::locations::{Location, directory_name, orders_directory, part_directory};
use super::pins::{PinnedRoot, PinnedSource, reach_of};
use crate::jobs::earlier_runs;

use super::pool::Pool;
use super::recent_scan::RecentScan;
use super::releases::ReleaseLocation;
use super::versions::Versions;
use crate::identity::{Fingerprint, Identity};
use crate::jobs::pins::destination_root;
use crate::runtime_config::Refusal;
use crate::shared::PieceBuffer;

pub(super) struct Storage {
    shared: Arc<Shared>,
    /// Opens, scans, adds segments and finishes, one job after the other.
    manifest: Pool,
    writers: Pool,
    readers: Pool,
    /// Flushes and closes files, so that segments need not wait for that.
    background: Pool,
}

/// The result of a job.
pub(super) enum Completion {
    /// Opening or a step has ended.
    Stepped(Result<Step, Error>),
    Verified {
        from: Member,
        item: Item,
        result: Result<Step, Error>,
    },
    Loaded {
        serial: u64,
        result: Result<PieceBuffer, Error>,
    },
    Flushed(Result<(), Error>),
    Finished(Result<Summary, Error>),
}

/// What a job has added.
pub(super) struct Step {
    /// Pieces that a receiver now has.
    pub(super) held: Vec<u32>,
    /// Taken on the manifest's thread, so that it covers no piece that `held` of a later job reports as present.
    pub(super) status: Option<Status>,
}

/// What happens to a part's files when its last job has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposal {
    /// The part will resume.
    Keep,
    /// The order has ended after the data left the source.
    Remove,
    /// The order has ended earlier, so its version is no baseline for the next one.
    Cancel,
}

/// The settings that are fixed for an attempt.
#[derive(Clone)]
pub(super) struct Spec {
    pub(super) order: [u8; 16],
    pub(super) role: Role,
    pub(super) location: Location,
    remote_path: Vec<u8>,
    options: TreeOptions,
    filters: Vec<u8>,
    manifest: ManifestId,
    trust_anchor: [u8; 32],
    rule: Option<Vec<u8>>,
    bytes_max: u64,
    versions: Versions,
    /// The number of other participants when the attempt began.
    partners: usize,
    forwards: bool,
    /// This node, which must own the pool of a stored copy.
    node: Fingerprint,
    recent_scan: Arc<RecentScan>,
}

struct Shared {
    serial: u64,
    inbox: Swarms,
    directory: PathBuf,
    opened: OnceLock<Opened>,
    arrivals: Arrivals,
    /// The damage that kept a stored copy from being opened.
    damage: OnceLock<Damage>,
    disposal: OnceLock<Disposal>,
    /// It is dropped last, and so shows when the directory may be opened again.
    in_use: Arc<()>,
}

enum Opened {
    Origin(Box<Origin>),
    Sink(Box<Sink>),
    Copy(Box<StoredCopy>),
    ReleaseCopy(Box<CopyHolder>),
}

impl Spec {
    pub(super) fn new(part: &ipc::PartDeclaration<'_>, cx: &Context) -> Self {
        let signed = ManifestId::Signed { order: part.order, source: Fingerprint(part.trust_anchor) };
        Self {
            order: part.order,
            role: part.role,
            location: Location::new(&part.path, &cx.config),
            remote_path: part.remote_path.to_vec(),
            options: part.options,
            filters: part.filters.to_vec(),
            manifest: if part.source.is_empty() { ManifestId::Root(part.trust_anchor) } else { signed },
            trust_anchor: part.trust_anchor,
            rule: part.is_stored.then(|| part.rule.to_vec()),
            bytes_max: part.bytes_max,
            versions: Versions::new(&part.versions, cx),
            partners: strings(part.participants.0).count(),
            forwards: part.forwards,
            node: cx.identity.fingerprint(),
            recent_scan: Arc::clone(&cx.recent_scan),
        }
    }

    /// The order whose release copy the part writes or serves.
    pub(super) fn copied_order(&self) -> Option<[u8; 16]> {
        self.versions.restored_order.or(self.versions.keeps_copy.then_some(self.order))
    }

    /// Opens a source. A release with a complete copy does not need its directory, which may be gone or replaced.
    fn source(self, identity: Identity, directory: &Path, deltas: Option<Deltas>) -> Result<Opened, Error> {
        let origin = self.origin(identity, directory.to_owned(), deltas);
        let Some(order) = self.copied_order() else { return Ok(Opened::Origin(Box::new(origin?))) };
        let copies = &self.versions.copies;
        match origin.and_then(|origin| origin.with_copy(copies)) {
            Ok(origin) => Ok(Opened::Origin(Box::new(origin))),
            Err(error) => {
                let copy = CopyHolder::open(copies, order, self.node, directory).ok_or(error)?;
                Ok(Opened::ReleaseCopy(Box::new(copy)))
            }
        }
    }

    fn origin(
        &self,
        identity: Identity,
        directory: PathBuf,
        deltas: Option<Deltas>,
    ) -> Result<Origin, Error> {
        let tree = Tree {
            source: self.location.source().map_err(failed)?,
            options: self.options,
            filters: self.filters.clone(),
        };
        let pinned =
            PinnedSource::open(&directory, &tree, &self.remote_path, &self.versions).map_err(failed)?;
        // A site drops the files that a release's listing lacks, so that listing must be made after the pin is durable.
        let pin = if self.versions.is_archived { None } else { pinned.pin() };
        let listing = pin.and_then(|pin| self.recent_scan.take(&self.location, &tree, pin));
        let spec = OriginSpec { order: self.order, identity, directory, tree, deltas };
        let archive = self.versions.state_directory.join("release-manifests");
        Ok(match self.versions.restored_order {
            Some(order) => Origin::restore(OriginSpec { order, ..spec }, &archive)?,
            None => Origin::open(spec)?
                .with_source_check(move || pinned.verify().map_err(failed))
                .with_listing(listing)
                .with_cache()
                .for_receivers(self.partners)
                .with_archive(self.versions.is_archived.then_some(archive)),
        })
    }

    fn sink(self, directory: PathBuf) -> Result<Opened, Error> {
        let location = &self.location;
        // Another order may create or remove a copy's directory, so the pool is pinned instead.
        let root =
            if self.rule.is_some() { location.whole().root() } else { location.root() }.map_err(failed)?;
        let pinned = destination_root(b"the destination", &root).map_err(failed)?;
        let compare = || self.compare_destination(pinned.clone());
        PinnedRoot::open_compared(&directory, pinned.clone(), self.options.has(TreeOptions::DELETE), compare)
            .map_err(failed)?;
        let backup_dir =
            backup_dir(location, self.options, &self.filters, directory.join("backups")).map_err(failed)?;
        let destination = match self.rule {
            Some(rule) => Destination::Pool {
                pool: location.pool(&self.node).map_err(failed)?,
                name: location.name(),
                rule,
            },
            None => match &self.versions.release {
                Some(name) => {
                    let release = ReleaseLocation {
                        directory: location.clone(),
                        name: name.clone(),
                        source_path: self.remote_path.clone(),
                        order: self.order,
                        state_directory: self.versions.state_directory.clone(),
                    };
                    let release = release.open(self.versions.restores).map_err(failed)?;
                    Destination::Release(Box::new(release.repairing(self.versions.is_repair)))
                }
                None => Destination::Path(root),
            },
        };
        let sink = Sink::open(SinkSpec {
            manifest: self.manifest,
            directory,
            destination,
            source_path: Some(self.remote_path).filter(|path| !path.is_empty()),
            options: self.options,
            filters: self.filters,
            may_read: location.may_read,
            privileged: location.privileged,
            base: self.versions.open_base(),
            receipts: self.versions.receipts(),
            backup_dir,
            bytes_max: self.bytes_max,
        })?;
        Ok(Opened::Sink(Box::new(sink.forwarding(self.forwards && self.partners > 1))))
    }

    /// Compares the destination with that of the earlier orders.
    fn compare_destination(&self, mut root: JobRoot) -> Result<(), Refusal> {
        let is_copy = self.rule.is_none() && self.versions.release.is_none();
        // The tree arrives under the source's last component, and the rest of the destination is not this order's.
        let name = match self.remote_path.rsplit(|byte| *byte == b'/').next() {
            Some(name) if is_copy && !matches!(name, b"" | b"." | b"..") => name,
            Some(_) | None => &[],
        };
        if !name.is_empty() {
            root.path = [&root.path[..], name].join(&b'/');
        }
        let sent = JobRoot::local(name, root.role);
        let reach = reach_of(self.options, &self.filters, |point| sent.sent_path(point))?;
        // A pool and a release build new directories, so they neither enter other mounts nor delete what they find.
        let reach = |index, point: &Path| if is_copy { reach(index, point) } else { Reach::Outside };
        let deletes = is_copy && self.options.has(TreeOptions::DELETE);
        let run = Run { roots: &[root], owner: Some(b"orders"), deletes, ..Run::default() };
        let memory = Memory::of_node(&self.versions.state_directory);
        memory.check(&run, reach).map(drop).map_err(earlier_runs::refusal)
    }

    /// Opens a receiver that has finished, so that it serves its files and changes none.
    fn finished_sink(self, directory: PathBuf) -> Result<Opened, Error> {
        if !Sink::has_finished(&directory, self.manifest)? {
            return Err(Error::Unavailable);
        }
        let opened = self.sink(directory)?;
        // A holder must be complete when its core starts, or it would request pieces. These steps read no file.
        while let Opened::Sink(sink) = &opened
            && sink.has_work()
        {
            sink.step()?;
        }
        Ok(opened)
    }

    fn copy(self, found: &OnceLock<Damage>) -> Result<Opened, Error> {
        let pool = self.location.readable_pool(&self.node).map_err(failed)?;
        let opened = pool.open(&self.location.name(), self.trust_anchor);
        if let Err(Fault::Damaged(damage)) = &opened {
            found.get_or_init(|| damage.clone());
        }
        Ok(Opened::Copy(Box::new(opened?)))
    }
}

impl Storage {
    /// Creates the storage without touching the disk.
    pub(super) fn new(spec: &Spec, cx: &mut Context) -> Self {
        let directory = part_directory(&cx.state_directory, &spec.order);
        let (opened, damage, disposal, in_use) = Default::default();
        let shared = Shared {
            serial: cx.next_serial(),
            inbox: cx.inbox.clone(),
            directory,
            opened,
            arrivals: Arrivals::default(),
            damage,
            disposal,
            in_use,
        };
        Self {
            shared: Arc::new(shared),
            manifest: Pool::new(1),
            writers: Pool::new(THREADS),
            readers: Pool::new(THREADS),
            background: Pool::new(1),
        }
    }

    pub(super) fn serial(&self) -> u64 {
        self.shared.serial
    }

    /// Does not block.
    pub(super) fn status(&self) -> Status {
        self.shared.holder().map(Holder::status).unwrap_or_default()
    }

    /// Whether [`Self::step`] has anything to do. Does not block.
    pub(super) fn has_work(&self) -> bool {
        match self.shared.opened.get() {
            Some(Opened::Origin(origin)) => origin.has_work(),
            Some(Opened::Sink(sink)) => sink.has_work(),
            Some(Opened::Copy(_) | Opened::ReleaseCopy(_)) | None => false,
        }
    }

    /// The damage that has recently kept this part from opening or serving a stored copy. Does not block.
    pub(super) fn take_damage(&self) -> Option<Damage> {
        match self.shared.opened.get() {
            Some(Opened::Copy(copy)) => copy.take_damage(),
            Some(Opened::Origin(_) | Opened::Sink(_) | Opened::ReleaseCopy(_)) => None,
            None => self.shared.damage.get().cloned(),
        }
    }

    /// The encoding in which a receiver should request a piece. Does not block.
    pub(super) fn encoding(&self, piece: u32) -> Encoding {
        self.shared.sink().map_or(Encoding::Plain, |sink| sink.encoding(piece))
    }

    pub(super) fn open(&self, spec: Spec, cx: &Context) {
        let identity = cx.identity.clone();
        let deltas = cx.config.transport.deltas.then(|| Deltas {
            history: cx.state_directory.join("order-history"),
            destination: spec.remote_path.clone(),
            version: spec.versions.own,
            base: spec.versions.base,
            baselines: Arc::clone(&cx.node.sender_cache),
        });
        self.submit(&self.manifest, move |shared| {
            let directory = shared.directory.clone();
            let opened = match spec.role {
                Role::Source => spec.source(identity, &directory, deltas),
                Role::Receiver => spec.sink(directory),
                Role::Holder if spec.versions.restored_order.is_some() => {
                    spec.source(identity, &directory, None)
                }
                Role::Holder if spec.rule.is_none() => spec.finished_sink(directory),
                Role::Holder => spec.copy(&shared.damage),
            };
            Completion::Stepped(
                opened.map(|opened| shared.opened.get_or_init(|| opened)).map(|_| shared.step(Vec::new())),
            )
        });
    }

    /// Hashes more of the source, or examines more of the destination.
    pub(super) fn step(&self) {
        self.submit(&self.manifest, |shared| {
            let held = match shared.opened.get() {
                Some(Opened::Origin(origin)) => origin.step().map(|_| Vec::new()),
                Some(Opened::Sink(sink)) => sink.step(),
                Some(Opened::Copy(_) | Opened::ReleaseCopy(_)) | None => Ok(Vec::new()),
            };
            Completion::Stepped(held.map(|held| shared.step(held)))
        });
    }

    pub(super) fn verify(&self, from: Member, item: Item, bytes: PieceBuffer) {
        match item {
            Item::Segment(index) => self.submit(&self.manifest, move |shared| {
                let result = match shared.sink().and_then(|sink| sink.add_segment(&bytes)) {
                    Ok(status) if status.segments > index => Ok(shared.step(Vec::new())),
                    Ok(_) => Err(Error::Corrupt("the segment is not the one that was requested")),
                    Err(error) => Err(error),
                };
                Completion::Verified { from, item, result }
            }),
            Item::Piece(piece) | Item::Fresh(piece) => {
                self.shared.arrivals.push(Arrival { from, item, piece, bytes: Arc::new(bytes) });
                let shared = Arc::clone(&self.shared);
                self.writers.submit(move || {
                    for completion in shared.arrivals.write(shared.sink()) {
                        shared.inbox.post(Message::Stored { serial: shared.serial, completion });
                    }
                });
            }
        }
    }

    pub(super) fn load(&self, serial: u64, item: Item, encoding: Encoding) {
        // A block that is in memory needs no thread.
        if let Some(block) = self.shared.origin().and_then(|origin| origin.take_cached(item.piece()?)) {
            let completion = Completion::Loaded { serial, result: Ok(block) };
            return self.shared.inbox.post(Message::Stored { serial: self.serial(), completion });
        }
        self.submit(&self.readers, move |shared| {
            let result = shared.holder().and_then(|holder| match item {
                Item::Segment(index) => holder.segment(index).map(PieceBuffer::from),
                Item::Piece(piece) | Item::Fresh(piece) => holder.read_block(piece, encoding),
            });
            Completion::Loaded { serial, result }
        });
    }

    /// Checks a piece from another member's copy, for the audit `token`.
    pub(super) fn check(&self, token: u64, piece: u32, bytes: PieceBuffer) {
        let shared = Arc::clone(&self.shared);
        self.writers.submit(move || {
            let result = shared.holder().and_then(|holder| holder.check(piece, &bytes));
            shared.inbox.post(Message::Checked { token, result });
        });
    }

    /// Offers a source's files to the baseline store. It has no completion.
    pub(super) fn keep_baselines(&self) {
        let shared = Arc::clone(&self.shared);
        self.manifest.submit(move || {
            if let Some(Opened::Origin(origin)) = shared.opened.get() {
                origin.keep_baselines();
            }
        });
    }

    pub(super) fn flush(&self) {
        self.submit(&self.background, |shared| Completion::Flushed(shared.sink().and_then(Sink::flush)));
    }

    pub(super) fn finish(&self) {
        self.submit(&self.manifest, |shared| Completion::Finished(shared.sink().and_then(Sink::finish)));
    }

    /// Lets a source hash ahead of its requests. Does not block.
    pub(super) fn end_pacing(&self) {
        self.shared.origin().into_iter().for_each(Origin::end_pacing);
    }

    /// Reports whether the paths to all downstream members are fast. Does not block.
    pub(super) fn set_path_fast(&self, is_fast: bool) {
        self.shared.origin().into_iter().for_each(|origin| origin.set_path_fast(is_fast));
    }

    /// Adapts the number of threads, starts those that could not be started earlier, and frees cached pieces and files. Does
    /// not block.
    pub(super) fn handle_tick(&self, now: Instant, demand: Demand) {
        let expired = self.shared.origin().map(|origin| origin.handle_tick(now, demand));
        if let Some(files) = expired.filter(|files| !files.is_empty()) {
            self.background.submit(move || drop(files));
        }
        if let Ok(sink) = self.shared.sink() {
            self.writers.set_threads_max(sink.window().width(Operation::Hash).max(THREADS));
        }
        let readers = match self.shared.opened.get() {
            Some(Opened::Origin(origin)) => origin.window().width(Operation::Read),
            // A receiver has looked for every piece, but may not have read any.
            Some(Opened::Sink(sink)) => sink.window().width(Operation::Examine),
            Some(Opened::Copy(_) | Opened::ReleaseCopy(_)) | None => THREADS,
        };
        self.readers.set_threads_max(readers);
        [&self.manifest, &self.writers, &self.readers, &self.background]
            .into_iter()
            .for_each(Pool::start_thread);
    }

    /// Closes the storage once its running jobs have ended. The result has no strong references after that.
    pub(super) fn close(self, disposal: Disposal) -> Weak<()> {
        let in_use = Arc::downgrade(&self.shared.in_use);
        self.shared.disposal.get_or_init(|| disposal);
        [&self.manifest, &self.writers, &self.readers].into_iter().for_each(Pool::clear);
        // The last reference may block when it is dropped, so the swarm thread must not hold it.
        self.manifest.submit(move || drop(self.shared));
        in_use
    }

    fn submit(&self, pool: &Pool, job: impl FnOnce(&Shared) -> Completion + Send + 'static) {
        let shared = Arc::clone(&self.shared);
        pool.submit(move || {
            shared.inbox.post(Message::Stored { serial: shared.serial, completion: job(&shared) })
        });
    }
}

impl Shared {
    fn holder(&self) -> Result<&dyn Holder, Error> {
        Ok(match self.opened.get().ok_or(Error::Unavailable)? {
            Opened::Origin(origin) => &**origin,
            Opened::Sink(sink) => &**sink,
            Opened::Copy(copy) => &**copy,
            Opened::ReleaseCopy(copy) => &**copy,
        })
    }

    fn origin(&self) -> Option<&Origin> {
        if let Some(Opened::Origin(origin)) = self.opened.get() { Some(origin) } else { None }
    }

    fn sink(&self) -> Result<&Sink, Error> {
        match self.opened.get() {
            Some(Opened::Sink(sink)) => Ok(sink),
            Some(Opened::Origin(_) | Opened::Copy(_) | Opened::ReleaseCopy(_)) | None => {
                Err(Error::Unavailable)
            }
        }
    }

    fn step(&self, held: Vec<u32>) -> Step {
        Step { held, status: self.holder().ok().map(Holder::status) }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        match (self.disposal.get(), self.opened.get()) {
            (None | Some(Disposal::Keep), _) => {}
            (Some(Disposal::Cancel), Some(Opened::Origin(origin))) => origin.cancel(),
            (Some(Disposal::Remove), Some(Opened::Origin(origin))) => origin.remove(),
            (Some(_), Some(Opened::Sink(sink))) => sink.remove(),
            (Some(_), Some(Opened::Copy(_) | Opened::ReleaseCopy(_)) | None) => {
                remove_directory(&self.directory)
            }
        }
    }
}

/// Deletes the state of the orders that ended while no dataplane ran. The result has no strong references after that.
pub(super) fn sweep(state_directory: &Path, retained: &[[u8; 16]]) -> Weak<()> {
    let (orders, running) = (orders_directory(state_directory), Arc::new(()));
    let retained: Vec<String> = retained.iter().map(directory_name).collect();
    let in_progress = Arc::downgrade(&running);
    Pool::new(1).submit(move || {
        // The directory does not exist before the first order.
        for entry in std::fs::read_dir(orders).into_iter().flatten().flatten() {
            if !retained.iter().any(|name| entry.file_name() == name.as_str()) {
                remove_directory(&entry.path());
            }
        }
        drop(running);
    });
    in_progress
}

fn remove_directory(directory: &Path) {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            tracing::warn!(directory = %directory.display(), %error, "cannot delete the state of an ended order");
        }
        Ok(()) | Err(_) => {}
    }
}

fn failed(refusal: Refusal) -> Error {
    Error::Failed(refusal)
}

/// The initial number of threads that write a part's pieces, and of those that read them.
const THREADS: usize = 4;
