//! Changes of a data set's policy.
use super::*;

fn amended(mut cluster: Cluster, owner: usize, rule: &Rule, policy: Policy) -> View {
    let entry = Entry {
        rule: rule.clone(),
        manifest: Some(manifest()),
        removed_ms: None,
        amendment: Some(policy),
        is_from_rescan: false,
    };
    cluster.records[0] = (DATASETS, owner, rule.id(), serde_json::to_vec(&entry).unwrap());
    cluster.view()
}

#[test]
fn holders_follow_the_authors_amendment() {
    let rule = Rule { holders: "paris".into(), ..rule("scan", 1) };
    let policy = Policy { holders: "d".into(), readers: "e".into(), ..rule.policy() };
    let view = amended(Cluster::default().with(&rule, &[1]), 0, &rule, policy);
    let set = &view.catalog.sets[&rule.id()];
    assert!(set.is_reader("e") && !set.is_reader("b"));
    let last = actions("b", &view, |_| Outcome::Done).pop();
    assert!(matches!(&last, Some(Action::Transfer { targets, .. }) if *targets == ["d"]), "{last:?}");
}

#[test]
fn an_amendment_of_another_member_or_without_copies_is_ignored() {
    let rule = rule("scan", 2);
    for (owner, policy) in [
        (3, Policy { readers: "d".into(), expires_ms: Some(0), ..rule.policy() }),
        (0, Policy { copies: 0, ..rule.policy() }),
    ] {
        let view = amended(Cluster::default().with(&rule, &[1, 2]), owner, &rule, policy);
        assert_eq!(view.catalog.sets[&rule.id()].policy, rule.policy());
    }
}

#[test]
fn a_remembered_amendment_applies_until_the_author_records_another() {
    let rule = Rule { expires_ms: Some(0), ..rule("scan", 1) };
    let remembered = Policy { expires_ms: None, ..rule.policy() };
    let later = Policy { copies: 2, ..rule.policy() };
    let cluster = Cluster { remembered: [(rule.id(), remembered.clone())].into(), ..Cluster::default() };
    for (owner, expected) in [(3, &remembered), (0, &later)] {
        let view = amended(cluster.clone().with(&rule, &[1]), owner, &rule, later.clone());
        assert_eq!(view.catalog.sets[&rule.id()].policy, *expected);
    }
}

#[test]
fn a_data_set_that_a_rescan_has_listed_expires_only_by_an_amendment() {
    let rule = Rule { expires_ms: Some(1), ..rule("scan", 1) };
    let extended = Policy { expires_ms: Some(2), ..rule.policy() };
    // Member 0 is the author. The entries of a rescan by release 0.6.0 are not marked.
    for (owner, is_from_rescan, amendment, expires_ms) in [
        (1, true, None, None),
        (1, false, None, None),
        (0, true, None, None),
        (0, false, None, Some(1)),
        (0, false, Some(extended), Some(2)),
    ] {
        let mut cluster = Cluster::default().with(&rule, &[1]);
        let entry = Entry {
            rule: rule.clone(),
            manifest: Some(manifest()),
            removed_ms: None,
            amendment,
            is_from_rescan,
        };
        cluster.records[0] = (DATASETS, owner, rule.id(), serde_json::to_vec(&entry).unwrap());
        assert_eq!(
            cluster.view().catalog.sets[&rule.id()].policy.expires_ms,
            expires_ms,
            "{owner} {entry:?}"
        );
    }
}
