//! The link, the command or QEMU fails in the last phase of a move.
use std::time::{Duration, Instant};

use dwcp_testkit::guests::sequence::Actor;
use dwcp_testkit::guests::{Confinement, Guest};
use dwcp_testkit::until;
use dwcp_wan::BlackHole;

use super::idle::Idle;
use super::traps::Traps;
use super::{BERLIN, LOGINS, PARIS, Sites, runs_long_tests};

fn start() -> Option<Sites> {
    runs_long_tests().then(|| Sites::start_with("rate=400mbit,delay=60ms", [Confinement::User; 2]))?
}

/// The guest writes more often than once per RTT, so it needs the pause. The bitmap of a large disk has its own mapping, so a
/// late access to it would kill QEMU every time.
#[test]
fn a_busy_guest_keeps_its_ram_through_any_end_of_its_mirror_and_is_booted_after_a_crash() {
    let Some(sites) = start() else { return };
    let mut guest = Guest::small("web", &["a.qcow2"]);
    guest.disks[0].mib = 1 << 20;
    let consoles = sites.launch(&guest);
    let traps = Traps::install(&sites);
    let mut from = PARIS;
    for (call, fault, code) in [
        ("domjobinfo", "outage", Some(0)),
        ("\"stop\"", "outage", Some(0)),
        ("\"cont\"", "outage", Some(0)),
        ("\"cont\"", "-INT dwcp|ssh", Some(130)),
        ("\"cont\"", "-KILL dwcp", None),
        ("\"stop\"", "-KILL qemu-system-x86", Some(1)),
    ] {
        let (near, words) = (sites.host(from), ["move", "web", LOGINS[1 - from]]);
        let mut has_struck = false;
        let output = std::thread::scope(|scope| {
            traps.run(from, &words, &[(call, 1)], |_| {
                has_struck = true;
                if let Some((signal, program)) = fault.split_once(' ') {
                    near.run(&["pkill", signal, "-x", program]).unwrap();
                    return;
                }
                sites.wan.set_black_hole(BlackHole::All);
                scope.spawn(|| {
                    std::thread::sleep(Duration::from_secs(7));
                    sites.wan.set_black_hole(BlackHole::Off);
                });
            })
        });
        assert!(has_struck && output.status.code() == code, "{call} {fault}: {output:?}");
        if code == Some(0) {
            from = 1 - from;
        }
        consoles.wait_for_work(from).unwrap();
        sites.vm(from, &["sync", "web", LOGINS[1 - from]]);
        sites.assert_at_rest("web", from, "running");
        assert_eq!(consoles.boots().len(), if fault.contains("qemu") { 2 } else { 1 }, "{call} {fault}");
    }
    sites.assert_no_write_is_lost("web", from, &consoles);
}

/// The limit is the product's promise, and follows from its timeouts. The work itself takes a fraction of it.
#[test]
fn after_an_outage_at_the_release_the_guest_runs_within_ten_seconds() {
    let Some(sites) = start() else { return };
    let traps = Traps::install(&sites);
    let mut guest = Idle::define(&sites, "web");
    guest.act(PARIS, Actor::Start);
    for (from, outage_s) in [(PARIS, 1), (BERLIN, 13), (PARIS, 24)] {
        let output = std::thread::scope(|scope| {
            traps.run(from, &["move", "web", LOGINS[1 - from]], &[(" migrate ", 1)], |_| {
                scope.spawn(|| {
                    let pid = "/run/libvirt/qemu/web.pid";
                    let wait = format!("while [ -e {pid} ]; do sleep 0.005; done");
                    sites.host(from).run(&["sh", "-c", &wait]).unwrap();
                    sites.wan.set_black_hole(BlackHole::All);
                    std::thread::sleep(Duration::from_secs(outage_s));
                    assert_eq!(guest.state(1 - from).as_deref(), Some("paused"));
                    sites.wan.set_black_hole(BlackHole::Off);
                    let returned = Instant::now();
                    until("the guest runs", || guest.runs_on(1 - from));
                    println!("after an outage of {outage_s} s, the guest runs in {:?}", returned.elapsed());
                    assert!(returned.elapsed() < Duration::from_secs(10));
                });
            })
        });
        assert!(output.status.success(), "{output:?}");
        guest.write();
        guest.assert_whole(1 - from);
    }
}
