//! The receiver's side of a job on the simulated disk: unpacks entries, opens and commits objects, and checks that each
//! file with a final name matches its source. Called by the fake driver's operations.
use std::rc::Rc;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{BaselineRef, ErrorCode, PACK_HEAD_BYTES, PackHead, TreeOptions};
use dwcp_engine::{FileId, Files, Hash, JobKey, OpenedObject, PartialFilePolicy, TargetState, TaskId};

use super::comparison::sparse_digest;
use super::disk::{DIR_METADATA, FAILED, LARGE, OFFERED, SMALL, baseline, job_of};
use super::{Event, World};
use crate::node::{File, TreeObject};
use crate::op::Completion;
use crate::partial::Partial;
use crate::scenario::MS;
use crate::source::SMALL_MAX;

/// Probability that the existing file must be read before the object is open.
const READ_PER_MILLE: u64 = 300;
/// Largest object that a simulated tree accepts.
const OBJECT_MAX: u64 = 64 << 20;

impl World {
    pub(super) fn open_receiver(
        &mut self,
        node: usize,
        key: JobKey,
        serial: u64,
        destination: Option<Vec<u8>>,
    ) -> Option<Completion> {
        let job = match destination {
            Some(path) => job_of(&path).filter(|&job| self.is_sent_to(job, node, key)),
            None => self.job_of_key(node, key),
        };
        let tree = self.nodes[node].trees.get_mut(&key).filter(|tree| tree.serial == serial)?;
        (tree.job, tree.ready) = (job, job.is_some());
        let result = if job.is_some() { Ok(()) } else { Err(ErrorCode::Forbidden) };
        Some(Completion::ReceiverOpened { job: key, serial, result })
    }

    pub(super) fn unpack(
        &mut self,
        node: usize,
        task: TaskId,
        key: JobKey,
        attempt: u32,
        bytes: &[u8],
    ) -> Completion {
        let nothing = |fatal| Completion::Unpacked {
            task,
            entries: 0,
            bytes: 0,
            opened: Vec::new(),
            failures: 0,
            fatal,
        };
        let head = PackHead::decode(&bytes[..PACK_HEAD_BYTES]).expect("the driver has read the head");
        let full = self.is_full(node);
        let Some(tree) = self.nodes[node].trees.get_mut(&key) else { return nothing(None) };
        if !tree.ready || tree.attempt != attempt {
            return nothing(None);
        }
        if full {
            return nothing(Some(ErrorCode::NoSpace));
        }
        let again = !tree.packs.insert(head.number);
        let (serial, mut offered, mut missing) = (tree.serial, 0, 0u8);
        let (mut offer_id, mut present) = (0, Files::default());
        let (mut entries, mut plain, mut failures, mut opened) = (0, 0, 0, Vec::new());
        let mut rest = &bytes[PACK_HEAD_BYTES..];
        while let Some((&kind, tail)) = rest.split_first() {
            let Some((entry, tail)) = tail.split_first_chunk::<4>() else {
                return nothing(Some(ErrorCode::Protocol));
            };
            let entry = u32::from_le_bytes(*entry) as usize;
            rest = match kind {
                DIR_METADATA => tail,
                FAILED => {
                    (entries, failures) = (entries + 1, failures + 1);
                    tail
                }
                OFFERED => {
                    let Some((number, tail)) = tail.split_first_chunk::<8>() else {
                        return nothing(Some(ErrorCode::Protocol));
                    };
                    let Some((size, tail)) = tail.split_first_chunk::<8>() else {
                        return nothing(Some(ErrorCode::Protocol));
                    };
                    offer_id = u64::from_le_bytes(*number);
                    let job = self.nodes[node].trees.get(&key).and_then(|tree| tree.job);
                    let existing = job.and_then(|job| self.nodes[node].visible.get(&(job, entry)));
                    let exists =
                        existing.is_some_and(|existing| existing.len() as u64 == u64::from_le_bytes(*size));
                    if exists {
                        present.add(u64::from_le_bytes(*size));
                    }
                    missing |= u8::from(!exists).checked_shl(offered).unwrap_or(0);
                    offered += 1;
                    tail
                }
                SMALL => {
                    let Some((content, tail)) = small(tail) else {
                        return nothing(Some(ErrorCode::Protocol));
                    };
                    (entries, plain) = (entries + 1, plain + content.len() as u64);
                    self.store_small(node, key, entry, content);
                    tail
                }
                LARGE => {
                    let Some((object, tail)) = tail.split_first_chunk::<8>() else {
                        return nothing(Some(ErrorCode::Protocol));
                    };
                    let Some((size, tail)) = tail.split_first_chunk::<8>() else {
                        return nothing(Some(ErrorCode::Protocol));
                    };
                    let Some((stamp, tail)) = tail.split_first_chunk::<8>() else {
                        return nothing(Some(ErrorCode::Protocol));
                    };
                    let (object, size) = (u64::from_le_bytes(*object), u64::from_le_bytes(*size));
                    let stamp = u64::from_le_bytes(*stamp);
                    entries += 1;
                    let (target, held) = self.open_target(node, key, entry, object, size, stamp);
                    failures += u64::from(matches!(target, TargetState::Refused(_)));
                    let baseline = self.baseline(node, key, target);
                    let opened_object = OpenedObject { object, target, size, held, baseline };
                    if baseline.length > 0 && opened_object.held.is_empty() && self.rng.chance(READ_PER_MILLE)
                    {
                        let (epoch, worker) = (self.nodes[node].epoch, self.home(node, key));
                        let (completion, after) = (
                            Completion::TargetOpened { job: key, serial, opened: opened_object },
                            self.rng.below(500 * MS),
                        );
                        self.after(after, Event::Complete { node, epoch, worker, completion });
                    } else {
                        opened.push(opened_object);
                    }
                    tail
                }
                _ => return nothing(Some(ErrorCode::Protocol)),
            };
        }
        if again {
            failures = 0;
        }
        if offer_id > 0 {
            let home = self.home(node, key);
            let missing = vec![missing];
            let held = present;
            self.complete(
                node,
                home,
                Completion::OffersChecked { job: key, serial, offer_id, missing, held },
            );
        }
        Completion::Unpacked { task, entries, bytes: plain, opened, failures, fatal: None }
    }

    /// The existing file's baseline, if the sender has asked for baselines.
    fn baseline(&mut self, node: usize, key: JobKey, target: TargetState) -> BaselineRef {
        let is_requested = self.nodes[node].trees.get(&key).is_some_and(|tree| tree.baselines);
        if !is_requested
            || !matches!(target, TargetState::Open(_) | TargetState::Sparse(_))
            || self.rng.chance(300)
        {
            return BaselineRef::NOTHING;
        }
        baseline(self.rng.between(1, 2))
    }

    fn store_small(&mut self, node: usize, key: JobKey, entry: usize, content: &[u8]) {
        let Some(job) = self.nodes[node].trees.get(&key).and_then(|tree| tree.job) else { return };
        if !self.is_hostile(self.jobs[job].from()) {
            assert!(
                self.jobs[job].entries[entry].matches_a_version(content),
                "a small file arrived with other bytes"
            );
        }
        self.nodes[node].visible.insert((job, entry), Rc::new(content.to_vec()));
    }

    /// Opens a partial file for an announced object. A repeated announcement gets the same result.
    fn open_target(
        &mut self,
        node: usize,
        key: JobKey,
        entry: usize,
        object: u64,
        size: u64,
        stamp: u64,
    ) -> (TargetState, Vec<(u64, u64)>) {
        let file = FileId(self.nodes[node].number());
        let node = &mut self.nodes[node];
        let no_target = (TargetState::Refused(ErrorCode::Io), Vec::new());
        let Some(tree) = node.trees.get_mut(&key) else { return no_target };
        if let Some(known) = tree.objects.get(&object) {
            return (known.target, Vec::new());
        }
        let Some(job) = tree.job else { return no_target };
        let source = self.jobs[job].entries.get(entry);
        // No other job writes to this name, so an existing file came from an earlier attempt and is kept.
        let is_retry = tree.attempt > 1 && source.is_some_and(|entry| !entry.will_change);
        let held = (tree.options.has(TreeOptions::SKIP_UNCHANGED) || is_retry)
            && node.visible.contains_key(&(job, entry));
        let refused = source.is_none_or(|entry| entry.refused) || size > OBJECT_MAX;
        let target = match (held, refused) {
            (true, _) => TargetState::Held,
            (false, true) => {
                tree.failures += 1;
                tree.text = format!("entry {entry}: not allowed");
                TargetState::Refused(ErrorCode::Forbidden)
            }
            (false, false) if source.is_some_and(|entry| entry.is_sparse()) => TargetState::Sparse(file),
            (false, false) => TargetState::Open(file),
        };
        let (mut object_file, mut held) = (None, Vec::new());
        if matches!(target, TargetState::Open(_) | TargetState::Sparse(_)) {
            let partial = Partial::open(node.partial_files.remove(&(job, entry)), job, entry, size, stamp);
            held = partial.held();
            self.resumed += u64::from(!held.is_empty());
            node.files.insert(file, File::Partial { tree: key, partial, writes: 0, committing: false });
            object_file = Some(file);
        }
        tree.objects.insert(object, TreeObject { entry, file: object_file, target });
        (target, held)
    }

    pub(super) fn commit(
        &mut self,
        index: usize,
        key: JobKey,
        serial: u64,
        object: u64,
        verify: Option<Hash>,
    ) -> Option<Completion> {
        let node = &mut self.nodes[index];
        let tree = node.trees.get_mut(&key).filter(|tree| tree.serial == serial)?;
        let job = tree.job?;
        let state = tree.objects.get_mut(&object)?;
        let file = state.file.take()?;
        let entry = state.entry;
        let Some(File::Partial { partial, .. }) = node.files.remove(&file) else { return None };
        let bytes = partial.bytes;
        let original = &self.jobs[job].entries[entry];
        let attempt = tree.attempt;
        let digest =
            if original.is_sparse() { sparse_digest(&bytes)? } else { *blake3::hash(&bytes).as_bytes() };
        let failure = if verify.is_some_and(|hash| digest != hash) {
            Some(ErrorCode::Integrity)
        } else if original.commit_fails {
            Some(ErrorCode::Io)
        } else {
            None
        };
        let result = match failure {
            Some(code) => {
                tree.failures += 1;
                tree.text = format!("entry {entry}: cannot be committed");
                Err(code)
            }
            None => {
                let honest = !self.is_hostile(self.jobs[job].from());
                let original = &self.jobs[job].entries[entry];
                assert!(
                    !honest || original.matches_a_version(&bytes),
                    "job {job} entry {entry} is visible with other bytes"
                );
                let announced = self.digests.get(&(job, attempt, object));
                assert!(
                    !honest || announced == Some(&digest),
                    "job {job} entry {entry} is not what was read"
                );
                self.nodes[index].visible.insert((job, entry), Rc::new(bytes));
                Ok(())
            }
        };
        Some(Completion::Committed { job: key, serial, object, result })
    }

    pub(super) fn finish(&mut self, node: usize, key: JobKey, serial: u64) -> Option<Completion> {
        let node = &mut self.nodes[node];
        let tree = node.trees.get(&key).filter(|tree| tree.serial == serial)?;
        let (failures, text) = (tree.failures, tree.text.clone());
        node.close_tree(key, PartialFilePolicy::Remove);
        Some(Completion::Finished { job: key, serial, failures, text })
    }
}

/// Splits a small entry's content from the bytes that follow it.
fn small(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, tail) = bytes.split_first_chunk::<4>()?;
    let length = u32::from_le_bytes(*length) as usize;
    (length <= SMALL_MAX).then_some(())?;
    tail.split_at_checked(length)
}
