//! End-to-end tests of the safeguards against data loss: pinned roots, `--max-delete`, `--backup-dir`, and paths that
//! the command and the dataplane see differently.
use std::fs;
use std::path::PathBuf;

use dwcp_testkit::mount::Mount;
use dwcp_testkit::process;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::appliance::pair::Pair;

/// A tmpfs that keeps its files while it is not attached to its mount point.
pub(crate) struct Disk {
    attached: Option<Mount>,
    point: PathBuf,
    store: Mount,
}

impl Pair {
    /// Attaches a new disk at this path below the test's directory.
    pub(crate) fn disk(&self, point: &str) -> Disk {
        Disk::new(self.space.path().join("disk"), self.space.path().join(point))
    }

    pub(crate) fn until_transfer(&self, what: &str, predicate: impl Fn(&Value) -> bool) {
        self.a.until(what, || self.a.transfer().filter(&predicate));
    }

    /// Starts a transfer that is too slow to finish during the test, and pauses it once it is running on both nodes.
    pub(crate) fn begin_and_pause(&self, command: &str) {
        self.must(&format!("{command} --delete --detach --bwlimit 64kbps"));
        self.until_transfer("it runs", |transfer| transfer["state"] == "running");
        self.must("dwcp pause 1");
        self.until_transfer("it is paused", |transfer| transfer["state"] == "paused");
        self.must("dwcp limit 1 off");
    }

    pub(crate) fn until_it_waits(&self) {
        self.until_transfer("it waits for its file system", |transfer| {
            assert!(transfer["finished_at"].is_null(), "{transfer}");
            transfer["error"].as_str().is_some_and(|error| error.contains("original file system"))
        });
    }
}

impl Disk {
    /// Mounts a new file system at `store`, and attaches it at `point`.
    pub(crate) fn new(store: PathBuf, point: PathBuf) -> Self {
        let mut disk = Self { attached: None, point, store: Mount::tmpfs(store, "") };
        disk.attach();
        disk
    }

    pub(crate) fn attach(&mut self) {
        self.attached = Some(Mount::bind(&self.store.path, self.point.clone()));
    }

    pub(crate) fn detach(&mut self) {
        self.attached = None;
    }
}

/// Mirrors `source` to `mirror`. Between two attempts, it unmounts `point` and kills the daemons of both nodes.
fn unmount_between_attempts(command: &str, source: &str, mirror: &str, point: &str) {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let mut disk = pair.disk(point);
    pair.must(&format!(
        "mkdir -p {source}/sub {mirror}/sub; echo kept > {source}/sub/kept; cp {source}/sub/kept {mirror}/sub; \
         echo stale > {mirror}/stale; head -c 4000000 /dev/urandom > {source}/sub/large"
    ));
    pair.begin_and_pause(command);
    disk.detach();
    for node in [&pair.a, &pair.b] {
        let before = [node.control(), node.dataplane()];
        before.into_iter().for_each(process::kill);
        node.until("it has restarted", || {
            (node.control() != before[0] && node.dataplane() != before[1] && node.is_ok("/ready"))
                .then_some(())
        });
    }
    pair.must("dwcp resume 1");
    pair.until_it_waits();
    assert_eq!(fs::read_dir(&disk.point).unwrap().count(), 0, "nothing is written to the mount point");
    disk.attach();
    pair.must(&format!("test -f {mirror}/sub/kept; dwcp transfers follow 1; diff -r {source} {mirror}"));
    let files = pair.space.path().join("a/state/jobs");
    pair.a.until("its pins are removed", || (fs::read_dir(&files).unwrap().count() == 0).then_some(()));
}

pub(crate) const SEND: &str = "dwcp send from/ b:incoming/m/";
pub(crate) const FETCH: &str = "dwcp fetch b:incoming/m/ to/";

#[test]
fn a_send_waits_for_its_source() {
    unmount_between_attempts(SEND, "from", "b/incoming/m", "from");
}

#[test]
fn a_send_waits_for_a_mount_inside_its_source() {
    unmount_between_attempts(SEND, "from", "b/incoming/m", "from/sub");
}

#[test]
fn a_send_waits_for_its_destination() {
    unmount_between_attempts(SEND, "from", "b/incoming/m", "b/incoming");
}

#[test]
fn a_fetch_waits_for_its_source() {
    unmount_between_attempts(FETCH, "b/incoming/m", "to", "b/incoming/m");
}

#[test]
fn a_fetch_waits_for_a_mount_inside_its_destination() {
    unmount_between_attempts(FETCH, "b/incoming/m", "to", "to/sub");
}

#[test]
fn a_transfer_that_waits_for_its_source_can_be_cancelled() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let mut disk = pair.disk("from");
    pair.must("head -c 4000000 /dev/urandom > from/large; mkdir b/incoming/m; echo old > b/incoming/m/old");
    pair.begin_and_pause(SEND);
    disk.detach();
    pair.must("dwcp resume 1");
    pair.until_it_waits();
    pair.must("dwcp transfers cancel 1");
    pair.until_transfer("it is cancelled", |transfer| transfer["state"] == "cancelled");
    pair.must("test -f b/incoming/m/old");
}

#[test]
fn an_excluded_mount_may_vanish() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let mut disk = pair.disk("from/cache/sub");
    pair.must("head -c 4000000 /dev/urandom > from/large");
    pair.begin_and_pause("dwcp send --exclude /from/cache/ from b:incoming/");
    disk.detach();
    pair.must("dwcp resume 1; timeout 60 dwcp transfers follow 1; cmp from/large b/incoming/from/large");
}

#[test]
fn a_source_is_pinned_when_its_transfer_is_accepted_without_a_dataplane() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let mut disk = pair.disk("from");
    pair.must("echo kept > from/kept; mkdir b/incoming/m; cp from/kept b/incoming/m");
    // A stopped supervisor starts no new dataplane.
    let dataplane = pair.a.dataplane();
    process::signal(pair.a.supervisor(), Signal::SIGSTOP);
    process::kill(dataplane);
    let accepted = pair.run(&format!("{SEND} --delete --detach"));
    disk.detach();
    process::signal(pair.a.supervisor(), Signal::SIGCONT);
    assert_eq!(accepted.0, 0, "{}", accepted.1);
    pair.until_it_waits();
    pair.must("test -f b/incoming/m/kept");
    disk.attach();
    pair.must("dwcp transfers follow 1; diff -r from b/incoming/m");
}

#[test]
fn limits_and_backups_apply_to_send_and_fetch() {
    let pair = Pair::start();
    for (command, source, mirror) in [(SEND, "from", "b/incoming/m"), (FETCH, "b/incoming/m", "to")] {
        pair.must(&format!(
            "rm -rf {source}; mkdir -p {source} {mirror}; echo new > {source}/f; \
             for name in f g h; do echo old > {mirror}/$name; done"
        ));
        pair.fails(&format!("{command} -n --delete --max-delete 1"), "2 entries");
        let command = format!("{command} -avh --delete -b --backup-dir ../old");
        pair.fails(&format!("{command} --max-delete 1"), "--max-delete=1");
        pair.must(&format!("test -f {mirror}/g -a -f {mirror}/h; {command} --max-delete 2"));
        assert_eq!(pair.must(&format!("cd {mirror}; cat * ../old/*")), "new\nold\nold\nold\n");
    }
    pair.must(
        "echo newer > f; dwcp send f b:incoming/m/f --backup-dir .old; grep -x new b/incoming/m/.old/f",
    );
    assert_eq!(pair.a.transfer().unwrap()["safeguards"]["backup_dir"], ".old");
    pair.fails("mkdir empty; dwcp send -nv --delete --max-delete 0 empty/ b:incoming/m/", "deleted  f");
    assert!(pair.must("dwcp transfers show 3").contains("max delete 2, backup dir ../old"));
}

#[test]
fn a_backup_directory_stays_in_its_export_and_apart_from_the_destination() {
    let pair = Pair::start();
    pair.must("mkdir from outside b/incoming/m; echo new > from/f; echo old > b/incoming/m/f");
    pair.must("ln -s \"$PWD/outside\" b/incoming/link");
    for outside in ["../../old", "\"$PWD/outside\"", "../link/old"] {
        pair.fails(&format!("{SEND} --backup-dir {outside}"), "export");
    }
    for around in [".", ".."] {
        pair.fails(&format!("{SEND} --backup-dir {around}"), "it is the destination or contains it");
    }
    pair.fails(&format!("{SEND} --max-delete 1"), "--delete");
    pair.fails("dwcp send - b:incoming/m/f --backup-dir old < from/f", "stream");
    assert_eq!(pair.must("cat b/incoming/m/f; ls outside"), "old\n");
    pair.must(&format!("{SEND} --backup-dir \"$PWD/b/incoming/old\"; grep -x old b/incoming/old/f"));
}

#[test]
fn a_path_that_the_dataplane_sees_differently_is_refused() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    pair.must("mkdir tmp; echo theirs > tmp/f; echo x > b/incoming/f");
    let apart = |command: &str| {
        format!("unshare --mount sh -c 'mount -t tmpfs own tmp; mkdir tmp/sub; echo ours > tmp/f; {command}'")
    };
    for command in ["fetch b:incoming/f tmp/g", "fetch b:incoming/f tmp/sub/new/", "send tmp/f b:incoming/"] {
        pair.fails(&apart(&format!("dwcp {command}")), "does not see the same");
    }
    assert!(pair.a.transfer().is_none() && !pair.space.path().join("tmp/g").exists());
    assert!(pair.must(&apart("dwcp exports add tmp $PWD/tmp")).contains("does not see the same"));
    pair.fails(&apart("dwcp doctor"), "does not see the same");
    pair.must(&apart("dwcp fetch b:incoming/f shared"));
}
