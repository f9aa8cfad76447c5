//! Practical Byzantine Fault Tolerance (Castro and Liskov, OSDI 1999 and TOCS 2002) over the shared mempool. It assigns
//! blocks of certified batches to slots and commits them in three message delays, with checkpoints and view changes.
//!
//! Invariants, and the modules that enforce them:
//! - A correct replica prepares one digest per view and slot, even across restarts: [`normal`] persists before it
//!   votes.
//! - A committed digest survives every view change: [`view_change`] carries the prepared certificates of all slots
//!   above the stable checkpoint, and every replica computes the new view's proposals from a quorum of them.
//! - A replica that lost its records does not vote in any slot in which it may already have voted: [`recovery`].
pub(crate) mod messages;
pub(crate) mod normal;
mod recovery;
mod slots;
mod view_change;
mod view_timer;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use crate::batch::BatchId;
use crate::core::{COUNT_MAX, Core, Status};
use crate::io::{Corrupt, Key};
use crate::replica::Protocol;
use crate::types::{ReplicaId, Time};
use messages::{Message, NewView, ViewChange, ViewRecord};
use recovery::Recovery;
use slots::{Slot, SlotRecord};
use view_timer::ViewTimer;

/// PBFT protocol state.
#[derive(Debug, Default)]
pub(crate) struct Pbft {
    view: u64,
    /// False while the change to `view` is in progress.
    active: bool,
    entered: Time,
    slots: BTreeMap<u64, Slot>,
    /// All slots up to this one have been delivered to the ledger.
    delivered: u64,
    /// The leader's next slot.
    next_slot: u64,
    /// The latest view change of each member.
    changes: BTreeMap<ReplicaId, ViewChange>,
    /// The message that started the current view.
    new_view: Option<NewView>,
    timer: ViewTimer,
    /// The delivered position when progress was last observed.
    progress: u64,
    /// Messages for future views, by sender.
    deferred: BTreeMap<ReplicaId, VecDeque<Message>>,
    recovery: Recovery,
}

/// Maximum number of deferred messages per peer.
const DEFERRED_MAX: usize = 64;
/// Maximum number of slots in flight. Under higher load, blocks grow instead.
const PIPELINE_SLOTS_MAX: u64 = 8;

/// Record kinds.
const RECORD_VIEW: u8 = 1;
const RECORD_SLOT: u8 = 2;

impl Protocol for Pbft {
    type Message = Message;

    fn new(core: &mut Core, records: &[(Key, Vec<u8>)]) -> Result<Self, Corrupt> {
        let mut pbft = Self {
            active: true,
            entered: core.now,
            delivered: core.checkpoints.stable_position(),
            next_slot: core.checkpoints.stable_position() + 1,
            ..Self::default()
        };
        pbft.resume(core, records)?;
        Ok(pbft)
    }

    fn handle_message(&mut self, core: &mut Core, from: ReplicaId, message: Message) {
        if !self.is_allowed_from_follower(&message) && !core.config.committee.contains(from) {
            return core.count_rejected();
        }
        match message {
            Message::Propose(propose) => self.handle_propose(core, from, propose),
            Message::Prepare(vote) => self.handle_prepare(core, from, vote),
            Message::Commit(vote) => self.handle_commit(core, from, vote),
            Message::Decided(decided) => self.handle_decided(core, decided),
            Message::ViewChange(change) => self.handle_view_change(core, from, change),
            Message::NewView(new_view) => self.handle_new_view(core, new_view),
            Message::FetchBlock(request) => self.handle_fetch_block(core, from, request),
            Message::FetchedBlock(block) => self.handle_fetched_block(core, block),
        }
    }

    fn handle_status(&mut self, core: &mut Core, from: ReplicaId, status: &Status) {
        self.handle_recovery_status(core, from, status);
        self.send_missing(core, from, status);
    }

    fn advance(&mut self, core: &mut Core) {
        self.watch_leader(core);
        self.propose(core);
    }

    fn retry(&mut self, core: &mut Core) {
        self.fetch_missing_block(core);
        self.repeat_view_change(core);
    }

    fn handle_stable(&mut self, core: &mut Core, position: u64) {
        self.forget_slots(core, position);
        self.end_recovery(core);
    }

    fn handle_restored(&mut self, core: &mut Core, position: u64, _order_state: &[u8]) {
        self.forget_slots(core, position);
        self.delivered = position;
        self.next_slot = self.next_slot.max(position + 1);
        self.deliver(core);
    }

    fn mark(&self) -> u64 {
        2 * self.view + u64::from(self.active)
    }

    fn collector(&self, core: &Core) -> Option<ReplicaId> {
        self.active.then(|| core.config.committee.leader(self.view))
    }

    fn is_busy(&self, core: &Core) -> bool {
        !self.active || self.is_waiting(core) || self.recovery.is_helping(core)
    }

    fn timeout(&self, core: &Core) -> Time {
        let deadline = self.timer.deadline(&core.config).unwrap_or(Time::MAX);
        deadline.min(self.censorship_deadline(core).unwrap_or(Time::MAX))
    }

    fn sizes(&self) -> (usize, usize) {
        (self.slots.len(), self.deferred.values().map(VecDeque::len).sum())
    }
}

/// The interface for ProBFT, which chooses the blocks that PBFT proposes.
impl Pbft {
    pub(crate) fn view(&self) -> u64 {
        self.view
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active
    }

    /// The highest slot up to which all slots have been delivered.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// The slot for the leader's next block.
    pub(crate) fn next_slot(&self) -> u64 {
        self.next_slot
    }

    /// Whether this replica leads and may propose.
    pub(crate) fn leads(&self, core: &Core) -> bool {
        self.active && self.is_leader(core) && self.votes(core)
    }

    /// The batches proposed in this view and not yet delivered.
    pub(crate) fn proposed(&self) -> impl Iterator<Item = BatchId> {
        let open = self.slots.range(self.delivered + 1..);
        let view = self.view;
        let blocks = open.filter(move |(_, slot)| slot.proposed_in(view).is_some());
        blocks
            .flat_map(|(_, slot)| slot.blocks.values())
            .flat_map(|block| block.batches.iter().map(|batch| batch.name))
    }

    /// Starts a view change immediately, because the leader has equivocated.
    pub(crate) fn suspect_leader(&mut self, core: &mut Core) {
        if self.active && self.votes(core) {
            core.stats.leaders_given_up += 1;
            self.begin_view_change(core, self.view + 1);
        }
    }
}

impl Pbft {
    /// Requests and self-authenticating messages are also accepted from non-voting members.
    fn is_allowed_from_follower(&self, message: &Message) -> bool {
        match message {
            Message::Decided(_) | Message::NewView(_) | Message::FetchBlock(_) | Message::FetchedBlock(_) => {
                true
            }
            Message::Propose(_) | Message::Prepare(_) | Message::Commit(_) | Message::ViewChange(_) => false,
        }
    }

    /// Whether this replica may vote.
    pub(crate) fn votes(&self, core: &Core) -> bool {
        core.is_member() && !core.lost
    }

    pub(crate) fn is_leader(&self, core: &Core) -> bool {
        core.config.committee.leader(self.view) == core.config.me
    }

    /// Whether a slot is between the low and high watermarks.
    pub(crate) fn is_open(&self, core: &Core, slot: u64) -> bool {
        let low = core.checkpoints.stable_position();
        slot > low && slot <= low + core.config.window()
    }

    fn defer(&mut self, from: ReplicaId, message: Message) {
        let deferred = self.deferred.entry(from).or_default();
        if deferred.len() >= DEFERRED_MAX {
            deferred.pop_front();
        }
        deferred.push_back(message);
    }

    fn resume(&mut self, core: &mut Core, records: &[(Key, Vec<u8>)]) -> Result<(), Corrupt> {
        use crate::wire::Wire;
        for (key, value) in records {
            match key {
                Key::Protocol { kind: RECORD_VIEW, .. } => {
                    let record = ViewRecord::decoded(value)?;
                    if record.view > COUNT_MAX {
                        return Err(Corrupt);
                    }
                    (self.view, self.active) = (record.view, record.active);
                }
                Key::Protocol { kind: RECORD_SLOT, number } if *number > self.delivered => {
                    let slot = Slot::resumed(SlotRecord::decoded(value)?);
                    self.slots.insert(*number, slot);
                    self.next_slot = self.next_slot.max(number + 1);
                }
                Key::StableCheckpoint
                | Key::Batch { .. }
                | Key::Protocol { .. }
                | Key::Epoch
                | Key::Origin { .. }
                | Key::Link { .. } => {}
            }
        }
        self.restore_own_votes(core);
        if !self.active {
            self.announce_view_change(core);
        }
        Ok(())
    }
}
