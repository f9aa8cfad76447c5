//! Runs one command, injects each fault at its moment, and repairs the faults once the command has ended or waits.
use std::fs::{self, File};
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt as _;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use dwcp_testkit::process::{self, Signal};
use dwcp_testkit::{OutputInTime as _, until};
use nix::sys::signal::killpg;
use nix::unistd::Pid;

use super::fault::{Fault, Growth, Outage, Victim};
use super::moment::{Moment, Operations};
use super::oracle::Oracle;
use super::peers::{Peers, restart};
use super::trial::{Report, Trial};
use crate::differential::host::{leave_free, reattach};

/// A transfer that waits has this much time to do harm before the repair. Any time gives a valid run.
const OUTAGE: Duration = Duration::from_millis(500);

pub(super) struct Execution<'a> {
    trial: &'a Trial<'a>,
    oracle: &'a Oracle<'a>,
    report: &'a mut Report,
    outages: Vec<Outage>,
    growth: Option<Growth>,
    /// The command and its descendants at the latest fault.
    family: Vec<u32>,
}

impl<'a> Execution<'a> {
    pub(super) fn new(trial: &'a Trial<'a>, oracle: &'a Oracle<'a>, report: &'a mut Report) -> Self {
        Self { trial, oracle, report, outages: Vec::new(), growth: None, family: Vec::new() }
    }

    /// When this returns, no program changes the trees any more.
    pub(super) fn run(mut self, faults: &[(Moment, Fault)]) -> Output {
        for (_, fault) in faults.iter().filter(|(moment, _)| *moment == Moment::Start) {
            self.inject(fault);
        }
        let mut operations = Operations::watch(&self.trial.directory());
        let child =
            self.trial.dwcp().process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let pid = child.id();
        let command = std::thread::spawn(|| child.output_in_time());
        let peers = self.trial.peers;
        let is_idle = || command.is_finished() || peers.is_some_and(Peers::are_waiting);
        for (moment, fault) in faults.iter().filter(|(moment, _)| *moment != Moment::Start) {
            let dataplanes = Vec::from_iter(
                peers.iter().flat_map(|peers| [peers.near.dataplane(), peers.far.dataplane()]),
            );
            let stop_at_moment = || {
                // Without this priority, the programs only get a few steps further.
                drop(dwcp_sys::process::run_before_others());
                let has_come = operations.wait_for(*moment, is_idle);
                // A transfer that waits gets the fault between two attempts.
                (has_come || !command.is_finished()) && signal_all(pid, &dataplanes, Signal::SIGSTOP)
            };
            if std::thread::scope(|scope| scope.spawn(stop_at_moment).join().unwrap()) {
                self.family = process::family(pid);
                self.inject(fault);
            }
            signal_all(pid, &dataplanes, Signal::SIGCONT);
        }
        if let Some(peers) = peers {
            until("the command ends or waits", is_idle);
            let since = Instant::now();
            peers.resume();
            until("the outage is over", || command.is_finished() || since.elapsed() > OUTAGE);
            self.repair();
            peers.resume();
        }
        let output = command.join().unwrap();
        until("the far end has exited", || !self.family.iter().any(|&pid| process::is_running(pid)));
        self.repair();
        self.trial.release();
        if let Some(growth) = self.growth.take().filter(Growth::undo) {
            self.report.violations.push(format!("lost: the line that was appended to {:?}", growth.source));
        }
        output
    }

    /// Does nothing if the fault's file is gone.
    fn inject(&mut self, fault: &Fault) {
        let root = self.trial.directory();
        match fault {
            Fault::FullDisk { disk, free_bytes } => {
                leave_free(&root.join(disk), *free_bytes);
                self.outages.push(Outage::FullDisk(root.join(disk)));
            }
            Fault::Unmount(disk) => {
                let parked = self.trial.space.join("parked");
                fs::create_dir_all(&parked).unwrap();
                reattach(&root.join(disk), &parked);
                self.outages.push(Outage::Unmount { point: root.join(disk), parked });
            }
            Fault::Unreadable(path) => {
                let Ok(entry) = File::open(root.join(path)) else { return };
                fchown(&entry, Some(0), None).unwrap();
                self.outages.push(Outage::Unreadable(entry));
            }
            Fault::Growth { choice } => {
                let Some((source, copy)) = self.oracle.transferred().into_iter().cycle().nth(*choice) else {
                    return;
                };
                let Some(growth) = Growth::append(&root.join(source), &root.join(copy)) else { return };
                self.growth = Some(growth);
            }
            Fault::Kill(victim) => self.kill(*victim),
            Fault::Restore { .. } => self.trial.peers.unwrap().back_up(),
        }
        self.report.events.push(fault.name().to_owned());
    }

    /// A victim that has just exited is no error.
    fn kill(&self, victim: Victim) {
        match (victim, self.trial.peers) {
            (Victim::Command(signal), _) => {
                signal_all(self.family[0], &[], signal);
            }
            (Victim::NearEnd, Some(peers)) => restart(&peers.near),
            (Victim::FarEnd, Some(peers)) => peers.far.signal("dwcp-dataplane", Signal::SIGKILL),
            (Victim::NearEnd, None) => drop(process::send(self.family[0], Signal::SIGKILL)),
            (Victim::FarEnd, None) => drop(process::send(*self.family.last().unwrap(), Signal::SIGKILL)),
        }
    }

    /// The latest fault ends first, because a disk must be mounted before it can be enlarged.
    fn repair(&mut self) {
        self.outages.drain(..).rev().for_each(drop);
    }
}

impl Drop for Execution<'_> {
    fn drop(&mut self) {
        self.repair();
    }
}

/// Returns whether the command's process group still exists.
fn signal_all(command: u32, dataplanes: &[u32], signal: Signal) -> bool {
    // A fault may have killed a dataplane.
    dataplanes.iter().for_each(|&pid| drop(process::send(pid, signal)));
    killpg(Pid::from_raw(command.cast_signed()), signal).is_ok()
}
