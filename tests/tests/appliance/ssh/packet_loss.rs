//! The note of a run that is slow because its sender cannot use BBR.
use std::io::{BufRead as _, BufReader};
use std::sync::mpsc;

use dwcp_testkit::{OutputInTime as _, TIMEOUT};
use dwcp_wan::{Emulator, LinkSpec};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::fill;
use super::rig::Rig;

#[test]
fn a_lossy_push_and_pull_without_bbr_name_the_module() {
    if let Some(reason) = dwcp_wan::unavailable() {
        return println!("skipped: {reason}");
    }
    let emulator = Emulator::start(&LinkSpec::both_ways("rate=100mbit,delay=25ms,loss=3%").unwrap()).unwrap();
    let [near, far] = [emulator.first(), emulator.second()].map(|end| end.try_clone().unwrap());
    let [near_address, far_address] = Emulator::ADDRESSES;
    near.ip(&format!("route change {far_address} dev wan0 congctl lock reno")).unwrap();
    far.ip(&format!("route change {near_address} dev wan0 congctl lock reno")).unwrap();
    let Some(rig) = Rig::between(near, far) else { return };
    let source = rig.path("local/source");
    // The note needs several reports, and the runs must not end before it.
    fill(&source, 256 << 20);
    let push = rig.spawn(&["-a", "source/", &format!("{far_address}:copy")]);
    let pull = rig.spawn(&["-a", &format!("{far_address}:{}/", source.display()), "pulled"]);
    for (direction, mut command) in [("push", push), ("pull", pull)] {
        let lines = BufReader::new(command.stderr.take().unwrap()).lines().map_while(Result::ok);
        let (sender, notes) = mpsc::channel();
        std::thread::spawn(move || {
            lines.filter(|line| line.contains("modprobe tcp_bbr")).try_for_each(|line| sender.send(line))
        });
        let note = notes.recv_timeout(TIMEOUT);
        kill(Pid::from_raw(command.id().cast_signed()), Signal::SIGTERM).unwrap();
        let output = command.output_in_time();
        assert!(note.is_ok(), "the {direction} printed no note: {output:?}");
    }
}
