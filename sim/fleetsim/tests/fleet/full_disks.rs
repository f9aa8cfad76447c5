//! A site whose disk is full still leaves a bad release.
use dwcp_api::ReleaseSiteState;
use dwcp_fleetsim::fleet::Event;
use serde_json::json;

use crate::shops::{Shops, steps};

fn hook_runs(shops: &Shops) -> Vec<u32> {
    let build = |event: &Event| if let Event::HookStarted(1, _, build) = event { Some(*build) } else { None };
    shops.0.events.iter().filter_map(build).collect()
}

#[test]
fn a_rollback_and_an_abort_return_to_the_kept_tree_and_verify_it_later() {
    for (options, command) in [
        (json!({}), "releases rollback till/live"),
        (json!({}), "releases rollback till/live v1 --to n1"),
        (json!({"canaries": "n1", "steps": steps(50, 3600)}), "releases abort till/live"),
    ] {
        let mut shops = Shops::new(2);
        shops.release("land=fr", 1, json!({}));
        shops.release("land=fr", 2, options);
        shops.0.nodes[1].is_full = true;
        shops.0.events.clear();
        shops.dwcp(command).unwrap();
        shops.0.run(30);
        assert_eq!((shops.builds()[0], hook_runs(&shops)), (1, vec![1]), "{command}");
        let site = shops.listed().sites.remove(0);
        assert_eq!((site.state, site.has.as_deref()), (ReleaseSiteState::Blocked, Some("v1")), "{command}");

        shops.0.nodes[1].is_full = false;
        shops.0.run(90);
        assert_eq!(hook_runs(&shops), [1], "{command}");
        assert!(shops.listed().sites.iter().all(|site| site.state == ReleaseSiteState::Current), "{command}");
    }
}

#[test]
fn a_site_stays_if_it_is_held_or_has_not_kept_the_tree() {
    for (target, is_held) in [("v1", false), ("v3", true)] {
        let mut shops = Shops::new(1);
        (1..=4).for_each(|build| shops.release("land=fr", build, json!({})));
        if is_held {
            shops.dwcp("releases hold till/live --sites n1").unwrap();
        }
        shops.0.nodes[1].is_full = true;
        shops.dwcp(&format!("releases rollback till/live {target}")).unwrap();
        shops.0.run(30);
        assert_eq!(shops.builds(), [4], "{target}");
    }
}
