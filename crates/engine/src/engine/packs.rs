//! Packs of a job that is sent: the scanner is asked for one when there is room, its entries and objects are counted,
//! and it waits for a lane.
use alloc::vec::Vec;

use dwcp_abi::wire::TreeOptions;

use super::Engine;
use super::objects::SendObject;
use super::sending::Stage;
use super::work::FullPack;
use crate::io::{FoundObject, JobKey, Output, Owner, PackId};

/// Packs that a job may have whatever the others have. When one is acknowledged, it looks for room again.
const PACKS_OWN: u32 = 4;

impl Engine {
    /// Asks the scanner for the next pack, if there is room for one.
    pub(super) fn fill(&mut self, job: JobKey) {
        let is_full = self.sends.values().map(|send| send.packs_open).sum::<u32>() >= self.config.packs_max;
        let packs_max = if is_full { PACKS_OWN.min(self.config.packs_max) } else { self.config.packs_max };
        let limits = (packs_max, self.config.objects_max as usize);
        let packs_ahead = self.packs_ahead(job.peer);
        let Some(send) = self.sends.get_mut(&job) else { return };
        // A peer's fetch may begin twice under one number; its packs must not be taken for each other.
        let first = send.attempt == 1 && job.owner == Owner::Local;
        // Whether files may be offered shows when the peer is met.
        let may_offer =
            send.options.has(TreeOptions::SKIP_UNCHANGED) || send.options.has(TreeOptions::CHECKSUM);
        let is_met = self.peers.get(&job.peer).is_some_and(|peer| peer.lanes_everywhere() > 0);
        let early = first && send.packs_filled < packs_ahead && (is_met || !may_offer);
        let room = send.packs_open < limits.0 && send.objects.len() < limits.1 && (send.accepted || early);
        if send.filling || !room {
            return;
        }
        match send.stage {
            Stage::Running if !send.scanned => self.outputs.push_back(Output::Fill { job }),
            Stage::Running if send.accepted || early => {
                send.stage = Stage::Finals;
                self.outputs.push_back(Output::FillFinals { job });
            }
            Stage::Finals => self.outputs.push_back(Output::FillFinals { job }),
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
            self.go_ahead(job, object);
        }
        self.want_lanes_for(job);
        self.fill(job);
    }

    /// Gives a pack its number, and to the lanes.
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
        // They close entries that are counted already.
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

    /// A pack is unpacked at the receiver, whoever carried it.
    pub(super) fn pack_counted(
        &mut self,
        job: JobKey,
        attempt: u32,
        (entries, bytes): (u64, u64),
        wire: u64,
    ) {
        let Some(send) = self.sends.get_mut(&job).filter(|send| send.attempt == attempt) else { return };
        send.heard = self.now;
        send.packs_open -= 1;
        send.counts.bytes_done += bytes;
        send.counts.entries_done += entries;
        send.counts.bytes_wire += wire;
        self.fill(job);
    }
}
