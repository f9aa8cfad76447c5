//! Damaged copies, and members that cannot verify theirs.
use super::*;

fn damage() -> Damage {
    Damage { text: "f is missing".into(), verified_ms: 0 }
}

impl Cluster {
    fn with_damage_at(mut self, rule: &Rule, holder: usize) -> Self {
        let record = CopyRecord { damage: Some(damage()), ..CopyRecord::default() };
        self.records.push((COPIES, holder, rule.id(), serde_json::to_vec(&record).unwrap()));
        self
    }
}

fn repair_of(target: &str) -> Action {
    Action::Transfer { targets: vec![target.into()], is_repair: true, is_retry: false }
}

#[test]
fn damage_is_recorded_and_lasts_until_the_copy_is_verified_again() {
    let rule = rule("x", 1);
    let first_action = |view: &View, on_disk: OnDisk| {
        let steps = Holder::new("c", 0).poll(view, &[(rule.id(), on_disk)].into(), 0);
        steps.into_iter().next().map(|step| step.action)
    };
    let healthy = Cluster::default().with(&rule, &[2]).view();
    let Some(Action::Record { record, .. }) =
        first_action(&healthy, OnDisk { damage: Some(damage()), ..intact() })
    else {
        panic!("the damage is not recorded");
    };
    assert_eq!(record, CopyRecord { damage: Some(damage()), ..CopyRecord::default() });

    let damaged = Cluster::default().with(&rule, &[]).with_damage_at(&rule, 2).view();
    assert_eq!(damaged.missing(&damaged.catalog.sets[&rule.id()], SILENT_MS), 1);
    assert_eq!(damaged.last_copies("c").count(), 1);
    assert_eq!(
        first_action(&damaged, intact()),
        None,
        "a restart neither forgets the damage nor deletes the copy"
    );
    assert_eq!(first_action(&damaged, OnDisk { verified_ms: 1, ..intact() }), Some(Action::Withdraw));
}

#[test]
fn a_damaged_copy_is_repaired_in_place_unless_that_was_just_tried() {
    let rule = rule("x", 2);
    let view = Cluster::default().with(&rule, &[0]).with_damage_at(&rule, 2).view();
    let mut holder = Holder::new("a", 60_000);
    let mut transfers = Vec::new();
    for now_ms in [0, 2000, 3000] {
        for step in holder.poll(&view, &[(rule.id(), intact())].into(), now_ms) {
            holder.handle_outcome(&step, &Outcome::Done, now_ms);
            transfers.push(step.action);
        }
    }
    assert_eq!(transfers[0], repair_of("c"));
    assert!(transfers.len() == 2 && transfers[1] != repair_of("c"), "{transfers:?}");
}

#[test]
fn damaged_copies_repair_each_other_and_are_no_witnesses() {
    let rule = rule("x", 1);
    let both = Cluster::default().with(&rule, &[]).with_damage_at(&rule, 0).with_damage_at(&rule, 2).view();
    let last = actions("a", &both, |_| Outcome::Done).pop();
    assert!(matches!(last, Some(Action::Transfer { targets, .. }) if targets == ["c"]));

    let mut cluster = Cluster::default().with(&rule, &[3]).with_damage_at(&rule, 0);
    // The damaged copy is the older one.
    cluster.records.swap(1, 2);
    assert!(deletes("a", &cluster.view()) && !deletes("d", &cluster.view()));
}

#[test]
fn a_member_that_needs_an_upgrade_is_no_witness_and_gets_no_copy() {
    let rule = rule("x", 1);
    let mut view = Cluster::default().with(&rule, &[0, 2]).view();
    view.nodes.get_mut("a").unwrap().needs_upgrade = true;
    assert_eq!(
        actions("c", &view, |_| Outcome::Done),
        [],
        "it neither deletes its copy nor reads the other back"
    );
    assert!(!view.can_replace(&view.catalog.sets[&rule.id()], "c"));

    let mut view = Cluster::default().with(&super::rule("y", 2), &[0, 1]).view();
    assert_eq!(plan_rebalance(&view, "a", Strategy::Spread).len(), 1);
    view.nodes.values_mut().skip(2).for_each(|node| node.needs_upgrade = true);
    assert_eq!(plan_rebalance(&view, "a", Strategy::Spread), []);
}

#[test]
fn a_fetch_uses_every_holder_and_waits_only_for_one_that_may_return() {
    let rule = rule("x", 2);
    let mut view = Cluster::default().with(&rule, &[0]).with_damage_at(&rule, 2).view();
    let set = view.catalog.sets[&rule.id()].clone();
    assert_eq!(view.fetch_obstacle(&set, "b", &["a", "c"]), None);
    let superseded = view.fetch_obstacle(&set, "b", &["c"]).unwrap();
    assert!(
        !superseded.is_temporary && superseded.text.contains("a has an intact copy now"),
        "{superseded:?}"
    );

    view.nodes.get_mut("a").unwrap().silent_ms = SILENT_MS;
    assert_eq!(view.fetch_sources(&set, "b"), ["c", "a"]);
    let text = "the copy on c is damaged: f is missing".to_owned();
    let waiting = Obstacle { text: format!("{text}; a is unreachable"), is_temporary: true };
    assert_eq!(view.fetch_obstacle(&set, "b", &["c", "a"]), Some(waiting));
    assert_eq!(view.fetch_obstacle(&set, "b", &["c"]), Some(Obstacle { text, is_temporary: false }));
}
