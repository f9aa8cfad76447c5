//! A hook in control's sandbox reloads a service with `dwcp reload-service`, as in docs/guide/hooks.md.
use std::fs;
use std::process::Command;

use crate::booted::CONTROL;
use crate::booted::far::RemoteNode;
use crate::booted::system::{WAIT, dwcp, journal, run, show};

const HOOK: &str = "/usr/local/bin/reload-shop";
/// Its reload succeeds only if the delivered file is good.
const SERVICE: &str = "[Service]\nExecStart=sleep infinity\nExecReload=grep -q good /srv/shop/version\n";
/// It starts only if the delivered file is good, and one failure exhausts its start limit.
const FRAGILE_SERVICE: &str = "[Unit]\nStartLimitIntervalSec=1h\nStartLimitBurst=1\n\
                               [Service]\nExecStartPre=grep -q good /srv/shop/version\nExecStart=sleep infinity\n";

pub(crate) fn reloads_a_service(far: &RemoteNode) {
    fs::write("/etc/systemd/system/shop.service", SERVICE).unwrap();
    fs::write(HOOK, "#!/bin/sh\nexec dwcp reload-service shop\n").unwrap();
    run("chmod", &["755", HOOK]);
    run("install", &["-d", "-o", "dwcp", "/srv/shop"]);
    run("systemctl", &["start", "shop"]);
    dwcp(&["exports", "add", "shop", "/srv/shop", "--access", "write", "--peer", "far", "--hook", HOOK]);

    deliver(far, "good, but not allowed", &["has failed", "systemctl enable --now dwcp-reload@shop.socket"]);
    run("systemctl", &["enable", "--now", "dwcp-reload@shop.socket"]);
    deliver(far, "bad", &["has failed", "Job for shop.service failed"]);
    deliver(far, "good", &["has run"]);

    let other_user =
        ["--reuid=1234", "--regid=dwcp", "--clear-groups", "/usr/bin/dwcp", "reload-service", "shop"];
    assert_eq!(Command::new("setpriv").args(other_user).status().unwrap().code(), Some(7));
}

/// Uses the export and the socket of [`reloads_a_service`].
pub(crate) fn revives_a_service(far: &RemoteNode) {
    run("systemctl", &["stop", "shop"]);
    fs::write("/etc/systemd/system/shop.service", FRAGILE_SERVICE).unwrap();
    run("systemctl", &["daemon-reload"]);
    deliver(far, "bad", &["has failed"]);
    fs::write("/srv/shop/version", "good").unwrap();
    let start = Command::new("systemctl").args(["start", "shop"]).output().unwrap();
    assert!(!start.status.success(), "the service has not hit its start limit");
    deliver(far, "good again", &["has run"]);
    assert_eq!(show("shop.service", "ActiveState"), "active");
}

/// Sends a file, and checks the log line of the hook that follows.
fn deliver(far: &RemoteNode, content: &str, expected: &[&str]) {
    let results = || -> Vec<String> {
        journal(&["--unit", CONTROL])
            .lines()
            .filter(|line| line.contains("the hook has"))
            .map(str::to_owned)
            .collect()
    };
    let before = results().len();
    fs::write("/srv/version", content).unwrap();
    far.send("/srv/version", "shop");
    let result = WAIT.until("the hook has ended", || results().into_iter().nth(before));
    assert!(expected.iter().all(|part| result.contains(part)), "{result}");
}
