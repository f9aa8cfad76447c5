//! Scenarios of releases whose exact results the seeded runs do not check.
use dwcp_api::{OrderState, ReleaseSiteState, ReleaseState};
use dwcp_fleetsim::fleet::{Behaviour, Event, HUB, Layout};
use dwcp_fleetsim::releases::Command;
use dwcp_member::fleet::{orders, releases};
use serde_json::json;

use crate::shops::{BAD, Shops, steps};

fn on_v1(count: usize) -> Shops {
    let mut shops = Shops::new(count);
    shops.release("land=fr", 1, json!({}));
    shops
}

#[test]
fn every_way_to_undo_a_candidate_leaves_the_other_sites_alone() {
    for commands in [
        &["releases abort till/live"][..],
        &["releases rollback till/live"],
        &["releases rollback till/live v2"],
        &["orders cancel 3", "releases rollback till/live"],
    ] {
        let mut shops = on_v1(3);
        shops.0.crash(3);
        shops.release("land=fr", 2, json!({"switch_at": "2s", "switch_until": "8s"}));
        shops.0.start(3);
        shops.edit(2);
        shops.release("land=fr", BAD, json!({"canaries": "n1", "auto_repair": true}));
        shops.0.events.clear();
        for command in commands {
            shops.dwcp(command).unwrap();
        }
        shops.0.run(60);
        assert_eq!(shops.builds(), [2, 2, 1], "{commands:?}");
        assert!(shops.0.nodes[2].trees.current.as_ref().unwrap().is_edited);
        assert!(!shops.0.events.iter().any(|event| matches!(event, Event::HookStarted(2.., ..))));
        let failed = shops.listed().failed.unwrap();
        assert_eq!(failed.failure.unwrap().sites, ["n1"]);
        assert_eq!(failed.ended_by.as_deref(), Some("operator"));
        assert!(shops.dwcp("releases rollback till/live").unwrap_err().contains("back already"));
    }
}

#[test]
fn a_rollback_does_not_inherit_the_repairs_of_the_release_that_it_undoes() {
    let mut shops = on_v1(1);
    shops.release("land=fr", 2, json!({"auto_repair": true}));
    shops.dwcp("releases rollback till/live").unwrap();
    shops.edit(1);
    shops.0.run(70);
    assert_eq!(shops.builds(), [1]);
    assert_eq!(shops.listed().sites[0].state, ReleaseSiteState::Edited);
}

#[test]
fn an_abort_names_the_hook_for_which_it_waits() {
    let mut shops = on_v1(2);
    shops.0.behaviours.insert(2, Behaviour::Hangs);
    shops.submit("land=fr", 2, json!({"canaries": "n1"}));
    shops.0.run(5);
    shops.dwcp("releases abort till/live").unwrap();
    assert!(shops.listed().sites[0].reason.as_ref().unwrap().contains("hook is still running for v2"));
    let state = |shops: &Shops| orders::status(shops.0.fleet(HUB).unwrap(), 1).unwrap().state;
    assert!(!state(&shops).is_final());
    shops.0.run(20);
    assert_eq!((shops.builds(), state(&shops)), (vec![1, 1], OrderState::Done));
}

#[test]
fn a_site_returns_alone_after_a_crash_at_any_durable_step() {
    for behaviour in [Behaviour::CutsLine, Behaviour::FillsDisk, Behaviour::Resets] {
        for steps in 0..14 {
            let mut shops = on_v1(1);
            shops.0.behaviours.insert(2, behaviour);
            shops.0.nodes[1].crashes_after = Some(steps);
            shops.submit("land=fr", 2, json!({"auto_rollback": true}));
            while shops.builds() != [2] && shops.0.step_until(60_000) {}
            assert_eq!(shops.builds(), [2]);
            shops.0.crash(HUB);
            shops.0.events.clear();
            shops.0.run(60);
            assert_eq!(shops.builds(), [1], "{behaviour:?}, {steps}");
            assert!(shops.0.events.contains(&Event::HookEnded(1, 2, 1, true)));
        }
    }
}

#[test]
fn a_hold_of_the_waves_outlasts_a_promotion_an_abort_and_a_new_release() {
    let mut shops = on_v1(2);
    shops.release("land=fr", 2, json!({"canaries": "n1", "steps": steps(10, 3600)}));
    shops.dwcp("releases hold till/live").unwrap();
    assert!(
        shops.dwcp("releases promote till/live").unwrap_err().contains("`dwcp releases unhold till/live`")
    );
    shops.dwcp("releases abort till/live").unwrap();
    shops.release("land=fr", 3, json!({}));
    assert_eq!((shops.builds(), shops.listed().state), (vec![1, 1], ReleaseState::Held));
    assert_eq!(shops.listed().sites[0].state, dwcp_api::ReleaseSiteState::Ready);
    shops.dwcp("releases unhold till/live").unwrap();
    assert_eq!(shops.builds(), [3, 3]);
}

#[test]
fn a_hold_of_a_site_or_of_the_waves_covers_the_absolute_path() {
    for (hold, held) in [("--sites n2", [3, 1]), ("--to land=fr", [1, 1])] {
        let mut shops = on_v1(2);
        shops.release("land=fr", 2, json!({"canaries": "n1", "steps": steps(10, 3600)}));
        shops.dwcp(&format!("releases hold till/live {hold}")).unwrap();
        shops.dwcp("releases abort till/live").unwrap();
        let request = json!({
            "source": "n0", "path": "builds/3/", "to": "land=fr", "into": "/till//./live/", "atomic": true, "keep": true,
        });
        let request = serde_json::from_value(request).unwrap();
        let create = async move |fleet: &std::rc::Rc<_>| {
            dwcp_member::fleet::commands::create(fleet, &request, None, "operator").await.is_ok()
        };
        assert!(shops.0.command(HUB, create).unwrap());
        shops.0.run(10);
        shops.0.reset(2);
        shops.0.run(30);
        assert_eq!(shops.builds(), held);
        shops.dwcp(&format!("releases unhold till/live {hold}")).unwrap();
        assert_eq!(shops.builds(), [3, 3]);
    }
}

#[test]
fn a_promotion_must_name_a_failing_release_that_has_replaced_a_healthy_one() {
    let mut shops = on_v1(2);
    for build in [2, BAD] {
        shops.release("land=fr", build, json!({"canaries": "n1", "steps": steps(10, 3600)}));
    }
    assert!(shops.dwcp("releases promote till/live").unwrap_err().contains("promote till/live v666"));
    assert!(shops.dwcp("releases promote till/live v2").unwrap_err().contains("is v666, not 'v2'"));
    assert!(shops.dwcp("releases promote till/live v666").unwrap().ends_with("it has failed at n1"));
}

#[test]
fn a_wave_without_a_hook_admits_no_site_that_has_one() {
    let till = |hook| format!("exports: [{{name: till, path: /till, access: write, members: n0{hook}}}]");
    let hub = "exports: [{name: builds, path: /builds, access: read}]".to_owned();
    let mut shops = Shops::of(dwcp_fleetsim::releases::world(
        0,
        Layout::OneVoter,
        &[hub, till(""), till(", hook: /reload")],
    ));
    shops.0.run(3);
    shops.release("all", 1, json!({}));
    shops.release("all", BAD, json!({"canaries": "n1"}));
    assert_eq!(shops.builds(), [BAD, 1]);
    assert!(shops.listed().notice.unwrap().starts_with("no hook has run at n1"));
    shops.release("all", 3, json!({"steps": steps(10, 3600)}));
    assert_eq!(shops.builds(), [1, 3], "a share prefers the site with a hook");
}

#[test]
fn a_mislabelled_site_stays_listed_and_counts_as_behind() {
    let mut shops = on_v1(2);
    shops.label(2, "fra");
    shops.release("land=fr", 2, json!({}));
    let listed = shops.listed();
    let behind = releases::sites_behind(&listed).map(|site| (site.name.as_str(), site.has.as_deref()));
    assert_eq!(Vec::from_iter(behind), [("n2", Some("v1"))]);
}

#[test]
fn only_new_failures_beyond_the_budget_halt() {
    for (max_failures, state) in [(0, ReleaseState::Halted), (1, ReleaseState::Stable)] {
        let mut shops = Shops::new(4);
        shops.0.nodes[1].is_broken = true;
        shops.release("all", 1, json!({}));
        shops.release("all", 2, json!({"steps": steps(50, 0)}));
        assert_eq!(shops.listed().stable.unwrap().order, 2);
        shops.0.nodes[2].is_broken = true;
        shops.release("all", 3, json!({"steps": steps(50, 0), "max_failures": max_failures}));
        assert_eq!(shops.listed().state, state);
    }
}

#[test]
fn a_site_that_misses_the_window_waits_for_the_next_day_unless_it_is_new() {
    let mut shops = Shops::new(3);
    shops.0.crash(3);
    shops.release("all", 1, json!({}));
    shops.0.crash(2);
    let tomorrow_ms = shops.0.nodes[2].unix_ms() + 86_400_000;
    shops.release("all", 2, json!({"switch_at": "2s", "switch_until": "8s"}));
    (2..=3).for_each(|shop| shops.0.start(shop));
    shops.0.run(10);
    assert_eq!(shops.builds(), [2, 1, 2]);
    shops.0.nodes[2].set_clock(tomorrow_ms);
    shops.0.run(10);
    assert_eq!(shops.builds(), [2, 2, 2]);
}

#[test]
fn a_rollback_leaves_out_the_sites_of_a_later_release_and_its_release_stays_rejected() {
    let mut shops = Shops::new(2);
    for (build, selector) in (1..).zip(["all", "all", "n2"]) {
        shops.release(selector, build, json!({}));
    }
    for expected in [[1, 3], [1, 1]] {
        shops.dwcp("releases rollback till/live --to all").unwrap();
        assert_eq!(shops.builds(), expected);
        shops.release("all", 4, json!({}));
    }
}

#[test]
fn a_site_undoes_edits_and_a_cancelled_candidate_only_if_it_is_told_to() {
    let mut shops = on_v1(2);
    shops.release("land=fr", BAD, json!({"canaries": "n1"}));
    shops.edit(2);
    shops.dwcp("orders cancel 2").unwrap();
    shops.0.run(60);
    assert!(shops.listed().sites.iter().all(|site| site.differs()));
    shops.dwcp("releases repair till/live").unwrap();
    assert_eq!((shops.builds(), shops.listed().sites_current), (vec![1, 1], 2));
}

#[test]
fn a_candidate_can_be_promoted_to_its_last_wave_before_it_arrives_but_no_further() {
    let mut shops = on_v1(2);
    shops.submit("land=fr", 2, json!({"steps": steps(50, 0), "switch_at": "1h"}));
    let promote = Command::parse("dwcp releases promote till/live").unwrap();
    shops.send(promote.clone()).unwrap();
    assert!(shops.send(promote).unwrap_err().contains("none has switched"));
}

#[test]
fn repeating_a_healthy_candidate_leaves_its_waves_running() {
    let waves = json!({"steps": [{"percent": 25}, {"percent": 75, "soak_s": 3600}, {"percent": 100}]});
    let mut shops = on_v1(4);
    shops.release("land=fr", 2, waves.clone());
    assert_eq!(shops.count(2), 3);
    shops.0.reset(HUB);
    shops.0.run(20);
    shops.0.events.clear();
    shops.release("land=fr", 2, waves.clone());
    assert_eq!((shops.listed().desired.order, shops.count(2)), (2, 3));
    assert!(!shops.0.events.iter().any(|event| matches!(event, Event::HookStarted(..))));

    shops.release("land=fr", 2, json!({"steps": steps(25, 3600)}));
    assert_eq!((shops.listed().desired.order, shops.count(2)), (3, 1), "other waves make another release");
    for order in [4, 5] {
        shops.release("land=fr", BAD, waves.clone());
        assert_eq!(shops.listed().desired.order, order, "the repeat of a halted candidate tries again");
    }
}

#[test]
fn every_promotion_names_the_failures_that_it_passes_over() {
    let mut shops = on_v1(3);
    shops.0.behaviours.insert(2, Behaviour::FailsAt(1));
    let waves = json!([{"percent": 1}, {"percent": 100, "soak_s": 3600}]);
    shops.release("land=fr", 2, json!({"canaries": "n1", "steps": waves}));
    for result in ["continues with wave 2 of 2", "is the stable release"] {
        let summary = shops.dwcp("releases promote till/live").unwrap();
        assert_eq!(summary, format!("v2 {result}, although it has failed at n1"));
    }
}

#[test]
fn an_interrupted_hook_does_not_hide_the_output_of_other_sites() {
    let mut shops = on_v1(2);
    shops.0.behaviours.insert(2, Behaviour::Resets);
    shops.release("land=fr", 2, json!({"canaries": "n1"}));
    shops.0.run(60);
    shops.0.behaviours.insert(2, Behaviour::Fails);
    shops.dwcp("releases promote till/live").unwrap();
    shops.0.run(60);
    shops.dwcp("releases abort till/live").unwrap();
    let failure = shops.listed().failed.unwrap().failure.unwrap();
    assert_eq!(failure.sites, ["n1", "n2"]);
    assert_eq!(failure.hook_output.as_deref(), Some("cannot load build 2"));
}

#[test]
fn a_hook_that_resets_its_machine_is_named_after_the_abort() {
    let mut shops = on_v1(1);
    shops.0.behaviours.insert(2, Behaviour::Resets);
    shops.release("land=fr", 2, json!({"steps": [{"percent": 100}], "auto_rollback": true}));
    shops.0.run(60);
    let output = shops.listed().failed.unwrap().failure.unwrap().hook_output;
    assert_eq!(output.as_deref(), Some("dwcp: the hook was interrupted by 3 restarts of the node"));
}

#[test]
fn a_site_is_not_listed_as_blocked_while_it_finishes_an_earlier_release() {
    let mut shops = on_v1(2);
    shops.release("land=fr", BAD, json!({"canaries": "n1"}));
    shops.edit(2);
    let command = Command::parse("dwcp releases repair till/live --sites n2").unwrap();
    let _result = shops.0.begin(HUB, async |fleet| command.send(fleet).await);
    let end_ms = shops.0.now_ms() + 10_000;
    let mut has_waited = false;
    while shops.0.step_until(end_ms) {
        let site = shops.listed().sites.into_iter().find(|site| site.name == "n2").unwrap();
        assert_ne!(site.state, ReleaseSiteState::Blocked, "{site:?}");
        has_waited |= site.reason.is_some_and(|reason| reason.contains("must end first"));
    }
    assert!(has_waited && !shops.0.nodes[2].trees.current.as_ref().unwrap().is_edited);
}

#[test]
fn a_switch_that_an_outdated_journal_repeats_delays_no_later_release() {
    let mut shops = Shops::new(1);
    shops.submit("land=fr", 1, json!({}));
    while shops.builds() != [1] && shops.0.step_until(60_000) {}
    shops.0.nodes[1].is_full = true;
    shops.0.run(10);
    assert_eq!(shops.listed().sites_current, 1);
    shops.0.crash(1);
    shops.0.nodes[1].is_full = false;
    // The site learns of its recorded end while the repeated hook runs.
    shops.0.nodes[1].is_cut = true;
    shops.0.behaviours.insert(1, Behaviour::Hangs);
    shops.0.start(1);
    shops.0.run(5);
    shops.0.nodes[1].is_cut = false;
    shops.0.run(30);
    shops.release("land=fr", 2, json!({}));
    assert_eq!(shops.builds(), [2]);
}

#[test]
fn an_automatic_abort_of_a_groups_first_release_leaves_the_other_sites_alone() {
    let mut shops = Shops::new(2);
    shops.release("all", 1, json!({}));
    shops.edit(2);
    shops.0.events.clear();
    shops.release("land=fr", BAD, json!({"canaries": "n1", "auto_rollback": true}));
    shops.0.run(30);
    assert_eq!(shops.builds(), [1, 1]);
    assert!(shops.0.nodes[2].trees.current.as_ref().unwrap().is_edited);
    assert!(!shops.0.events.iter().any(|event| matches!(event, Event::HookStarted(2, ..))));
    let listed = releases::list(shops.0.fleet(HUB).unwrap()).destinations;
    assert!(listed.iter().all(|it| it.candidate.is_none()) && listed.iter().any(|it| it.failed.is_some()));
}

#[test]
fn a_site_that_is_held_during_its_switch_keeps_its_place_in_the_wave() {
    let mut shops = on_v1(2);
    shops.submit("land=fr", 2, json!({"steps": steps(10, 0)}));
    while shops.count(2) == 0 && shops.0.step_until(60_000) {}
    let canary = 1 + shops.builds().iter().position(|build| *build == 2).unwrap();
    shops.0.crash(canary);
    shops.dwcp(&format!("releases hold till/live --sites n{canary}")).unwrap();
    shops.0.run(30);
    assert_eq!((shops.count(2), shops.listed().state), (1, ReleaseState::Halted));
}

#[test]
fn the_failure_of_a_relabelled_canary_halts_its_release_after_a_restart_of_the_hub() {
    let mut shops = on_v1(2);
    shops.0.behaviours.insert(2, Behaviour::Hangs);
    shops.submit("land=fr", 2, json!({"canaries": "n1"}));
    shops.0.run(3);
    shops.label(1, "de");
    shops.0.crash(HUB);
    shops.0.start(HUB);
    shops.0.run(30);
    assert_eq!(shops.listed().state, ReleaseState::Halted);
    shops.0.behaviours.clear();
    shops.dwcp("releases promote till/live").unwrap();
    assert_eq!(shops.builds(), [2, 2]);
}

#[test]
fn a_repair_lets_a_release_that_resets_its_machine_do_so_only_once() {
    let mut shops = on_v1(1);
    shops.0.behaviours.insert(2, Behaviour::Resets);
    shops.release("land=fr", 2, json!({}));
    shops.0.run(40);
    shops.edit(1);
    shops.0.events.clear();
    shops.dwcp("releases repair till/live").unwrap();
    shops.0.run(40);
    assert_eq!(shops.0.events.iter().filter(|event| **event == Event::Crashed(1)).count(), 1);
    assert_eq!(shops.listed().sites[0].state, ReleaseSiteState::HookFailed);
}

#[test]
fn a_site_waits_for_the_window_of_a_release_that_follows_a_removal() {
    let mut shops = on_v1(2);
    // A repair deletes the site's end, which would otherwise tell for a day what the site runs.
    shops.edit(1);
    shops.send(Command::parse("dwcp releases repair till/live").unwrap()).unwrap();
    shops.dwcp("releases remove till/live").unwrap();
    shops.0.crash(1);
    shops.release("land=fr", 2, json!({"switch_at": "2s", "switch_until": "8s"}));
    shops.0.start(1);
    shops.0.run(20);
    assert_eq!(shops.builds(), [1, 2]);
    assert_eq!(shops.listed().sites[0].state, ReleaseSiteState::Ready);
}

#[test]
fn a_removal_does_not_bring_an_earlier_revert_back_into_the_listing() {
    let mut shops = on_v1(2);
    shops.dwcp("releases remove till/live").unwrap();
    shops.release("land=fr", BAD, json!({"canaries": "n1"}));
    shops.dwcp("releases abort till/live").unwrap();
    shops.release("land=fr", 3, json!({}));
    shops.dwcp("releases remove till/live").unwrap();
    assert_eq!(shops.builds(), [3, 3]);
    assert_eq!(releases::list(shops.0.fleet(HUB).unwrap()).destinations, []);
}

#[test]
fn a_failure_keeps_its_output_if_its_site_is_rolled_back_during_the_hook() {
    let mut shops = on_v1(2);
    shops.0.behaviours.insert(2, Behaviour::Hangs);
    shops.submit("land=fr", 2, json!({"canaries": "n1"}));
    shops.0.run(3);
    shops.dwcp("releases rollback till/live 1 --to n1").unwrap();
    // The hub gets only the report that the site makes after both hooks.
    shops.0.crash(HUB);
    shops.0.run(30);
    shops.0.start(HUB);
    shops.0.run(10);
    shops.dwcp("releases abort till/live --to land=fr").unwrap();
    let listed = releases::list(shops.0.fleet(HUB).unwrap()).destinations;
    let failure = listed.into_iter().find_map(|it| it.failed?.failure).unwrap();
    assert_eq!(failure.sites, ["n1"]);
    assert_eq!(failure.hook_output.as_deref(), Some("cannot load build 2"));
}

#[test]
fn a_site_returns_to_the_tree_that_worked_before_a_removal() {
    let mut shops = on_v1(1);
    shops.dwcp("releases remove till/live").unwrap();
    shops.0.behaviours.insert(2, Behaviour::Fails);
    shops.release("land=fr", 2, json!({}));
    shops.release("land=fr", BAD, json!({"auto_rollback": true}));
    assert_eq!(shops.builds(), [1]);
}
