//! Drives the group commit of a receiving job, and collects complete objects so that their flushes overlap. A group
//! starts as soon as the job's thread has no other command, unless another pack is about to arrive.
//!
//! A pack is answered before its flush, so that a slow flush holds neither receive buffers nor the sender's window.
//! That answer promises nothing to a later attempt, which asks for every file again. The job's result waits for all
//! flushes.
use std::mem::take;
use std::time::Duration;

use dwcp_abi::wire::{CHUNK_BYTES, ObjectEnd};
use dwcp_engine::{Hash, OpenedObject};
use dwcp_fstree::{Failure, Published, Receiver, TreeError};

use super::{QueuedPack, Store, verify_file};
use crate::runtime_config::Refusal;
use crate::shared::TreeReply;

/// The work that waits for a flush.
#[derive(Default)]
pub(super) struct Unflushed {
    /// The latest pack was nearly full, so the sender probably has another.
    was_full: bool,
    /// The error of a flush that has lost files of packs that were already answered. Every later pack and the end of
    /// the job fail with it.
    pub(super) failure: Option<Refusal>,
    /// Complete objects, with their digests and the results of reading them back.
    objects: Vec<(u64, Hash, Result<(), Refusal>)>,
}

impl Store {
    /// How long to wait for a command before the flushes start. On fast storage, each pack would otherwise have a
    /// publication of its own, which costs more than staging it.
    pub(super) fn flush_delay(&self) -> Option<Duration> {
        let can_grow = self.unflushed.was_full && self.unflushed.objects.is_empty();
        (can_grow && self.receiver.as_ref()?.can_publish()).then_some(NEXT_PACK_WAIT)
    }

    pub(super) fn publication(&self) -> Option<&Published> {
        self.receiver.as_ref()?.publication()
    }

    pub(super) fn add_pack(&mut self, pack: QueuedPack) {
        self.unflushed.was_full = pack.pack.bytes.length() > CHUNK_BYTES as usize / 2;
        self.stage(pack);
        self.conclude(Receiver::poll_publish);
        if self.receiver.as_ref().is_some_and(Receiver::should_publish) {
            self.start_flushes();
        }
    }

    /// Stages the postponed entries that need not wait any longer. Returns whether there were any.
    pub(super) fn stage_postponed(&mut self) -> bool {
        let mut has_staged = false;
        while let Some(mut unpacked) = self.receiver.as_mut().and_then(Receiver::stage_postponed) {
            has_staged = true;
            for opened in self.answer(&mut unpacked) {
                self.reply(self.worker, TreeReply::TargetOpened { job: self.job, opened });
            }
        }
        has_staged
    }

    pub(super) fn add_object(&mut self, object: u64, digest: Hash, verify: bool) {
        self.readings.retain(|reading| reading.object() != object);
        let copier = self.comparisons.remove(object);
        self.count_savings(object);
        if copier.as_ref().is_some_and(|copier| self.begin_move(object, copier, digest)) {
            drop(copier);
            return self.commit_move(object, digest);
        }
        let written = copier.map_or(Ok(()), |copier| self.write_postponed(object, &copier, digest));
        if let Some((id, ..)) = self.files.get(&object) {
            self.node.files.close_previous_version(*id);
        }
        let verified = written.and_then(|()| self.conclude_writes(object, digest, verify));
        self.unflushed.objects.push((object, digest, verified));
        if self.unflushed.objects.len() >= OBJECTS_MAX {
            self.start_flushes();
        }
    }

    /// Completes the content of an object, and reads it back if the engine asks for that.
    fn conclude_writes(&mut self, object: u64, digest: Hash, verify: bool) -> Result<(), Refusal> {
        if let Some(receiver) = &mut self.receiver {
            // Otherwise the last byte is written with the flush, at the same time as those of other files.
            if verify {
                receiver.complete_append(object).map_err(Refusal::from)?;
            }
            if digest == ObjectEnd::CHANGED && receiver.accept_changed(object).map_err(Refusal::from)? {
                return Ok(());
            }
        }
        let digest_kind = self.digest_kind.of_object(self.is_sparse(object));
        match self.files.get(&object) {
            Some((_, file, size)) if verify => verify_file(file, *size, digest_kind, digest),
            _ => Ok(()),
        }
    }

    /// Starts publishing the staged packs unless a publication is running, and commits the complete objects.
    pub(super) fn start_flushes(&mut self) {
        if self.next_checkpoint() == Some(Duration::ZERO)
            && let Some(Err(error)) = self.receiver.as_mut().map(Receiver::confirm_arrivals)
        {
            self.unflushed.failure = Some(Refusal::from(error));
        }
        self.receiver.iter_mut().for_each(Receiver::begin_publish);
        self.commit_objects();
    }

    /// The time until a move should confirm the files that have arrived. It never does so during a publication.
    pub(super) fn next_checkpoint(&self) -> Option<Duration> {
        let is_possible = self.publication().is_none() && self.unflushed.failure.is_none();
        if is_possible { self.receiver.as_ref()?.next_checkpoint() } else { None }
    }

    /// Calls [`Receiver::poll_publish`] or [`Receiver::end_publish`], and records the failures.
    pub(super) fn conclude(&mut self, end: fn(&mut Receiver) -> Result<Vec<Failure>, TreeError>) {
        let Some(receiver) = self.receiver.as_mut() else { return };
        match end(receiver) {
            Ok(failures) => {
                let failed: Vec<OpenedObject> =
                    failures.into_iter().filter_map(|failure| self.failed(failure)).collect();
                debug_assert!(failed.is_empty(), "objects are committed, not published");
            }
            Err(error) => drop(self.unflushed.failure.get_or_insert(Refusal::from(error))),
        }
    }

    /// Completes everything that waits for a flush.
    pub(super) fn flush_all(&mut self) {
        self.conclude(Receiver::end_publish);
        self.start_flushes();
        self.conclude(Receiver::end_publish);
    }

    pub(super) fn commit_objects(&mut self) {
        let objects = take(&mut self.unflushed.objects);
        if objects.is_empty() {
            return;
        }
        let Some(receiver) = self.receiver.as_mut() else { return };
        let verified = objects.iter().filter(|(.., verified)| verified.is_ok());
        let verified: Vec<u64> = verified.map(|(object, ..)| *object).collect();
        receiver.flush_objects(&verified);
        receiver.place_objects(&verified);
        for (object, digest, verified) in objects {
            self.commit(object, digest, verified);
        }
        self.publish_current_file();
    }
}

/// Half of the objects that a sender keeps open, so that it can send the other half during the flush.
const OBJECTS_MAX: usize = 64;
/// A pack takes this long at 1 Gbit/s.
const NEXT_PACK_WAIT: Duration = Duration::from_millis(4);
