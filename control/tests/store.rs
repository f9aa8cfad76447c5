//! Store failures: a full disk, a read-only directory and a corrupt file. Control reports the cause and the fix, keeps
//! serving, leaves running jobs alone, accepts nothing that it cannot store, and recovers when it can. Mounts are made
//! in control's own namespace; without that privilege the tests are skipped with a message.
use std::io::Write;
use std::process::Command;
use std::time::Duration;

use dwcp_abi::ipc::Outcome;
use dwcp_testkit::until;

use crate::support::dataplane::{FakeDataplane, Received};
use crate::support::{Control, Site, TRANSFER};

const INSTANCE: u64 = 0x2222;
const QUICK: &str = "recovery: {backoff: [200ms], max_retries: 100}\n";

/// Asserts that the store fails for this reason and that everything else is still served.
fn assert_store_fails(control: &Control, reason: &str) {
    let reported = until("health to report it", || {
        let (status, detail) = control.part("store");
        (status != "healthy").then_some(detail)
    });
    assert!(reported.contains(reason), "{reported}");
    assert_eq!(control.get("/live").status, 200);
    let ready = control.get("/ready");
    assert!(ready.status == 503 && ready.text().contains(reason), "{}", ready.text());
    assert_eq!(control.get("/metrics").status, 200);
    let refused = control.request("POST", "/api/v1/dwcp/transfers", TRANSFER);
    assert!(refused.status == 507 && refused.text().contains(reason), "{}", refused.text());
}

fn recovered(control: &Control) {
    until("the store", || (control.part("store").0 == "healthy").then_some(()));
}

fn start(job: u64, attempt: u32) -> Received {
    Received::Start { job, attempt, peer: "paris".into() }
}

#[test]
fn full_disk_refuses_transfers_until_space_is_freed() {
    let site = Site::new();
    site.configure(QUICK);
    let Some(control) = site.start_behind("mount -t tmpfs -o size=4m none \"$state\"") else { return };
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), INSTANCE, 1);
    let first = control.submit();
    assert_eq!(dataplane.next(), start(first, 1));
    dataplane.progress(first, 1, 40);
    control.wait_for_state(first, "running");

    let filler = control.sees(&site.path("state/filler"));
    let mut file = std::fs::File::create(&filler).unwrap();
    let page = [1; 4096];
    while file.write_all(&page).is_ok() {}
    let taken = until("an order to be refused", || {
        let response = control.request("POST", "/api/v1/dwcp/transfers", TRANSFER);
        if response.status == 201 {
            assert!(matches!(dataplane.next(), Received::Start { .. }), "an accepted job is started");
        }
        (response.status != 201).then_some(response)
    });
    assert_eq!(taken.status, 507, "{}", taken.text());
    assert_store_fails(&control, "full");
    // The result cannot be stored, so the dataplane must not forget it.
    dataplane.finish(first, 1, Outcome::Done);
    assert!(dataplane.nothing_within(Duration::from_millis(600)), "forgotten too early");
    until("the transfer to report why it waits", || {
        let transfer = control.transfer(first);
        let error = transfer["error"].as_str()?;
        (transfer["state"] == "finishing" && error.contains("full. Free disk space in /")).then_some(())
    });

    std::fs::remove_file(&filler).unwrap();
    drop(file);
    assert_eq!(dataplane.next(), Received::Forget(first));
    recovered(&control);
    control.wait_for_state(first, "done");
    let next = control.submit();
    assert_eq!(dataplane.next(), start(next, 1));
}

#[test]
fn read_only_state_directory_does_not_stop_running_jobs() {
    let site = Site::new();
    site.configure(QUICK);
    let mut control = site.start();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), INSTANCE, 1);
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    dataplane.progress(id, 1, 40);
    control.wait_for_state(id, "running");
    control.kill();
    drop(control);

    let mount = "mount --bind \"$state\" \"$state\" && mount -o remount,ro,bind \"$state\"";
    let Some(control) = site.start_behind(mount) else { return };
    assert_store_fails(&control, "its permissions");
    until("the dataplane", || {
        (control.get("/api/v1/dwcp/status").json()["dataplane"]["connected"] == true).then_some(())
    });
    dataplane.progress(id, 1, 60);
    assert!(
        dataplane.nothing_within(Duration::from_millis(600)),
        "unknown jobs must not be cancelled without the store"
    );

    let state = site.path("state").display().to_string();
    let namespace = control.child.id().to_string();
    let arguments = ["--target", &namespace, "--mount", "mount", "-o", "remount,rw,bind", &state];
    assert!(Command::new("nsenter").args(arguments).status().unwrap().success());
    // Control requests a snapshot, as it does after a start.
    let snapshots = dataplane.snapshots;
    dataplane.wait_for_more(snapshots);
    control.wait_for_state(id, "running");
    dataplane.finish(id, 1, Outcome::Done);
    assert_eq!(dataplane.next(), Received::Forget(id));
    control.wait_for_state(id, "done");
    assert_eq!(control.submit(), id + 1);
}

#[test]
fn a_damaged_file_is_moved_away_while_control_runs() {
    let site = Site::new();
    site.configure(QUICK);
    let mut control = site.start();
    let id = control.submit();
    control.kill();
    drop(control);
    let file = site.path("state/control.db");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes.iter_mut().skip(100).step_by(3).for_each(|byte| *byte ^= 0x5a);
    std::fs::write(&file, &bytes).unwrap();
    std::fs::write(site.path("state/control.db-wal"), "").unwrap();

    let control = site.start();
    let away = format!("mv {0} {0}.broken", file.display());
    assert_store_fails(&control, &away);
    assert_eq!(control.get("/api/v1/dwcp/transfers").status, 503);
    assert_eq!(std::fs::read(&file).unwrap(), bytes, "the corrupt file is left untouched");
    assert!(Command::new("sh").args(["-c", &away]).status().unwrap().success());
    recovered(&control);
    assert_eq!(control.submit(), id + 1, "IDs are not reused after the store is lost");
}
