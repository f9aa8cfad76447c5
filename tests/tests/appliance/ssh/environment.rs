//! Temporary nodes on an overloaded host, and with ssh settings that do not suit them.
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::local::Host;
use super::rig::{Rig, processes_with, until};
use super::{errors_of, fill};
use crate::assert_same;

fn await_partial_file(directory: &Path) {
    let is_partial = |entry: fs::DirEntry| entry.file_name().as_bytes().ends_with(b".part");
    until("data arrives", || fs::read_dir(directory).into_iter().flatten().flatten().any(is_partial));
}

#[test]
fn a_run_survives_dataplanes_that_get_no_cpu_time() {
    let host = Host::new();
    fill(&host.path().join("source"), 4 << 20);
    let mut command = host.command("dwcp sync -a --bwlimit=1000 source/ copy");
    let running = command.stderr(Stdio::piped()).spawn().unwrap();
    await_partial_file(&host.path().join("copy"));
    let mut dataplanes = processes_with("HOME", host.path());
    dataplanes.retain(|(_, line)| line.contains("dwcp-dataplane\0"));
    assert_eq!(dataplanes.len(), 2);
    dataplanes.iter().for_each(|(pid, _)| kill(Pid::from_raw(*pid), Signal::SIGSTOP).unwrap());
    // A configured node kills its dataplane within this time.
    std::thread::sleep(Duration::from_secs(12));
    dataplanes.iter().for_each(|(pid, _)| kill(Pid::from_raw(*pid), Signal::SIGCONT).unwrap());
    let output = running.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_same(&host.path().join("source"), &host.path().join("copy"));
}

#[test]
fn ssh_neither_becomes_a_master_nor_allocates_a_terminal() {
    let Some(rig) = Rig::new() else { return };
    fill(&rig.path("local/source"), 4 << 20);
    let master = rig.path("master");
    let usual = fs::read_to_string(rig.path("ssh_config")).unwrap();
    let unsuitable =
        format!("{usual}RequestTTY force\nControlMaster auto\nControlPath {}\n", master.display());
    fs::write(rig.path("ssh_config"), unsuitable).unwrap();
    let mut running = rig.spawn(&["-a", "--bwlimit=100", "source/", "far:copy"]);
    await_partial_file(&rig.path("home/copy"));
    let is_master = master.exists();
    running.kill().unwrap();
    running.wait().unwrap();
    assert!(!is_master);

    // The command cannot adapt an ssh that runs behind another program.
    let wrapped = format!("env ssh -F {}", rig.path("ssh_config").display());
    let errors = errors_of(rig.spawn(&["-e", &wrapped, "-a", "source/", "far:copy"]));
    assert!(errors.contains("has allocated a terminal") && errors.contains("ssh -T"), "{errors}");
    rig.await_nothing_left();
}
