//! Releases on real nodes: deltas against earlier versions, atomic switches, reverts, retries and hooks.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use dwcp_testkit::{Fleet, Node};
use nix::sys::signal::Signal;

use super::data::{assert_same, names, write_random, write_tree};
use super::orders::{part, wait_for_part};
use super::placement::assert_fails;
use crate::appliance::stopping::{await_exit, begin_stop};

#[test]
fn a_next_version_travels_as_a_delta_also_to_a_write_only_export() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let builds = paris.export("builds", "--members all");
    let data = lyon.export("data", "--access write --members all");
    write_tree(&builds.join("out"), 4 << 20, 1);
    let mut source = builds.join("out");
    for (id, (name, paths, arrival)) in (1..).zip([
        ("out", "paris:builds/out/ lyon:data/releases/1/", "releases/1"),
        ("out", "paris:builds/out/ lyon:data/releases/2/", "releases/2"),
        ("a1f", "paris:builds/a1f lyon:data/ --base data/releases/2", "a1f"),
        ("9ce", "paris:builds/9ce lyon:data/", "9ce"),
    ]) {
        fs::rename(&source, builds.join(name)).unwrap();
        source = builds.join(name);
        let large = source.join("large");
        fs::write(&large, [b"more", &fs::read(&large).unwrap()[..]].concat()).unwrap();
        paris.ok(&format!("copy {paths}"));
        assert_same(&source, &data.join(arrival));
        let sent = paris.until("the source has ended", || {
            part(paris, id, "paris").filter(|part| !part["ended_at"].is_null())?["bytes_sent"].as_u64()
        });
        // If the source chooses a piece, the request only guesses its encoding, so a changed piece may travel whole.
        assert_eq!(sent < 1 << 20, id > 1, "{paths}: {sent} bytes");
        if id > 1 {
            let summary = paris.ok(&format!("orders follow {id}"));
            assert!(summary.contains("\nsaved ") && summary.contains(" for 1 copy of "), "{summary}");
        }
    }
    assert_eq!(paris.run("copy paris:builds/9ce lyon:data/ --base private/x").code, 7);
}

#[test]
fn a_release_waits_for_all_receivers_survives_a_crash_and_is_reverted() {
    let fleet = Fleet::form(3);
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    let builds = paris.export("builds", "--members all");
    // This hook lets the test stop a node between its switch and the end of its part.
    let hook = write_hook(lyon, "while [ -e hold ]; do sleep 0.05; done");
    let at_lyon = lyon.export("data", &format!("--access write --members all --hook {}", hook.display()));
    let at_tokyo = tokyo.export("data", "--access read-write --members all");
    write_tree(&builds.join("one"), 200_000, 1);
    write_random(&builds.join("two/large"), 200_000, 2);
    let assert_live = |version: &str| {
        for data in [&at_lyon, &at_tokyo] {
            assert_same(&builds.join(version), &data.join("live"));
        }
    };
    assert_eq!(paris.run("replicate paris:builds/one/ --to all --into data/ --atomic").code, 7);
    paris.ok("replicate paris:builds/one/ --to all --into data/live --atomic");
    assert_live("one");

    fs::write(lyon.home.join("hold"), "").unwrap();
    tokyo.ok("drain");
    paris.ok("replicate paris:builds/two/ --to all --into data/live --atomic --ready all --detach");
    wait_for_part(paris, 2, "lyon", "waiting");
    assert_live("one");
    tokyo.ok("undrain");
    lyon.until("the second hook runs", || (calls(lyon).len() == 2).then_some(()));
    lyon.kill();
    fs::remove_file(lyon.home.join("hold")).unwrap();
    lyon.restart();
    paris.ok("orders follow 2");
    assert_live("two");

    // A revert needs nothing from the source.
    paris.signal("dwcp-dataplane", Signal::SIGKILL);
    tokyo.ok("orders revert 2");
    assert_live("one");
    assert_eq!(names(&at_lyon).len(), 3, "the release, the previous one and its marker");
    assert_eq!(calls(lyon).last(), Some(&format!("revert 3 tokyo data {}", at_lyon.join("live").display())));
    let again = tokyo.run("orders revert 2");
    assert!(again.code == 1 && again.stderr.contains("no longer the current one"), "{again:?}");
    assert_live("one");
}

#[test]
fn a_stopping_site_completes_its_switch_and_does_not_repeat_the_hook() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    write_random(&paris.export("builds", "--members all").join("one/file"), 1000, 1);
    let hook = write_hook(lyon, "until [ -e go ]; do sleep 0.05; done");
    lyon.export("data", &format!("--access write --members all --hook {}", hook.display()));
    paris.ok("replicate paris:builds/one/ --to all --into data/live --atomic --detach");
    lyon.until("the hook runs", || calls(lyon).len() == 1);
    begin_stop(lyon, "the switch to release 1");
    fs::write(lyon.home.join("go"), "").unwrap();
    await_exit(lyon);
    lyon.restart();
    paris.ok("orders follow 1");
    assert_eq!(calls(lyon).len(), 1);
}

#[test]
fn a_hook_runs_for_transfers_and_orders_and_a_failure_can_be_retried() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let builds = paris.export("builds", "--members all");
    write_random(&builds.join("file"), 10, 1);
    let hook = write_hook(
        lyon,
        "[ -e hang ] && flock hang sleep 600\n[ -e fail ] && echo private >&2 && exit 3\nexit 0",
    );
    let flags = format!("--access write --members all --hook {}", hook.display());
    let data = lyon.export("data", &flags);

    paris.ok("send --dry-run builds/file lyon:data/dry/");
    paris.ok("send builds/file lyon:data/$(x);/");
    let call = lyon.until("the hook has run", || calls(lyon).pop());
    assert!(
        call.starts_with("transfer in-") && call.ends_with(&format!("paris data {}/$(x);", data.display())),
        "{call}"
    );

    fs::write(lyon.home.join("fail"), "").unwrap();
    let failed = paris.run("copy paris:builds/file lyon:data/");
    assert!(failed.code == 1 && failed.stderr.contains("hook has failed (exit status: 3)"), "{failed:?}");
    assert!(!failed.stderr.contains("private") && data.join("file").exists());
    fs::rename(lyon.home.join("fail"), lyon.home.join("hang")).unwrap();
    lyon.export("data", &format!("{flags} --hook-timeout 200ms"));
    let hung = paris.run("orders retry 1");
    assert!(hung.code == 1 && hung.stderr.contains("time limit"), "{hung:?}");
    let lock = fs::File::open(lyon.home.join("hang")).unwrap();
    lyon.until("the hook's child processes are gone too", || lock.try_lock().ok());
    fs::remove_file(lyon.home.join("hang")).unwrap();
    lyon.export("data", "--hook-timeout 1m");
    paris.ok("orders retry 2");
    assert_eq!(calls(lyon).last(), Some(&format!("order 3 paris data {}", data.display())));
    assert!(paris.run("orders retry 3").stderr.contains("no receiver to retry"));

    // A symbolic link into the export is found at the next arrival, and when the export is added.
    fs::rename(&hook, data.join("hook")).unwrap();
    std::os::unix::fs::symlink(data.join("hook"), &hook).unwrap();
    assert_fails(paris, "copy paris:builds/file lyon:data/", 1, "a peer could replace its program");
    assert!(calls(lyon).last().unwrap().starts_with("order 3 "));
    assert_fails(
        lyon,
        &format!("exports add data {} {flags}", data.display()),
        2,
        "leads into the export `data`",
    );
}

#[test]
fn a_hook_runs_once_for_a_command_with_several_transfers() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let builds = paris.export("builds", "--members all");
    let hook = write_hook(lyon, "");
    lyon.export("data", &format!("--access read-write --members all --hook {}", hook.display()));
    let sources: Vec<_> = (0..260).map(|number| format!("builds/{number}/")).collect();
    for number in 0..sources.len() {
        fs::create_dir(builds.join(number.to_string())).unwrap();
    }
    paris.ok(&format!("sync -a {} lyon:data/site/", sources.join(" ")));
    paris.ok("sync -a --delete-before builds/ lyon:data/site/");
    // This command only deletes, like the first transfer of the previous one, but it is complete.
    paris.ok("sync -r --delete --existing --ignore-existing builds/0/ lyon:data/site/1/");
    lyon.until("the last hook has run", || calls(lyon).pop().filter(|call| call.ends_with("site/1")));
    assert_eq!(calls(lyon).len(), 3, "{:?}", calls(lyon));
}

/// Writes a hook that records its call, and then runs `script` in the node's directory.
pub(super) fn write_hook(member: &Node, script: &str) -> PathBuf {
    let path = member.home.join("hook");
    let record = r#"echo "$DWCP_HOOK_EVENT $DWCP_HOOK_ID $DWCP_HOOK_PEER $DWCP_HOOK_EXPORT $DWCP_HOOK_DESTINATION" >>calls"#;
    fs::write(&path, format!("#!/bin/sh\ncd {} || exit\n{record}\n{script}\n", member.home.display()))
        .unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    path
}

pub(super) fn calls(member: &Node) -> Vec<String> {
    let text = fs::read_to_string(member.home.join("calls")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}
