//! Rollbacks at a path that has releases for several groups of sites.
use super::*;

/// Each item is `SELECTOR RECEIVERS NAME`, and `-` means no `--keep`. The IDs start at 1, and each tree is different.
fn releases(items: &[&str]) -> Ledgers {
    let release = |(id, item): (u64, &&str)| {
        let [to, receivers, name] = &names(item)[..] else { unreachable!() };
        let digest = id.to_string().repeat(64);
        let mut it =
            Ledger { id, delivered: Some(Delivered { root: Some(digest.clone()), digest }), ..ledger(&[]) };
        it.order.receivers = names(&receivers.replace(',', " "));
        it.order.options.atomic = Some(Atomic::default());
        it.order.options.keep = (to != "-").then(|| Keep { to: to.clone(), watched: None });
        it.order.options.release.name = Some(name.clone());
        (id, Arc::new(it))
    };
    (1..).zip(items).map(release).collect()
}

#[test]
fn a_target_must_have_been_released_to_the_whole_group() {
    for (earlier, current, is_target) in [
        ("land=fr a v1", "land=fr a,b v2", true),
        ("all a v1", "land=fr a,b v2", true),
        ("role=shop a v1", "land=fr,role=shop a,b v2", true),
        ("- a,b v1", "a a v2", true),
        ("land=de b v1", "land=fr a v2", false),
        ("land=de a v1", "land=fr a v2", false),
        ("land=fr a,b v1", "role=shop a,b,c v2", false),
        ("a,b a,b v1", "a,b,c a,b,c v2", false),
        ("- a,b v1", "- a,b,c v2", false),
    ] {
        let known = releases(&[earlier, current]);
        let found =
            ["v1", "1", "11111111"].map(|wanted| !find_releases(&known[&2], &known, wanted).is_empty());
        assert_eq!(found, [is_target; 3], "{earlier}, {current}");
        assert_eq!(previous_release(&known[&2], &known).is_some(), is_target, "{earlier}, {current}");
    }
}

#[test]
fn a_name_means_the_trees_of_the_group_before_those_of_a_wider_one() {
    let known = releases(&["land=fr a v1", "all a,b v1", "land=fr a v2", "land=fr a v2"]);
    let ids = |wanted| find_releases(&known[&4], &known, wanted).iter().map(|it| it.id).collect::<Vec<_>>();
    assert_eq!(ids("v1"), [1]);
    assert_eq!(ids("v2"), [4, 3]);
}

#[test]
fn a_rollback_leaves_out_the_sites_of_a_later_release() {
    let mut known = releases(&["all a,b,c v1", "all a,b,c v2", "land=de b v1", "- a -", "all a,b,c v3"]);
    let next = known.remove(&5).unwrap();
    let current = without_departed_sites(Ledger::clone(&known[&2]), &known);
    let order = rollback_order(&current, &known[&1], &known).unwrap();
    assert_eq!(order.selector(), Some("a,c"));
    known.insert(4, Arc::new(Ledger { id: 4, order, ..Ledger::clone(&known[&1]) }));
    assert_eq!(previous_release(&next, &known).unwrap().id, 1, "v2 stays rejected");
}
