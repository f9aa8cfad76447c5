//! `dwcp upgrade` and `dwcp rollback` while a transfer runs: a good package, the way back, and a package that fails.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use crate::booted::far::RemoteNode;
use crate::booted::system::{DATABASE, WAIT, dwcp, main_pid, run};
use crate::booted::{DAEMONS, DATAPLANE, PROGRAM, step};

pub(crate) fn in_mid_transfer(package: &str) {
    // A trailing byte distinguishes the installed dataplane from the package's.
    let packaged = size();
    run("sh", &["-c", "cp -p \"$0\" \"$0.old\" && echo >> \"$0.old\" && mv \"$0.old\" \"$0\"", PROGRAM]);
    run("systemctl", &["restart", DATAPLANE]);
    dwcp(&["wait", "ready", "--timeout", "60s"]);
    let configuration = fs::read_to_string("/etc/dwcp/config.yaml").unwrap();
    let send = |name: &str| {
        let (source, target) = (format!("/srv/{name}"), format!("far:incoming/{name}"));
        run("sh", &["-c", "head -c 8M /dev/urandom > \"$0\"", &source]);
        dwcp(&["send", "--detach", "--bwlimit", "64kbps", &source, &target]).trim().to_owned()
    };
    let before = send("before");
    WAIT.until("it runs", || transfer(&before)["state"] == "running");

    step("upgrades that dpkg does not begin");
    a_busy_or_refusing_dpkg_changes_nothing(package);

    step("upgrade");
    let (pids, handovers) = (DAEMONS.map(main_pid), crate::booted::socket_handovers());
    assert_success(&command(&["upgrade", package]));
    assert_eq!(size(), packaged);
    for (unit, pid) in DAEMONS.into_iter().zip(pids) {
        assert!(![0, pid].contains(&main_pid(unit)), "{unit} still runs the old version");
    }
    assert_eq!(crate::booted::socket_handovers(), handovers + 1);
    let after = send("after");

    step("rollback");
    assert_success(&command(&["rollback"]));
    assert_eq!(size(), packaged + 1);
    assert_eq!(command(&["rollback"]).status.code(), Some(5), "there is nothing more to return to");

    step("upgrade to a version that fails");
    let failed = command(&["upgrade", &failing_package()]);
    let errors = String::from_utf8_lossy(&failed.stderr);
    assert!(failed.status.code() == Some(1) && errors.contains("runs again"), "{errors}");
    assert!(errors.contains("restoring the backup"), "{errors}");
    assert_eq!(size(), packaged + 1);
    assert_eq!(fs::read_to_string("/etc/dwcp/config.yaml").unwrap(), configuration);

    for (id, name) in [(before, "before"), (after, "after")] {
        assert_eq!(transfer(&id)["state"], "paused", "a restore starts nothing");
        dwcp(&["limit", &id, "off"]);
        dwcp(&["transfers", "resume", &id]);
        WAIT.until("it has arrived", || transfer(&id)["state"] == "done");
        assert!(RemoteNode::received(name) == fs::read(format!("/srv/{name}")).unwrap());
    }
}

fn a_busy_or_refusing_dpkg_changes_nothing(package: &str) {
    let pids = DAEMONS.map(main_pid);
    let lock = fs::File::create(format!("{DATABASE}/lock-frontend")).unwrap();
    let whole_file = libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    fcntl(&lock, FcntlArg::F_SETLK(&whole_file)).unwrap();
    let busy = command_within("3s", &["upgrade", package]);
    assert_eq!(busy.status.code(), Some(4), "{busy:?}");
    drop(lock);

    let refused = command(&["upgrade", &refusing_package()]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("nothing was installed"), "{refused:?}");
    assert_eq!(DAEMONS.map(main_pid), pids);
}

fn size() -> u64 {
    fs::metadata(PROGRAM).unwrap().len()
}

fn transfer(id: &str) -> serde_json::Value {
    serde_json::from_str(&dwcp(&["--json", "transfers", "show", id])).unwrap()
}

fn command(arguments: &[&str]) -> Output {
    command_within("240s", arguments)
}

/// Runs `dwcp` with the test's dpkg database, and with the `PATH` that a plain `su` leaves, which dpkg rejects.
fn command_within(timeout: &str, arguments: &[&str]) -> Output {
    let mut dwcp = Command::new("/usr/bin/dwcp");
    dwcp.env("DPKG_ADMINDIR", DATABASE).env("DPKG_FORCE", "depends,unsafe-io").env("PATH", "/usr/bin:/bin");
    dwcp.args(["--timeout", timeout]).args(arguments).output().unwrap()
}

fn assert_success(output: &Output) {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A later version whose `preinst` fails, so that dpkg unpacks nothing.
fn refusing_package() -> String {
    let root = Path::new("/run/refusing");
    write_program(&root.join("DEBIAN/preinst"), "#!/bin/sh\nexit 1\n");
    // `dwcp upgrade` itself refuses a package that lacks a program, and dpkg would not be called.
    for program in ["usr/bin/dwcp", "usr/libexec/dwcp/dwcp-control", "usr/libexec/dwcp/dwcp-dataplane"] {
        write_program(&root.join(program), "#!/bin/sh\nexit 1\n");
    }
    build_package(root)
}

/// A later version whose programs exit at once. Its control first marks the database as having schema 99.
fn failing_package() -> String {
    let root = Path::new("/run/failing");
    let write = |name: &str, text: &str| write_program(&root.join(name), text);
    let migrate = "cd /var/lib/dwcp/state; rm -f control.db-wal; \
                   printf '\\0\\0\\0c' | dd of=control.db bs=1 seek=60 conv=notrunc";
    write("usr/libexec/dwcp/dwcp-control", &format!("#!/bin/sh\n{migrate}\nexit 1\n"));
    write("usr/libexec/dwcp/dwcp-dataplane", "#!/bin/sh\nexit 1\n");
    write("usr/bin/dwcp", "#!/bin/sh\nexit 1\n");
    write("DEBIAN/postinst", &fs::read_to_string(format!("{DATABASE}/info/dwcp.postinst")).unwrap());
    let kept = "/usr/lib/systemd/system/dwcp* /usr/lib/sysusers.d/dwcp.conf /usr/lib/tmpfiles.d/dwcp.conf";
    run("sh", &["-c", &format!("cp --parents {kept} /run/failing")]);
    build_package(root)
}

fn build_package(root: &Path) -> String {
    let architecture = run("dpkg", &["--print-architecture"]);
    let fields = "Package: dwcp\nVersion: 99\nMaintainer: a <a@localhost>\nDescription: fails";
    write_program(&root.join("DEBIAN/control"), &format!("{fields}\nArchitecture: {architecture}"));
    let package = format!("{}.deb", root.display());
    run("dpkg-deb", &["-Znone", "--build", root.to_str().unwrap(), &package]);
    package
}

fn write_program(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}
