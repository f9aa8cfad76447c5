//! Simulated reconfiguration: members propose epochs with other protocols and members.
use dwcp_consensus::{EpochConfig, Input, MILLISECOND, ProtocolKind, ReplicaId};

use super::{Event, World};
use crate::node::InstanceId;
use crate::scenario::epoch_config_of;

impl World {
    /// All correct nodes propose the same next epoch, as operators or a policy would. Byzantine nodes may propose
    /// another.
    pub(super) fn switch(&mut self) {
        let Some(newest) = self.newest_epoch_config() else { return };
        let epoch_config = self.successor(&newest);
        let mut other = epoch_config.clone();
        other.committee.reverse();
        for node in 0..self.nodes.len() {
            let is_correct = self.nodes[node].is_correct;
            let proposal = if is_correct || self.rng.chance(500) { &epoch_config } else { &other };
            for instance in 0..self.nodes[node].instances.len() {
                let incarnation = self.nodes[node].instances[instance].incarnation;
                self.input(InstanceId { node, instance }, incarnation, Input::ProposeEpoch(proposal.clone()));
            }
        }
        if !self.is_calm() {
            let wait = self.rng.between(1, 2 * self.scenario.switches);
            self.at(wait, Event::Switch);
        }
    }

    /// Draws a random protocol, and often adds or removes a member.
    fn successor(&mut self, newest: &EpochConfig) -> EpochConfig {
        let mut members: Vec<u16> = newest.members.iter().map(|member| member.replica.0).collect();
        if self.rng.chance(600) {
            members = self.with_one_changed(members);
        }
        let mut possible = ProtocolKind::ALL.to_vec();
        possible.retain(|kind| self.scenario.crash_faults_only || *kind != ProtocolKind::Raft);
        let protocol = self.rng.pick(&possible);
        let rotation =
            (protocol == ProtocolKind::TPbft).then(|| self.scenario.some_rotation(&members, &mut self.rng));
        let mut epoch_config = epoch_config_of(newest.epoch + 1, protocol, &members, rotation);
        if rotation.is_none() {
            let turn = self.rng.below(epoch_config.committee.len() as u64) as usize;
            epoch_config.committee.rotate_left(turn);
        }
        epoch_config
    }

    /// Changes only one member at a time, because each departing member removes a copy of the next epoch's initial
    /// state.
    fn with_one_changed(&mut self, members: Vec<u16>) -> Vec<u16> {
        let chosen = self.rng.below(self.nodes.len() as u64) as u16;
        let mut changed = members.clone();
        match changed.binary_search(&chosen) {
            Ok(index) => {
                changed.remove(index);
            }
            Err(index) => changed.insert(index, chosen),
        }
        if self.scenario.tolerates(&changed) { changed } else { members }
    }

    /// Gives new members of a replica's epoch their starting point, as admission does in production.
    pub(super) fn invite(&mut self, by: InstanceId) {
        let inviting = &self.nodes[by.node].instances[by.instance];
        let Some(anchor) = inviting.replica.as_ref().map(|replica| replica.anchor().clone()) else { return };
        for node in 0..self.nodes.len() {
            let is_new =
                self.nodes[node].anchor.is_none() && anchor.epoch_config.contains(ReplicaId(node as u16));
            if is_new {
                self.nodes[node].anchor = Some(anchor.clone());
                self.summary.joined += 1;
                let wait = self.rng.below(500) * MILLISECOND;
                self.at(wait, Event::Restart { node, lost: false });
            }
        }
    }

    pub(super) fn newest_epoch_config(&self) -> Option<EpochConfig> {
        let replicas = self.correct().filter_map(|node| node.instances[0].replica.as_ref());
        replicas.map(|replica| replica.epoch_config()).max_by_key(|epoch_config| epoch_config.epoch).cloned()
    }
}
