//! A site that leaves a release never returns to a tree that has failed there.
use dwcp_api::ReleaseSiteState;
use dwcp_fleetsim::fleet::{Behaviour, Build, Event, Tree};
use serde_json::json;

use crate::shops::{BAD, Shops};

/// Two shops whose tree was installed by hand, and which reject the builds 11 to 13.
fn installed_by_hand() -> Shops {
    let mut shops = Shops::new(2);
    shops.0.nodes[1..].iter_mut().for_each(|shop| shop.trees.current = Some(Tree::default()));
    shops.0.behaviours.extend((11..=13).map(|build| (build, Behaviour::Fails)));
    shops
}

/// The builds with which the first shop's hook has run.
fn loaded(shops: &Shops) -> Vec<Build> {
    let build = |event: &Event| if let Event::HookStarted(1, _, build) = event { Some(*build) } else { None };
    shops.0.events.iter().filter_map(build).collect()
}

#[test]
fn without_a_stable_release_an_abort_skips_all_earlier_candidates() {
    for candidates in [&[11, 12][..], &[11, 12, 13], &[1, 11], &[11, 1, 2]] {
        let mut shops = installed_by_hand();
        for build in candidates {
            shops.release("all", *build, json!({"canaries": "n1", "steps": crate::shops::steps(1, 3600)}));
            shops.0.reset(1);
            shops.0.run(10);
        }
        shops.0.events.clear();
        shops.dwcp("releases abort till/live").unwrap();
        assert_eq!(loaded(&shops), [0], "{candidates:?}");
    }
}

#[test]
fn a_rollback_and_an_automatic_one_skip_a_failed_candidate() {
    for (build, options) in [(1, json!({})), (12, json!({"canaries": "n1", "auto_rollback": true}))] {
        let mut shops = installed_by_hand();
        shops.release("all", 11, json!({"canaries": "n1"}));
        shops.0.events.clear();
        shops.release("all", build, options);
        if build == 1 {
            shops.dwcp("releases rollback till/live").unwrap();
        }
        assert_eq!(loaded(&shops), [build, 0]);
    }
}

#[test]
fn a_site_without_an_earlier_tree_returns_only_to_a_candidate_that_has_worked() {
    for (first, expected) in [(1, 1), (11, BAD)] {
        let mut shops = Shops::new(2);
        shops.0.behaviours.insert(11, Behaviour::Fails);
        for build in [first, BAD] {
            shops.release("all", build, json!({"canaries": "n1", "steps": crate::shops::steps(1, 3600)}));
        }
        shops.dwcp("releases abort till/live").unwrap();
        assert_eq!(shops.builds()[0], expected);
    }
}

#[test]
fn an_abort_skips_a_stable_release_that_has_failed_at_the_site() {
    // Without the stable release's order, the abort makes a rollback.
    for (auto_rollback, keeps_order) in [(false, true), (true, true), (false, false)] {
        let mut shops = Shops::new(2);
        shops.release("all", 1, json!({}));
        shops.0.behaviours.insert(2, Behaviour::FailsAt(1));
        shops.release("all", 2, json!({}));
        shops.0.events.clear();
        shops.release("all", BAD, json!({"canaries": "n1", "auto_rollback": auto_rollback}));
        if !keeps_order {
            shops.dwcp("orders cancel 2").unwrap();
        }
        if shops.listed().candidate.is_some() {
            shops.dwcp("releases abort till/live").unwrap();
        }
        shops.0.run(60);
        assert_eq!(loaded(&shops), [BAD, 1], "{auto_rollback}, {keeps_order}");
        let site = shops.listed().sites.remove(0);
        assert_eq!((site.state, site.has.as_deref()), (ReleaseSiteState::HookFailed, Some("v1")));

        shops.0.behaviours.remove(&2);
        shops.dwcp(site.command.unwrap().strip_prefix("dwcp ").unwrap()).unwrap();
        assert_eq!((shops.builds(), shops.listed().sites_current), (vec![2, 2], 2));
    }
}

#[test]
fn a_site_at_which_nothing_has_worked_stays_and_is_listed() {
    let mut shops = Shops::new(2);
    shops.0.behaviours.insert(1, Behaviour::FailsAt(1));
    shops.release("all", 1, json!({}));
    shops.release("all", BAD, json!({"canaries": "n1"}));
    shops.dwcp("releases abort till/live").unwrap();
    assert_eq!(shops.builds(), [BAD, 1]);
    assert!(shops.listed().sites[0].command.as_ref().unwrap().contains("repair"));
}
