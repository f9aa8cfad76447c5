//! Tests that a watch converges, or says why it cannot, if its destination changes or if events do not tell everything.
use std::fs;

use dwcp_testkit::{Running, process};

use crate::appliance::pair::Pair;

#[test]
fn a_stored_watch_never_writes_to_a_bare_mount_point_or_into_another_directory() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let mut disk = pair.disk("b/incoming/usb");
    let create = "dwcp sync -a --delete --watch --detach source/ b:incoming/usb/mirror";
    pair.mirrors(&format!("mkdir source; echo 1 > source/f; {create}"), "usb/mirror");
    pair.until_watch("watching");

    disk.detach();
    // Both nodes must remember the disk.
    [pair.a.control(), pair.b.dataplane()].into_iter().for_each(process::kill);
    pair.must("cp -p source/f old; echo 2 > source/f; touch -r old source/f");
    pair.until_suspended_because("its file system was unmounted");
    assert_eq!(pair.must("ls -A b/incoming/usb"), "");
    disk.attach();
    pair.mirrors("true", "usb/mirror");

    pair.until_watch("watching");
    pair.must(
        "mv disk/mirror disk/aside; mkdir disk/mirror; echo 1 > disk/mirror/precious; echo 3 > source/f",
    );
    pair.until_suspended_because("replaced by another directory");
    assert_eq!(pair.must("ls -A disk/mirror"), "precious\n");
    pair.mirrors(&format!("dwcp watches remove 1; {create}"), "usb/mirror");
}

#[test]
fn a_foreground_watch_rebuilds_a_removed_destination_with_its_mode() {
    let pair = Pair::start();
    pair.must("mkdir -m 700 source; echo 1 > source/f");
    let _command = pair.watch_in_foreground(&[]);
    pair.mirrors("rm -r b/incoming/mirror; echo 2 > source/g", "mirror");
    assert_eq!(pair.must("stat -c %a b/incoming/mirror"), "700\n");
}

#[test]
fn the_periodic_comparison_repairs_what_no_event_reports() {
    let pair = Pair::start();
    pair.must("mkdir source; echo 1 > source/f; echo 1 > source/g; cp -p source/g old; ln source/g link");
    let _command = pair.watch_in_foreground(&["--rescan-interval=1s"]);
    fs::remove_file(pair.b.incoming().join("mirror/f")).unwrap();
    pair.mirrors("echo 2 > link; touch -r old link", "mirror");
    pair.fails("dwcp sync -a --watch --rescan-interval=0 source/ b:incoming/", "`off` disables");
}

impl Pair {
    fn watch_in_foreground(&self, options: &[&str]) -> Running {
        let source = self.space.path().join("source/");
        let arguments = ["sync", "-a", "--watch", source.to_str().unwrap(), "b:incoming/mirror"];
        let command = self.a.spawn(&[&arguments, options].concat());
        self.a.until("it watches", || command.output().contains("watching for changes"));
        command
    }

    fn until_suspended_because(&self, words: &str) {
        self.a.until(words, || {
            self.until_watch("suspended")["last_error"].as_str()?.contains(words).then_some(())
        });
    }
}
