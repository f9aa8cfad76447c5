//! Finalizes a range: the leader combines its subblocks into a PBFT block, and the other members validate that block.
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::ProBft;
use super::proposals::subblocks_max;
use crate::batch::BatchId;
use crate::core::Core;
use crate::pbft::messages::{Block, Message as PbftMessage, Propose};
use crate::replica::Protocol;
use crate::types::{ReplicaId, Time};

impl ProBft {
    /// When the leader must propose the open range as a block. `None` if there is nothing to propose.
    pub(super) fn seals_at(&self, core: &Core) -> Option<Time> {
        if !self.pbft.leads(core) || !self.is_open() {
            return None;
        }
        let range = self.pbft.next_slot();
        if range != self.pbft.delivered() + 1 || !self.pbft.is_open(core, range) {
            return None;
        }
        let subblock_ids: Vec<_> = self.range(range).map(|(subblock_id, _)| subblock_id).collect();
        let subblocks = || subblock_ids.iter().filter_map(|subblock_id| self.subblocks.get(subblock_id));
        let Some(since) = subblocks().map(|subblock| subblock.since).min() else {
            // The carried-over subblocks are in a later range, so propose this one as an empty block.
            return (!self.queue.is_empty()).then_some(core.now);
        };
        let full = subblock_ids.len() == usize::from(subblocks_max(core));
        let decided = subblocks().all(|subblock| subblock.decided.is_some());
        Some(match (decided, full) {
            (true, true) => since,
            (true, false) => since + core.config.seal_delay,
            // A subblock might never get a sampled quorum, so limit the wait.
            (false, _) => since + 2 * core.config.seal_delay,
        })
    }

    /// As leader, proposes the open range as a block if it is due.
    pub(super) fn seal(&mut self, core: &mut Core) {
        if self.seals_at(core).is_some_and(|due| due <= core.now) {
            let range = self.pbft.next_slot();
            let batches = self.range(range).flat_map(|(_, block)| &block.batches);
            let mut seen = BTreeSet::new();
            // A batch can appear in subblocks from two views. Keep its first occurrence.
            let batches = batches.filter(|batch| seen.insert(batch.name.key())).cloned().collect();
            self.pbft.propose_block(core, Block { batches });
        } else if self.pbft.leads(core)
            && self.is_open()
            && self.subblocks.is_empty()
            && self.pbft.take_filler(core)
        {
            self.pbft.propose_block(core, Block::default());
        }
    }

    /// Passes the leader's block to PBFT once the previous slot is delivered, if it includes every subblock accepted
    /// here.
    pub(super) fn handle_block(&mut self, core: &mut Core, from: ReplicaId, propose: Propose) {
        let follows = propose.slot == self.pbft.delivered() + 1;
        let is_now = propose.view == self.pbft.view() && self.pbft.is_active();
        if !is_now || !follows {
            let in_reach = propose.slot <= self.pbft.delivered() + super::RANGES_MAX;
            let is_next =
                propose.view >= self.pbft.view() && propose.slot > self.pbft.delivered() && in_reach;
            // Hold only one early block. If it is overwritten, the leader retransmits it in response to a status.
            if is_next && from == core.config.committee.leader(propose.view) {
                self.held = Some((from, propose));
            }
            return;
        }
        if !self.includes_accepted_subblocks(&propose) {
            return core.count_rejected();
        }
        self.pbft.handle_message(core, from, PbftMessage::Propose(propose));
    }

    /// Whether a block contains all subblocks accepted in its range. Their order is checked up to the first subblock
    /// that this replica missed.
    fn includes_accepted_subblocks(&self, propose: &Propose) -> bool {
        let names = |block: &Block| block.batches.iter().map(|batch| batch.name).collect::<Vec<BatchId>>();
        let sealed = names(&propose.block);
        let subblocks: Vec<_> =
            self.range(propose.slot).map(|(subblock_id, block)| (subblock_id, names(block))).collect();
        let seen =
            subblocks.iter().zip(0..).take_while(|((subblock_id, _), index)| subblock_id.index == *index);
        let mut known = BTreeSet::new();
        let ordered = seen.flat_map(|((_, names), _)| names).filter(|name| known.insert(name.key()));
        let mut rest = sealed.iter();
        let in_order = ordered.into_iter().all(|name| rest.any(|other| other == name));
        in_order && subblocks.iter().flat_map(|(_, names)| names).all(|name| sealed.contains(name))
    }

    /// Retries the deferred messages.
    pub(super) fn take_early(&mut self, core: &mut Core) {
        if let Some(resume) = self.early_resume.take() {
            self.handle_resume(core, resume);
        }
        for announce in core::mem::take(&mut self.early) {
            let leader = core.config.committee.leader(announce.view);
            self.handle_announce(core, leader, announce);
        }
        if let Some((from, propose)) = self.held.take() {
            self.handle_block(core, from, propose);
        }
    }
}
