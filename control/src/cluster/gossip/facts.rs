//! Facts: small JSON values that a member publishes under a topic, such as its capacities or its progress in an order.
//! They are advice. A member can publish anything, so readers must bound what they take from a value.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_consensus::ReplicaId;
use dwcp_crdt::{NodeId, Replica, VALUE_BYTES_MAX};
pub(crate) use dwcp_member::ports::SILENT_AFTER;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Gossip;
use super::node_state::{self, prefix};
use super::replica::now;
use crate::monitoring::stats::monotonic_ns;
use crate::util::lock;

/// The topic of the fact with which a member names the standby uplink that it uses.
pub(crate) const STANDBY_TOPIC: &str = "standby";

/// One member's value for a topic.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Fact<T> {
    pub(crate) member: String,
    pub(crate) replica: ReplicaId,
    /// The time since the member's last heartbeat; zero for this node.
    pub(crate) age: Duration,
    pub(crate) value: T,
}

/// The reason why a fact was not published.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FactError {
    #[error("the fact cannot be encoded: {0}")]
    Encoding(#[from] serde_json::Error),
    #[error("a fact may have {VALUE_BYTES_MAX} bytes, and its topic {TOPIC_BYTES_MAX} bytes")]
    TooLarge,
    #[error("a node may publish {TOPICS_MAX} facts with {FACT_BYTES_MAX} bytes in total")]
    Full,
}

/// This node's facts, by topic. They are stored outside the replica, because they must survive a restart of gossip.
#[derive(Debug, Default)]
pub(super) struct OwnFacts(BTreeMap<String, Vec<u8>>);

impl Gossip {
    /// Sets this node's value for `topic`. The other members receive it in the next round, if it has changed.
    pub(crate) fn publish(&self, topic: &str, value: &impl Serialize) -> Result<(), FactError> {
        self.publish_encoded(topic, serde_json::to_vec(value)?)
    }

    pub(crate) fn publish_encoded(&self, topic: &str, value: Vec<u8>) -> Result<(), FactError> {
        let mut facts = lock(&self.own_facts);
        if topic.starts_with(URGENT_PREFIX)
            && facts.0.get(topic).is_none_or(|old| without_numbers(old).ne(without_numbers(&value)))
        {
            self.urgent.notify_one();
        }
        facts.insert(topic, value)
    }

    /// Removes this node's value for `topic`.
    pub(crate) fn retract(&self, topic: &str) {
        lock(&self.own_facts).0.remove(topic);
    }

    /// Whether this node has a value for `topic`.
    pub(crate) fn publishes(&self, topic: &str) -> bool {
        lock(&self.own_facts).0.contains_key(topic)
    }

    /// The values of all members for `topic`, including this node's. Values that do not parse as `T` are skipped. The
    /// list is empty while gossip is not running.
    pub(crate) fn facts<T: DeserializeOwned>(&self, topic: &str) -> Vec<Fact<T>> {
        let mut facts = Vec::new();
        self.visit_facts(topic, |member, replica, age, bytes| {
            let value = serde_json::from_slice(bytes).ok();
            facts.extend(value.map(|value| Fact { member: member.to_owned(), replica, age, value }));
        });
        facts
    }

    /// Passes the name, replica, age and encoded value of each of those facts to `visit`, which must not use gossip.
    pub(crate) fn visit_facts(&self, topic: &str, mut visit: impl FnMut(&str, ReplicaId, Duration, &[u8])) {
        let own = lock(&self.own_facts).0.get(topic).cloned();
        let state = self.lock();
        let Some(state) = state.as_ref() else { return };
        let now_ns = monotonic_ns();
        let name = name(topic);
        for member in &state.members {
            let is_own = member.id == state.me;
            let bytes = if is_own { own.as_deref() } else { state.value(member, &name) };
            let Some(bytes) = bytes else { continue };
            let age = if is_own { Duration::ZERO } else { state.age(member, now_ns) };
            visit(&member.name, member.replica, age, bytes);
        }
    }

    /// The time since the last heartbeat of each other member. For a member that was never seen, it is the time since
    /// this node began to listen.
    pub(crate) fn ages(&self) -> BTreeMap<String, Duration> {
        let (state, now_ns) = (self.lock(), monotonic_ns());
        let Some(state) = state.as_ref() else { return BTreeMap::new() };
        state.others().map(|member| (member.name.clone(), state.age(member, now_ns))).collect()
    }

    /// Like [`Gossip::ages`], but a new connection counts as a heartbeat, because the first one comes a round later.
    pub(crate) fn absences(&self, reached: &[ReplicaId]) -> BTreeMap<String, Duration> {
        let now_ns = monotonic_ns();
        let state = self.lock();
        let Some(state) = state.as_ref() else { return BTreeMap::new() };
        state.others().map(|member| (member.name.clone(), state.absence(member, reached, now_ns))).collect()
    }
}

impl OwnFacts {
    fn insert(&mut self, topic: &str, value: Vec<u8>) -> Result<(), FactError> {
        if topic.len() > TOPIC_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
            return Err(FactError::TooLarge);
        }
        let size = |topic: &str, value: &[u8]| key(NodeId(0), topic).len() + value.len();
        let others = self.0.iter().filter(|(other, _)| *other != topic);
        let (count, bytes) = others.fold((1, size(topic, &value)), |(count, bytes), (topic, value)| {
            (count + 1, bytes + size(topic, value))
        });
        if count > TOPICS_MAX || bytes > FACT_BYTES_MAX {
            return Err(FactError::Full);
        }
        self.0.insert(topic.to_owned(), value);
        Ok(())
    }

    /// Writes the changes to the replica. This also removes the facts of an earlier process, and restores a value that
    /// another member has overwritten.
    pub(super) fn write_to(&self, replica: &mut Replica, me: NodeId) {
        let prefix = key(me, "");
        let is_current =
            |key: &[u8]| str::from_utf8(&key[prefix.len()..]).is_ok_and(|topic| self.0.contains_key(topic));
        let published = replica.store().under(prefix.as_bytes());
        let stale: Vec<Vec<u8>> = published
            .filter(|(key, dot, _)| dot.node == me && !is_current(key))
            .map(|(key, ..)| key.to_vec())
            .collect();
        for key in stale {
            replica.remove(now(), &key);
        }
        for (topic, value) in &self.0 {
            if node_state::value(replica.store(), me, &name(topic)) != Some(value)
                && let Err(error) = replica.put(now(), key(me, topic).as_bytes(), value)
            {
                tracing::warn!(component = "ass", topic, %error, "cannot publish a fact");
            }
        }
    }
}

/// Counters and rates change all the time, and can wait for the next round.
fn without_numbers(json: &[u8]) -> impl Iterator<Item = &u8> {
    json.iter().filter(|byte| !byte.is_ascii_digit())
}

/// A fact's key without the node's prefix.
pub(super) fn name(topic: &str) -> String {
    format!("fact/{topic}")
}

fn key(node: NodeId, topic: &str) -> String {
    prefix(node) + &name(topic)
}

/// The waves of a release wait for the progress of its order.
const URGENT_PREFIX: &str = "order/";
const TOPIC_BYTES_MAX: usize = 96;
const TOPICS_MAX: usize = 256;
/// This leaves a quarter of a node's share of the map for its status and its list of baselines.
const FACT_BYTES_MAX: usize = 48 << 10;

#[cfg(test)]
mod tests {
    use dwcp_crdt::{Input, Output};

    use super::super::GossipState;
    use super::*;

    const NAMES: [&str; 2] = ["oslo", "rome"];

    fn member(me: usize) -> Gossip {
        let gossip = Gossip::default();
        *gossip.lock() = Some(GossipState::for_test(&NAMES, me));
        gossip
    }

    /// Runs one round in which `from` publishes and `to` receives.
    fn exchange(from: &Gossip, to: &Gossip) {
        from.write_facts();
        let (mut from, mut to) = (from.lock(), to.lock());
        let (mut a, mut b) = (to.as_mut().unwrap(), from.as_mut().unwrap());
        a.handle_timeout();
        for _ in 0..4 {
            while let Some(output) = a.replica.poll_output() {
                if let Output::Send { bytes, .. } = output {
                    b.replica.handle(now(), Input::Message { from: a.me, bytes: &bytes }).unwrap();
                }
            }
            std::mem::swap(&mut a, &mut b);
        }
    }

    fn numbers(gossip: &Gossip) -> Vec<(String, u32)> {
        gossip.facts("number").into_iter().map(|fact| (fact.member, fact.value)).collect()
    }

    #[test]
    fn a_fact_reaches_the_other_member_until_it_is_retracted() {
        let (oslo, rome) = (member(0), member(1));
        oslo.publish("number", &7).unwrap();
        rome.publish("number", &"not a number").unwrap();
        exchange(&oslo, &rome);
        assert_eq!(numbers(&rome), [("oslo".into(), 7)]);
        assert!(rome.ages()["oslo"] < 60 * SILENT_AFTER);
        oslo.retract("number");
        exchange(&oslo, &rome);
        assert_eq!(numbers(&rome), []);
    }

    #[test]
    fn a_value_under_another_members_key_is_ignored() {
        let (oslo, rome) = (member(0), member(1));
        let forged = key(oslo.lock().as_ref().unwrap().me, "number");
        rome.lock().as_mut().unwrap().replica.put(now(), forged.as_bytes(), b"9").unwrap();
        assert_eq!(numbers(&rome), []);
    }

    #[test]
    fn facts_are_bounded() {
        let (gossip, large) = (Gossip::default(), "x".repeat(2000));
        assert!(matches!(gossip.publish("a", &large.repeat(2)), Err(FactError::TooLarge)));
        let accepted = (0..30).filter(|topic| gossip.publish(&topic.to_string(), &large).is_ok()).count();
        assert_eq!(accepted, 24);
        gossip.publish("0", &large).unwrap();
    }
}
