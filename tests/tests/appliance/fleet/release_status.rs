//! What an operator sees of a release on real nodes: the list, the fleet view, the metric and the exit codes.
use std::fs;

use dwcp_testkit::Fleet;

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
