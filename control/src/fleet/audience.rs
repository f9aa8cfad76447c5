//! Decides which records and which members each non-voter gets. docs/design/non-voters.md lists the rules.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_cluster::{Audience, Barrier, Interests, PrivateRecords, Readers, Record, Records, TABLES};
use dwcp_orchestration::order::{Change, Intent, ORDERS, Order, PARTS, change_key, part_key};
use dwcp_orchestration::release::{self, RECORD_PREFIX, SITES_MAX, TREES_PREFIX, Trees};
use serde::Deserialize;
use serde::de::IgnoredAny;

pub(crate) const AUDIENCE: Audience = Audience { readers, is_personal, interests };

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
fn readers(records: &Records) -> PrivateRecords {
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

/// An order's source and receivers, or `None` if it concerns every member. Each member's quotes must allow for all deadlines, its
/// placement for all transfers of data sets, and a standing order may select it later.
fn participants_only(order: &[u8]) -> Option<Vec<String>> {
    let order = parse(order)?;
    let concerns_all =
        order.terms.deadline_ms.is_some() || order.dataset.is_some() || order.options.keep.is_some();
    (!concerns_all).then(|| [order.sources, order.receivers].concat())
}

fn is_personal(table: &str, record: &Record) -> bool {
    match table {
        PARTS => !record.key.ends_with(".terms"),
        release::TABLE => record.key.starts_with(TREES_PREFIX),
        _ => false,
    }
}

fn interests(records: &Records, private: &PrivateRecords) -> Interests {
    // A member would take an unknown owner of these records for one that has left.
    let other_tables = TABLES.iter().filter(|table| ![ORDERS, PARTS, release::TABLE].contains(table));
    let shared = other_tables
        .flat_map(|table| records.table(table))
        .chain(records.with_prefix(release::TABLE, RECORD_PREFIX));
    let mut interests =
        Interests { coordinators: shared.map(|record| record.owner).collect(), ..Interests::default() };
    let mut failures = None;
    for record in records.table(ORDERS).filter(|record| !private.contains_key(&(ORDERS, record.serial))) {
        interests.coordinators.insert(record.owner);
        // A member of a later version may understand an order that this voter does not.
        let Ok(order) = serde_json::from_slice::<Order>(&record.value) else {
            interests.barriers.push(Barrier { selector: "all".to_owned(), passed: BTreeSet::new() });
            continue;
        };
        interests.named_coordinators.extend(order.sources.iter().cloned());
        let Some(selector) = order.selector() else {
            interests.named_coordinators.extend(order.receivers);
            continue;
        };
        let change =
            records.get(PARTS, &record.owner, &change_key(record.serial)).filter(|it| !it.by_owner_key);
        let terms = change
            .and_then(|it| serde_json::from_slice::<Change>(&it.value).ok())
            .map_or(order.terms, |it| it.terms);
        if terms.intent == Intent::Cancel {
            continue;
        }
        interests.groups.insert(selector.to_owned());
        if order.ready_percent() > 0 {
            let key = part_key(record.serial);
            let ends = records.with_prefix(PARTS, &key).take_while(|part| part.key == key);
            interests
                .barriers
                .push(Barrier { selector: selector.to_owned(), passed: ends.map(|end| end.owner).collect() });
        }
        if !order.waves().steps.is_empty() {
            let tolerated = usize::from(order.waves().max_failures.max(terms.wave.accepted_failures));
            let sites = failed_sites(failures.get_or_insert_with(|| failed_hooks(records)), record.serial);
            interests.reporters.extend(sites.take(tolerated.min(SITES_MAX) + SPARE_FAILURES));
        }
    }
    interests
}

/// The orders whose hooks have failed at each site, with the version of each end. That is 0 if the site has deleted it.
type Failures = BTreeMap<[u8; 32], BTreeMap<u64, u64>>;

/// Searches the text first, because parsing the records of all sites after each write would take too long.
fn failed_hooks(records: &Records) -> Failures {
    let contains =
        |record: &Record, text| str::from_utf8(&record.value).is_ok_and(|value| value.contains(text));
    let mut failures = Failures::new();
    for record in
        records.with_prefix(release::TABLE, TREES_PREFIX).filter(|it| !contains(it, r#""rejected":[]"#))
    {
        let rejected = Trees::decode(&record.key, &record.value).into_iter().flat_map(|trees| trees.rejected);
        failures.entry(record.owner).or_default().extend(rejected.map(|id| (id, 0)));
    }
    for record in records.table(PARTS).filter(|it| contains(it, r#""has_hook_failed":true"#)) {
        failures.entry(record.owner).or_default().extend(order_id(record).map(|id| (id, record.version)));
    }
    failures
}

/// The sites at which an order has failed, those first that are most likely to halt it. A failure does not count if the site
/// fails with the stable release too, or if an operator has accepted it since.
fn failed_sites(failures: &Failures, id: u64) -> impl Iterator<Item = [u8; 32]> + use<> {
    let ranked = failures
        .iter()
        .filter_map(|(site, orders)| Some((orders.len(), std::cmp::Reverse(*orders.get(&id)?), *site)));
    BTreeSet::from_iter(ranked).into_iter().map(|(.., site)| site)
}

fn parse(value: &[u8]) -> Option<Fields> {
    serde_json::from_slice(value).ok()
}

/// The order to which a record in the table of parts belongs.
fn order_id(record: &Record) -> Option<u64> {
    record.key.split('.').next()?.parse().ok()
}

/// Every site sees this many more failed sites than a release tolerates, so that it halts without its author.
const SPARE_FAILURES: usize = 8;

#[cfg(test)]
mod tests {
    use dwcp_cluster::{RecordId, RecordPut, RecordWrite, Roster, SimulatedRecords};
    use dwcp_orchestration::order::{End, PartRecord, Terms};
    use serde_json::json;

    use super::*;

    #[test]
    fn sites_see_enough_failures_to_halt_and_all_sites_until_they_have_passed_a_share() {
        let mut store = SimulatedRecords::default();
        let mut put = |owner: u8, table, key: &str, value: serde_json::Value| {
            let put =
                RecordPut { id: RecordId::new(table, [owner; 32], key), value: value.to_string().into() };
            store
                .write(
                    [owner; 32],
                    &RecordWrite { puts: vec![put], ..RecordWrite::default() },
                    &Roster::default(),
                )
                .unwrap();
            interests(&store.records(), &readers(&store.records()))
        };
        let plan = json!({"steps": [{"percent": 10, "soak_s": 1}], "max_failures": 2});
        let order = json!({"purpose": "copy", "sources": ["builder"], "from": {"export": "a/"}, "receivers": ["shop"],
            "into": {"export": "b"}, "delete": false, "bytes": 1, "entries": 1, "coded_thousandths": 1, "created_ms": 1,
            "terms": {}, "options": {"keep": {"to": "role=shop"}, "atomic": {"ready_percent": 50}, "release": plan}});
        let mut found = put(0, ORDERS, "key", order);
        for site in 1..=30 {
            let mut end = End::done(0);
            end.report.has_hook_failed = site <= 20;
            found = put(site, PARTS, "1", json!(PartRecord { end: Some(end), ..PartRecord::default() }));
        }
        let authors = || Interests {
            coordinators: [[0; 32]].into(),
            named_coordinators: ["builder".into()].into(),
            ..Interests::default()
        };
        let expected = Interests {
            reporters: (11..=20).map(|site| [site; 32]).collect(),
            groups: ["role=shop".into()].into(),
            barriers: vec![Barrier {
                selector: "role=shop".into(),
                passed: (1..=30).map(|site| [site; 32]).collect(),
            }],
            ..authors()
        };
        assert_eq!(found, expected);
        let cancellation = Change::new(1, Terms { intent: Intent::Cancel, ..Terms::default() });
        assert_eq!(put(9, PARTS, "1.terms", json!(cancellation)), expected);
        assert_eq!(put(0, PARTS, "1.terms", json!(cancellation)), authors());
    }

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
