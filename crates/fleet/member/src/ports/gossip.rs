//! The facts that members gossip. They are advice, and a reader must bound what it takes from a value.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dwcp_consensus::ReplicaId;
use dwcp_outcome::{Cause, CauseKind};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A member counts as silent after this time without a heartbeat.
pub const SILENT_AFTER: Duration = Duration::from_secs(5);
/// The oldest version of a member with which this node exchanges data.
pub const OLDEST_VERSION: &str = "0.6.0";

/// This node's copy of the gossiped state.
pub trait Gossip {
    /// Sets this node's value for `topic`. The error names the limit that the value exceeds.
    fn publish(&self, topic: &str, value: Vec<u8>) -> Result<(), String>;
    /// Removes this node's value for `topic`.
    fn retract(&self, topic: &str);
    /// Passes each member's name, age and value for `topic` to `visit`. That includes this node, whose age is zero.
    fn visit_facts(&self, topic: &str, visit: &mut dyn FnMut(&str, Duration, &[u8]));
    /// The time since the last heartbeat of each other member, or since this node began to listen.
    fn ages(&self) -> BTreeMap<String, Duration>;
    /// Like [`Gossip::ages`], but a new connection to one of `reached` counts as a heartbeat.
    fn absences(&self, reached: &[ReplicaId]) -> BTreeMap<String, Duration>;
    /// The milliseconds by which each member's wall clock is ahead of this node's, if that is measured.
    fn clock_offsets(&self) -> BTreeMap<String, i64>;

    /// The version of each member that runs one before [`OLDEST_VERSION`].
    fn outdated_versions(&self) -> BTreeMap<String, String>;
}

/// Encodes and parses the facts, which are JSON.
pub(crate) struct Facts(pub(crate) Rc<dyn Gossip>);

/// One member's value for a topic.
pub(crate) struct Fact<T> {
    pub(crate) member: String,
    pub(crate) age: Duration,
    pub(crate) value: T,
}

impl Facts {
    pub(crate) fn publish(&self, topic: &str, value: &impl Serialize) -> Result<(), String> {
        self.0.publish(topic, serde_json::to_vec(value).map_err(|error| error.to_string())?)
    }

    pub(crate) fn retract(&self, topic: &str) {
        self.0.retract(topic);
    }

    /// The values of all members for `topic` that parse as `T`.
    pub(crate) fn facts<T: DeserializeOwned>(&self, topic: &str) -> Vec<Fact<T>> {
        self.facts_of(topic, |_| true)
    }

    /// Like [`Facts::facts`], but it parses only the values of the members that `is_wanted` accepts.
    pub(crate) fn facts_of<T: DeserializeOwned>(
        &self,
        topic: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<Fact<T>> {
        let mut facts = Vec::new();
        self.0.visit_facts(topic, &mut |member, age, bytes| {
            if is_wanted(member)
                && let Ok(value) = serde_json::from_slice(bytes)
            {
                facts.push(Fact { member: member.to_owned(), age, value });
            }
        });
        facts
    }

    pub(crate) fn ages(&self) -> BTreeMap<String, Duration> {
        self.0.ages()
    }

    pub(crate) fn absences(&self, reached: &[ReplicaId]) -> BTreeMap<String, Duration> {
        self.0.absences(reached)
    }

    pub(crate) fn clock_offsets(&self) -> BTreeMap<String, i64> {
        self.0.clock_offsets()
    }

    /// The members whose lanes the dataplane refuses, each with the cause that names the fix.
    pub(crate) fn needed_upgrades(&self) -> BTreeMap<String, Cause> {
        let with_cause = |(name, version): (String, String)| {
            let text = format!(
                "DWCP {version} on {name} is too old to exchange data; upgrade {name} to {OLDEST_VERSION} or later"
            );
            (name, Cause::new(CauseKind::NeedsUpgrade, text))
        };
        self.0.outdated_versions().into_iter().map(with_cause).collect()
    }
}
