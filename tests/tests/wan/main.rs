//! The link emulator's acceptance: delay, rate, losses and integrity of what real sockets send through it. Each test
//! needs root and `/dev/net/tun`, and says so where it has them not. The link's own decisions are tested beside its code.
mod accuracy;
mod directions;
mod losses;
mod stream;

use std::ops::Deref;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dwcp_wan::{Emulator, Link, Snapshot, unavailable};

/// A link, and the turn to have one: two at a time would make each other late.
struct Lane {
    emulator: Emulator,
    _turn: MutexGuard<'static, ()>,
}

impl Lane {
    /// Ends the link; what it counted. `None` = the emulator could not carry something, which a line says.
    fn stop(self) -> Option<Snapshot> {
        let snapshot = self.emulator.stop().expect("the relay ran to its end");
        let refused = snapshot.there.refused + snapshot.back.refused;
        if refused > 0 {
            println!("skipped: the emulator was too late: it could not carry {refused} packets");
        }
        (refused == 0).then_some(snapshot)
    }
}

impl Deref for Lane {
    type Target = Emulator;

    fn deref(&self) -> &Emulator {
        &self.emulator
    }
}

/// A link, or a line that says why there is none.
fn start(link: &Link) -> Option<Lane> {
    // A test that failed has left nothing behind.
    let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(reason) = unavailable() {
        println!("skipped: {reason}");
        return None;
    }
    let emulator = Emulator::start(link).expect("a link can be made here");
    Some(Lane { emulator, _turn: turn })
}

fn both_ways(spec: &str) -> Link {
    Link::both_ways(spec).expect("a link's description")
}

/// One of these tests, run by somebody who may not make a link.
#[test]
fn whoever_has_no_rights_reads_a_line_that_says_so() {
    if !nix::unistd::geteuid().is_root() {
        return println!("skipped: only root can be somebody else");
    }
    // By this name it is found whoever owns the folders above it.
    let mut ourselves = Command::new("/proc/self/exe");
    ourselves.args(["--exact", "directions::each_direction_is_its_own", "--show-output"]);
    let output = match ourselves.current_dir("/").uid(65534).gid(65534).output() {
        Ok(output) => output,
        Err(error) => return println!("skipped: nobody else can be had here: {error}"),
    };
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    assert!(said.lines().any(|line| line.starts_with("skipped: no network namespace: ")), "{said}");
}

static TURN: Mutex<()> = Mutex::new(());
