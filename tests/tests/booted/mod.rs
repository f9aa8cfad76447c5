//! Installs the Debian package on a booted system, runs it under systemd, and upgrades and purges it. The test changes
//! the system, so it is skipped unless `DWCP_TEST_PACKAGE` names a package. `cargo xtask test` runs it as root on a
//! disposable system with systemd as PID 1, in namespaces or in a virtual machine.
mod far;
mod grant;
mod hook;
mod stop;
mod system;
mod upgrade;
mod validation;

use std::{
    fs,
    net::TcpStream,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    process::Command,
};

use far::RemoteNode;
use system::{WAIT, capabilities, dpkg, dwcp, main_pid, owner, run, show, signal};

use dwcp_testkit::data::random_bytes;

const DAEMONS: [&str; 2] = [CONTROL, DATAPLANE];
const CONTROL: &str = "dwcp-manager.service";
const DATAPLANE: &str = "dwcp-dataplane.service";
const PROGRAM: &str = "/usr/libexec/dwcp/dwcp-dataplane";
const PINS: &str = "/sys/fs/bpf/dwcp";
/// Includes a class rate limit, which stays pinned in the kernel while the dataplane is down.
const CONFIGURATION: &str = "\
peer: {listen: \"127.0.0.1:6000\"}
consensus: {listen: \"127.0.0.1:6001\"}
dataplane: {workers: 1, buffer_memory: 16MiB}
classes: {bulk: {flow_rate: 100Mbps}}
";

#[test]
fn the_package_is_installed_run_upgraded_and_purged() {
    let Some(package) = std::env::var_os("DWCP_TEST_PACKAGE") else {
        println!("skipped: it wants a system of its own; `cargo xtask test --full` boots one");
        return;
    };
    let package = package.to_str().unwrap();
    let before = system::leftovers();
    step("install");
    dpkg(&["--install", package]);
    assert_installed();
    fs::write("/etc/dwcp/config.yaml", CONFIGURATION).unwrap();
    step("start");
    run("systemctl", &["start", "dwcp.service"]);
    assert_ready();
    assert_privileges();
    step("validate");
    validation::reaches_go();
    step("reload");
    reloads();
    step("restart a disabled node");
    restarts_while_disabled();
    step("kill control");
    survives(CONTROL, DATAPLANE);
    step("kill the dataplane");
    survives(DATAPLANE, CONTROL);
    step("restart control");
    let dataplane = main_pid(DATAPLANE);
    run("systemctl", &["restart", "dwcp-manager.service"]);
    assert_eq!(main_pid(DATAPLANE), dataplane);
    step("watchdog");
    watchdog();
    step("a dataplane that fails again and again");
    restarts_after_repeated_failures();
    step("upgrade in mid-transfer");
    let far = upgrade_in_mid_transfer(package);
    step("another dataplane");
    upgrade::in_mid_transfer(package);
    step("grant");
    grant::backup_and_restore();
    grant::keeps_the_name_of_a_volume();
    step("a hook reloads a service");
    hook::reloads_a_service(&far);
    hook::revives_a_service(&far);
    step("restart during a stream");
    stop::waits_for_a_stream();
    drop(far);
    step("stop");
    let pids = DAEMONS.map(main_pid);
    run("systemctl", &["stop", "dwcp.service"]);
    for (unit, pid) in DAEMONS.into_iter().zip(pids) {
        assert_eq!(show(unit, "ActiveState"), "inactive", "{unit}: stop returned too early");
        assert!(!Path::new(&format!("/proc/{pid}")).exists(), "{unit}");
    }
    assert!(TcpStream::connect("127.0.0.1:6000").is_err(), "a stopped node still has a listening socket");
    step("upgrade from a version with its state elsewhere");
    state_is_found(package);
    step("purge");
    let files = dpkg(&["--listfiles", "dwcp"]);
    dpkg(&["--purge", "dwcp"]);
    assert_purged(&files, &before);
}

/// Prints the uptime at each step, because the emulated machine is slow.
fn step(name: &str) {
    let uptime = fs::read_to_string("/proc/uptime").unwrap();
    println!("{} s: {name}", uptime.split(' ').next().unwrap());
}

fn assert_installed() {
    let configuration = fs::metadata("/etc/dwcp/config.yaml").unwrap();
    assert_eq!(configuration.permissions().mode() & 0o777, 0o640);
    assert_eq!(owner("/etc/dwcp/config.yaml"), "root:dwcp");
    assert_eq!(owner("/etc/dwcp/certs"), "root:dwcp");
    assert_eq!(owner("/var/lib/dwcp"), "dwcp:dwcp");
    assert_eq!(owner(PINS), "dwcp:dwcp");
    assert!(dpkg(&["--status", "dwcp"]).contains("\n /etc/dwcp/config.yaml "));
    for file in [
        "/usr/share/bash-completion/completions/dwcp",
        "/usr/share/zsh/vendor-completions/_dwcp",
        "/usr/share/fish/vendor_completions.d/dwcp.fish",
        "/usr/share/man/man1/dwcp.1",
        "/usr/lib/modules-load.d/dwcp.conf",
        "/usr/lib/sysusers.d/dwcp.conf",
        "/usr/lib/tmpfiles.d/dwcp.conf",
    ] {
        assert!(fs::metadata(file).is_ok_and(|file| file.size() > 0), "{file}");
    }
    assert_eq!(show("dwcp.service", "ActiveState"), "inactive", "installing starts nothing");
}

fn assert_ready() {
    for unit in DAEMONS.into_iter().chain(["dwcp.service"]) {
        assert_eq!(show(unit, "ActiveState"), "active", "{unit}");
    }
    // The node must be ready as soon as `start` returns. The host may have starved a worker of CPU since then, but that
    // must be the only reason, and the worker must recover.
    WAIT.until("the node is ready", || {
        let response = system::ready();
        let (_, body) = response.split_once("\r\n\r\n").expect(&response);
        let body: serde_json::Value = serde_json::from_str(body).expect(&response);
        for reason in body["reasons"].as_array().into_iter().flatten() {
            assert!(reason.to_string().contains("has been unresponsive"), "{response}");
        }
        body["ready"] == true
    });
}

/// The dataplane loads eBPF as an unprivileged user with four capabilities, and control has none.
fn assert_privileges() {
    assert_eq!(capabilities(main_pid(CONTROL)), ("dwcp".to_owned(), 0));
    // CAP_NET_ADMIN 12, CAP_IPC_LOCK 14, CAP_PERFMON 38, CAP_BPF 39 (include/uapi/linux/capability.h).
    let four = 1 << 12 | 1 << 14 | 1 << 38 | 1 << 39;
    assert_eq!(capabilities(main_pid(DATAPLANE)), ("dwcp".to_owned(), four));
    if !Path::new("/usr/libexec/dwcp/dwcp-ebpf.o").exists() {
        println!("skipped: kernel programs: the package was built without them");
        return;
    }
    WAIT.until("the rate is in the kernel", || system::pins(PINS) > 0);
    let output = dwcp(&["debug", "ebpf"]);
    println!("{output}");
    assert!(!output.to_lowercase().contains("permission"), "{output}");
}

/// Reloading any of the units applies the file and restarts nothing. If the file is invalid, the reload fails and the
/// node keeps running.
fn reloads() {
    let pids = DAEMONS.map(main_pid);
    for (index, unit) in ["dwcp.service", CONTROL, DATAPLANE].into_iter().enumerate() {
        let name = format!("reloaded-{index}");
        let export = format!("exports: [{{name: {name}, path: /srv, access: read}}]\n");
        fs::write("/etc/dwcp/config.yaml", format!("{CONFIGURATION}{export}")).unwrap();
        run("systemctl", &["reload", unit]);
        assert!(dwcp(&["exports"]).contains(&name), "{unit}");
    }
    fs::write("/etc/dwcp/config.yaml", "no_such_key: 1\n").unwrap();
    assert!(!Command::new("systemctl").args(["reload", "dwcp.service"]).status().unwrap().success());
    fs::write("/etc/dwcp/config.yaml", CONFIGURATION).unwrap();
    signal(main_pid(DATAPLANE), "HUP");
    WAIT.until("the dataplane has ignored SIGHUP", || {
        system::journal(&["--unit", DATAPLANE]).contains("SIGHUP ignored")
    });
    run("systemctl", &["reload", "dwcp.service"]);
    assert_eq!(DAEMONS.map(main_pid), pids);
    assert_eq!(show("dwcp.service", "ActiveState"), "active");
}

/// Disabling a node in its file and restarting it is the quickest way to stop its transfers.
fn restarts_while_disabled() {
    for setting in ["enabled: false\n", ""] {
        fs::write("/etc/dwcp/config.yaml", format!("{CONFIGURATION}{setting}")).unwrap();
        run("systemctl", &["restart", "dwcp.service"]);
        run("systemctl", &["reload", "dwcp.service"]);
    }
    assert_ready();
    WAIT.until("the rate is in the kernel again", || {
        system::pins(PINS) > 0 || !Path::new("/usr/libexec/dwcp/dwcp-ebpf.o").exists()
    });
}

/// Kills one daemon, and checks that it restarts and the other is not affected.
fn survives(killed: &str, other: &str) {
    let (before, stays) = (main_pid(killed), main_pid(other));
    let pins = system::pins(PINS);
    signal(before, "KILL");
    WAIT.until("it is gone", || !Path::new(&format!("/proc/{before}")).exists());
    // systemd or the running dataplane holds the listening socket, so a new connection waits in its queue.
    let waits = TcpStream::connect("127.0.0.1:6000");
    assert!(waits.is_ok(), "{killed}: {waits:?}");
    assert_eq!(system::pins(PINS), pins, "{killed}: the kernel keeps the policy");
    WAIT.until("it is back", || ![0, before].contains(&main_pid(killed)));
    dwcp(&["wait", "ready", "--timeout", "60s"]);
    assert_eq!(main_pid(other), stays, "{other} was touched");
    assert_eq!(show("dwcp.service", "ActiveState"), "active");
}

/// systemd's watchdog kills an unresponsive dataplane, even while control is stopped.
fn watchdog() {
    run("systemctl", &["stop", CONTROL]);
    let before = main_pid(DATAPLANE);
    signal(before, "STOP");
    WAIT.until("it was ended", || {
        show(DATAPLANE, "Result") == "watchdog" || ![0, before].contains(&main_pid(DATAPLANE))
    });
    // In this machine, systemd logs to the kernel's log, whose entries have no unit.
    let log = system::journal(&[]);
    assert!(log.contains(&format!("{DATAPLANE}: Watchdog timeout")), "{log}");
    run("systemctl", &["start", CONTROL]);
    dwcp(&["wait", "ready", "--timeout", "60s"]);
}

/// systemd keeps restarting the dataplane, however often it fails.
fn restarts_after_repeated_failures() {
    let (before, aside) = (main_pid(DATAPLANE), format!("{PROGRAM}.aside"));
    fs::rename(PROGRAM, &aside).unwrap();
    signal(before, "KILL");
    let restarts = || show(DATAPLANE, "NRestarts").parse::<u32>().unwrap();
    let first = restarts();
    WAIT.until("it has failed a dozen times", || restarts() >= first + 12);
    fs::rename(&aside, PROGRAM).unwrap();
    WAIT.until("it is back", || ![0, before].contains(&main_pid(DATAPLANE)));
    dwcp(&["wait", "ready", "--timeout", "60s"]);
}

/// dpkg treats a reinstallation like an upgrade. The dataplane binary is unchanged, so only control restarts and the
/// lanes stay open. Returns the peer.
fn upgrade_in_mid_transfer(package: &str) -> RemoteNode {
    let (far, peer) = RemoteNode::start();
    fs::write("/etc/dwcp/config.yaml", format!("{CONFIGURATION}{peer}")).unwrap();
    dwcp(&["config", "reload"]);
    let content = random_bytes(8 << 20, 1);
    fs::write("/srv/content", &content).unwrap();
    // At this rate the transfer takes a minute.
    let id = dwcp(&["send", "--detach", "--bwlimit", "1Mbps", "/srv/content", "far:incoming/"]);
    let transfer = || -> serde_json::Value {
        serde_json::from_str(&dwcp(&["--json", "transfers", "show", id.trim()])).unwrap()
    };
    WAIT.until("bytes move", || transfer()["counts"]["bytes_done"].as_u64() > Some(0));
    // Extend it to two minutes, so that it outlasts the upgrade on a busy host.
    dwcp(&["limit", id.trim(), "500kbps"]);
    let [control, dataplane] = DAEMONS.map(main_pid);
    dpkg(&["--install", package]);
    dwcp(&["wait", "ready", "--timeout", "60s"]);
    assert!(![0, control].contains(&main_pid(CONTROL)), "control still runs the old version");
    assert_eq!(main_pid(DATAPLANE), dataplane, "the dataplane was restarted needlessly");
    WAIT.until("it goes on", || transfer()["state"] == "running");
    dwcp(&["limit", id.trim(), "off"]);
    WAIT.until("it has arrived", || transfer()["state"] == "done");
    assert_eq!(transfer()["attempt"], 1);
    assert!(RemoteNode::received("content") == content);
    far
}

/// Older packages kept the state in the parent directory.
fn state_is_found(package: &str) {
    let identity = fs::read("/var/lib/dwcp/state/identity.pem").unwrap();
    run("sh", &["-c", "mv /var/lib/dwcp/state/* /var/lib/dwcp && rmdir /var/lib/dwcp/state"]);
    dpkg(&["--install", package]);
    assert_eq!(fs::read("/var/lib/dwcp/state/identity.pem").unwrap(), identity);
}

/// How many times a dataplane has inherited the listening socket from its predecessor.
fn socket_handovers() -> usize {
    system::journal(&["--unit", DATAPLANE]).matches("inherited from the previous process").count()
}

fn assert_purged(files: &str, before: &[String]) {
    // Directories that are shared with other packages stay.
    let left = files.lines().filter(|path| !Path::new(path).is_dir() && Path::new(path).exists());
    assert_eq!(left.collect::<Vec<_>>(), Vec::<&str>::new());
    assert_eq!(system::leftovers(), before);
    WAIT.until("systemd has forgotten the units", || show("dwcp.service", "LoadState") == "not-found");
}
