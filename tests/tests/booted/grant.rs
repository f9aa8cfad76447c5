//! `dwcp grant`: the hardened service backs up a home and a private directory, and restores them with their owners.
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use crate::booted::DATAPLANE;
use crate::booted::far::RemoteNode;
use crate::booted::system::{capabilities, dwcp, main_pid, run, show};

/// The name has characters that are special in unit files.
const HOME: &str = "/home/a %h:\"b";
const DATABASE: &str = "/var/lib/private-data";

pub(crate) fn backup_and_restore() {
    let script = "for top; do mkdir -p -m 700 \"$top\"; echo text > \"$top/file\"; chmod 600 \"$top/file\"; \
                  chown -R 1234:1234 \"$top\"; done";
    run("sh", &["-c", script, "sh", HOME, "/home/other", DATABASE]);
    let hardened = capabilities(main_pid(DATAPLANE));
    let (home, database) = (format!("{HOME}/"), format!("{DATABASE}/"));
    assert_refused(&["send", &home, "far:incoming/home/"]);
    assert_refused(&["send", &database, "far:incoming/database/"]);

    grant(&[HOME, DATABASE]);
    dwcp(&["send", "-a", &home, "far:incoming/home/"]);
    dwcp(&["send", &database, "far:incoming/database/"]);
    assert_eq!([RemoteNode::received("home/file"), RemoteNode::received("database/file")], [b"text\n"; 2]);
    assert_refused(&["send", "/home/other/file", "far:incoming/"]);
    assert_refused(&["fetch", "far:incoming/database/file", &format!("{HOME}/copy")]);
    assert_refused(&["fetch", "far:incoming/home/", "/var/lib/restored/"]);
    let shadow = format!("/proc/{}/root/etc/shadow", main_pid(DATAPLANE));
    assert_eq!(fs::read(shadow).unwrap_or_default(), b"");

    grant(&["--write", "--owners", "/var/lib/restored"]);
    dwcp(&["fetch", "-a", "far:incoming/home/", "/var/lib/restored/"]);
    let restored = fs::metadata("/var/lib/restored/file").unwrap();
    assert_eq!((restored.uid(), restored.gid(), restored.mode() & 0o777), (1234, 1234, 0o600));

    grant(&["--revoke", "--owners", HOME, DATABASE, "/var/lib/restored"]);
    assert_eq!(capabilities(main_pid(DATAPLANE)), hardened);
}

/// The major number 240 is reserved for local use, and the test never opens the devices.
pub(crate) fn keeps_the_name_of_a_volume() {
    let volume = "/dev/vg-test/snap";
    fs::create_dir("/dev/vg-test").unwrap();
    for minor in ["1", "2"] {
        let device = format!("/dev/dm-test{minor}");
        run("mknod", &[&device, "b", "240", minor]);
        run("ln", &["-sfn", &device, volume]);
        let before = main_pid(DATAPLANE);
        grant(&[volume]);
        assert_ne!(main_pid(DATAPLANE), before, "systemd must resolve the name again");
        let allowed = show(DATAPLANE, "DeviceAllow");
        assert!(allowed.contains(volume) && !allowed.contains("dm-test"), "{allowed}");
        fs::remove_file(device).unwrap();
    }
    grant(&["--revoke", volume]);
    assert!(!show(DATAPLANE, "DeviceAllow").contains(volume));
}

fn grant(arguments: &[&str]) {
    println!("{}", dwcp(&[&["grant"], arguments].concat()));
    dwcp(&["wait", "ready", "--timeout", "60s"]);
}

/// The transfer fails, and the message names the command that would allow it.
fn assert_refused(arguments: &[&str]) {
    let output = Command::new("/usr/bin/dwcp").args(arguments).output().unwrap();
    let text =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    assert!(!output.status.success() && text.contains("dwcp grant"), "{arguments:?}: {text}");
}
