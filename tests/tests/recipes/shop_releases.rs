//! A bad release stops at the canary, a shop that was off catches up, and a rollback reaches both shops.
use crate::recipes::assert_contains;
use crate::recipes::container::Container;
use crate::recipes::page::Recipe;

const RELEASE: &str = "Release a version";
const CHECK: &str = "Check the shops";
/// The application serves the release's files, and records the version at each reload.
const TILL: &str = "systemd-run --unit=till -p 'ExecReload=/bin/sh -c \"cat /srv/till/live/version >> /root/reloads\"' \
                    python3 -m http.server --bind 127.0.0.1 --directory /srv/till/live 80";

#[test]
fn only_good_releases_pass_the_canary() {
    let Some(hosts) = Container::boot(["hub", "lyon", "tokyo"]) else { return };
    let [hub, lyon, tokyo] = &hosts;
    let recipe = Recipe::open("shop-releases.md", &hosts);
    hub.ok("systemctl start dwcp");
    let output = recipe.ok("Create the cluster");
    for (shop, invitation) in [lyon, tokyo].into_iter().zip(output.lines().rev()) {
        shop.ok(&format!("{TILL}; systemctl start dwcp; echo '{invitation}' > invitation"));
        shop.wait_for(": < /dev/tcp/127.0.0.1/80");
    }
    recipe.ok_with("Prepare each shop", &[("INVITATION", "$(cat invitation)")]);
    // The health check fails for v2.
    hub.ok(
        "cd /srv/builds; for v in v1 v2 v3; do mkdir $v; echo $v > $v/version; done; touch {v1,v3}/health",
    );
    let wait_for_version = |version: &str| {
        for shop in [lyon, tokyo] {
            shop.wait_for(&format!(
                "tail -n 1 reloads | grep {version}; grep {version} /srv/till/live/version"
            ));
        }
        // A shop that has just returned may report its release before its heartbeat arrives.
        recipe.wait_for(CHECK, |output| !output.contains("unreachable"));
    };
    recipe.ok(RELEASE);
    wait_for_version("v1");

    let bad = recipe.run_with(RELEASE, &[("v1", "v2")]);
    assert_eq!(bad.code, 6, "{bad:?}");
    wait_for_version("v1");
    assert_eq!(lyon.ok("uniq reloads"), "v1\nv2\nv1");

    tokyo.ok("systemctl stop dwcp");
    let unfinished = recipe.run_with(RELEASE, &[("v1", "v3"), ("10m", "1s")]);
    assert_eq!(unfinished.code, 10, "{unfinished:?}");
    lyon.wait_for("grep v3 reloads");
    // A shop that is off differs only once the new release is the stable one.
    hub.wait_for(r#"dwcp releases --json | grep '"candidate": *null'"#);
    let check = recipe.run(CHECK);
    assert_eq!(check.code, 6, "{check:?}");
    assert_contains(&check.stdout, "tokyo");
    tokyo.ok("systemctl start dwcp");
    wait_for_version("v3");

    recipe.ok("Roll back");
    wait_for_version("v1");
    assert_eq!(tokyo.ok("uniq reloads"), "v1\nv3\nv1");
}
