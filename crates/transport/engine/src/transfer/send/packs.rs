//! The packs of a sending job: requests them from the scanner, counts their entries and objects, and queues them for a
//! lane.
//!
//! A pack can also offer files that the receiver may already have, under an offer number (`offer_id`). The
//! receiver replies with one bit per file that it needs, and the scanner sends those. The engine keeps the counts and
//! retransmits lost requests and replies.
use alloc::vec::Vec;

use dwcp_abi::wire::{EARLY_PACKS_MAX, FrameKind, OfferReply, TreeOptions};

use super::SendSide;
use super::job::Stage;
use super::object::SendObject;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, FoundObject, FullPack, JobKey, Offers, Output, Owner, PackId, PackTotals};
use crate::transfer::context::Context;

/// The content of a filled pack.
#[derive(Debug, Clone, Copy)]
struct PackContent {
    entries: u64,
    /// The number of entries that do not count as done when the pack is unpacked, because they are still incomplete or
    /// are counted elsewhere.
    announced: u64,
    bytes: u64,
    weight: u64,
}

impl SendSide {
    /// Requests the next pack from the scanner, if the limits allow it.
    pub(super) fn fill(&mut self, cx: &mut Context, job: JobKey) {
        let is_full = self.jobs.values().map(|send| send.packs_open).sum::<u32>() >= cx.config.packs_max;
        let packs_max = if is_full { PACKS_RESERVED.min(cx.config.packs_max) } else { cx.config.packs_max };
        let limits = (packs_max, cx.config.objects_max as usize);
        let speculative_packs_max = cx.peers.speculative_packs_max(job.peer);
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        // A peer's fetch may start twice with the same ID, and the packs of the two runs must not be confused.
        let first = send.attempt == 1 && (job.owner == Owner::Local || cx.config.is_temporary);
        // A job that compares files waits for a lane, whose path decides whether its offers ask for deltas.
        let may_offer =
            send.options.has(TreeOptions::SKIP_UNCHANGED) || send.options.has(TreeOptions::CHECKSUM);
        let is_connected = cx.peers.get(job.peer).is_some_and(|peer| peer.total_lanes() > 0);
        let has_room = send.packs_filled - send.light_packs < speculative_packs_max
            && send.packs_filled < EARLY_PACKS_MAX;
        let early = first && has_room && (is_connected || !may_offer);
        let has_capacity =
            send.packs_open < limits.0 && send.objects.len() < limits.1 && (send.accepted || early);
        if send.filling || !has_capacity {
            return;
        }
        match send.stage {
            Stage::Running if !send.scanned => cx.outputs.push(Output::Fill { job }),
            Stage::Running if send.accepted || early => {
                send.stage = Stage::DirMetadata;
                cx.outputs.push(Output::FillDirMetadata { job });
            }
            Stage::DirMetadata => cx.outputs.push(Output::FillDirMetadata { job }),
            Stage::Running | Stage::Opening | Stage::Ending => return,
        }
        if let Some(send) = self.jobs.get_mut(&job) {
            send.filling = true;
        }
    }

    pub(crate) fn filled(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        pack: PackId,
        totals: PackTotals,
        objects: Vec<FoundObject>,
        end: bool,
    ) {
        let PackTotals { entries, bytes, failures } = totals;
        let Some(send) = self.jobs.get_mut(&job) else {
            for FoundObject { object, file, .. } in objects {
                cx.outputs.push(Output::CloseFile { job, object, file, keep: None });
            }
            return cx.outputs.push(Output::DropPack { pack });
        };
        send.filling = false;
        send.scanned = end;
        send.counts.entries_total += entries;
        send.counts.failures += failures;
        send.counts.bytes_total += bytes;
        let (announced, offered) = (objects.len() as u64, core::mem::take(&mut send.only_offered));
        send.objects_found += announced;
        send.light_packs += u64::from(offered > 0 && bytes < LIGHT_BYTES_MAX);
        let numbers: Vec<u64> = objects.iter().map(|found| found.object).collect();
        for found in objects {
            send.counts.bytes_total += found.size;
            send.objects.insert(found.object, SendObject::new(found, send.options));
        }
        let weight = match core::mem::take(&mut send.pack_bytes) {
            0 => bytes,
            known => known,
        };
        self.queue_pack(
            cx,
            job,
            pack,
            PackContent { entries, announced: announced + offered, bytes, weight },
        );
        for object in numbers {
            self.speculate(cx, job, object);
        }
        self.want_lanes_for(cx, job);
        self.fill(cx, job);
    }

    /// Queues the announcement of a superseded object's successor. It is independent of the scan, and may follow
    /// `JobEnd`, because the receiver waits for one successor per superseded object.
    pub(crate) fn reannounced(&mut self, cx: &mut Context, job: JobKey, pack: PackId, found: FoundObject) {
        let Some(send) = self.jobs.get_mut(&job) else {
            cx.outputs.push(Output::CloseFile { job, object: found.object, file: found.file, keep: None });
            return cx.outputs.push(Output::DropPack { pack });
        };
        send.counts.bytes_total += found.size;
        send.objects.insert(found.object, SendObject::new(found, send.options));
        self.queue_pack(cx, job, pack, PackContent { entries: 1, announced: 1, bytes: 0, weight: 0 });
    }

    /// Numbers a pack and queues it for the lanes.
    fn queue_pack(&mut self, cx: &mut Context, job: JobKey, pack: PackId, content: PackContent) {
        let PackContent { entries, announced, bytes, weight } = content;
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        if entries == 0 {
            return cx.outputs.push(Output::DropPack { pack });
        }
        let number = send.packs_filled;
        send.packs_filled += 1;
        send.packs_open += 1;
        send.entries_sent += entries;
        let entries = entries.saturating_sub(announced);
        let pack = FullPack { pack, number, entries, bytes, weight };
        send.work.packs.push_back(pack);
        if pack.is_worth_delegating() {
            self.share_packs(cx, job);
        }
        self.schedule(cx, job);
    }

    pub(crate) fn dir_metadata_filled(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        pack: PackId,
        entries: u64,
        end: bool,
    ) {
        if !self.jobs.contains_key(&job) {
            return cx.outputs.push(Output::DropPack { pack });
        }
        // Final directory metadata belongs to entries that are already counted.
        self.queue_pack(cx, job, pack, PackContent { entries, announced: entries, bytes: 0, weight: 0 });
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        send.filling = false;
        if end {
            send.stage = Stage::Ending;
            self.send_job_end(cx, job);
        } else {
            self.fill(cx, job);
        }
    }

    /// The receiver has unpacked a pack that any worker sent.
    pub(crate) fn pack_counted(&mut self, cx: &mut Context, id: AttemptId, pack: FullPack, wire: u64) {
        let AttemptId { job, attempt } = id;
        let Some(send) = self.jobs.get_mut(&job).filter(|send| send.attempt == attempt) else { return };
        send.last_seen = cx.now;
        send.packs_open -= 1;
        send.counts.bytes_done += pack.bytes;
        send.counts.entries_done += pack.entries;
        send.counts.bytes_wire += wire;
        self.fill(cx, job);
    }

    /// Records the next pack's offers and the results of earlier ones.
    pub(crate) fn offers(&mut self, job: JobKey, offers: Offers) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        let Offers { offer_id, offered, wanted, held, pack_bytes } = offers;
        let counts = &mut send.counts;
        // Files that the receiver needs are counted again with their pack.
        counts.entries_total = counts.entries_total.saturating_sub(wanted.files);
        counts.bytes_total = (counts.bytes_total + offered.bytes).saturating_sub(wanted.bytes);
        counts.entries_done += held.files;
        counts.bytes_done += held.bytes;
        counts.bytes_resumed += held.bytes;
        send.only_offered = offered.files;
        send.pack_bytes = pack_bytes;
        if offer_id > 0 {
            send.open_offers.insert(offer_id);
        }
    }

    /// Handles the receiver's reply to an offer.
    pub(crate) fn offer_answered(&mut self, cx: &mut Context, job: JobKey, wanted: &OfferReply<'_>) {
        let offer_id = wanted.offer_id;
        if let Some(send) = self.jobs.get_mut(&job) {
            send.last_seen = cx.now;
            if send.open_offers.remove(&offer_id) {
                let missing = wanted.missing.to_vec();
                cx.outputs.push(Output::OnOfferReply { job, offer_id, missing });
            }
        }
    }

    /// Repeats the requests for all unanswered offers.
    pub(super) fn resend_offer_queries(&mut self, cx: &mut Context, job: JobKey) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        let (attempt, open_offers) = (send.attempt, send.open_offers.iter().copied().collect::<Vec<u64>>());
        for offer_id in open_offers {
            cx.send_frame(
                AttemptId { job, attempt },
                FrameKind::OfferReply,
                &OfferReply { offer_id, missing: &[] },
            );
        }
    }
}

/// The number of packs that a job may have, whatever the other jobs hold. After each acknowledgement, the job tries to
/// fill another pack.
const PACKS_RESERVED: u32 = 4;
/// A pack of offers has at most this much content from tiny files.
const LIGHT_BYTES_MAX: u64 = 16 << 10;
