//! Temporary nodes with ssh settings that do not suit them.
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dwcp_testkit::until;

use super::rig::Rig;
use super::{errors_of, fill};

pub(super) fn await_partial_file(directory: &Path) {
    let is_partial = |entry: fs::DirEntry| entry.file_name().as_bytes().ends_with(b".part");
    until("data arrives", || fs::read_dir(directory).into_iter().flatten().flatten().any(is_partial));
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
    until("all processes have ended", || rig.processes().is_empty());

    // The command cannot adapt an ssh that runs behind another program.
    let wrapped = format!("env ssh -F {}", rig.path("ssh_config").display());
    // The second far end only waits for the request, and then ends without a message, as after a ^C in that request.
    for program in [None, Some("--dwcp-path=stty -icanon; head -c 50 >/dev/null; exit 255;")] {
        let arguments =
            Vec::from_iter(["-e", &wrapped, "-a", "source/", "far:copy"].into_iter().chain(program));
        let errors = errors_of(rig.spawn(&arguments));
        assert!(errors.contains("has allocated a terminal") && errors.contains("ssh -T"), "{errors}");
    }
    rig.await_nothing_left();
}
