//! The options of an order beyond its paths and safeguards.
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::record::OrderId;
use super::release_plan::ReleasePlan;
use super::standing::Keep;

/// How the participants select and store entries.
///
/// The options that orders share with transfers stay in the JSON of the HTTP API, and these rules do not interpret
/// them. A member can thus list an order with an option of a later version; only a participant must understand it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// The fields of a transfer's `options` that differ from their defaults.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub transfer: Map<String, Value>,
    /// The same for a transfer's `sync`.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub sync: Map<String, Value>,
    /// The path of the previous version at each receiver.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base: Option<String>,
    /// Set if each receiver builds the tree beside the current one, and then switches to it in one step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub atomic: Option<Atomic>,
    /// Set if the order stays in force for the members that are selected later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<Keep>,
    /// The name, the waves and the target of a release.
    #[serde(skip_serializing_if = "ReleasePlan::is_empty")]
    pub release: ReleasePlan,
}

/// When and to what the receivers of a release switch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Atomic {
    /// No receiver switches before this share of them has the whole tree. With 0, none waits for another.
    pub ready_percent: u8,
    /// Set if the order moves no data, and only undoes the switch of an earlier order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reverts: Option<Reverted>,
}

/// An order whose switch is undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reverted {
    /// Its ID.
    pub id: OrderId,
    /// Its [`super::Ledger::swarm_key`], because a receiver may no longer know the order.
    pub key: [u8; 16],
}

impl Options {
    /// Whether none is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The order whose switch this one undoes, if any.
    pub fn reverted(&self) -> Option<Reverted> {
        self.atomic?.reverts
    }

    /// The order that this one rolls back or reverts.
    pub fn undone(&self) -> Option<OrderId> {
        let rolled_back = self.release.restores.as_ref().map(|target| target.replaces);
        rolled_back.or(self.reverted().map(|reverted| reverted.id))
    }

    /// The share of the receivers that must be ready before any switches.
    pub fn ready_percent(&self) -> u8 {
        self.atomic.map_or(0, |atomic| atomic.ready_percent)
    }

    /// The options as they are recorded and hashed. The maps keep unknown fields, so all versions get the same bytes.
    pub(super) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The maximum length of an order's options in JSON. Every member stores them.
pub(super) const OPTIONS_BYTES_MAX: usize = 32 << 10;
