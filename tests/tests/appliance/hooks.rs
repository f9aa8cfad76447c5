//! The hook of a transfer runs at least once, whichever process of the receiver dies.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use dwcp_testkit::Node;
use dwcp_testkit::process::{self, Signal};

use crate::appliance::pair::Pair;

const IMPORT: &str = r#"touch started; while [ -e busy ]; do sleep 0.05; done; echo "$DWCP_HOOK_ID ${DWCP_HOOK_DESTINATION##*/}" >> runs"#;

#[test]
fn hooks_run_after_the_whole_node_was_killed_also_for_uploads_that_control_never_saw() {
    let pair = Pair::start();
    export_with_hook(&pair.b, IMPORT);
    fs::write(pair.b.home.join("busy"), "").unwrap();
    pair.must("touch file; dwcp send file b:hooked/running; dwcp send file b:hooked/queued");
    pair.b.until("the first hook runs", || pair.b.home.join("started").exists());
    process::signal(pair.b.control(), Signal::SIGSTOP);
    pair.must("dwcp send --dry-run file b:hooked/dry; echo data | dwcp send - b:hooked/unseen");
    pair.b.kill();
    fs::remove_file(pair.b.home.join("busy")).unwrap();
    pair.b.restart();

    assert_eq!(runs_when_none_is_due(&pair.b), "in-1 running\nin-2 queued\nin-3 unseen\n");
    assert_eq!(pair.b.get("/api/v1/dwcp/incoming/in-3").unwrap()["state"], "done");
}

#[test]
fn a_sender_is_not_told_of_the_arrival_until_the_hook_is_recorded() {
    let pair = Pair::start();
    export_with_hook(&pair.b, IMPORT);
    let directory = pair.b.home.join("state/hooks");
    pair.b.until("a file is in place of the directory", || {
        fs::remove_dir(&directory).is_ok() && fs::write(&directory, "").is_ok()
    });
    pair.must("touch file; dwcp send --detach file b:hooked/late");
    let transfer = || pair.a.transfer().unwrap();
    pair.a
        .until("it waits", || transfer()["error"].as_str().is_some_and(|it| it.contains("its hook is due")));
    fs::remove_file(&directory).unwrap();
    pair.a.until("it is done", || transfer()["state"] == "done");
    assert!(runs_when_none_is_due(&pair.b).ends_with(" late\n"));
}

#[test]
fn a_hook_that_restarts_have_interrupted_five_times_is_given_up() {
    let pair = Pair::start();
    export_with_hook(&pair.b, "echo started >> runs; sleep 600");
    pair.must("touch file; dwcp send file b:hooked/");
    for starts in 1..=5 {
        pair.b.until("the hook runs", || runs(&pair.b).lines().count() == starts);
        pair.b.kill();
        pair.b.restart();
    }
    assert_eq!(runs_when_none_is_due(&pair.b).lines().count(), 5);
    assert!(pair.b.log().contains("is given up"));
}

fn runs(node: &Node) -> String {
    fs::read_to_string(node.home.join("runs")).unwrap_or_default()
}

fn runs_when_none_is_due(node: &Node) -> String {
    node.until("no hook is due", || fs::read_dir(node.home.join("state/hooks")).unwrap().next().is_none());
    runs(node)
}

/// Adds the export `hooked`, whose hook runs `script` in the node's home.
pub(super) fn export_with_hook(node: &Node, script: &str) {
    let hook = node.home.join("hook");
    fs::write(&hook, format!("#!/bin/sh\ncd {}\n{script}\n", node.home.display())).unwrap();
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
    node.export("hooked", &format!("--access write --peer a --hook {}", hook.display()));
}
