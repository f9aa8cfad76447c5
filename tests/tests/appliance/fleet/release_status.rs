//! What an operator sees of a release on real nodes: the list, the fleet view, the metric and the exit codes.
use std::fs;
use std::process::Command;

use dwcp_testkit::{Fleet, Node};

use super::data::write_random;
use super::releases::write_hook;

#[test]
fn a_failed_hook_is_shown_everywhere_until_it_has_run_again() {
    let fleet = Fleet::form(3);
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    write_random(&paris.export("builds", "--members all").join("one/app"), 1000, 1);
    let hook = write_hook(lyon, "test -e fixed || { echo port in use >&2; exit 1; }");
    lyon.export("data", &format!("--access write --members all --hook {}", hook.display()));
    tokyo.export("data", "--access write --members all");
    tokyo.ok("drain");
    let release = "replicate paris:builds/one/ --to all --into data/live --atomic --keep --name v1";
    assert_eq!(paris.run(&format!("{release} --max-wait 200ms")).code, 10);
    tokyo.ok("undrain");
    paris.ok("orders follow 1 --succeed-at 50%");

    let has_sites = |state: &str, count: u8| {
        let sample = format!("dwcp_release_sites{{destination=\"data/live\",state=\"{state}\"}} {count}\n");
        paris.text("/metrics").is_some_and(|metrics| metrics.contains(&sample))
    };
    paris.until("the metric has both sites", || has_sites("hook_failed", 1) && has_sites("current", 1));
    paris.until("the hook's output is listed", || paris.ok("releases").contains("hook: port in use"));
    assert!(lyon.ok("releases").contains("hook: port in use"));
    tokyo.until("the other site knows of the failure", || {
        tokyo.ok("orders show 1").contains("hook has failed")
    });
    assert_knows_nothing_of(tokyo, "port in use");
    assert_eq!(paris.run("releases data/live/ --check").code, 6);
    let view = paris.ok("fleet");
    assert!(view.contains("1 site behind") && view.contains("v1 (hook failed)"), "{view}");
    assert!(paris.ok("orders").contains("release v1"));

    assert_eq!(paris.run("releases rerun-hook data/live").code, 6);
    fs::write(lyon.home.join("fixed"), "").unwrap();
    paris.ok("releases rerun-hook data/live");
    paris.until("both sites are current", || has_sites("current", 2));
    paris.ok("releases --check");
}

#[test]
fn only_a_site_and_the_author_see_the_paths_in_its_error() {
    let fleet = Fleet::form(3);
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    write_random(&paris.export("builds", "--members all").join("one/payroll"), 1000, 1);
    write_random(&lyon.export("data", "--access write --members all").join("in/payroll/file"), 10, 2);
    let failed = paris.run("copy paris:builds/one/ lyon:data/in/");
    assert!(failed.code == 1 && failed.stderr.contains("payroll"), "{failed:?}");
    assert!(lyon.ok("orders show 1").contains("payroll"));
    tokyo.until("the end is recorded", || tokyo.json("orders show 1")["receivers"][0]["is_recorded"] == true);
    assert_knows_nothing_of(tokyo, "payroll");
}

/// The text is neither in the site's answers, which include the gossip, nor in its records.
#[track_caller]
fn assert_knows_nothing_of(site: &Node, text: &str) {
    for command in ["releases --all --json", "orders show 1 --json", "fleet --json"] {
        let output = site.ok(command);
        assert!(!output.contains(text), "{command}: {output}");
    }
    let search =
        Command::new("grep").args(["-rlaF", "--devices=skip", text]).arg(&site.home).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&search.stdout), "");
}
