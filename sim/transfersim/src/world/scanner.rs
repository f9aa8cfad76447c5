//! The sender's side of a job on the simulated disk: scans entries, packs or offers them, and checks whether they
//! changed. Called by the fake driver's operations.
use std::rc::Rc;

use dwcp_abi::wire::{BaselineRef, ErrorCode, TASK_PAYLOAD_MAX};
use dwcp_engine::{FileId, FinalCheck, FoundObject, JobKey, Offers, PackId};

use super::World;
use super::disk::{DIR_METADATA, FAILED, LARGE, OFFERED, SMALL, baseline, job_of};
use crate::node::{Encoding, File};
use crate::op::{Completion, Op};
use crate::source::SMALL_MAX;

/// Probability that the sender has the receiver's baseline.
const FOUND_PER_MILLE: u64 = 800;
/// Probability that an object is compared by segments first.
const COMPARE_PER_MILLE: u64 = 400;
/// Probability that a sender without that baseline requests a signature.
const SIGNATURE_PER_MILLE: u64 = 800;

impl World {
    pub(super) fn open_scanner(
        &mut self,
        node: usize,
        key: JobKey,
        serial: u64,
        sources: Option<Vec<u8>>,
    ) -> Option<Completion> {
        let job = match sources {
            Some(path) => job_of(&path).filter(|&job| self.is_fetched_from(job, node, key)),
            None => self.job_of_key(node, key),
        };
        let entries = job.map_or(0, |job| self.jobs[job].entries.len());
        let mut order: Vec<usize> = (0..entries).collect();
        self.rng.shuffle(&mut order);
        let dir_metadata_left = self.rng.below(3);
        let scanner = self.nodes[node].scanners.get_mut(&key).filter(|scanner| scanner.serial == serial)?;
        (scanner.job, scanner.order, scanner.dir_metadata_left) = (job, order, dir_metadata_left);
        let result = if job.is_some() { Ok(()) } else { Err(ErrorCode::NotFound) };
        Some(Completion::ScannerOpened { job: key, serial, result })
    }

    /// Handles the receiver's reply to an offer of small entries.
    pub(super) fn on_offer_reply(
        &mut self,
        node: usize,
        worker: usize,
        key: JobKey,
        offer_id: u64,
        missing: &[u8],
    ) {
        let scanner = self.nodes[node].scanners.get_mut(&key).expect("a reply is for an open scanner");
        let entries = scanner.open_offers.remove(&offer_id).expect("an offer is answered once");
        let job = scanner.job.expect("a scanner that made an offer has a job");
        for (index, entry) in entries.into_iter().enumerate() {
            if missing.get(index / 8).is_some_and(|bits| bits >> (index % 8) & 1 == 1) {
                scanner.order.push(entry);
                scanner.wanted.insert(entry);
            } else {
                scanner.unreported.held.add(self.jobs[job].entries[entry].size());
            }
        }
        if std::mem::take(&mut scanner.waits) {
            let serial = scanner.serial;
            self.start(node, worker, Op::Fill { job: key, serial });
        }
    }

    pub(super) fn fill(
        &mut self,
        node: usize,
        worker: usize,
        key: JobKey,
        serial: u64,
    ) -> Option<Completion> {
        let most = self.rng.between(1, 8) as usize;
        let scanner = self.nodes[node].scanners.get_mut(&key).filter(|scanner| scanner.serial == serial)?;
        if scanner.next == scanner.order.len() && !scanner.open_offers.is_empty() {
            scanner.waits = true;
            return None;
        }
        let job = scanner.job?;
        let range = scanner.next..(scanner.next + most).min(scanner.order.len());
        let first = scanner.next == 0;
        let (mut end, chosen) = (range.end == scanner.order.len(), scanner.order[range.clone()].to_vec());
        let mut offered = Vec::new();
        let (mut pack, mut bytes, mut objects) = (Vec::new(), 0, Vec::new());
        for &entry in &chosen {
            let (large, version) = {
                let entry = &self.jobs[job].entries[entry];
                (entry.large, entry.versions.len())
            };
            let size = self.jobs[job].entries[entry].size();
            let scanner = self.nodes[node].scanners.get_mut(&key)?;
            if scanner.wanted.remove(&entry) {
                scanner.unreported.wanted.add(size);
            } else if scanner.offers && !large {
                scanner.unreported.offered.add(size);
                offered.push(entry);
                pack.push(OFFERED);
                pack.extend_from_slice(&(entry as u32).to_le_bytes());
                pack.extend_from_slice(&(scanner.offer_id + 1).to_le_bytes());
                pack.extend_from_slice(&size.to_le_bytes());
                continue;
            }
            pack.push(if large { LARGE } else { SMALL });
            pack.extend_from_slice(&(entry as u32).to_le_bytes());
            let content = self.jobs[job].entries[entry].current().clone();
            if !large {
                pack.extend_from_slice(&(content.len() as u32).to_le_bytes());
                pack.extend_from_slice(&content);
                bytes += content.len() as u64;
                continue;
            }
            let file = FileId(self.nodes[node].number());
            let expected_baseline = match self.rng.below(4) {
                0 => None,
                _ if self.jobs[job].entries[entry].is_sparse() => None,
                1 => Some(baseline(self.rng.between(1, 2))),
                _ => Some(BaselineRef::NOTHING),
            };
            let differs = expected_baseline.is_some_and(|guess| guess.length > 0);
            let encoding = if differs { Encoding::Baseline } else { Encoding::Nothing };
            self.nodes[node].files.insert(file, File::Source { job, entry, encoding });
            let scanner = self.nodes[node].scanners.get_mut(&key)?;
            let object = scanner.next_object;
            scanner.next_object += 1;
            scanner.objects.insert(object, (entry, version));
            let size = content.len() as u64;
            pack.extend_from_slice(&object.to_le_bytes());
            pack.extend_from_slice(&size.to_le_bytes());
            pack.extend_from_slice(&self.jobs[job].entries[entry].stamp().to_le_bytes());
            let extents = self.jobs[job].entries[entry].extents();
            objects.push(FoundObject {
                object,
                file,
                size,
                extents,
                expected_baseline,
                whole: object.is_multiple_of(3),
                may_be_copy: false,
                may_reread: false,
            });
        }
        let failures = if first { self.jobs[job].scan_failures } else { 0 };
        for _ in 0..failures {
            pack.push(FAILED);
            pack.extend_from_slice(&0u32.to_le_bytes());
        }
        let id = self.store_pack(node, pack);
        let scanner = self.nodes[node].scanners.get_mut(&key)?;
        (scanner.next, scanner.busy) = (range.end, false);
        if !offered.is_empty() {
            scanner.offer_id += 1;
            scanner.unreported.offer_id = scanner.offer_id;
            scanner.open_offers.insert(scanner.offer_id, offered);
        }
        end &= scanner.open_offers.is_empty();
        let offers = std::mem::take(&mut scanner.unreported);
        if offers != Offers::default() {
            self.complete(node, worker, Completion::Offers { job: key, serial, offers });
        }
        let entries = chosen.len() as u64 + failures;
        Some(Completion::Filled { job: key, serial, pack: id, entries, bytes, objects, failures, end })
    }

    fn store_pack(&mut self, node: usize, bytes: Vec<u8>) -> PackId {
        let id = PackId(self.nodes[node].number());
        self.nodes[node].packs.insert(id, Rc::new(bytes));
        id
    }

    pub(super) fn fill_dir_metadata(&mut self, node: usize, key: JobKey, serial: u64) -> Option<Completion> {
        let scanner = self.nodes[node].scanners.get_mut(&key).filter(|scanner| scanner.serial == serial)?;
        scanner.busy = false;
        let entries = scanner.dir_metadata_left;
        scanner.dir_metadata_left = scanner.dir_metadata_left.saturating_sub(1);
        let end = scanner.dir_metadata_left == 0;
        let record = [&[DIR_METADATA][..], &0u32.to_le_bytes()].concat();
        let pack = self.store_pack(node, record.repeat(entries as usize));
        Some(Completion::DirMetadataFilled { job: key, serial, pack, entries, end })
    }

    /// Looks up the receiver's baseline, which usually succeeds.
    pub(super) fn prepare(
        &mut self,
        node: usize,
        key: JobKey,
        serial: u64,
        object: u64,
        file: FileId,
    ) -> Option<Completion> {
        self.nodes[node].scanners.get(&key).filter(|scanner| scanner.serial == serial)?;
        let found = self.rng.chance(FOUND_PER_MILLE);
        if let Some(File::Source { encoding, .. }) = self.nodes[node].files.get_mut(&file)
            && *encoding == Encoding::Nothing
            && found
        {
            *encoding = Encoding::Baseline;
        }
        if self.rng.chance(COMPARE_PER_MILLE)
            && let Some(&File::Source { job, entry, .. }) = self.nodes[node].files.get(&file)
        {
            let size = self.jobs[job].entries[entry].size();
            let baseline = baseline(self.rng.pick(&[size, size, size + 1, size / 2 + 1]));
            return Some(Completion::Compare { job: key, serial, object, baseline });
        }
        if !found && self.rng.chance(SIGNATURE_PER_MILLE) {
            return Some(Completion::BaselineMissing { job: key, serial, object });
        }
        Some(Completion::Prepared { job: key, serial, object })
    }

    pub(super) fn check_source(
        &mut self,
        node: usize,
        key: JobKey,
        serial: u64,
        object: u64,
    ) -> Option<Completion> {
        let scanner = self.nodes[node].scanners.get_mut(&key).filter(|scanner| scanner.serial == serial)?;
        let &(entry, version) = scanner.objects.get(&object)?;
        let entry = &self.jobs[scanner.job?].entries[entry];
        let changed = entry.versions.len() != version && !entry.keeps_mtime;
        if changed {
            scanner.changed.insert(object);
        }
        let check = if changed { FinalCheck::Changed } else { FinalCheck::Unchanged };
        Some(Completion::SourceChecked { job: key, serial, object, check })
    }
}

const _: () = assert!(8 * (SMALL_MAX + 32) < TASK_PAYLOAD_MAX as usize);
