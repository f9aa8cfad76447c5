//! ProBFT (Avelãs, Heydari, Alchieri, Distler and Bessani, PODC 2024, arXiv 2405.04606) over the shared mempool, with
//! two levels of finality.
//!
//! The leader announces each block in subblocks. A vote for a subblock goes to a sample of members drawn by a
//! verifiable random function (VRF), and `l * sqrt(n)` votes make the subblock *probable*. That is not enough for
//! irreversible actions: if the leader and the network collude, two groups can decide different subblocks. The
//! subblocks of one time interval (a *range*) are therefore combined into one PBFT block. Committing that block makes
//! them *certain*, and only the block is applied. PBFT itself is unchanged, so a sampling failure can make a probable
//! result wrong but cannot affect the order.
//!
//! Below [`SamplingRule::members_min`] members, ProBFT uses full quorums and is the same as PBFT.
//!
//! Invariants for probable results, and the modules that enforce them:
//! - A correct member votes for one subblock per subblock ID and view, even across restarts: [`proposals`] persists
//!   before it votes.
//! - Prepared subblocks are announced again in the next view: in [`view_change`], the new leader presents a full
//!   quorum's claims, from which every member computes the subblocks that it must announce.
//! - A range's block contains, in order, the subblocks that a member voted for: [`finalize`] rejects any other block.
//! - A member that sees the leader equivocate starts a view change. Every vote carries the leader's signature, so
//!   conflicting votes are proof.
mod finalize;
pub(crate) mod messages;
mod proposals;
mod sampled_votes;
mod view_change;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::core::{Core, Status};
use crate::io::{Corrupt, Key, Output};
use crate::pbft::Pbft;
use crate::pbft::messages::{Block, Message as PbftMessage, Propose};
use crate::replica::Protocol;
use crate::sampling::Sampling;
use crate::types::{Digest, ReplicaId, Time};
use crate::wire::Wire;
use messages::{Announce, Message, OwnMessage, Report, Resume, SubblockId, SubblockRecord};
use proposals::Subblock;

/// ProBFT protocol state.
#[derive(Debug)]
pub(crate) struct ProBft {
    pbft: Pbft,
    /// `None` disables sampling, leaving plain PBFT.
    sampling: Option<Sampling>,
    subblocks: BTreeMap<SubblockId, Subblock>,
    /// The numbers of the subblocks that have on-disk records.
    persisted: BTreeSet<u64>,
    /// The view of the subblock state, which tracks PBFT's view.
    view: u64,
    /// The subblocks carried over into this view, once they are known.
    carried: Option<BTreeMap<SubblockId, Digest>>,
    /// On the leader: the proof of `carried`.
    resume: Option<Resume>,
    /// On the leader: the members' reports for a new view.
    reports: BTreeMap<ReplicaId, Report>,
    /// On the leader: carried-over subblocks that it has not announced yet.
    queue: BTreeMap<SubblockId, Block>,
    /// This view's leader has equivocated.
    blocked: bool,
    /// Announcements for a future view or range.
    early: VecDeque<Announce>,
    early_resume: Option<Resume>,
    /// A PBFT proposal that is waiting for the previous slot.
    held: Option<(ReplicaId, Propose)>,
    /// The next subblock to emit as probable.
    next_probable: SubblockId,
}

/// The record kind for subblocks, distinct from PBFT's kinds.
const RECORD_SUBBLOCK: u8 = 3;
/// The number of ranges above the last delivered slot for which subblocks are accepted.
const RANGES_MAX: u64 = 4;
/// Maximum number of deferred announcements.
const EARLY_MAX: usize = 32;

impl Protocol for ProBft {
    type Message = Message;

    fn new(core: &mut Core, records: &[(Key, Vec<u8>)]) -> Result<Self, Corrupt> {
        let pbft = Pbft::new(core, records)?;
        let sampling = Sampling::of(core.config.committee.members().len(), &core.config.sampling);
        let view = pbft.view();
        let mut probft = Self {
            pbft,
            sampling,
            subblocks: BTreeMap::new(),
            persisted: BTreeSet::new(),
            view,
            carried: (view == 0).then(BTreeMap::new),
            resume: None,
            reports: BTreeMap::new(),
            queue: BTreeMap::new(),
            blocked: false,
            early: VecDeque::new(),
            early_resume: None,
            held: None,
            next_probable: SubblockId { range: 0, index: 0 },
        };
        for (key, value) in records {
            if let Key::Protocol { kind: RECORD_SUBBLOCK, number } = key {
                let record = SubblockRecord::decoded(value)?;
                probft.persisted.insert(*number);
                probft.subblocks.insert(record.subblock_id, Subblock::resumed(record));
            }
        }
        Ok(probft)
    }

    fn handle_message(&mut self, core: &mut Core, from: ReplicaId, message: Message) {
        match message {
            Message::Pbft(PbftMessage::Propose(propose)) if self.sampling.is_some() => {
                self.handle_block(core, from, propose);
            }
            Message::Pbft(message) => self.pbft.handle_message(core, from, message),
            Message::Own(message) => self.handle_own(core, from, message),
        }
        self.follow_view(core);
    }

    fn handle_status(&mut self, core: &mut Core, from: ReplicaId, status: &Status) {
        self.pbft.handle_status(core, from, status);
    }

    fn advance(&mut self, core: &mut Core) {
        if self.sampling.is_none() {
            return self.pbft.advance(core);
        }
        self.pbft.watch_leader(core);
        self.follow_view(core);
        self.forget_certain();
        self.take_early(core);
        self.begin_view(core);
        self.announce(core);
        self.seal(core);
        self.emit_probable(core);
    }

    fn retry(&mut self, core: &mut Core) {
        self.pbft.retry(core);
        self.follow_view(core);
        if self.sampling.is_some() && self.carried.is_none() {
            self.report(core);
        }
    }

    fn handle_stable(&mut self, core: &mut Core, position: u64) {
        self.pbft.handle_stable(core, position);
        let later = self.persisted.split_off(&SubblockId { range: position + 1, index: 0 }.number());
        for number in core::mem::replace(&mut self.persisted, later) {
            core.put(Output::Forget { key: Key::Protocol { kind: RECORD_SUBBLOCK, number } });
        }
    }

    fn handle_restored(&mut self, core: &mut Core, position: u64, order_state: &[u8]) {
        self.pbft.handle_restored(core, position, order_state);
        self.forget_certain();
        self.requeue_unproposed_batches(core);
    }

    fn mark(&self) -> u64 {
        self.pbft.mark()
    }

    fn collector(&self, core: &Core) -> Option<ReplicaId> {
        self.pbft.collector(core)
    }

    fn is_busy(&self, core: &Core) -> bool {
        self.pbft.is_busy(core) || !self.subblocks.is_empty()
    }

    fn timeout(&self, core: &Core) -> Time {
        self.pbft.timeout(core).min(self.seals_at(core).unwrap_or(Time::MAX))
    }

    fn sizes(&self) -> (usize, usize) {
        let (slots, aside) = self.pbft.sizes();
        (slots, aside + self.early.len())
    }
}

impl ProBft {
    fn handle_own(&mut self, core: &mut Core, from: ReplicaId, message: OwnMessage) {
        if self.sampling.is_none() || !core.config.committee.contains(from) {
            return core.count_rejected();
        }
        match message {
            OwnMessage::Announce(announce) => self.handle_announce(core, from, announce),
            OwnMessage::Prepare(vote) => self.handle_prepare(core, from, &vote),
            OwnMessage::Commit(vote) => self.handle_commit(core, from, &vote),
            OwnMessage::Report(report) => self.handle_report(core, from, report),
            OwnMessage::Resume(resume) => self.handle_resume(core, resume),
            OwnMessage::Equivocation(shown) => self.handle_equivocation(core, &shown),
        }
    }

    /// Whether subblocks of this view can be voted for.
    fn is_open(&self) -> bool {
        self.pbft.is_active() && self.carried.is_some() && !self.blocked
    }

    fn is_in_reach(&self, core: &Core, subblock_id: SubblockId) -> bool {
        let delivered = self.pbft.delivered();
        subblock_id.index < proposals::subblocks_max(core)
            && subblock_id.range > delivered
            && subblock_id.range <= delivered + RANGES_MAX
            && self.pbft.is_open(core, subblock_id.range)
    }

    /// Drops the subblocks of delivered ranges from memory. Their records stay, because a restart needs them.
    fn forget_certain(&mut self) {
        let first = SubblockId { range: self.pbft.delivered() + 1, index: 0 };
        if self.subblocks.first_key_value().is_some_and(|(subblock_id, _)| *subblock_id < first) {
            self.subblocks = self.subblocks.split_off(&first);
        }
        self.queue = self.queue.split_off(&first);
        self.next_probable = self.next_probable.max(first);
    }

    /// Returns the batches that are in no block or subblock to the proposal queue.
    fn requeue_unproposed_batches(&self, core: &mut Core) {
        let view = self.view;
        let subblocks = self.subblocks.values().filter(|subblock| subblock.accepted_in(view).is_some());
        let blocks = subblocks.filter_map(|subblock| subblock.block.as_ref()).chain(self.queue.values());
        let names = blocks.flat_map(|block| block.batches.iter().map(|batch| batch.name));
        let proposed: BTreeSet<_> = names.chain(self.pbft.proposed()).collect();
        core.mempool.requeue_unless(|name| proposed.contains(name));
    }
}

/// The VRF input for a vote.
#[cfg(feature = "mutations")]
pub(crate) fn random_input(
    core: &Core,
    kind: crate::core::Kind,
    view: u64,
    subblock_id: SubblockId,
) -> Digest {
    crate::sampling::input(&core.statement(kind, [view, subblock_id.number()], &Digest::default()))
}

/// Verifies a probable result: it must carry a quorum of valid votes whose samples include `owner`. Needs only keys and
/// settings, so an external checker can call it.
#[cfg(feature = "mutations")]
#[must_use]
pub fn is_probable(
    config: &crate::Config,
    crypto: alloc::boxed::Box<dyn crate::Crypto>,
    owner: ReplicaId,
    probable: &crate::Probable,
) -> bool {
    let Some(sampling) = Sampling::of(config.committee.members().len(), &config.sampling) else {
        return false;
    };
    let core = Core::new(config.clone(), crypto, None);
    let Ok(proven) = messages::Proven::decoded(&probable.proof) else { return false };
    let kind = crate::core::Kind::SubblockCommit;
    proven.owner == owner
        && sampled_votes::verifies(&core, &sampling, kind, &proven.claim, owner, &proven.votes)
}
