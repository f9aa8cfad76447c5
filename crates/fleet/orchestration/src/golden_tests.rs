//! Pins the bytes that members of each release write, sign and hash. A failure here would split a mixed cluster, so
//! change the code and not the golden file. A new field must be omitted while it has its default value.
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::order::{
    Change, Ledger, Ledgers, Membership, Order, PartRecord, Progress, RawRecord, Report, SignedEnd, State,
    read_ledgers,
};
use crate::placement::{CopyRecord, Entry, Rule};
use crate::release::{Catalog, RECORD_PREFIX, Record, TREES_PREFIX, Trees};
use crate::rollout::{Rollout, RolloutPlan};

const GOLDEN: &str = concat!(
    include_str!("../golden/0.2.0.txt"),
    include_str!("../golden/0.3.0.txt"),
    include_str!("../golden/0.4.0.txt"),
    include_str!("../golden/0.5.0.txt"),
    include_str!("../golden/0.6.0.txt")
);
const SIGNATURE: [u8; 64] = [7; 64];
const ID: u64 = 9;

/// The names and values of the lines whose names start with `prefix`.
fn lines(prefix: &str) -> Vec<(&'static str, &'static str)> {
    let lines = GOLDEN.lines().filter(|line| line.starts_with(prefix));
    let lines: Vec<_> = lines.filter_map(|line| line.split_once(' ')).collect();
    assert!(!lines.is_empty(), "no line starts with {prefix}");
    lines
}

fn golden(name: &str) -> &'static str {
    lines(&format!("{name} "))[0].1
}

fn assert_same_bytes<T: Serialize + DeserializeOwned>(prefix: &str) {
    for (name, text) in lines(prefix) {
        let parsed: T = serde_json::from_str(text).expect(name);
        assert_eq!(serde_json::to_string(&parsed).unwrap(), text, "{name}");
    }
}

/// For a record that is neither signed nor hashed, and in which the releases ignore unknown fields.
fn assert_no_field_is_lost<T: Serialize + DeserializeOwned>(name: &str) {
    fn contains(written: &Value, pinned: &Value) -> bool {
        match pinned {
            Value::Object(fields) => fields
                .iter()
                .all(|(name, pinned)| written.get(name).is_some_and(|written| contains(written, pinned))),
            _ => written == pinned,
        }
    }
    let parsed: T = serde_json::from_str(golden(name)).expect(name);
    let written = serde_json::to_value(parsed).unwrap();
    assert!(contains(&written, &serde_json::from_str(golden(name)).unwrap()), "{name}: {written}");
}

/// A cluster whose owner key has signed only this text.
struct Signed<'a>(&'a str);

impl Membership for Signed<'_> {
    fn selected(&self, _: &str) -> Vec<String> {
        Vec::new()
    }

    fn is_member(&self, _: &str) -> bool {
        true
    }

    fn is_signed_by_owner(&self, bytes: &[u8], signature: &[u8; 64]) -> bool {
        bytes == self.0.as_bytes() && *signature == SIGNATURE
    }
}

/// Reads an order, and a change of it in the record of a member that is not its author.
fn read(order: &str, change: &str, signed: &str) -> Ledger {
    let order =
        RawRecord { owner: "rome", key: "k", serial: ID, is_by_owner_key: false, value: order.as_bytes() };
    let change = RawRecord { owner: "lima", key: "9.terms", value: change.as_bytes(), ..order };
    let (ledgers, _) = read_ledgers(&[order], &[change], &Signed(signed), &Ledgers::new());
    Ledger::clone(&ledgers[&ID])
}

fn key(order: &str) -> String {
    format!("{:032x}", u128::from_be_bytes(read(order, "", "").swarm_key()))
}

/// Adds an unknown field in front of the field `name`.
fn extended(text: &str, name: &str) -> String {
    let field = format!("\"{name}\":");
    assert!(text.contains(&field));
    text.replacen(&field, &format!("\"unknown\":[1],{field}"), 1)
}

#[test]
fn records_keep_their_bytes() {
    assert_same_bytes::<Order>("order.");
    assert_same_bytes::<Change>("change.");
    assert_same_bytes::<PartRecord>("part.");
    assert_same_bytes::<Progress>("progress.");
    assert_same_bytes::<Ledger>("ledger");
    assert_same_bytes::<Rule>("rule");
    assert_same_bytes::<RolloutPlan>("signed.plan");
    assert_no_field_is_lost::<Entry>("dataset");
    assert_no_field_is_lost::<Entry>("dataset.amended");
    assert_no_field_is_lost::<CopyRecord>("copy");
    assert_no_field_is_lost::<CopyRecord>("copy.damaged");
    assert_no_field_is_lost::<Rollout>("rollout");
}

/// A member ignores a record whose key differs from the one that it derives from the value.
#[test]
fn release_records_and_tree_reports_keep_their_keys_and_bytes() {
    for (key, value) in lines(RECORD_PREFIX) {
        let record = Record::decode(key, value.as_bytes()).expect(key);
        assert_eq!(String::from_utf8(record.encode()).unwrap(), value);
    }
    for (key, value) in lines(TREES_PREFIX) {
        let trees = Trees::decode(key, value.as_bytes()).expect(key);
        assert_eq!(serde_json::to_string(&trees).unwrap(), value);
    }
}

#[test]
fn keys_and_ids_keep_their_values() {
    for (name, order) in lines("order.") {
        assert_eq!(key(order), golden(&name.replace("order.", "key.")), "{name}");
    }
    let later = extended(&extended(golden("order.fetch"), "manifest"), "priority");
    assert_eq!(key(&later), golden("key.fetch"));
    assert_eq!(Rule::from_bytes(golden("rule").as_bytes()).unwrap().id(), golden("id.rule"));
}

/// The author records only the highest admitted rank, so every version must compute the same rank for a site.
#[test]
fn a_recorded_wave_admits_the_same_site() {
    let mut ledger: Ledger = serde_json::from_str(golden("ledger.waves")).unwrap();
    let admits_oslo = |ledger: &Ledger| {
        let catalog = Catalog::from_orders(&[(ledger.id, ledger.clone().into())].into(), &Ledgers::new());
        catalog.groups()[0].record.candidate.as_ref().unwrap().lets_switch("oslo", false, u64::MAX)
    };
    assert!(admits_oslo(&ledger));
    ledger.terms.wave.rank_max -= 1;
    assert!(!admits_oslo(&ledger));
}

#[test]
fn signatures_cover_the_same_bytes() {
    let sign = |name: &'static str| {
        move |bytes: &[u8]| {
            assert_eq!(String::from_utf8_lossy(bytes), golden(name));
            SIGNATURE
        }
    };
    let change: Change = serde_json::from_str(golden("change.owner")).unwrap();
    assert_eq!(Change::new(change.revision, change.terms).signed(ID, sign("signed.change")), change);
    let wave: Change = serde_json::from_str(golden("change.wave")).unwrap();
    assert_eq!(wave.signed(ID, sign("signed.wave")).signature, change.signature);
    let aborted: Change = serde_json::from_str(golden("change.aborted")).unwrap();
    assert_eq!(aborted.signed(ID, sign("signed.aborted")).signature, change.signature);
    let progress: Progress = serde_json::from_str(golden("progress.ended")).unwrap();
    let unsigned = Progress { signature: Vec::new(), ..progress.clone() };
    assert_eq!(unsigned.signed(ID, sign("signed.end")), progress);

    let report = Report { deleted: Some(2), ..Report::default() };
    let mut reporting = progress.clone();
    reporting.end.as_mut().unwrap().report = report.clone();
    assert_eq!(reporting.signed(ID, sign("signed.end")), Progress { report, ..progress });
}

#[test]
fn a_change_is_verified_as_it_is_stored() {
    let state = |change: &str, signed: &str| read(golden("order.copy"), change, signed).state();
    let change = golden("change.owner");
    let signed = golden("signed.change");
    assert_eq!(state(change, signed), State::Cancelled);
    assert_eq!(state(&extended(change, "intent"), &extended(signed, "intent")), State::Cancelled);
    assert_eq!(state(&extended(change, "intent"), signed), State::Running, "the field is not signed");
}

#[test]
fn a_gossiped_end_is_verified_as_it_is_stored() {
    let is_valid = |fact: &str, signed: &str| {
        let end: SignedEnd = serde_json::from_str(fact).unwrap();
        end.verify(ID, |bytes, signature| Signed(signed).is_signed_by_owner(bytes, signature)).is_some()
    };
    let fact = golden("progress.ended");
    let signed = golden("signed.end");
    assert!(is_valid(fact, signed));
    assert!(is_valid(&extended(fact, "at_ms"), &extended(signed, "at_ms")));
    assert!(!is_valid(&extended(fact, "at_ms"), signed), "the field is not signed");
}
