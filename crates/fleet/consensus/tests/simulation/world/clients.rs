//! Simulated clients. Each submits its transactions in order to random replicas, and retries until it gets a response.
use dwcp_consensus::{Input, MILLISECOND, Time, TransactionId};

use super::{Event, World};
use crate::node::InstanceId;
use crate::scenario::SECOND;

/// A client resubmits a transaction after this time without a response.
const TIMEOUT: Time = 2 * SECOND;

impl World {
    pub(super) fn answered(&mut self, transaction: TransactionId, answer: u64) {
        self.history.answer(transaction, answer, self.now);
        if let Some((_, waiting)) = self.clients.get_mut(&transaction.client) {
            let since = waiting.remove(&transaction.sequence);
            self.summary.waited += since.map_or(0, |since| self.now - since);
        }
    }

    /// Submits a client's next transaction, and retries those that have timed out.
    pub(super) fn client(&mut self, client: u64) {
        let (total, now) = (self.scenario.transactions, self.now);
        let Some((submitted, waiting)) = self.clients.get_mut(&client) else { return };
        let mut sent = Vec::new();
        if *submitted < total && waiting.len() < 16 {
            *submitted += 1;
            waiting.insert(*submitted, now);
            sent.push(*submitted);
        }
        for (sequence, at) in waiting.iter_mut().filter(|(_, at)| **at + TIMEOUT <= now) {
            *at = now;
            sent.push(*sequence);
        }
        if self.scenario.repeats > 0 && *submitted > 0 && self.rng.chance(self.scenario.repeats) {
            sent.push(self.rng.between(1, *submitted));
        }
        let over = *submitted == total && waiting.is_empty();
        for sequence in sent {
            self.submit(TransactionId { client, sequence });
        }
        if !over {
            let wait = self.rng.below(2 * self.scenario.pause) + MILLISECOND;
            self.at(wait, Event::Client { client });
        }
    }

    fn submit(&mut self, transaction: TransactionId) {
        self.check.submitted.insert(transaction);
        self.history.call(transaction, self.now);
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        let payload = crate::keys::payload(transaction);
        for instance in 0..self.nodes[node].instances.len() {
            let incarnation = self.nodes[node].instances[instance].incarnation;
            self.input(
                InstanceId { node, instance },
                incarnation,
                Input::Submit { transaction, payload: &payload },
            );
        }
    }
}
