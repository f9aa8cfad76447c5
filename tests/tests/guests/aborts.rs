//! Ends a migration while one of the guest's writes is on its way to the destination.
use std::process::Stdio;
use std::time::Duration;

use dwcp_testkit::guests::{Confinement, Guest};
use dwcp_testkit::{Process, Wait};
use dwcp_wan::BlackHole;

use super::{BERLIN, PARIS, Sites, runs_long_tests};

/// QEMU frees the bitmap of a cancelled mirror before such a write has ended. The bitmap of a large disk has its own
/// mapping, so the late access kills QEMU every time.
#[test]
fn a_guest_with_a_large_disk_survives_the_end_of_its_mirror_and_is_booted_after_a_crash() {
    let start = || Sites::start_with("rate=400mbit,delay=60ms", [Confinement::User; 2]);
    let Some(sites) = runs_long_tests().then(start).flatten() else { return };
    let mut guest = Guest::small("web", &["a.qcow2"]);
    guest.disks[0].mib = 1 << 20;
    let consoles = sites.launch(&guest);
    let paris = sites.host(PARIS);
    let start_move = |phase: &str| {
        let mut command = paris.command(&["dwcp", "vm", "move", "web", "root@berlin"]);
        let command = Process::spawn(command.stdout(Stdio::null())).unwrap();
        let is_mirroring = || paris.run(&["virsh", "domjobinfo", "web"]).is_ok_and(|job| job.contains(phase));
        Wait::up_to(Duration::from_secs(120)).until("the mirror runs", is_mirroring);
        // The guest's next write begins within 50 ms, and takes an RTT.
        std::thread::sleep(Duration::from_millis(300));
        command
    };
    // libvirt reports the files as soon as the mirror runs, and the memory once the mirror is ready.
    for (phase, link, signal, program, code) in [
        ("File processed", BlackHole::Off, "-INT", "dwcp|ssh", 130),
        ("Dirty rate", BlackHole::All, "-INT", "dwcp|ssh", 130),
        ("File processed", BlackHole::Off, "-KILL", "qemu-system-x86", 1),
    ] {
        let mut command = start_move(phase);
        sites.wan.set_black_hole(link);
        paris.run(&["pkill", signal, "-x", program]).unwrap();
        consoles.wait_for_work(PARIS).unwrap();
        sites.wan.set_black_hole(BlackHole::Off);
        assert_eq!(command.wait().unwrap().code(), Some(code), "{program}");
        sites.vm(PARIS, &["sync", "web", "root@berlin"]);
        sites.assert_at_rest("web", PARIS, "running");
        assert_eq!(consoles.boots().len(), if program.starts_with("qemu") { 2 } else { 1 }, "{program}");
    }
    let mut command = start_move("File processed");
    paris.run(&["pkill", "-KILL", "-x", "virsh"]).unwrap();
    assert!(command.wait().unwrap().success());
    consoles.wait_for_work(BERLIN).unwrap();
    assert_eq!(consoles.boots().len(), 2);
    sites.assert_no_write_is_lost("web", BERLIN, &consoles);
}
