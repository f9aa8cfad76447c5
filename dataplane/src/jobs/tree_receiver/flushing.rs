//! Group commit for a receiving job. Packs are staged while the previous ones are flushed, and complete objects are
//! collected so that their flushes overlap. A group starts as soon as the job's thread has no other command, unless
//! another pack is about to arrive.
//!
//! A pack is answered before its flush, so that a slow flush holds neither receive buffers nor the sender's window.
//! That answer promises nothing to a later attempt, which asks for every file again. The job's result waits for all
//! flushes.
use std::mem::take;
use std::time::Duration;

use crossbeam_channel::{Receiver as Signals, Sender, bounded};
use dwcp_abi::wire::{CHUNK_BYTES, ObjectEnd};
use dwcp_engine::{Hash, OpenedObject};
use dwcp_fstree::Receiver;

use super::{QueuedPack, Store, verify_file};
use crate::runtime_config::Refusal;
use crate::shared::TreeReply;

/// The work that waits for a flush.
pub(super) struct Unflushed {
    /// The number of packs that were staged since the last publication began.
    packs: usize,
    /// The latest pack was nearly full, so the sender probably has another.
    was_full: bool,
    pub(super) is_publishing: bool,
    /// The error of a flush that has lost files of packs that were already answered. Every later pack and the end of
    /// the job fail with it.
    pub(super) failure: Option<Refusal>,
    /// Complete objects, with their digests and the results of reading them back.
    objects: Vec<(u64, Hash, Result<(), Refusal>)>,
    notifier: Sender<()>,
    /// Receives one message when the running publication is done.
    pub(super) published: Signals<()>,
}

impl Default for Unflushed {
    fn default() -> Self {
        let (notifier, published) = bounded(1);
        Self {
            packs: 0,
            was_full: false,
            is_publishing: false,
            failure: None,
            objects: Vec::new(),
            notifier,
            published,
        }
    }
}

impl Unflushed {
    /// How long to wait for a command before the flushes start. On fast storage, each pack would otherwise have a
    /// publication of its own, which costs more than staging it.
    pub(super) fn delay(&self) -> Option<Duration> {
        let can_grow = self.was_full && self.packs > 0 && !self.is_publishing && self.objects.is_empty();
        can_grow.then_some(NEXT_PACK_WAIT)
    }
}

impl Store {
    pub(super) fn add_pack(&mut self, pack: QueuedPack) {
        self.unflushed.was_full = pack.pack.bytes.length() > CHUNK_BYTES as usize / 2;
        self.stage(pack);
        self.unflushed.packs += 1;
        if self.receiver.as_ref().is_some_and(Receiver::should_publish) {
            self.end_publish();
            self.start_flushes();
        } else if self.unflushed.packs >= PACKS_MIN && !self.unflushed.is_publishing {
            self.start_flushes();
        }
    }

    /// Stages the postponed entries that need not wait any longer. Returns whether there were any.
    pub(super) fn stage_postponed(&mut self) -> bool {
        let mut has_staged = false;
        while let Some(mut unpacked) = self.receiver.as_mut().and_then(Receiver::stage_postponed) {
            has_staged = true;
            self.unflushed.packs += 1;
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
        if !self.unflushed.is_publishing && take(&mut self.unflushed.packs) > 0 {
            let notifier = self.unflushed.notifier.clone();
            // The channel is empty, because `end_publish` has taken the previous message.
            let notify = move || notifier.try_send(()).unwrap_or_default();
            self.unflushed.is_publishing =
                self.receiver.as_mut().is_some_and(|receiver| receiver.begin_publish(notify));
        }
        self.commit_objects();
    }

    /// The time until a move should confirm the files that have arrived. It never does so during a publication.
    pub(super) fn next_checkpoint(&self) -> Option<Duration> {
        let is_possible = !self.unflushed.is_publishing && self.unflushed.failure.is_none();
        if is_possible { self.receiver.as_ref()?.next_checkpoint() } else { None }
    }

    /// Waits for the running publication, if any.
    pub(super) fn end_publish(&mut self) {
        let is_publishing = take(&mut self.unflushed.is_publishing);
        if !is_publishing {
            return;
        }
        let Some(receiver) = self.receiver.as_mut() else { return };
        let published = receiver.end_publish();
        self.unflushed.published.try_iter().for_each(drop);
        match published {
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
        self.end_publish();
        self.start_flushes();
        self.end_publish();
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

/// A publication starts at this many packs even if more are queued.
const PACKS_MIN: usize = 8;
/// Half of the objects that a sender keeps open, so that it can send the other half during the flush.
const OBJECTS_MAX: usize = 64;
/// A pack takes this long at 1 Gbit/s.
const NEXT_PACK_WAIT: Duration = Duration::from_millis(4);
