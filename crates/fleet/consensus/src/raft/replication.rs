//! Raft log replication: the leader's appends, the followers' responses and the commit rule.
use alloc::vec::Vec;

use super::messages::{AppendEntries, AppendResponse, Entry, Message};
use super::{RECORD_ENTRY, Raft, Role};
use crate::core::{Core, mutant};
use crate::io::{Key, Output, Reached, Stage};
use crate::pbft::messages::Block;
use crate::types::{ReplicaId, Time};

/// The leader's replication state for one follower.
#[derive(Debug, Clone, Copy)]
pub(super) struct Follower {
    /// The next slot to send.
    pub(super) next: u64,
    /// The highest slot known to match the leader's log.
    pub(super) matched: u64,
    /// Whether `matched` counts towards a majority.
    pub(super) counts: bool,
    /// The value of `matched` at the last heartbeat.
    pub(super) matched_at_heartbeat: u64,
    /// When the follower last responded.
    pub(super) last_seen: Time,
}

impl Raft {
    /// The leader puts waiting batches into the log.
    pub(super) fn propose(&mut self, core: &mut Core) {
        while matches!(self.role, Role::Leader { .. })
            && self.log.last().0 < self.commit + PIPELINE_SLOTS_MAX
            && self.log.last().0 < core.checkpoints.stable_position() + core.config.window()
        {
            let batches = core.take_unproposed(core.config.block_batches_max);
            if batches.is_empty() {
                return;
            }
            self.put(core, Block { batches });
        }
    }

    /// Appends an entry as leader, persists it and then replicates it.
    pub(super) fn put(&mut self, core: &mut Core, block: Block) {
        let slot = self.log.push(Entry { term: self.term, block });
        self.since.insert(slot, core.now);
        self.persist_entry(core, slot);
        let peers: Vec<_> = core.config.peers().collect();
        peers.into_iter().for_each(|peer| self.send(core, peer));
        self.count_commit(core);
    }

    /// Sends heartbeats, and retransmits to followers that have made no progress since the last one.
    pub(super) fn heartbeat(&mut self, core: &mut Core) {
        let Role::Leader { followers, heartbeat_at } = &mut self.role else { return };
        if *heartbeat_at > core.now {
            return;
        }
        *heartbeat_at = core.now
            + core.config.heartbeat_interval.unwrap_or(core.config.leader_timeout / HEARTBEATS_PER_TIMEOUT);
        for follower in followers.values_mut() {
            if follower.matched == follower.matched_at_heartbeat {
                follower.next = follower.matched + 1;
            }
            follower.matched_at_heartbeat = follower.matched;
        }
        let peers: Vec<_> = followers.keys().copied().collect();
        peers.into_iter().for_each(|peer| self.send(core, peer));
    }

    fn send(&mut self, core: &mut Core, peer: ReplicaId) {
        let Role::Leader { followers, .. } = &mut self.role else { return };
        let Some(follower) = followers.get_mut(&peer) else { return };
        // A follower gets slots below the log's base through state transfer.
        let previous = (follower.next - 1).max(self.log.base()).min(self.log.last().0);
        let mut batches = 0;
        let entries = self.log.above(previous).take(ENTRIES_MAX).take_while(|(_, entry)| {
            let fits = batches == 0 || batches + entry.block.batches.len() <= core.config.block_batches_max;
            batches += entry.block.batches.len();
            fits
        });
        let entries: Vec<Entry> = entries.map(|(_, entry)| entry.clone()).collect();
        follower.next = previous + 1 + entries.len() as u64;
        let previous_term = self.log.term(previous).unwrap_or_default();
        let (term, commit) = (self.term, self.commit);
        let append = AppendEntries { term, previous, previous_term, entries, commit };
        core.send_protocol(peer, &Message::AppendEntries(append));
    }

    pub(super) fn handle_append(&mut self, core: &mut Core, from: ReplicaId, append: AppendEntries) {
        if append.term < self.term {
            let response = AppendResponse { term: self.term, matches: false, counts: false, slot: 0 };
            return core.send_protocol(from, &Message::AppendResponse(response));
        }
        if append.term > self.term {
            self.enter_term(core, append.term);
        }
        if matches!(self.role, Role::Leader { .. }) {
            // Two leaders in one term: a replica is Byzantine or has forgotten its vote, which Raft does not tolerate.
            core.stats.conflicts += 1;
            return;
        }
        self.become_follower(core, Some(from));
        self.last_seen = core.now;
        self.reset_election_timer(core);
        let (matches, slot) = self.take(core, &append);
        if matches {
            self.commit = self.commit.max(append.commit.min(slot));
        }
        let counts = self.votes(core) || (core.is_member() && mutant!(core, LostVotesAtOnce));
        let response = AppendResponse { term: self.term, matches, counts, slot };
        core.send_protocol(from, &Message::AppendResponse(response));
    }

    /// Applies the leader's entries to the log. Returns whether the consistency check passed, and the last matching
    /// slot or a retry hint.
    fn take(&mut self, core: &mut Core, append: &AppendEntries) -> (bool, u64) {
        let base = self.log.base();
        // The entries below the base are committed, so they match those of every leader.
        let fits = append.previous < base
            || self.log.term(append.previous) == Some(append.previous_term)
            || mutant!(core, AppendsBlindly);
        if !fits {
            // The leader retries from one slot earlier, but need not go below the entries that are committed here.
            let slot = self.log.last().0.min(append.previous.saturating_sub(1)).max(self.commit);
            return (false, slot);
        }
        // A leader proposes within one window, but the no-op entry that starts its term may be beyond it.
        let highest = core.checkpoints.stable_position() + 2 * core.config.window();
        let mut matched = append.previous.max(base);
        for (slot, entry) in (append.previous.saturating_add(1)..).zip(&append.entries) {
            if slot <= base {
                continue;
            }
            if self.log.term(slot) != Some(entry.term) {
                // No correct leader contradicts a committed entry, and this replica must never undo one.
                if slot <= self.commit {
                    core.stats.conflicts += 1;
                    return (false, self.commit);
                }
                // The entries from this slot on are those of a deposed leader (section 5.3 of the Raft paper).
                for number in self.log.truncate(slot) {
                    core.put(Output::Forget { key: Key::Protocol { kind: RECORD_ENTRY, number } });
                }
                if slot > highest || self.log.last().0 + 1 != slot {
                    break;
                }
                self.log.push(entry.clone());
                if self.votes(core) && !mutant!(core, PreparedUnpersisted) {
                    self.persist_entry(core, slot);
                }
            }
            matched = slot;
        }
        (true, matched)
    }

    pub(super) fn handle_append_response(
        &mut self,
        core: &mut Core,
        from: ReplicaId,
        response: &AppendResponse,
    ) {
        if response.term > self.term {
            return self.enter_term(core, response.term);
        }
        let last = self.log.last().0;
        let Role::Leader { followers, .. } = &mut self.role else { return };
        // A response from another term says nothing about the log that this leader has sent.
        if response.term != self.term {
            return;
        }
        let Some(follower) = followers.get_mut(&from) else { return };
        follower.last_seen = core.now;
        follower.counts = response.counts;
        if !response.counts && !response.matches {
            // The follower may have lost its records.
            follower.matched = follower.matched.min(response.slot);
        }
        if response.matches && response.slot <= last {
            let moved = response.slot > follower.matched;
            follower.matched = follower.matched.max(response.slot);
            follower.next = follower.next.max(follower.matched + 1);
            // If the follower made no progress, wait for the next heartbeat.
            let behind = moved && follower.next <= last;
            self.count_commit(core);
            if behind {
                self.send(core, from);
            }
        } else if !response.matches {
            let next = response.slot.max(follower.matched).saturating_add(1);
            if next < follower.next {
                follower.next = next;
                // A follower that needs compacted entries must restore a snapshot first. Retrying immediately would
                // loop.
                if next > self.log.base() {
                    self.send(core, from);
                }
            }
        }
    }

    /// Commits the highest slot that a majority stores, if its entry is from this term.
    fn count_commit(&mut self, core: &mut Core) {
        let Role::Leader { followers, .. } = &self.role else { return };
        let last = self.log.last().0;
        let have = |member: &ReplicaId| {
            followers.get(member).map_or(last, |follower| if follower.counts { follower.matched } else { 0 })
        };
        let mut matched: Vec<u64> = core.config.committee.members().iter().map(have).collect();
        matched.sort_unstable_by(|a, b| b.cmp(a));
        let quorum = core.config.committee.quorum() - usize::from(mutant!(core, CommitQuorumSmall));
        let slot = matched[quorum.max(1) - 1];
        if slot <= self.commit || self.log.term(slot) != Some(self.term) {
            return;
        }
        self.commit = slot;
        self.failed_elections = 0;
        let later = self.since.split_off(&(slot + 1));
        for since in core::mem::replace(&mut self.since, later).into_values() {
            let took = core.now - since;
            core.put(Output::Reached(Reached { stage: Stage::Quorum, took }));
            core.put(Output::Reached(Reached { stage: Stage::Certain, took }));
        }
    }
}

/// Heartbeats per leader timeout.
const HEARTBEATS_PER_TIMEOUT: u64 = 5;
/// Maximum number of entries in one message.
const ENTRIES_MAX: usize = 32;
/// Maximum number of uncommitted entries. Under higher load, blocks grow instead.
const PIPELINE_SLOTS_MAX: u64 = 8;
