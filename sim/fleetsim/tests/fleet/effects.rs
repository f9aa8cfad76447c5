//! What the preview of an action says, and what an action on one site does to the others.
use dwcp_api::ReleaseChangeTime;
use dwcp_fleetsim::fleet::{Behaviour, HUB};
use dwcp_fleetsim::releases::Command;
use dwcp_member::fleet::reports;
use serde_json::json;

use crate::shops::{Shops, steps};

fn on_v2(count: usize) -> Shops {
    let mut shops = Shops::new(count);
    (1..=2).for_each(|build| shops.release("land=fr", build, json!({})));
    shops
}

#[test]
fn a_site_that_is_taken_out_of_a_wave_keeps_its_place() {
    // The site may be rolled back during its hook or after it, or may get a release of its own.
    for (hook, is_rollback) in [(None, true), (Some(Behaviour::Hangs), true), (None, false)] {
        let mut shops = on_v2(3);
        shops.0.behaviours.extend(hook.map(|behaviour| (3, behaviour)));
        shops.release("land=fr", 3, json!({"steps": steps(34, 3600), "max_failures": 1}));
        let first = format!("n{}", 1 + shops.builds().iter().position(|build| *build == 3).unwrap());
        if is_rollback {
            shops.dwcp(&format!("releases rollback till/live v1 --to {first}")).unwrap();
        } else {
            shops.release(&first, 4, json!({}));
        }
        shops.0.reset(HUB);
        shops.0.run(60);
        assert_eq!((shops.count(2), shops.count(3)), (2, 0), "{hook:?}, {is_rollback}");
        shops.0.behaviours.clear();
        shops.dwcp("releases promote till/live --to land=fr").unwrap();
        assert_eq!(shops.count(3), 2);
    }
}

#[test]
fn the_preview_says_that_a_wave_without_sites_waits() {
    let mut shops = on_v2(2);
    shops.release("land=fr", 3, json!({"canaries": "n1", "steps": steps(50, 3600)}));
    let effect = shops.preview("releases rollback till/live v2 --to n1");
    assert_eq!(
        effect.lines()[1..],
        [
            "n1: switch from v3 to v2",
            "no site of wave 1 runs v3 any more, so it waits until you promote or abort it"
        ]
    );
}

#[test]
fn each_rollback_of_a_site_outranks_its_groups_candidate() {
    let mut shops = on_v2(2);
    shops.dwcp("releases rollback till/live v1 --to n1").unwrap();
    for (candidate, target) in [(3, 2), (4, 1)] {
        shops.release("land=fr", candidate, json!({"canaries": "n1", "steps": steps(50, 3600)}));
        assert_eq!(shops.builds(), [candidate, 2]);
        shops.dwcp(&format!("releases rollback till/live v{target} --to n1")).unwrap();
        assert_eq!(shops.builds(), [target, 2]);
    }
}

#[test]
fn the_preview_of_an_abort_names_a_sites_own_release_and_the_hold_that_stays() {
    let mut shops = on_v2(2);
    shops.dwcp("releases rollback till/live v1 --to n1").unwrap();
    shops.release("land=fr", 3, json!({"canaries": "n1", "steps": steps(50, 3600)}));
    shops.dwcp("releases hold till/live").unwrap();
    let effect = shops.preview("releases abort till/live");
    assert_eq!(effect.lines()[1], "n1: switch from v3 to v1");
    assert!(effect.waves_held && effect.notes[0].contains("the next release"), "{effect:?}");
    shops.dwcp("releases abort till/live").unwrap();
    assert_eq!(shops.builds(), [1, 2]);
    let blocked = reports::blocked(shops.0.fleet(HUB).unwrap());
    assert!(blocked[0].message.ends_with("`dwcp releases unhold till/live --to land=fr`"), "{blocked:?}");
}

#[test]
fn the_preview_names_the_sites_that_wait_for_a_resume() {
    let mut shops = on_v2(3);
    shops.release("land=fr", 3, json!({"canaries": "n1", "steps": steps(34, 3600)}));
    assert_eq!(shops.count(3), 1);
    shops.dwcp("releases pause till/live").unwrap();
    let notes = shops.preview("releases promote till/live").notes;
    let waiting = notes[0].strip_prefix("v3 stays paused, and resuming it switches ").unwrap();
    shops.dwcp("releases promote till/live").unwrap();
    assert_eq!(shops.count(3), 1);
    shops.dwcp("releases resume till/live").unwrap();
    assert_eq!(shops.count(3), 1 + waiting.split(", ").count());
}

#[test]
fn the_preview_of_a_rollback_names_the_sites_that_it_leaves_out() {
    let mut shops = on_v2(2);
    shops.release("n1", 3, json!({}));
    let effect = shops.preview("releases rollback till/live v1 --to land=fr");
    assert_eq!(
        effect.lines()[1..],
        ["n2: switch from v2 to v1", "the rollback leaves out n1, because v3 stays in force for n1"]
    );
}

#[test]
fn the_preview_of_a_hook_names_the_sites_that_follow_the_halt() {
    let mut shops = on_v2(3);
    shops.0.behaviours.insert(3, Behaviour::Fails);
    shops.release("land=fr", 3, json!({"canaries": "n1"}));
    let lines = shops.preview("releases rerun-hook till/live --sites n1").lines();
    assert_eq!(
        lines[1..],
        ["n1: run the hook again with v3", "n2, n3: switch from v2 to v3", "the halt of v3 ends"]
    );
}

#[test]
fn later_changes_come_when_the_preview_says() {
    let mut shops = on_v2(3);
    shops.0.crash(3);
    shops.0.run(30);
    shops.release("land=fr", 3, json!({"canaries": "n1", "steps": steps(50, 60)}));
    shops.dwcp("releases hold till/live").unwrap();
    let changes = shops.preview("releases unhold till/live").changes;
    let times = Vec::from_iter(changes.iter().map(|change| (change.sites.join(","), change.when)));
    assert_eq!(times, [("n2".into(), ReleaseChangeTime::Pause), ("n3".into(), ReleaseChangeTime::Recovery)]);
    shops.dwcp("releases unhold till/live").unwrap();
    shops.0.run(45);
    assert_eq!(shops.builds(), [3, 2, 2]);
    shops.0.run(15);
    assert_eq!(shops.builds(), [3, 3, 2]);
    shops.0.start(3);
    shops.0.run(15);
    assert_eq!(shops.builds(), [3, 3, 3]);
}

#[test]
fn an_action_is_refused_only_if_its_effect_has_changed() {
    let confirmed = |shops: &mut Shops, words: &str| {
        Command::parse(&format!("dwcp {words}")).unwrap().confirmed(&shops.preview(words))
    };
    let mut shops = on_v2(3);
    shops.release("land=fr", 3, json!({"canaries": "n1", "steps": steps(34, 3600)}));
    let rollback = confirmed(&mut shops, "releases rollback till/live v2");
    let hold = confirmed(&mut shops, "releases hold till/live --sites n1");
    shops.dwcp("releases promote till/live").unwrap();
    assert!(shops.send(rollback).unwrap_err().contains("differs from the confirmed one"));
    shops.send(hold).unwrap();
    shops.0.run(20);
    assert_eq!(shops.builds(), [3, 3, 3]);
}

#[test]
fn a_confirmed_repair_spares_a_site_that_was_edited_after_the_preview() {
    let mut shops = on_v2(2);
    shops.edit(1);
    let effect = shops.preview("releases repair till/live");
    assert_eq!(effect.lines()[1..], ["n1: restore v2, and save the local edits: 1 added"]);
    shops.edit(2);
    shops.send(Command::parse("dwcp releases repair till/live").unwrap().confirmed(&effect)).unwrap();
    shops.0.run(10);
    assert_eq!(
        [1, 2].map(|shop| shops.0.nodes[shop].trees.current.as_ref().unwrap().is_edited),
        [false, true]
    );
}
