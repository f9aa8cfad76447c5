//! Examples for what the model does not draw: the largest cluster, names, older versions and untrusted records.
use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::site::digest;
use super::world::{HUB, PATH, World};
use crate::order::{Atomic, Location, OrderId, ReleasePlan, Restored};
use crate::release::{Catalog, Event, HaltCause, Origin, Record, Refusal, Stored, Trees, Trigger};
use crate::rollout::Step;

/// Every hook rejects this tree.
const BAD: u64 = 666;

fn world(sites: usize) -> World {
    let mut world = World::new(sites);
    world.sites.iter_mut().for_each(|site| site.rejects = [BAD].into());
    world
}

fn waves(percents: &[u8]) -> ReleasePlan {
    ReleasePlan {
        steps: percents.iter().map(|&percent| Step { percent, soak_s: 0 }).collect(),
        ..ReleasePlan::default()
    }
}

fn named(name: &str) -> ReleasePlan {
    ReleasePlan { name: Some(name.into()), ..ReleasePlan::default() }
}

impl World {
    fn release(&mut self, selector: &str, tree: u64, plan: ReleasePlan) -> OrderId {
        let id = self.submit(self.order(selector, tree, plan));
        self.settle();
        id
    }

    fn trees(&self) -> Vec<u64> {
        self.sites.iter().map(|site| site.disk.tree).collect()
    }

    fn count(&self, tree: u64) -> usize {
        self.sites.iter().filter(|site| site.disk.tree == tree).count()
    }

    fn found(&self, selector: &str, wanted: &str) -> Vec<OrderId> {
        self.catalog.find_releases(self.group(selector).unwrap(), wanted).iter().map(|it| it.id).collect()
    }

    fn halt(&self) -> Option<HaltCause> {
        self.group("all")?.record.candidate.as_ref()?.halt_cause()
    }
}

#[test]
fn three_thousand_sites_converge_after_a_quarter_missed_three_releases_and_an_abort() {
    let mut world = world(3000);
    world.release("all", 1, waves(&[]));
    world.sites.iter_mut().step_by(4).for_each(|site| site.set_up(false));
    world.release("all", 2, waves(&[10, 100]));
    assert_eq!(world.count(2), 2250);
    for _repeat in 0..2 {
        world.release("all", BAD, waves(&[10, 100]));
        assert_eq!(world.count(BAD), 225);
    }
    assert!(world.records["all"].encode().len() < 8000);
    let everyone = world.sites.iter().map(|site| site.name.clone()).collect();
    assert_eq!(world.apply("all", Event::Hold(&everyone)), Err(Refusal::TooManyHolds));

    world.abort("all").unwrap();
    world.sites.iter_mut().for_each(|site| site.set_up(true));
    world.settle();
    assert_eq!(world.count(2), 3000);
    assert!(world.sites.iter().step_by(4).all(|site| site.switches.len() == 2));
}

#[test]
fn only_new_failures_beyond_the_budget_halt() {
    for (max_failures, halt) in [(0, Some(HaltCause::HookFailed)), (1, None)] {
        let mut world = world(4);
        world.sites[0].is_broken = true;
        world.release("all", 1, waves(&[]));
        world.release("all", 2, waves(&[50, 100]));
        assert_eq!(world.records["all"].stable.as_ref().unwrap().id, 2);
        world.sites[1].is_broken = true;
        world.release("all", 3, ReleasePlan { max_failures, ..waves(&[50, 100]) });
        assert_eq!(world.halt(), halt);
    }
}

#[test]
fn a_site_that_misses_the_window_waits_for_the_next_day() {
    let mut world = world(3);
    world.sites[2].set_up(false);
    world.release("all", 1, waves(&[]));
    world.sites[1].set_up(false);
    world.release("all", 2, ReleasePlan { switch_at_ms: Some(100), window_ms: Some(50), ..waves(&[]) });
    for (now_ms, trees) in [(99, [1, 1, 0]), (100, [2, 1, 0]), (150, [2, 1, 2]), (86_400_149, [2, 2, 2])] {
        world.now_ms = now_ms;
        world.sites[1..].iter_mut().for_each(|site| site.set_up(now_ms >= 150));
        world.settle();
        assert_eq!(world.trees(), trees, "at {now_ms}");
    }
}

#[test]
fn a_target_must_have_been_released_to_the_whole_group() {
    for (earlier, current, is_target) in [
        ("land=fr", "land=fr", true),
        ("all", "land=fr", true),
        ("0000,0001", "0000", true),
        ("land=de", "land=fr", false),
        ("land=fr", "all", false),
        ("0000,0001", "0000,0001,0002", false),
    ] {
        let mut world = world(3);
        world.sites[2].label = "land=de";
        world.release(earlier, 1, named("v1"));
        world.release(current, 2, named("v2"));
        let found = ["v1", "1", &digest(1)[..8]].map(|wanted| world.found(current, wanted) == [1]);
        assert_eq!(found, [is_target; 3], "{earlier}, {current}");
        assert_eq!(world.catalog.previous(world.group(current).unwrap()).is_some(), is_target);
    }
}

#[test]
fn a_name_means_the_trees_of_the_group_before_those_of_a_wider_one() {
    let mut world = world(1);
    for (tree, (selector, name)) in
        (1..).zip([("land=fr", "v1"), ("all", "v1"), ("land=fr", "v2"), ("land=fr", "v2")])
    {
        world.release(selector, tree, named(name));
    }
    assert_eq!(world.found("land=fr", "v1"), [1]);
    assert_eq!(world.found("land=fr", "v2"), [4, 3]);
}

#[test]
fn a_rollback_leaves_out_the_sites_of_a_later_release_and_its_release_stays_rejected() {
    let mut world = world(2);
    for (tree, selector) in (1..).zip(["all", "all", "0001"]) {
        world.release(selector, tree, waves(&[]));
    }
    for expected in [[1, 3], [1, 1]] {
        world.roll_back("all", &world.catalog.previous(world.group("all").unwrap()).unwrap());
        world.settle();
        assert_eq!(world.trees(), expected);
        world.release("all", 4, waves(&[]));
    }
}

#[test]
fn many_aborted_candidates_do_not_push_a_good_release_out_of_the_record() {
    let mut world = world(2);
    world.release("all", 1, named("v1"));
    world.release("all", 2, named("v2"));
    for _ in 0..20 {
        world.release("all", BAD, ReleasePlan { auto_rollback: true, ..waves(&[1, 100]) });
    }
    world.restore_hub();
    assert_eq!(world.trees(), [2, 2]);
    assert_eq!(world.found("all", "v1"), [1]);
}

#[test]
fn the_migration_keeps_a_halt_of_0_4_0_although_its_failure_is_not_new() {
    let mut world = world(3);
    world.sites[0].is_broken = true;
    world.add_order(world.order("all", 1, waves(&[])));
    world.settle();
    world.cancel(1);
    world.add_order(world.order(
        "all",
        2,
        ReleasePlan { canaries: Some("0000,0001".into()), ..waves(&[1, 100]) },
    ));
    world.settle();
    assert_eq!(world.group("all").unwrap().origin, Origin::Derived);

    assert!(world.run_author("all"));
    world.settle();
    assert_eq!(world.halt(), Some(HaltCause::HookFailed));
    assert_eq!(world.trees(), [2, 2, 1]);
    assert_eq!(world.records["all"].stable.as_ref().unwrap().id, 1);

    // `orders resume` at a member of that version changes only the terms.
    world.edit_order(2, |ledger| ledger.terms.wave.accepted_failures = 1);
    world.read();
    world.settle();
    assert_eq!(world.trees(), [2, 2, 2]);
    assert_eq!(world.orders[&2].current_step(), None);
}

#[test]
fn a_site_undoes_edits_and_a_cancelled_candidate_only_if_it_is_told_to() {
    let mut world = world(2);
    world.release("all", 1, waves(&[]));
    let id = world.release("all", BAD, ReleasePlan { canaries: Some("0000".into()), ..waves(&[1, 100]) });
    world.cancel(id);
    world.sites[1].disk.is_edited = true;
    world.settle();
    assert!(world.verdicts().iter().all(|verdict| verdict.differs()));
    assert_eq!(world.catalog.previous(world.group("all").unwrap()).unwrap().id, 1);
    assert!((0..2).all(|index| world.run_site(index, Trigger::Repair)));
    world.read();
    world.settle();
    assert!(!world.verdicts().iter().any(|verdict| verdict.differs()));
}

#[test]
fn destinations_are_nested_only_if_they_share_a_site_and_whole_components() {
    let mut world = world(2);
    world.release("0000", 1, waves(&[]));
    for (selector, path, is_nested) in [
        ("all", "data/live/plugins", true),
        ("all", "data//", true),
        ("all", "data/live/", false),
        ("all", "data/live2", false),
        ("0001", "data/live/plugins", false),
    ] {
        let mut order = world.order(selector, 2, waves(&[]));
        order.into = Location::Export(path.into());
        assert_eq!(world.catalog.nested_with(&order, HUB).is_some(), is_nested, "{selector} {path}");
    }
}

#[test]
fn long_filters_leave_the_record_but_are_never_missing_from_a_rollback() {
    let mut world = world(1);
    for tree in 1..=4 {
        let mut order = world.order("all", tree, waves(&[]));
        order.options.sync.insert("rules".into(), "x".repeat(30_000).into());
        world.submit(order);
        world.settle();
    }
    assert!(world.records["all"].encode().len() <= 64 << 10);
    world.restore_hub();
    let group = world.group("all").unwrap();
    let orders = group.record.history.iter().map(|target| world.catalog.rollback_order(group, target));
    assert_eq!(Vec::from_iter(orders.map(|it| Some(it?.options.sync.len()))), [Some(1), None, None]);
}

#[test]
fn another_member_can_neither_displace_a_release_nor_halt_it_from_outside() {
    let mut world = world(2);
    world.sites[1].label = "land=de";
    world.release("land=fr", 1, waves(&[]));
    let id = world.submit(world.order("land=fr", 2, waves(&[100])));
    let mut forged = Record { last_order: u64::MAX, ..world.records["land=fr"].clone() };
    forged.stable.iter_mut().for_each(|stable| stable.precedence = u64::MAX);
    let stored = Stored {
        records: vec![("0001".into(), forged), (HUB.into(), world.records["land=fr"].clone())],
        reports: vec![("0001".into(), Trees { path: PATH.into(), rejected: vec![id], ..Trees::default() })],
    };
    world.catalog = Catalog::default().read(stored, world.orders.clone(), &world.archive, &world.sites, 0);
    world.run_site(0, Trigger::Check);
    assert_eq!(world.trees(), [2, 0]);
}

#[test]
fn an_order_without_rights_neither_hides_a_halt_nor_supplies_a_rollback() {
    let mut world = world(2);
    world.release("all", 1, named("v1"));
    world.release("all", BAD, waves(&[1, 100]));
    let restores = Some(Restored { order: 1, root: digest(9), digest: digest(1), replaces: 2 });
    let id = world.add_order(world.order("all", 9, ReleasePlan { restores, ..named("v1") }));
    world.edit_order(id, |ledger| ledger.author = "0001".into());
    world.read();
    let group = world.group("all").unwrap();
    assert_eq!(world.catalog.verdicts(group, 0).len(), 2);
    assert_eq!(world.found("all", "v1"), [1]);
    let order = world.catalog.rollback_order(group, group.record.stable.as_ref().unwrap()).unwrap();
    assert_eq!(order.options.release.restores.unwrap().root, digest(1));
}

#[test]
fn a_new_hub_takes_over_the_holds_and_can_deliver_the_stable_release_again() {
    let mut world = world(2);
    world.release("all", 1, waves(&[]));
    world.apply("all", Event::Hold(&["0000".into()].into())).unwrap();
    let stored = Stored { records: vec![(String::new(), world.records["all"].clone())], reports: Vec::new() };
    let catalog = Catalog::default().read(stored, Default::default(), &world.archive, &world.sites, 0);
    let departed = &catalog.groups()[0];
    let rollback = catalog.rollback_order(departed, departed.record.stable.as_ref().unwrap()).unwrap();
    for order in [rollback, world.order("all", 2, waves(&[]))] {
        assert_eq!(catalog.submission("rome", &order, 0).unwrap().record.holds, departed.record.holds);
    }
}

#[test]
fn a_member_that_takes_over_a_record_does_not_adopt_its_later_candidate() {
    let mut world = world(2);
    world.release("all", 1, waves(&[]));
    world.release("all", 2, waves(&[]));
    let group = world.group("all").unwrap();
    let rollback = world.catalog.rollback_order(group, &world.catalog.previous(group).unwrap()).unwrap();
    world.release("all", BAD, waves(&[1, 100]));
    assert!(world.group("all").unwrap().record.candidate.is_some());

    let record = world.catalog.submission("rome", &rollback, 0).unwrap().record;
    assert_eq!(Vec::from_iter(record.active().map(|release| release.id)), [2]);
}

#[test]
fn a_rollback_of_named_sites_stays_in_force_until_all_of_them_have_a_later_release() {
    const BOTH: &str = "0000,0001";
    let mut world = world(2);
    world.release(BOTH, 1, waves(&[]));
    world.release(BOTH, 2, waves(&[]));
    world.roll_back(BOTH, &world.catalog.previous(world.group(BOTH).unwrap()).unwrap());
    world.settle();
    for (site, stable) in [("0000", Some(3)), ("0001", None)] {
        world.release(site, 4, waves(&[]));
        assert_eq!(world.records[BOTH].stable.as_ref().map(|release| release.id), stable, "{site}");
    }
}

#[test]
fn a_report_is_accepted_only_under_its_own_key_and_with_valid_digests() {
    let decode = |key: &str, trees: &Trees| Trees::decode(key, &serde_json::to_vec(trees).unwrap());
    let report = Trees { path: PATH.into(), rejected: vec![2], kept: vec![digest(1)], ..Trees::default() };
    let key = report.key();
    assert_eq!(decode(&key, &report), Some(report.clone()));
    assert_eq!(decode(&key, &Trees { path: "data/other".into(), ..report.clone() }), None);
    assert_eq!(decode(&key, &Trees { kept: vec!["short".into()], ..report }), None);
}

#[test]
fn mutated_records_cause_no_panic() {
    let mut world = world(3);
    world.release("all", 1, waves(&[]));
    world.release("all", 2, waves(&[]));
    world.release("all", BAD, waves(&[1, 100]));
    world.apply("all", Event::Hold(&BTreeSet::from(["0002".into()]))).unwrap();
    let key = world.records["all"].key();
    let original = world.records["all"].encode();
    let orders = world.orders.clone();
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
        world.orders = orders.clone();
        world.records.insert("all".into(), record);
        world.read();
        world.run_author("all");
        assert!(world.verdicts().len() <= 3);
    }
    assert!((100..1900).contains(&accepted), "{accepted}");
}

#[test]
fn a_rollback_follows_the_latest_release_and_waits_for_no_site() {
    let mut world = world(2);
    let mut first = world.order("all", 1, waves(&[]));
    first.options.atomic = Some(Atomic { ready_percent: 100, reverts: None });
    world.submit(first);
    world.settle();
    world.release("0000", 2, ReleasePlan { auto_repair: true, ..waves(&[]) });
    let group = world.group("0000").unwrap();
    let target = world.catalog.previous(group).unwrap();
    let order = world.catalog.rollback_order(group, &target).unwrap();
    assert_eq!(order.selector(), Some("0000"));
    assert_eq!(order.options.atomic, Some(Atomic::default()));
    assert!(order.options.release.auto_repair);
}

#[test]
fn a_candidate_can_be_promoted_to_its_last_wave_before_it_arrives_but_no_further() {
    let mut world = world(2);
    world.release("all", 1, waves(&[]));
    world.submit(world.order("all", 2, waves(&[50, 100])));
    assert_eq!(world.apply("all", Event::Promote), Ok(()));
    assert_eq!(world.apply("all", Event::Promote), Err(Refusal::NotArrived));
}
