//! End-to-end tests of `dwcp sync --watch`, in the foreground and stored in a node.
mod campaign;
mod convergence;
mod sharing;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use dwcp_testkit::{Process, process};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::appliance::pair::Pair;

/// Every entry below a directory with its mode and its content or target, except those named `cache`.
fn listing(root: &Path, path: &Path) -> Vec<String> {
    let entries = fs::read_dir(root.join(path)).into_iter().flatten().flatten();
    let mut lines = Vec::new();
    for entry in entries.filter(|entry| entry.file_name() != "cache") {
        let (path, Ok(status)) = (path.join(entry.file_name()), entry.metadata()) else { continue };
        let content = fs::read_link(entry.path()).map(|target| target.display().to_string());
        let content = content.or_else(|_| fs::read_to_string(entry.path())).unwrap_or_default();
        lines.push(format!("{} {:o} {content}", path.display(), status.mode()));
        lines.extend(status.is_dir().then(|| listing(root, &path)).into_iter().flatten());
    }
    lines.sort();
    lines
}

impl Pair {
    /// Runs a script, and waits until `mirror` at the peer equals the directory `source`.
    pub(crate) fn mirrors(&self, script: &str, mirror: &str) {
        self.must(script);
        let expected = listing(&self.space.path().join("source"), Path::new(""));
        let mirror = self.b.incoming().join(mirror);
        self.a.until(&format!("the mirror follows `{script}`"), || {
            (listing(&mirror, Path::new("")) == expected).then_some(())
        });
    }

    pub(crate) fn until_watch(&self, state: &str) -> Value {
        self.a.until(&format!("the watch is {state}"), || {
            let list = self.a.get("/api/v1/dwcp/watches")?;
            Some(list["watches"][0].clone()).filter(|watch| watch["state"] == state)
        })
    }
}

#[test]
fn a_foreground_watch_mirrors_changes_without_a_rescan() {
    let pair = Pair::start();
    pair.must(
        "mkdir -p source/a/deep source/cache source/quiet; echo 1 > source/a/deep/f; echo 1 > source/g",
    );
    let source = pair.space.path().join("source");
    let arguments =
        ["sync", "-a", "--delete", "--exclude=cache/", "--watch", source.to_str().unwrap(), "b:incoming/"];
    let command = pair.a.spawn(&arguments);
    pair.a.until("it watches", || command.output().contains("watching for changes"));
    // Only a full comparison would delete this file.
    let canary = pair.b.incoming().join("source/cache-canary");
    fs::write(&canary, "").unwrap();
    pair.must(
        "echo 2 > source/g; echo 2 > source/cache/f; mkdir -p source/new/below; echo 2 > source/new/below/f",
    );
    let arrived =
        || fs::read(pair.b.incoming().join("source/new/below/f")).ok().filter(|content| content == b"2\n");
    pair.a.until("the new directory arrives", arrived);
    fs::remove_file(canary).unwrap();
    assert!(!pair.b.incoming().join("source/cache").exists());
    pair.mirrors("cd source; mv a b; echo 3 > b/deep/f; rm -r new; ln -s b new; chmod 700 quiet", "source");
    let mut writer = Command::new("sh");
    writer.args(["-c", "while :; do echo line; sleep 0.02; done >> log"]).current_dir(&source);
    let writer = Process::spawn(&mut writer).unwrap();
    let has_grown = || fs::read(pair.b.incoming().join("source/log")).ok().filter(|log| log.len() > 10);
    pair.a.until("a file arrives while it is written", has_grown);
    drop(writer);
    process::signal(command.pid(), Signal::SIGINT);
    let finished = command.wait();
    assert_eq!(finished.code, 130, "{finished:?}");
}

#[test]
fn a_stored_watch_survives_restarts_and_never_mirrors_a_lost_source() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let mut disk = pair.disk("source");
    let create = "dwcp sync -a --delete --watch --detach source/ b:incoming/mirror";
    pair.mirrors(&format!("mkdir source/d; echo 1 > source/d/f; {create}"), "mirror");
    assert!(pair.must(create).starts_with("1\n"), "the same request is the same watch");
    for script in ["echo 2 > source/d/f", "mv source/d/f source/g"] {
        pair.until_watch("watching");
        pair.mirrors(script, "mirror");
    }
    let watch = pair.until_watch("watching");
    assert_eq!((&watch["full_comparisons"], &watch["last_error"]), (&1.into(), &Value::Null), "{watch}");
    let history: Value = serde_json::from_str(&pair.must("dwcp transfers --json")).unwrap();
    assert_eq!(history["transfers"].as_array().unwrap().len(), 2, "the full comparison and the last batch");

    disk.detach();
    pair.until_watch("suspended");
    [pair.a.control(), pair.a.dataplane()].into_iter().for_each(process::kill);
    pair.a.until("the new daemons refuse the empty mount point", || {
        let watch = pair.until_watch("suspended");
        (watch["transfers"] == 0 && watch["last_error"].as_str()?.contains("unmounted")).then_some(())
    });
    assert!(pair.must("dwcp watches; cat b/incoming/mirror/g").contains("suspended"));
    pair.must("echo 3 > disk/while-away");
    disk.attach();
    pair.mirrors("true", "mirror");

    pair.until_watch("watching");
    let receiver = pair.b.dataplane();
    process::signal(receiver, Signal::SIGSTOP);
    pair.must("echo 4 > source/g");
    pair.until_watch("sending");
    pair.must("rm source/while-away");
    process::kill(receiver);
    pair.mirrors("true", "mirror");

    pair.must("dwcp watches remove 1");
    pair.fails("dwcp sync -a --watch --detach missing/ b:incoming/", "No such file");
    pair.fails("dwcp sync -a --watch b:incoming/ source/", "needs a local source");
    pair.fails("dwcp sync -an --watch source/ b:incoming/", "--dry-run");
    pair.fails("dwcp sync -a --watch source/ source/copy", "inside the watched source");
}

#[test]
fn a_listed_path_is_not_read_through_a_link_that_replaced_its_directory() {
    let pair = Pair::start();
    pair.must("mkdir source outside; echo private > outside/f; echo 1 > source/g; ln -s ../outside source/d");
    let request = serde_json::json!({"direction": "send", "peer": "b", "destination": "incoming/",
        "sources": [pair.space.path().join("source/")],
        "sync": {"flags": ["ignore_missing", "no_implied_links"], "paths": [["d/f", "g"]]}});
    let client = dwcp_api::client::Client::new(
        dwcp_api::client::Endpoint::Unix(pair.a.socket()),
        std::time::Duration::from_secs(60),
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let request = serde_json::from_value(request).unwrap();
        client.wait_for(client.create_safeguarded_transfer(&request, None).await.unwrap().id).await.unwrap()
    });
    assert_eq!(pair.must("ls b/incoming"), "g\n");
}

#[test]
fn a_repeated_command_replaces_the_options_of_its_watch() {
    let pair = Pair::start();
    pair.mirrors(
        "mkdir source other; echo 1 > source/f; dwcp sync -a --watch --detach source/ b:incoming/m",
        "m",
    );
    pair.fails("dwcp sync -a --watch --detach source/ other/ b:incoming/m", "dwcp watches remove 1");
    pair.fails("dwcp sync -a --exclude=cache --watch source/ b:incoming/m", "add --detach");
    assert!(
        pair.must("dwcp sync -a --exclude=cache --watch --detach source/ b:incoming/m/").starts_with("1\n")
    );
    pair.mirrors("echo key > source/cache; echo 2 > source/g", "m");
    pair.mirrors("echo 3 > source/g", "m");
    assert_eq!(pair.must("ls b/incoming/m; dwcp watches | wc -l"), "f\ng\n2\n");
}

#[test]
fn resuming_fails_while_the_cause_of_a_suspension_lasts() {
    let pair = Pair::start();
    pair.must("mkdir one two; ln -s one current; dwcp sync -a --watch --detach $PWD/current/ b:incoming/m");
    pair.until_watch("watching");
    pair.must("ln -sfn two current");
    pair.until_watch("suspended");
    pair.fails("dwcp watches resume 1", "dwcp confirm");
    pair.must("ln -sfn one current; dwcp watches resume 1");
}
