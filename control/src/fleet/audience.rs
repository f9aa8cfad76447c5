//! Decides which members an order concerns, and so which non-voters get its records. All other records concern every
//! member.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_cluster::{Readers, Record, Records};
use dwcp_orchestration::order::{ORDERS, PARTS};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The fields of an order, or of a change of its terms, that determine its audience. Other fields are ignored, so that
/// voters of different versions agree.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    sources: Vec<String>,
    receivers: Vec<String>,
    dataset: Option<IgnoredAny>,
    options: OptionFields,
    terms: TermFields,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OptionFields {
    keep: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TermFields {
    deadline_ms: Option<u64>,
}

/// Limits each order and its parts to the author and the participants, unless other members need them too.
pub(crate) fn audience(records: &Records) -> BTreeMap<(&'static str, u64), Readers> {
    let has_deadline =
        |record: &&Record| parse(&record.value).is_some_and(|it| it.terms.deadline_ms.is_some());
    let changes = records.table(PARTS).filter(|record| record.key.ends_with(".terms"));
    let given_deadlines: BTreeSet<u64> = changes.filter(has_deadline).filter_map(order_id).collect();
    let mut audiences = BTreeMap::new();
    for record in records.table(ORDERS).filter(|record| !given_deadlines.contains(&record.serial)) {
        if let Some(names) = participants_only(&record.value) {
            audiences.insert((ORDERS, record.serial), Readers { author: record.owner, names: names.into() });
        }
    }
    for record in records.table(PARTS) {
        if let Some(readers) = order_id(record).and_then(|id| audiences.get(&(ORDERS, id)).cloned()) {
            audiences.insert((PARTS, record.serial), readers);
        }
    }
    audiences
}

/// An order's participants, or `None` if it concerns every member. Each member's quotes must allow for all deadlines, its
/// placement for all transfers of data sets, and a standing order may select it later.
fn participants_only(order: &[u8]) -> Option<Vec<String>> {
    let order = parse(order)?;
    let concerns_all =
        order.terms.deadline_ms.is_some() || order.dataset.is_some() || order.options.keep.is_some();
    (!concerns_all).then(|| [order.sources, order.receivers].concat())
}

fn parse(value: &[u8]) -> Option<Fields> {
    serde_json::from_slice(value).ok()
}

/// The order to which a record in the table of parts belongs.
fn order_id(record: &Record) -> Option<u64> {
    record.key.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_concerns_its_participants_unless_other_members_must_allow_for_it() {
        let order = |more: &str| {
            participants_only(format!(r#"{{"sources":["a"],"receivers":["b"]{more}}}"#).as_bytes())
        };
        assert_eq!(order(r#","terms":{"deadline_ms":null},"later":1"#), Some(vec!["a".into(), "b".into()]));
        for more in
            [r#","terms":{"deadline_ms":5}"#, r#","dataset":{"id":1}"#, r#","options":{"keep":{}}"#, ","]
        {
            assert_eq!(order(more), None, "{more}");
        }
    }
}
