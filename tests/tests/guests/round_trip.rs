//! The life of one running guest, as the guide describes it.
use dwcp_testkit::guests::{Confinement, Guest, Hypervisor};

use super::{BERLIN, PARIS, Sites, runs_long_tests};

#[test]
fn a_running_guest_moves_there_and_back() {
    let Some(sites) = Sites::start() else { return };
    let consoles = sites.launch(&Guest::small("web", &["a.raw", "b.qcow2"]));
    // A command that is killed during its checks leaves such a file.
    let uuid = sites.host(PARIS).run(&["virsh", "domuuid", "web"]).unwrap();
    let marker = format!("{}/.dwcp-probe.{}.old", Hypervisor::IMAGES, uuid.trim());
    sites.host(PARIS).run(&["touch", &marker]).unwrap();
    assert_eq!(sites.vm(PARIS, &["sync", "web", "root@berlin"])["outcome"], "synced");
    sites.assert_at_rest("web", PARIS, "running");
    assert_eq!(sites.vm(BERLIN, &[])["role"], "standby");

    for (from, to, login) in [(PARIS, BERLIN, "root@berlin"), (BERLIN, PARIS, "root@paris")] {
        let moved = sites.vm(from, &["move", "web", login]);
        assert!(moved["outcome"] == "moved" && moved["downtime_seconds"].as_f64() > Some(0.0), "{moved}");
        // Each disk has 4 MiB of random data, which the standby has already.
        assert!(moved["disk_bytes_sent"].as_u64().unwrap() < 6 << 20, "{moved}");
        consoles.wait_for_work(to).unwrap();
        sites.assert_at_rest("web", to, "running");
        assert_eq!(sites.vm(from, &["move", "web", login])["outcome"], "already_moved");
    }
    assert_eq!(consoles.boots(), [0]);

    assert_eq!(sites.vm(BERLIN, &["forget", "web"])["outcome"], "forgotten");
    sites.refused(BERLIN, &["start", "web", "--yes"], &["no standby"]);
    assert!(sites.host(BERLIN).path(&format!("{}/a.raw", Hypervisor::IMAGES)).exists());
    sites.assert_no_write_is_lost("web", PARIS, &consoles);
}

#[test]
fn a_standby_starts_after_a_disaster_and_the_returning_host_overwrites_nothing() {
    let Some(mut sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let consoles = sites.launch(&Guest::small("web", &["a.raw", "b.qcow2"]));
    let before = consoles.records().last().unwrap().number;
    sites.vm(PARIS, &["sync", "web", "root@berlin"]);
    sites.vm(BERLIN, &["list", "--max-age", "1h"]);
    sites.hosts[PARIS] = None;

    sites.refused(BERLIN, &["start", "web"], &["Only you can know", "--yes"]);
    assert_eq!(sites.vm(BERLIN, &["start", "web", "--yes"])["outcome"], "started");
    consoles.wait_for_work(BERLIN).unwrap();
    assert!(consoles.boots()[1] >= before);
    assert!(sites.host(BERLIN).run(&["dwcp", "vm", "list", "--max-age", "1h"]).is_err());

    sites.boot(PARIS, Confinement::User);
    for command in ["sync", "move"] {
        sites.refused(PARIS, &[command, "web", "root@berlin", "--overwrite"], &["CONFLICT"]);
    }
    assert_eq!(sites.vm(PARIS, &[])["conflict"], "berlin");
    sites.refused(BERLIN, &["sync", "web", "root@paris", "--overwrite"], &["already has a guest"]);
    sites.host(PARIS).run(&["virsh", "undefine", "web"]).unwrap();
    sites.refused(BERLIN, &["sync", "web", "root@paris"], &["--overwrite"]);
    sites.vm(BERLIN, &["sync", "web", "root@paris", "--overwrite"]);
    sites.vm(BERLIN, &["move", "web", "root@paris"]);
    consoles.wait_for_work(PARIS).unwrap();
    sites.assert_at_rest("web", PARIS, "running");
    sites.assert_no_write_is_lost("web", PARIS, &consoles);
}
