//! The packs of a sending job: requests them from the scanner, counts their entries and objects, and queues them for a
//! lane.
use alloc::vec::Vec;

use dwcp_abi::wire::TreeOptions;

use super::Engine;
use super::send_object::SendObject;
use super::send_queue::FullPack;
use super::sender::Stage;
use crate::io::{FoundObject, JobKey, Output, Owner, PackId};

/// Packs that a job may have regardless of the other jobs. Each acknowledgement lets it try to fill another.
const PACKS_OWN: u32 = 4;

impl Engine {
    /// Requests the next pack from the scanner, if the limits allow it.
    pub(super) fn fill(&mut self, job: JobKey) {
        let is_full = self.sends.values().map(|send| send.packs_open).sum::<u32>() >= self.config.packs_max;
        let packs_max = if is_full { PACKS_OWN.min(self.config.packs_max) } else { self.config.packs_max };
        let limits = (packs_max, self.config.objects_max as usize);
        let speculative_packs_max = self.speculative_packs_max(job.peer);
        let Some(send) = self.sends.get_mut(&job) else { return };
        // A peer's fetch may start twice with the same ID, and the packs of the two runs must not be confused.
        let first = send.attempt == 1 && job.owner == Owner::Local;
        // Whether the peer supports offers is known only after the handshake.
        let may_offer =
            send.options.has(TreeOptions::SKIP_UNCHANGED) || send.options.has(TreeOptions::CHECKSUM);
        let has_multiple_lanes = self.peers.get(&job.peer).is_some_and(|peer| peer.lanes_everywhere() > 0);
        let early = first && send.packs_filled < speculative_packs_max && (has_multiple_lanes || !may_offer);
        let has_capacity =
            send.packs_open < limits.0 && send.objects.len() < limits.1 && (send.accepted || early);
        if send.filling || !has_capacity {
            return;
        }
        match send.stage {
            Stage::Running if !send.scanned => self.outputs.push_back(Output::Fill { job }),
            Stage::Running if send.accepted || early => {
                send.stage = Stage::Finals;
                self.outputs.push_back(Output::FillDirMetadata { job });
            }
            Stage::Finals => self.outputs.push_back(Output::FillDirMetadata { job }),
            Stage::Running | Stage::Opening | Stage::Ending => return,
        }
        if let Some(send) = self.sends.get_mut(&job) {
            send.filling = true;
        }
    }

    pub(super) fn filled(
        &mut self,
        job: JobKey,
        pack: PackId,
        (entries, bytes, failures): (u64, u64, u64),
        objects: Vec<FoundObject>,
        end: bool,
    ) {
        let Some(send) = self.sends.get_mut(&job) else {
            for FoundObject { object, file, .. } in objects {
                self.outputs.push_back(Output::CloseFile { job, object, file, keep: None });
            }
            return self.outputs.push_back(Output::DropPack { pack });
        };
        send.filling = false;
        send.scanned = end;
        send.counts.entries_total += entries;
        send.counts.failures += failures;
        send.counts.bytes_total += bytes;
        let (announced, offered) = (objects.len() as u64, core::mem::take(&mut send.only_offered));
        send.objects_found += announced;
        let numbers: Vec<u64> = objects.iter().map(|found| found.object).collect();
        for found in objects {
            send.counts.bytes_total += found.size;
            send.objects.insert(found.object, SendObject::new(found, send.options));
        }
        let weight = match core::mem::take(&mut send.pack_bytes) {
            0 => bytes,
            known => known,
        };
        self.queue_pack(job, pack, (entries, announced + offered), (bytes, weight));
        for object in numbers {
            self.speculate(job, object);
        }
        self.want_lanes_for(job);
        self.fill(job);
    }

    /// Numbers a pack and queues it for the lanes.
    fn queue_pack(
        &mut self,
        job: JobKey,
        pack: PackId,
        (entries, announced): (u64, u64),
        (bytes, weight): (u64, u64),
    ) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        if entries == 0 {
            return self.outputs.push_back(Output::DropPack { pack });
        }
        let number = send.packs_filled;
        send.packs_filled += 1;
        send.packs_open += 1;
        send.entries_sent += entries;
        let entries = entries.saturating_sub(announced);
        send.work.packs.push_back(FullPack { pack, number, entries, bytes, weight });
        self.has_work(job);
    }

    pub(super) fn finals_filled(&mut self, job: JobKey, pack: PackId, entries: u64, end: bool) {
        if !self.sends.contains_key(&job) {
            return self.outputs.push_back(Output::DropPack { pack });
        }
        // Final directory metadata belongs to entries that are already counted.
        self.queue_pack(job, pack, (entries, entries), (0, 0));
        let Some(send) = self.sends.get_mut(&job) else { return };
        send.filling = false;
        if end {
            send.stage = Stage::Ending;
            self.send_job_end(job);
        } else {
            self.fill(job);
        }
    }

    /// The receiver has unpacked a pack that any worker sent.
    pub(super) fn pack_counted(
        &mut self,
        job: JobKey,
        attempt: u32,
        (entries, bytes): (u64, u64),
        wire: u64,
    ) {
        let Some(send) = self.sends.get_mut(&job).filter(|send| send.attempt == attempt) else { return };
        send.last_seen = self.now;
        send.packs_open -= 1;
        send.counts.bytes_done += bytes;
        send.counts.entries_done += entries;
        send.counts.bytes_wire += wire;
        self.fill(job);
    }
}
