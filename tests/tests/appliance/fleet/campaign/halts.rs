//! One episode of a candidate: it halts, faults follow, and an operator ends it. Until then, the disks of the other sites must
//! have the stable release, and `releases --check` must fail.
use std::fs;

use dwcp_testkit::Node;

use super::plan::Random;
use crate::appliance::fleet::shops::{assert_code, destination, listed, live, release, run_advice, version};

#[derive(Debug, Clone, Copy)]
enum Cause {
    FailedHook,
    DeadCanary,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    RelabelCanary,
    RestartHub,
    RemoveTree,
    HoldSite,
}

#[derive(Debug, Clone, Copy)]
enum Ending {
    Abort,
    Cancel,
    Promote,
}

/// `fleet` starts with the hub, and all sites run `stable`. Returns the release that they should run afterwards.
pub(super) fn run(fleet: &[Node], stable: &str, number: u32, random: &mut Random) -> String {
    let (hub, sites) = fleet.split_first().unwrap();
    let first = random.below(sites.len());
    let canary = &sites[first];
    let other = &sites[(first + 1) % sites.len()];
    let candidate = format!("v{number}");
    let cause = random.choose(&[Cause::FailedHook, Cause::DeadCanary]);
    let fault = random.choose(&[Fault::RelabelCanary, Fault::RestartHub, Fault::RemoveTree, Fault::HoldSite]);
    let ending = random.choose(&[Ending::Abort, Ending::Cancel, Ending::Promote]);
    println!("{candidate} at {}: {cause:?}, {fault:?} ({}), {ending:?}", canary.name, other.name);

    halt(hub, canary, &candidate, cause);
    match fault {
        Fault::RelabelCanary => drop(hub.ok(&format!("cluster label {} tier=repair", canary.name))),
        Fault::RestartHub => hub.restart(),
        Fault::RemoveTree => {
            fs::remove_dir_all(live(other)).unwrap();
            other.restart();
            other.until("it has a release again", || !version(other).is_empty());
        }
        Fault::HoldSite => drop(hub.ok(&format!("releases hold data/live --sites {}", other.name))),
    }
    for site in sites.iter().filter(|site| site.name != canary.name) {
        // A site that has loaded the candidate has had the chance to switch wrongly.
        hub.until(&format!("{} waits", site.name), || {
            listed(hub, site)
                .is_some_and(|it| it["on_stable"] == true && (it["state"] == "ready" || it["held"] == true))
        });
        assert_eq!(version(site), stable);
    }
    hub.until("it has read the records", || hub.json("releases")["stale_s"].is_null());
    assert_eq!(destination(hub)["state"], "halted");
    assert_code(&hub.run("releases --check"), 6);

    hub.ok(&match ending {
        Ending::Abort => "releases abort data/live --detach".to_owned(),
        Ending::Cancel => format!("orders cancel {}", destination(hub)["desired"]["order"]),
        Ending::Promote => "releases promote data/live".to_owned(),
    });
    assert!(!matches!(fault, Fault::HoldSite) || version(other) == stable);
    match cause {
        Cause::FailedHook => fs::remove_file(canary.home.join("rejects")).unwrap(),
        Cause::DeadCanary => canary.restart(),
    }
    hub.ok(&format!("cluster label {} tier=edge", canary.name));
    hub.ok("releases unhold data/live --sites all");
    if matches!(ending, Ending::Cancel) {
        return_canary(hub, canary, stable);
    }
    if matches!(ending, Ending::Promote) { candidate } else { stable.to_owned() }
}

fn halt(hub: &Node, canary: &Node, candidate: &str, cause: Cause) {
    let flags = format!("--canaries {} --steps 1:1h,100", canary.name);
    match cause {
        Cause::FailedHook => {
            fs::write(canary.home.join("rejects"), candidate).unwrap();
            assert_code(&release(hub, candidate, &flags), 6);
        }
        Cause::DeadCanary => {
            assert_code(&release(hub, candidate, &format!("{flags} --detach")), 0);
            hub.until("the pause has begun", || destination(hub)["candidate"]["pause_ends_at"].is_string());
            canary.kill();
        }
    }
    hub.until("the release is halted", || destination(hub)["state"] == "halted");
}

/// A cancellation leaves the canary on the candidate, unless it joins the group again. The suggested command must work.
fn return_canary(hub: &Node, canary: &Node, stable: &str) {
    let needs_command = hub.until("the canary is back, or is listed as differing", || {
        let site = listed(hub, canary).filter(|site| site["reachable"] == true)?;
        (site["command"].is_string() || version(canary) == stable).then(|| site["command"].is_string())
    });
    if needs_command {
        assert_code(&hub.run("releases --check"), 6);
        run_advice(hub, canary);
    }
}
