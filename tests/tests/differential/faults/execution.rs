//! Runs one command, injects each fault at its moment, and repairs the faults once the command has ended or waits.
use std::fs::{self, File};
use std::os::unix::fs::fchown;
use std::process::Output;
use std::time::{Duration, Instant};

use dwcp_testkit::until;

use super::fault::{Fault, Growth, Outage};
use super::oracle::Oracle;
use super::trial::Trial;
use crate::differential::crossing::Report;
use crate::differential::crossing::moment::{Moment, Operations};
use crate::differential::crossing::running::Running;
use crate::differential::host::{leave_free, reattach};

/// A transfer that waits has this much time to do harm before the repair. Any time gives a valid run.
const OUTAGE: Duration = Duration::from_millis(500);

pub(super) struct Execution<'a> {
    trial: &'a Trial<'a>,
    oracle: &'a Oracle<'a>,
    report: &'a mut Report,
    outages: Vec<Outage>,
    growth: Option<Growth>,
}

impl<'a> Execution<'a> {
    pub(super) fn new(trial: &'a Trial<'a>, oracle: &'a Oracle<'a>, report: &'a mut Report) -> Self {
        Self { trial, oracle, report, outages: Vec::new(), growth: None }
    }

    /// When this returns, no program changes the trees any more.
    pub(super) fn run(mut self, faults: &[(Moment, Fault)]) -> Output {
        for (_, fault) in faults.iter().filter(|(moment, _)| *moment == Moment::Start) {
            self.inject(fault, None);
        }
        let mut operations = Operations::watch(&self.trial.directory());
        let mut command = Running::start(&mut self.trial.dwcp(), self.trial.peers);
        for (moment, fault) in faults.iter().filter(|(moment, _)| *moment != Moment::Start) {
            command.interrupt(&mut operations, *moment, |command| self.inject(fault, Some(command)));
        }
        if let Some(peers) = self.trial.peers {
            until("the command ends or waits", || command.is_idle());
            let since = Instant::now();
            peers.resume();
            until("the outage is over", || command.is_finished() || since.elapsed() > OUTAGE);
            self.repair();
            peers.resume();
        }
        let output = command.finish();
        self.repair();
        self.trial.release();
        if let Some(growth) = self.growth.take().filter(Growth::undo) {
            self.report.violations.push(format!("lost: the line that was appended to {:?}", growth.source));
        }
        output
    }

    /// Does nothing if the fault's file is gone.
    fn inject(&mut self, fault: &Fault, command: Option<&Running<'_>>) {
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
            Fault::Kill(victim) => command.expect("a kill follows the start").kill(*victim),
            Fault::Restore { .. } => self.trial.peers.unwrap().back_up(),
        }
        self.report.events.push(fault.name().to_owned());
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
