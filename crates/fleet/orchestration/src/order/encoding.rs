//! The stored form of an [`Order`], in which optional fields stand for its [`Kind`].
//!
//! These bytes must not change. A member ignores an order with an unknown field, because it must not run an option that it
//! does not understand, and the key of a part hashes the JSON of the options.
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::kind::{DatasetTask, Kind, Merge, PlainCopy};
use super::record::{Dataset, Invalid, Location, Options, Order, Purpose, Safeguards, Terms};
use super::release_plan::{AtomicCopy, ReleasePlan, Restored, Reverted, Rollback, Waves, Window};
use super::standing::Keep;
use crate::rollout::steps::Step;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OrderRecord {
    purpose: Purpose,
    sources: Vec<String>,
    from: Location,
    receivers: Vec<String>,
    into: Location,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dataset: Option<Dataset>,
    delete: bool,
    #[serde(default, skip_serializing_if = "Safeguards::is_empty")]
    safeguards: Safeguards,
    #[serde(default, skip_serializing_if = "is_default")]
    options: OptionsRecord,
    bytes: u64,
    entries: u64,
    coded_thousandths: u16,
    created_ms: u64,
    terms: Terms,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct OptionsRecord {
    #[serde(skip_serializing_if = "Map::is_empty")]
    transfer: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    sync: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    atomic: Option<AtomicRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep: Option<Keep>,
    #[serde(skip_serializing_if = "is_default")]
    release: PlanRecord,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AtomicRecord {
    ready_percent: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    reverts: Option<Reverted>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PlanRecord {
    name: Option<String>,
    steps: Vec<Step>,
    canaries: Option<String>,
    switch_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    window_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    max_failures: u16,
    auto_rollback: bool,
    auto_repair: bool,
    restores: Option<Restored>,
}

impl From<Order> for OrderRecord {
    fn from(order: Order) -> Self {
        let Merge { delete, safeguards } = order.merge().clone();
        Self {
            purpose: order.purpose(),
            dataset: order.dataset().cloned(),
            options: OptionsRecord::of(&order),
            delete,
            safeguards,
            sources: order.sources,
            from: order.from,
            receivers: order.receivers,
            into: order.into,
            bytes: order.bytes,
            entries: order.entries,
            coded_thousandths: order.coded_thousandths,
            created_ms: order.created_ms,
            terms: order.terms,
        }
    }
}

impl TryFrom<OrderRecord> for Order {
    type Error = Invalid;

    fn try_from(record: OrderRecord) -> Result<Self, Invalid> {
        let order = Self {
            kind: record.kind().ok_or(Invalid::Kind)?,
            options: Options { transfer: record.options.transfer.clone(), sync: record.options.sync.clone() },
            sources: record.sources,
            from: record.from,
            receivers: record.receivers,
            into: record.into,
            bytes: record.bytes,
            entries: record.entries,
            coded_thousandths: record.coded_thousandths,
            created_ms: record.created_ms,
            terms: record.terms,
        };
        // The kind has taken only its own fields. Any other one would be lost, and the order would do less than it says.
        let is_whole = order.dataset() == record.dataset.as_ref()
            && *order.merge() == Merge { delete: record.delete, safeguards: record.safeguards }
            && OptionsRecord::of(&order) == record.options;
        if is_whole { Ok(order) } else { Err(Invalid::Kind) }
    }
}

impl OrderRecord {
    fn kind(&self) -> Option<Kind> {
        let merge = Merge { delete: self.delete, safeguards: self.safeguards.clone() };
        let task = match self.purpose {
            Purpose::Copy => return self.options.kind(merge),
            Purpose::Store => DatasetTask::Store,
            Purpose::Repair => DatasetTask::Repair,
            Purpose::Move => DatasetTask::Move,
            Purpose::Fetch => DatasetTask::Fetch(merge),
        };
        Some(Kind::DataSet(self.dataset.clone()?, task))
    }
}

impl OptionsRecord {
    fn of(order: &Order) -> Self {
        let Waves { steps, canaries, max_failures } = order.waves().clone();
        let atomic = AtomicRecord { ready_percent: order.ready_percent(), reverts: order.reverted() };
        Self {
            transfer: order.options.transfer.clone(),
            sync: order.options.sync.clone(),
            base: order.base().map(str::to_owned),
            atomic: order.is_atomic().then_some(atomic),
            keep: order.selector().map(|to| Keep { to: to.to_owned(), watched: order.watched() }),
            release: PlanRecord {
                name: order.release_name().map(str::to_owned),
                steps,
                canaries,
                switch_at_ms: order.window().start_ms,
                window_ms: order.window().length_ms,
                max_failures,
                auto_rollback: order.auto_rollback(),
                auto_repair: order.auto_repair(),
                restores: order.restored().cloned(),
            },
        }
    }

    fn kind(&self, merge: Merge) -> Option<Kind> {
        let Some(AtomicRecord { ready_percent, reverts }) = self.atomic else {
            let copy = PlainCopy { merge, base: self.base.clone() };
            return Some(match self.keep.clone() {
                Some(keep) => Kind::Standing(copy, keep),
                None => Kind::Copy(copy),
            });
        };
        let PlanRecord {
            name,
            steps,
            canaries,
            switch_at_ms,
            window_ms,
            max_failures,
            auto_rollback,
            auto_repair,
            restores,
        } = self.release.clone();
        Some(match (reverts, restores, self.keep.clone()) {
            (Some(reverted), ..) => Kind::Revert(reverted),
            (None, Some(restores), keep) => {
                Kind::Rollback(Rollback { to: keep?.to, restores, name, auto_rollback, auto_repair })
            }
            (None, None, Some(keep)) => Kind::Release(ReleasePlan {
                keep,
                name,
                ready_percent,
                waves: Waves { steps, canaries, max_failures },
                window: Window { start_ms: switch_at_ms, length_ms: window_ms },
                auto_rollback,
                auto_repair,
            }),
            (None, None, None) => Kind::AtomicCopy(AtomicCopy { name, ready_percent, switch_at_ms }),
        })
    }
}

/// The options of an order as they are recorded and hashed, or nothing if it has none.
pub(super) fn options_json(order: &Order) -> Vec<u8> {
    let options = OptionsRecord::of(order);
    if is_default(&options) { Vec::new() } else { serde_json::to_vec(&options).unwrap_or_default() }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::order;
    use super::*;

    /// Tries every combination of the fields that decide the kind, or that belong to only some kinds.
    #[test]
    fn a_record_is_either_one_kind_with_the_same_bytes_or_refused() {
        let digest = "ab".repeat(32);
        let fields = [
            ("/purpose", json!("fetch")),
            ("/dataset", json!({"name": "scan", "id": 1, "manifest": null})),
            ("/delete", json!(true)),
            ("/options/base", json!("data/v41")),
            ("/options/keep", json!({"to": "all"})),
            ("/options/atomic", json!({"ready_percent": 0, "reverts": null})),
            ("/options/atomic/ready_percent", json!(80)),
            ("/options/atomic/reverts", json!({"id": 7, "key": vec![5; 16]})),
            ("/options/release/name", json!("v42")),
            ("/options/release/steps", json!([{"percent": 100, "soak_s": 0}])),
            ("/options/release/auto_repair", json!(true)),
            (
                "/options/release/restores",
                json!({"order": 5, "root": digest, "digest": digest, "replaces": 7}),
            ),
        ];
        let mut accepted = std::collections::HashMap::<_, u32>::new();
        for choice in 0..1 << fields.len() {
            let mut value = serde_json::to_value(order()).unwrap();
            for (bit, (path, field)) in fields.iter().enumerate() {
                if choice >> bit & 1 == 1 {
                    *path.split('/').skip(1).fold(&mut value, |value, name| &mut value[name]) = field.clone();
                }
            }
            let record: OrderRecord = serde_json::from_value(value).unwrap();
            if let Ok(order) = Order::try_from(record.clone()) {
                assert_eq!(serde_json::to_string(&order).unwrap(), serde_json::to_string(&record).unwrap());
                *accepted.entry(std::mem::discriminant(&order.kind)).or_default() += 1;
            }
        }
        let mut counts = Vec::from_iter(accepted.into_values());
        counts.sort_unstable();
        // These are a data set, a revert, a copy, a standing order, a rollback, an atomic copy and a release.
        assert_eq!(counts, [2, 2, 4, 4, 4, 6, 24]);
    }
}
