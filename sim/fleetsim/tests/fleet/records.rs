//! The rules for names, older versions and untrusted records, on the states that simulated members have written.
use std::sync::Arc;

use dwcp_fleetsim::fleet::digest;
use dwcp_fleetsim::releases::PATH;
use dwcp_orchestration::order::{
    Intent, Kind, Ledger, Ledgers, Location, Membership, OrderId, Restored, Rollback,
};
use dwcp_orchestration::release::{Catalog, Event, HaltCause, Origin, Record, Refusal, Stored, Trees};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use crate::shops::{BAD, Shops, group, steps};

impl Membership for Shops {
    fn is_member(&self, name: &str) -> bool {
        self.0.cluster.roster().by_name(name).is_some()
    }

    fn selected(&self, selector: &str) -> Vec<String> {
        let Ok(selector) = selector.parse::<dwcp_config::MemberSelector>() else { return Vec::new() };
        let members = self.0.cluster.roster().members.iter();
        members
            .filter(|it| selector.matches(&it.name, &it.site, &it.region, &it.labels))
            .map(|it| it.name.clone())
            .collect()
    }

    fn is_signed_by_owner(&self, _: &[u8], _: &[u8; 64]) -> bool {
        false
    }
}

impl Shops {
    fn record(&self, selector: &str) -> Record {
        group(&self.catalog(), selector).record.clone()
    }

    fn ledgers(&self) -> Ledgers {
        self.catalog().ledgers().clone()
    }

    /// What a member without an archive makes of these records and orders.
    fn read(&self, records: &[(&str, Record)], ledgers: Ledgers) -> Catalog {
        let records = records.iter().map(|(author, record)| ((*author).to_owned(), record.clone())).collect();
        Catalog::default().read(Stored { records, reports: Vec::new() }, ledgers, &Ledgers::new(), self, 0)
    }
}

fn released(count: usize, selectors: &[&str]) -> Shops {
    let mut shops = Shops::new(count);
    (1..).zip(selectors).for_each(|(build, selector)| shops.release(selector, build, json!({})));
    shops
}

fn found(catalog: &Catalog, selector: &str, wanted: &str) -> Vec<OrderId> {
    catalog.find_releases(group(catalog, selector), wanted).iter().map(|release| release.id).collect()
}

fn edit(ledgers: &mut Ledgers, id: OrderId) -> &mut Ledger {
    Arc::make_mut(ledgers.get_mut(&id).unwrap())
}

#[test]
fn a_target_must_have_been_released_to_the_whole_group() {
    for (earlier, current, is_target) in [
        ("land=fr", "land=fr", true),
        ("all", "land=fr", true),
        ("n1,n2", "n1", true),
        ("land=de", "land=fr", false),
        ("land=fr", "all", false),
        ("n1,n2", "n1,n2,n3", false),
    ] {
        let mut shops = Shops::new(3);
        shops.label(3, "de");
        shops.release(earlier, 1, json!({}));
        shops.release(current, 2, json!({}));
        let catalog = shops.catalog();
        let are_found = ["v1", "1", &digest(1)[..12]].map(|wanted| found(&catalog, current, wanted) == [1]);
        assert_eq!(are_found, [is_target; 3], "{earlier}, {current}");
        assert_eq!(catalog.previous(group(&catalog, current)).is_some(), is_target);
    }
}

#[test]
fn a_name_means_the_trees_of_the_group_before_those_of_a_wider_one() {
    let mut shops = Shops::new(1);
    for (build, (selector, name)) in
        (1..).zip([("land=fr", "v1"), ("all", "v1"), ("land=fr", "v2"), ("land=fr", "v2")])
    {
        shops.release(selector, build, json!({"name": name}));
    }
    assert_eq!(found(&shops.catalog(), "land=fr", "v1"), [1]);
    assert_eq!(found(&shops.catalog(), "land=fr", "v2"), [4, 3]);
}

#[test]
fn many_aborted_candidates_do_not_push_a_good_release_out_of_the_record() {
    let mut shops = released(2, &["all", "all"]);
    for _ in 0..12 {
        shops.release("all", BAD, json!({"steps": steps(1, 0), "auto_rollback": true}));
    }
    assert_eq!(shops.builds(), [2, 2]);
    assert_eq!(found(&shops.read(&[("n0", shops.record("all"))], Ledgers::new()), "all", "v1"), [1]);
}

#[test]
fn the_migration_keeps_a_halt_of_0_4_0_although_its_failure_is_not_new() {
    let mut shops = Shops::new(3);
    shops.0.nodes[1].is_broken = true;
    shops.release("all", 1, json!({}));
    shops.release("all", 2, json!({"canaries": "n1,n2", "steps": steps(1, 3600)}));
    // That version stores no record, and cancels the stable release's order.
    let mut ledgers = shops.ledgers();
    edit(&mut ledgers, 1).terms.intent = Intent::Cancel;
    edit(&mut ledgers, 2).terms.wave = Default::default();
    let catalog = shops.read(&[], ledgers.clone());
    assert_eq!(group(&catalog, "all").origin, Origin::Derived);
    let record = catalog.update("n0", group(&catalog, "all").record.clone()).record;
    assert_eq!(record.stable.as_ref().unwrap().id, 1);

    // `orders resume` at a member of that version changes only the terms.
    for (accepted_failures, halt) in [(0, Some(HaltCause::HookFailed)), (1, None)] {
        edit(&mut ledgers, 2).terms.wave.accepted_failures = accepted_failures;
        let catalog = shops.read(&[("n0", record.clone())], ledgers.clone());
        assert_eq!(group(&catalog, "all").record.candidate.as_ref().unwrap().halt_cause(), halt);
    }
}

#[test]
fn destinations_are_nested_only_if_they_share_a_site_and_whole_components() {
    let catalog = released(2, &["n1"]).catalog();
    for (site, path, is_nested) in [
        ("n1", "till/live/plugins", true),
        ("n1", "till//", true),
        ("n1", "till/live/", false),
        ("n1", "till/live2", false),
        ("n2", "till/live/plugins", false),
    ] {
        let mut order = catalog.order(1).unwrap().order.clone();
        order.receivers = vec![site.into()];
        order.into = Location::Export(path.into());
        assert_eq!(catalog.nested_with(&order, "n0").is_some(), is_nested, "{site} {path}");
    }
}

#[test]
fn long_filters_leave_the_record_but_are_never_missing_from_a_rollback() {
    let shops = released(1, &["all"; 4]);
    let mut record = shops.record("all");
    for release in record.stable.iter_mut().chain(&mut record.history) {
        release.order.options.sync.insert("rules".into(), "x".repeat(30_000).into());
    }
    assert!(record.encode().len() <= 64 << 10);
    let catalog =
        shops.read(&[("n0", Record::decode(&record.key(), &record.encode()).unwrap())], Ledgers::new());
    let group = group(&catalog, "all");
    let orders = group.record.history.iter().map(|target| catalog.rollback_order(group, target));
    assert_eq!(Vec::from_iter(orders.map(|it| Some(it?.options.sync.len()))), [Some(1), None, None]);
}

#[test]
fn another_member_can_neither_displace_a_release_nor_halt_or_hold_it_from_outside() {
    let mut shops = released(2, &["n1"]);
    shops.0.crash(1);
    shops.release("n1", 2, json!({"max_failures": 0}));
    let mut forged = Record { last_order: u64::MAX, holds: [("n1".into(), 0)].into(), ..shops.record("n1") };
    forged.stable.iter_mut().for_each(|stable| stable.precedence = u64::MAX);
    let stored = Stored {
        records: vec![("n2".into(), forged), ("n0".into(), shops.record("n1"))],
        reports: vec![("n2".into(), Trees { path: PATH.into(), rejected: vec![2], ..Trees::default() })],
    };
    let catalog = Catalog::default().read(stored, shops.ledgers(), &Ledgers::new(), &shops, 0);
    assert_eq!(catalog.offers(PATH, "n1")[0].group.author, "n0");
    let assignment =
        catalog.assign("n1", &catalog.trees(PATH, "n1"), 0, |offer| offer.group.author == "n0").unwrap();
    assert_eq!((assignment.target.unwrap().release.id, assignment.may_switch), (2, true));
}

#[test]
fn an_order_without_rights_neither_hides_a_halt_nor_supplies_a_rollback() {
    let mut shops = released(2, &["all"]);
    shops.release("all", BAD, json!({"steps": steps(1, 0)}));
    let mut ledgers = shops.ledgers();
    let mut forged =
        Ledger { id: 3, author: "n2".into(), ends: Default::default(), ..Ledger::clone(&ledgers[&1]) };
    let restores = Restored { order: 1, root: digest(9), digest: digest(1), replaces: 2 };
    forged.order.kind = Kind::Rollback(Rollback {
        to: "all".into(),
        restores,
        name: Some("v1".into()),
        auto_rollback: false,
        auto_repair: false,
    });
    forged.update_delivered(None);
    ledgers.insert(3, Arc::new(forged));
    let catalog = shops.read(&[("n0", shops.record("all"))], ledgers);
    let group = group(&catalog, "all");
    assert_eq!(catalog.verdicts(group, 0).len(), 2);
    assert_eq!(found(&catalog, "all", "v1"), [1]);
    let order = catalog.rollback_order(group, group.record.stable.as_ref().unwrap()).unwrap();
    assert_eq!(order.restored().unwrap().root, digest(1));
}

#[test]
fn a_new_hub_takes_over_the_holds_and_can_deliver_the_stable_release_again() {
    let mut shops = released(2, &["all"]);
    shops.dwcp("releases hold till/live --sites n1").unwrap();
    let catalog = shops.read(&[("", shops.record("all"))], Ledgers::new());
    let departed = &catalog.groups()[0];
    let rollback = catalog.rollback_order(departed, departed.record.stable.as_ref().unwrap()).unwrap();
    for order in [&rollback, &shops.ledgers()[&1].order] {
        assert!(catalog.submission("rome", order, 0).unwrap().record.holds.contains_key("n1"));
    }
    let too_many = (0..200).map(|site| site.to_string()).collect();
    assert_eq!(shops.record("all").apply(Event::Hold(&too_many), 0), Err(Refusal::TooManyHolds));
}

#[test]
fn a_member_that_takes_over_a_record_does_not_adopt_its_later_candidate() {
    let mut shops = released(2, &["all", "all"]);
    let catalog = shops.catalog();
    let all = group(&catalog, "all");
    let rollback = catalog.rollback_order(all, &catalog.previous(all).unwrap()).unwrap();
    shops.release("all", BAD, json!({"steps": steps(1, 0)}));
    assert!(shops.record("all").candidate.is_some());
    let record = shops.catalog().submission("rome", &rollback, 0).unwrap().record;
    assert_eq!(Vec::from_iter(record.active().map(|release| release.id)), [2]);
}

#[test]
fn a_rollback_of_named_sites_stays_in_force_until_all_of_them_have_a_later_release() {
    let mut shops = released(2, &["n1,n2"; 2]);
    shops.dwcp("releases rollback till/live").unwrap();
    for (site, stable) in [("n1", Some(3)), ("n2", None)] {
        shops.release(site, 4, json!({}));
        assert_eq!(shops.record("n1,n2").stable.map(|release| release.id), stable, "{site}");
    }
}

#[test]
fn a_rollback_follows_the_latest_selector_and_waits_for_no_site() {
    let shops = released(2, &["all", "n1"]);
    let mut ledgers = shops.ledgers();
    let Kind::Release(plan) = &mut edit(&mut ledgers, 1).order.kind else { panic!("not a release") };
    plan.ready_percent = 100;
    let catalog = shops.read(&[("n0", shops.record("all")), ("n0", shops.record("n1"))], ledgers);
    let group = group(&catalog, "n1");
    let order = catalog.rollback_order(group, &catalog.previous(group).unwrap()).unwrap();
    assert_eq!((order.selector(), order.ready_percent()), (Some("n1"), 0));
}

#[test]
fn a_report_is_accepted_only_under_its_own_key_and_with_valid_digests() {
    let decode = |key: &str, trees: &Trees| Trees::decode(key, &serde_json::to_vec(trees).unwrap());
    let report = Trees { path: PATH.into(), rejected: vec![2], kept: vec![digest(1)], ..Trees::default() };
    let key = report.key();
    assert_eq!(decode(&key, &report), Some(report.clone()));
    assert_eq!(decode(&key, &Trees { path: "till/other".into(), ..report.clone() }), None);
    assert_eq!(decode(&key, &Trees { kept: vec!["short".into()], ..report }), None);
}

#[test]
fn mutated_records_cause_no_panic() {
    let mut shops = released(3, &["all", "all"]);
    shops.release("all", BAD, json!({"steps": steps(1, 0)}));
    shops.dwcp("releases hold till/live --sites n3").unwrap();
    let key = shops.record("all").key();
    let original = shops.record("all").encode();
    let digits: Vec<usize> =
        (0..original.len()).filter(|at| original[*at].is_ascii_digit() && original[at - 1] == b':').collect();
    let mut random = StdRng::seed_from_u64(1);
    let mut accepted = 0;
    for _ in 0..2000 {
        let at = if random.random_bool(0.7) {
            digits[random.random_range(0..digits.len())]
        } else {
            random.random_range(0..original.len())
        };
        let text = ["", "0", "7", "255", "18446744073709551615", "\"", "null"][random.random_range(0..7)];
        let value = [&original[..at], text.as_bytes(), &original[at + 1..]].concat();
        let Some(record) = Record::decode(&key, &value) else { continue };
        accepted += 1;
        let catalog = shops.read(&[("n0", record)], shops.ledgers());
        let group = group(&catalog, "all");
        let sites = catalog.evidence(group, |_| dwcp_orchestration::release::Presence::Active);
        let tick = dwcp_orchestration::release::Tick {
            sites: &sites,
            confirmed: &group.sites,
            confirmed_ms: 0,
            is_paused: false,
        };
        let mut record = group.record.clone();
        assert_eq!(record.apply(Event::Tick(tick), 0).is_ok(), group.record.candidate.is_some());
        // The source of a release is not among its sites, unless a mutation has changed the source's name.
        let is_hub_a_source = record.active().all(|release| release.order.sources == ["n0"]);
        assert!(catalog.verdicts(group, 0).len() <= if is_hub_a_source { 3 } else { 4 }, "{record:?}");
        assert!(catalog.update("n0", record).changes.len() <= 3);
    }
    assert!((100..1900).contains(&accepted), "{accepted}");
}
