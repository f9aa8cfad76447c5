//! Tests the link emulator with real sockets: delay, rate, loss and integrity. Each test needs root and `/dev/net/tun`,
//! and is skipped without them. The emulator's decisions have unit tests in `sim/wan`.
mod accuracy;
mod black_hole;
mod directions;
mod losses;
mod star;
mod stream;

use std::ops::Deref;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dwcp_testkit::{Need, require};
use dwcp_wan::{Emulator, LinkSpec, Snapshot, unavailable};

/// An emulator and the lock that serialises these tests, because concurrent emulators would delay each other.
struct ExclusiveLink {
    emulator: Emulator,
    _guard: MutexGuard<'static, ()>,
}

impl ExclusiveLink {
    /// Stops the link and returns its counters.
    fn stop(self) -> Snapshot {
        let snapshot = self.emulator.stop().expect("the relay ran to its end");
        assert_eq!(snapshot.there.refused + snapshot.back.refused, 0, "{}", snapshot.json());
        snapshot
    }
}

impl Deref for ExclusiveLink {
    type Target = Emulator;

    fn deref(&self) -> &Emulator {
        &self.emulator
    }
}

/// Starts a link, or prints a skip message with the reason.
fn start(link: &LinkSpec) -> Option<ExclusiveLink> {
    // A failed test poisons the lock but leaves no state behind.
    let guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(reason) = unavailable() {
        println!("skipped: {reason}");
        return None;
    }
    let emulator = Emulator::start(link).expect("a link can be made here");
    Some(ExclusiveLink { emulator, _guard: guard })
}

fn both_ways(spec: &str) -> LinkSpec {
    LinkSpec::both_ways(spec).expect("a link's description")
}

/// Runs one of these tests as an unprivileged user.
#[test]
fn an_unprivileged_user_gets_a_skip_message() {
    if !require(&[Need::OtherUsers]) {
        return;
    }
    // This path works even if the user cannot search the binary's parent directories.
    let mut ourselves = Command::new("/proc/self/exe");
    ourselves.args(["--exact", "wan::directions::directions_are_configured_independently", "--show-output"]);
    let output = ourselves.current_dir("/").uid(65534).gid(65534).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    assert!(text.lines().any(|line| line.starts_with("skipped: no network namespace: ")), "{text}");
}

static LOCK: Mutex<()> = Mutex::new(());
