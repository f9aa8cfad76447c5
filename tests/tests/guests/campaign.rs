//! Moves a running guest back and forth, and disturbs each move at a random moment.
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use dwcp_testkit::Process;
use dwcp_testkit::data::Random;
use dwcp_testkit::guests::Guest;
use dwcp_wan::BlackHole;

use super::{LOGINS, PARIS, Sites, runs_long_tests};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The link loses every packet for up to seven seconds.
    Cut,
    KillCommand,
    /// Also its `virsh` and `qemu-img`.
    KillEverything,
    KillFarEnd,
    CutAndKill,
    Interrupt,
}

#[test]
fn no_cut_or_kill_loses_a_write_or_leaves_two_guests() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let setting = |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let seed = setting("DWCP_CAMPAIGN_SEED", 0);
    let mut random = Random::new(seed);
    let mut below = |limit: usize| random.below(limit as u64) as usize;
    let consoles = sites.launch(&Guest::small("web", &["a.raw", "b.qcow2"]));
    let mut from = PARIS;
    for round in 0..setting("DWCP_CAMPAIGN_ROUNDS", 10) {
        let to = 1 - from;
        let fault = FAULTS[below(FAULTS.len())];
        let (phase, length_ms) = PHASES[below(PHASES.len())];
        let delay = Duration::from_millis(below(length_ms) as u64);
        let outage = Duration::from_millis(below(7000) as u64);
        println!("seed {seed}, round {round}: {fault:?} {delay:?} into {phase}");
        let words = ["dwcp", "vm", "move", "web", LOGINS[to], "--progress=json"];
        let mut command = Process::spawn(sites.host(from).command(&words).stdout(Stdio::piped())).unwrap();
        let mut lines = BufReader::new(command.stdout.take().unwrap()).lines().map_while(Result::ok);
        assert!(
            lines.any(|line| line.contains(&format!("\"phase\":\"{phase}\""))),
            "the move has ended early"
        );
        std::thread::sleep(delay);
        // Each of these fails if the process has already exited.
        let signal = |host: usize, signal, names| drop(sites.host(host).run(&["pkill", signal, "-x", names]));
        match fault {
            Fault::Cut | Fault::CutAndKill => {
                sites.wan.set_black_hole(BlackHole::All);
                std::thread::sleep(outage / 2);
                if fault == Fault::CutAndKill {
                    signal(from, "-KILL", "dwcp");
                }
                std::thread::sleep(outage / 2);
                sites.wan.set_black_hole(BlackHole::Off);
            }
            Fault::KillCommand => signal(from, "-KILL", "dwcp"),
            Fault::KillEverything => {
                [from, to].into_iter().for_each(|host| signal(host, "-KILL", "dwcp|virsh|qemu-img|cp"))
            }
            Fault::KillFarEnd => signal(to, "-KILL", "dwcp"),
            // A terminal signals ssh too.
            Fault::Interrupt => signal(from, "-INT", "dwcp|ssh"),
        }
        lines.for_each(drop);
        let status = command.wait().unwrap();
        match fault {
            Fault::Cut | Fault::KillFarEnd => {
                assert!(status.success(), "the move has not finished unaided: {status}")
            }
            Fault::Interrupt if !status.success() => {
                assert_eq!(status.code(), Some(130));
                assert_eq!(
                    (sites.host(from).state("web").as_deref(), sites.host(to).state("web")),
                    (Some("running"), None)
                );
                assert!(!sites.host(from).leftovers().unwrap().contains("overlay"));
            }
            _ => {}
        }
        sites.vm(from, &["move", "web", LOGINS[to]]);
        consoles.wait_for_work(to).unwrap();
        consoles.check().unwrap();
        assert_eq!(consoles.boots(), [0], "the guest has lost its RAM");
        sites.assert_at_rest("web", to, "running");
        from = to;
    }
    sites.assert_no_write_is_lost("web", from, &consoles);
}

const FAULTS: [Fault; 6] = [
    Fault::Cut,
    Fault::KillCommand,
    Fault::KillEverything,
    Fault::KillFarEnd,
    Fault::CutAndKill,
    Fault::Interrupt,
];
/// Each phase, and roughly its length in milliseconds. The migration and the release get most of the faults.
const PHASES: [(&str, usize); 9] = [
    ("check", 500),
    ("prepare", 150),
    ("freeze", 300),
    ("send", 500),
    ("install", 300),
    ("migrate", 1500),
    ("migrate", 3500),
    ("migrate", 3500),
    ("release", 150),
];
